"""The *traits* of a type: what decides, beside its structure, which values a build can hold and how it reads them.

They are its defaults and constraints, what it does with unknown fields, and its `rename`, `added` and `removed`. A
build stores them beside the structure, where releases before format 6 ignore them.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Any, Final

from ...._binding._codec._schemas import Schema, Traits, schema_of
from ...._binding._codec._type_hints import Field, constant, hook_of, msgspec
from ...._binding._codec._values import checked_decoder, writer
from ...._binding._errors import ConfigError
from ._migrations import additions_of, removals_of, renames_of

_CONSTRAINTS: Final = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length")
"""The arguments of `msgspec.Meta` that refuse values."""


def traits_in(root: Schema) -> dict[int, Traits]:
    """Return the traits of the parts of one of this build's types, by their positions in `Schema.walk`."""
    found = {position: _traits_of(part) for position, part in enumerate(root.walk())}
    return {position: traits for position, traits in found.items() if traits}


def _traits_of(schema: Schema) -> Traits:
    """Read the traits of one part from its class. Their order is part of the schema's digest, and must not change."""
    is_class_with_fields = schema.style is not None
    traits = _traits_of_fields(schema) if is_class_with_fields else Traits()
    if schema.has_extra:
        traits["unknown"] = "kept"
    if schema.style == "struct" and schema.cls.__struct_config__.forbid_unknown_fields:
        traits["unknown"] = "refused"
    if schema.kind == "enum" and issubclass(schema.cls, enum.Flag):
        traits["is_flag"] = True
    if schema.kind == "text":
        traits["parsed_as"] = schema.cls.__name__

    metas = [meta for meta in getattr(schema.hint, "__metadata__", ()) if isinstance(meta, msgspec().Meta)]
    limits = {name: getattr(meta, name) for meta in metas for name in _CONSTRAINTS if getattr(meta, name) is not None}
    if limits:
        traits["limits"] = limits
    return traits


def _traits_of_fields(record: Schema) -> Traits:
    """Return the defaults of a record's fields, and what the program has declared about them."""
    # A "fresh" default comes from a factory such as `uuid4`. Each read would get another one, so it does not count.
    defaults = {
        field.key: _encode_default(field.hint, field.default())
        for field in record.fields
        if field.default and not field.is_fresh
    }
    traits = Traits(defaults=defaults)
    renames = _previous_keys(record)
    if renames:
        traits["renames"] = renames
    added, removed = declared_fields(record)
    if added:
        traits["added"] = added
        for key, value in added.items():  # a value may lack such a field, even if its class has no default for it
            defaults.setdefault(key, value)
    if removed:
        traits["removed"] = removed
    # A `__post_init__` may compute a missing field, so replicas do not fill in its default. Models have never had this
    # mark, and would get other fingerprints by it.
    if record.style != "model" and hook_of(record.cls):
        traits["derives"] = True
    return traits


def declared_fields(record: Schema) -> tuple[dict[str, bytes], list[str]]:
    """Return what `aioraft.added` and `aioraft.removed` say about a record, which may be loaded or of this build."""
    if record.style is None:  # it was loaded, and has no class
        return record.traits.get("added", {}), record.traits.get("removed", [])
    values = additions_of(record.cls)
    added = {
        field.key: _encode_added(record, field, values[field.name]) for field in record.fields if field.name in values
    }
    keys = {field.name: field.key for field in record.fields}
    return added, sorted(keys.get(name, name) for name in removals_of(record.cls))


def reused_keys(root: Schema) -> list[tuple[str, str]]:
    """Return the name of the record and the key of each field in a loaded schema that has the name of a removed one."""
    return [(part.name, key) for part in root.walk() for key in part.traits.get("removed", ()) if key in part.parts]


def _encode_added(record: Schema, field: Field, value: object) -> bytes:
    """Encode the value that `aioraft.added` gives a field. Raises `ConfigError` if it is secret, or does not fit."""
    declaration = f"added({record}, {field.name}=...)"
    schema = schema_of(field.hint)
    if schema.has_secrets and value:
        raise ConfigError(f"{declaration}: types are stored in plain text, so a secret must be empty: use a migration")
    try:
        # Reading it back checks its type, and gives it the form of a stored value, such as 1.0 for 1.
        write = writer(field.hint)
        return write(checked_decoder(field.hint)(write(value)))
    except (AttributeError, TypeError, ValueError, OverflowError):
        raise ConfigError(f"{declaration}: the value does not fit the field: give one of the type {schema}") from None


def _previous_keys(record: Schema) -> dict[str, list[str]]:
    """Return the names that each renamed field has had, newest first, by its present key."""
    old_names = {new: old for old, new in renames_of(record.cls).items()}
    found: dict[str, list[str]] = {}
    for field in record.fields:
        name = field.name
        while name in old_names:
            name = old_names.pop(name)  # taken out, so that renames in a circle end
            found.setdefault(field.key, []).append(name)
    return found


def _encode_default(hint: Any, default: object) -> bytes | None:
    """Return a field's default for the log, or None if the log must only say that there is one."""
    if schema_of(hint).has_secrets and default:  # not even a digest, from which a password could be guessed
        return None
    try:
        return writer(hint)(default)
    except (TypeError, ValueError, OverflowError):  # it has no encoding, as `msgspec.UNSET` has none
        return None


def add_traits(root: Schema, traits: Mapping[int, Traits]) -> None:
    """Give a loaded schema its traits. If its release has stored none, every field counts as optional."""
    for position, part in enumerate(root.walk()):
        part.traits = traits.get(position, Traits())
        if part.is_record:
            optional = part.traits.get("defaults", part.parts)
            part.fields = [Field(key, key, Any, constant(None) if key in optional else None) for key in part.parts]
