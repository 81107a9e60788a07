"""The *traits* of a type: what decides, beside its shape, which values a build can hold. They are its defaults, whether
it keeps unknown fields, and its constraints. A build stores them beside its shapes, where former releases ignore them.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Any, Final

from ...._binding._codec._hints import Field, constant, hook_of, msgspec
from ...._binding._codec._shapes import Shape, Traits, shape_of
from ...._binding._codec._values import checked_decoder, writer
from ...._binding._errors import ConfigError
from ._migrations import additions_of, removals_of, renames_of

_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length")


def traits_in(root: Shape) -> dict[int, Traits]:
    """Return the traits of the parts of one of this build's types, by their positions in `Shape.walk`."""
    return {position: traits for position, part in enumerate(root.walk()) if (traits := _traits_of(part))}


def _traits_of(shape: Shape) -> Traits:
    traits = Traits()
    if shape.style is not None:
        traits["defaults"] = {
            it.key: _encode(it.hint, it.default()) for it in shape.fields if it.default and not it.is_fresh
        }
        if renames := former_keys(shape):
            traits["renames"] = renames
        added, removed = declared_fields(shape)
        if added:
            traits["added"] = added
            traits["defaults"] |= {key: it for key, it in added.items() if key not in traits["defaults"]}
        if removed:
            traits["removed"] = removed
        if shape.style != "model" and hook_of(shape.cls):
            traits["derives"] = True
    if shape.has_extra:
        traits["unknown"] = "kept"
    if shape.style == "struct" and shape.cls.__struct_config__.forbid_unknown_fields:
        traits["unknown"] = "refused"
    if shape.kind == "enum" and issubclass(shape.cls, enum.Flag):
        traits["is_flag"] = True
    if shape.kind == "text":
        traits["parsed_as"] = shape.cls.__name__
    metas = [it for it in getattr(shape.hint, "__metadata__", ()) if isinstance(it, msgspec().Meta)]
    if limits := {name: getattr(it, name) for it in metas for name in _LIMITS if getattr(it, name) is not None}:
        traits["limits"] = limits
    return traits


def declared_fields(record: Shape) -> tuple[dict[str, bytes], list[str]]:
    """Return the traits "added" and "removed" of a record, which may be stored or of this build."""
    if record.style is None:
        return record.traits.get("added", {}), record.traits.get("removed", [])
    values, keys = additions_of(record.cls), {it.name: it.key for it in record.fields}
    added = {it.key: _encode_added(record, it, values[it.name]) for it in record.fields if it.name in values}
    return added, sorted(keys.get(it, it) for it in removals_of(record.cls))


def reused_keys(root: Shape) -> list[tuple[str, str]]:
    """Return the records and keys in a stored shape whose fields have the names of removed ones."""
    return [(it.name, key) for it in root.walk() for key in it.traits.get("removed", ()) if key in it.parts]


def _encode_added(record: Shape, field: Field, value: object) -> bytes:
    what, shape = f"added({record}, {field.name}=...)", shape_of(field.hint)
    if shape.has_secrets and value:
        raise ConfigError(f"{what}: types are stored openly, so a secret must be empty: use a migration")
    try:
        write = writer(field.hint)
        return write(checked_decoder(field.hint)(write(value)))
    except (AttributeError, TypeError, ValueError, OverflowError):
        raise ConfigError(f"{what}: the value does not fit the field: give one of the type {shape}") from None


def former_keys(record: Shape) -> dict[str, list[str]]:
    former = {new: old for old, new in renames_of(record.cls).items()}
    found: dict[str, list[str]] = {}
    for field in record.fields:
        name = field.name
        while name in former:
            found.setdefault(field.key, []).append(name := former.pop(name))
    return found


def _encode(hint: Any, default: object) -> bytes | None:
    if shape_of(hint).has_secrets and default:  # not even a digest, from which a password could be guessed
        return None
    try:
        return writer(hint)(default)
    except (TypeError, ValueError, OverflowError):  # such as `msgspec.UNSET`
        return None


def add_traits(root: Shape, traits: Mapping[int, Traits]) -> None:
    """Complete a stored shape. If its release has stored no traits, every field counts as optional."""
    for position, part in enumerate(root.walk()):
        part.traits = traits.get(position, Traits())
        if part.is_record:
            optional = part.traits.get("defaults", part.parts)
            part.fields = [Field(key, key, Any, constant(None) if key in optional else None) for key in part.parts]
