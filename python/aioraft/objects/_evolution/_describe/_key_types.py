"""Checks and compares the key types of a `Map` or `Set` in the registry.

Unlike a value, a key cannot be converted when it is read: a replica must find it by its bytes. So the registry takes
only keys of builtin types. A replica sees an enum or a literal as the builtin types of its values, which lets builds
whose enums have different members share one object.
"""

from __future__ import annotations

import ast
import functools
import types
from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Union, cast

from ...._binding._codec._schemas import Schema
from ...._binding._codec._values import builtin
from ._encoding import load
from ._losses import SCALARS, losses
from ._schema_pairing import moved_members


def _builtin_kinds(schema: Schema) -> list[str]:
    """Return the kinds of the values of an enum or literal, such as ["str"].

    Empty if a replica cannot see it as those.
    """
    if schema.kind not in ("enum", "literal") or schema.version > 1:  # a migration is the application's code
        return []
    texts = schema.detail["values"].values() if schema.kind == "enum" else schema.detail["values"]
    try:
        values = [ast.literal_eval(text) for text in texts]  # a schema has the repr of each value
    except (SyntaxError, ValueError):  # a value is an instance of some class
        return []
    kinds = {"None" if value is None else type(value).__name__ for value in values}
    if not kinds <= {"None", "bool", "bytes", "int", "str"}:  # floats and containers have several encodings
        return []
    return sorted(kinds)


def has_members(keys: Schema) -> bool:
    """Whether a type of keys contains an enum or literal that replicas see as builtin types."""
    return any(map(_builtin_kinds, keys.walk()))


def needs_no_code(keys: Schema) -> bool:
    """Whether a replica can work with this build's keys without having the build's classes."""
    return all(_builtin_kinds(part) or _is_builtin(part) for part in keys.walk())


def _is_builtin(part: Schema) -> bool:
    """Whether equal values of this part of a key have equal bytes, and any replica can decode them."""
    # A builtin type has a name if it has migrations. A set has no fixed order. msgspec cannot decode a foreign type.
    if part.name or part.is_set or part.is_foreign:
        return False
    return part.kind in (*SCALARS, "Any", "list", "tuple", "union")


def _alternatives(schema: Schema) -> list[Schema]:
    """Return the members of a union, or the type itself, with builtin types in the place of enums and literals."""
    found = list[Schema]()
    for member in schema.members:
        found += [Schema(kind) for kind in _builtin_kinds(member)] or [member]
    return found


def builtin_hint(keys: Schema) -> Any:
    """Return the annotation by which a replica decodes keys. Lists become tuples, since a key must be hashable."""

    def hint_of(alternative: Schema) -> Any:
        parts = tuple(map(builtin_hint, alternative.parts.values())) if alternative.kind in ("list", "tuple") else ()
        if alternative.kind == "list":
            return types.GenericAlias(tuple, (*parts, ...))
        if alternative.kind == "tuple":
            return types.GenericAlias(tuple, parts)
        return SCALARS.get(alternative.kind, Any)

    return cast("Any", Union)[tuple(map(hint_of, _alternatives(keys)))]


@functools.lru_cache(1024)
def key_form(keys: bytes) -> Hashable:
    """Return a value that is equal for two `Declaration.keys` that differ only in their enums and literals."""

    def form_of(schema: Schema) -> Hashable:
        return frozenset((member.kind, *map(form_of, member.parts.values())) for member in _alternatives(schema))

    root = load(builtin(keys), [])
    # Keys with records or other classes must be equal as a whole: a replica could not convert them.
    has_other_classes = any((part.name or part.detail) and not _builtin_kinds(part) for part in root.walk())
    return keys if has_other_classes else form_of(root)


def why_keys_misread(old_keys: bytes, new: Schema) -> str | None:
    """Return why the type `new` would take a member of an enum in `old_keys` for another member."""
    return next(key_problems(old_keys, new, ()), None)


def key_problems(old_keys: bytes, new: Schema, stored: Iterable[object]) -> Iterator[str | None]:
    """Yield why the type `new` would misread keys that were stored as `old_keys`.

    First come the enums that have renumbered a member. Then one item follows for each stored key, so that the caller
    can pause between any two: why `new` lacks that key, or None.
    """
    old = load(builtin(old_keys), [])
    for old_enum, new_enum in _paired_enums(old, new):
        moved = moved_members(old_enum, new_enum)
        if moved is not None:
            yield moved.message
        # The types of keys are stored without traits.
        old_enum.traits["is_flag"] = new_enum.traits.get("is_flag", False)
    for key in stored:
        loss = next(losses(key, old, new, "a key"), None)
        # A key that the nodes' type lacks too is from a build that was rolled back, and no fault of this one.
        if loss is None or any(losses(key, old, old, "a key")):
            yield None
        else:
            yield f"this build {loss.problem.removesuffix(' there')}: keep that member, or delete its key first"


def _paired_enums(old: Schema, new: Schema) -> Iterator[tuple[Schema, Schema]]:
    """Yield the enums that two types of keys have in the same places, and whose values have the same builtin types."""
    for old_member in old.members:
        for new_member in new.members:
            if old_member.kind != new_member.kind:
                continue
            if old_member.kind == "enum" and _builtin_kinds(old_member) == _builtin_kinds(new_member):
                yield old_member, new_member
            for old_part, new_part in zip(old_member.parts.values(), new_member.parts.values(), strict=False):
                yield from _paired_enums(old_part, new_part)
