"""The keys of a `Map` or `Set` in the catalog. A replica sees an enum or literal as the builtin types of its values, so
builds whose enums have different members share one object.
"""

from __future__ import annotations

import ast
import functools
import types
from collections.abc import Hashable, Iterable, Iterator
from typing import Any, Union, cast

from ...._binding._codec._shapes import Shape
from ...._binding._codec._values import builtin
from ._losses import SCALARS, losses
from ._pairing import moved_members
from ._encoding import load


def _kinds_of_members(shape: Shape) -> list[str]:
    """Return the builtin kinds of the values of an enum or literal. None for other types, and after a migration."""
    if shape.kind not in ("enum", "literal") or shape.version > 1:
        return []
    values = shape.detail["values"]
    try:
        found = [*map(ast.literal_eval, values.values() if shape.kind == "enum" else values)]
    except (SyntaxError, ValueError):
        return []
    kinds = {"None" if it is None else type(it).__name__ for it in found}
    return sorted(kinds) if kinds <= {"None", "bool", "bytes", "int", "str"} else []


def has_members(keys: Shape) -> bool:
    return any(map(_kinds_of_members, keys.walk()))


def is_holdable(keys: Shape) -> bool:
    """Whether a replica needs no code for this build's keys. Unlike values, they cannot be converted at a read."""
    return all(
        _kinds_of_members(it)
        or (it.kind in (*SCALARS, "Any", "list", "tuple", "union") and not (it.name or it.is_set or it.is_foreign))
        for it in keys.walk()
    )


def _without_members(shape: Shape) -> list[Shape]:
    """Return the alternatives of a type, with builtin types for its enums and literals."""
    return [one for it in shape.members for one in [*map(Shape, _kinds_of_members(it))] or [it]]


def builtin_hint(shape: Shape) -> Any:
    """Return the annotation by which a replica decodes keys."""

    def hint(member: Shape) -> Any:
        if member.kind not in ("list", "tuple"):
            return SCALARS.get(member.kind, Any)
        parts = tuple(map(builtin_hint, member.parts.values()))
        return types.GenericAlias(tuple, (*parts, ...) if member.kind == "list" else parts)

    return cast("Any", Union)[tuple(map(hint, _without_members(shape)))]


@functools.lru_cache(1024)
def key_form(keys: bytes) -> Hashable:
    """Equal for two `Declaration.keys` that differ only in their enums and literals."""

    def form(shape: Shape) -> Hashable:
        return frozenset((it.kind, *map(form, it.parts.values())) for it in _without_members(shape))

    root = load(builtin(keys), [])
    return keys if any((it.name or it.detail) and not _kinds_of_members(it) for it in root.walk()) else form(root)


def why_keys_misread(before: bytes, new: Shape) -> str | None:
    """Return why `new` would take a member of the type `before` for another one."""
    return next(key_problems(before, new, ()), None)


def key_problems(before: bytes, new: Shape, stored: Iterable[object]) -> Iterator[str | None]:
    """Yield that reason, if there is one. Then yield for each stored key why `new` lacks it, or None."""
    old = load(builtin(before), [])
    for one, other in _enums_of(old, new):
        if (moved := moved_members(one, other)) is not None:
            yield moved[0]
        one.traits["is_flag"] = other.traits.get("is_flag", False)
    for key in stored:
        if (loss := next(losses(key, old, new, "a key"), None)) and not any(losses(key, old, old, "a key")):
            yield f"this build {loss.problem.removesuffix(' there')}: keep that member, or delete its key first"
        else:
            yield None


def _enums_of(old: Shape, new: Shape) -> Iterable[tuple[Shape, Shape]]:
    for one, other in ((one, other) for one in old.members for other in new.members if one.kind == other.kind):
        if one.kind == "enum" and _kinds_of_members(one) == _kinds_of_members(other):
            yield one, other
        for pair in zip(one.parts.values(), other.parts.values(), strict=False):
            yield from _enums_of(*pair)
