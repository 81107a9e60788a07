"""Writes a `Schema` as data for the log and for snapshots, and reads it again.

A *dump* is the structure of a schema as builtin types. A *description* is bytes: the dump, and the schema's traits.
Both are stored, and other releases compute the same digests from them, so their form must not change.
"""

from __future__ import annotations

import functools
import hashlib
import json
import zlib
from typing import Any, Final

from ...._binding._codec._schemas import FieldHistory, Origin, Schema, schema_of
from ...._binding._codec._values import builtin, encoder
from ._migrations import removals_of
from ._type_traits import add_traits, traits_in

_GATE_POSITION: Final = -1
"""A description has the traits of each part by the part's position. No part has this one, so earlier releases ignore
it. Its presence says that the type gate is open."""


# Dumps


def dump(schema: Schema, seen: dict[Schema, int]) -> Any:
    """Return the structure of a schema as builtin types.

    A record may contain itself. So each record gets a number in `seen`, and is only that number when it occurs again.
    """
    if schema in seen:
        return seen[schema]
    if not (schema.parts or schema.name or schema.detail):
        return schema.kind
    if schema.is_record:
        seen[schema] = len(seen)
    parts = {key: dump(part, seen) for key, part in schema.parts.items()}
    if schema.name or schema.detail:
        return [schema.kind, parts, schema.name, schema.version, schema.detail]
    return [schema.kind, parts]


def load(dumped: Any, seen: list[Schema]) -> Schema:
    """Reverse `dump`. Schemas that were dumped with one `seen` must be loaded in the same order, with one `seen`."""
    if isinstance(dumped, int):
        return seen[dumped]
    if isinstance(dumped, str):
        return Schema(dumped)
    kind, parts, *rest = dumped
    schema = Schema(kind)
    if rest:
        schema.name, schema.version, schema.detail = rest[0], rest[1], rest[2]
    if schema.is_record:
        seen.append(schema)
    schema.parts.update({key: load(part, seen) for key, part in parts.items()})
    return schema


def first_version_of(schema: Schema) -> Schema:
    """Return the schema to assume for values that were stored without one: the present one, before any migration."""
    assumed = load(dump(schema, {}), [])
    for part in assumed.walk():
        part.version = 1
    return assumed


# Descriptions


def describe(schema: Schema) -> bytes:
    """Return the description of one of this build's types, whose traits are read from its classes."""
    return encoder()((dump(schema, {}), traits_in(schema)))


def describe_loaded(schema: Schema) -> bytes:
    """Return the description of a schema that was loaded from the log, and so has traits instead of classes."""
    traits = {position: part.traits for position, part in enumerate(schema.walk()) if part.traits}
    return encoder()((dump(schema, {}), traits))


def parse_description(description: bytes) -> Schema:
    """Reverse `describe`. Each field is its own origin, until `inherit_origins` connects the schema with its parent."""
    dumped, traits = builtin(description)
    root = load(dumped, [])
    add_traits(root, traits)
    for part in root.walk():
        if part.is_record:
            _set_first_origins(part, is_gate_open=_GATE_POSITION in traits)
    return root


def _set_first_origins(record: Schema, *, is_gate_open: bool) -> None:
    """Fill in `origins` and `field_history` of a parsed record, from its own traits alone."""
    defaults = record.traits.get("defaults", {})
    renames = record.traits.get("renames", {})
    # Format 6 ignores `aioraft.added` and `aioraft.removed`. Its entries must keep their effect, so these two count
    # only once the gate is open. Before it, a declared value serves only as the default of a field that has none.
    if is_gate_open:
        added = record.traits.get("added", {})
        record.field_history = FieldHistory(
            removed=frozenset(record.traits.get("removed", ())),
            rename_targets=frozenset(renames),
            added=frozenset(added),
        )
        defaults = {**defaults, **added}

    for key, part in record.parts.items():
        if key in renames:
            first_key = renames[key][-1]  # the previous keys are listed newest first
        elif key in record.field_history.removed:
            first_key = f"{key}'"  # a new field that reuses the name of a removed one must not get its values
        else:
            first_key = key
        record.origins[key] = Origin(first_key, defaults.get(key), part)


# The type gate. While it is closed, a schema means what it meant in format 6 (rule R2): `added` and `removed` have no
# effect, and the target of a rename gets the values of an old field with that name.


@functools.lru_cache(4096)
def is_gate_open(description: bytes) -> bool:
    """Whether a description is marked for an open type gate."""
    _, traits = builtin(description)
    return _GATE_POSITION in traits


@functools.lru_cache(4096)
def with_gate(description: bytes, *, is_open: bool) -> bytes:
    """Return the description of the same schema, marked for an open or a closed type gate."""
    if is_gate_open(description) == is_open:
        return description
    dumped, traits = builtin(description)
    if is_open:
        traits[_GATE_POSITION] = {}
    else:
        del traits[_GATE_POSITION]
    return encoder()((dumped, traits))


# Digests


@functools.lru_cache(4096)
def schema_digest(root: Schema) -> bytes:
    """Return a digest of a parsed schema, which is equal for two schemas whose values mean the same.

    It counts which fields have defaults, but not their values: those may differ in every process, as a host name does.
    """
    traits = list[object]()
    for part in root.walk():
        without_default_values = {**part.traits, "defaults": [*part.traits.get("defaults", ())]}
        first_keys = [origin.first_key for origin in part.origins.values()]
        traits.append((without_default_values, first_keys))
    return hashlib.blake2b(encoder()((dump(root, {}), traits)), digest_size=16).digest()


@functools.cache
def encoding_digest(hint: Any) -> int:
    """Return a digest of one of this build's types, which differs if two builds encode its values differently.

    Nodes compare the bytes of a custom class only while these digests are equal.
    """
    schema = schema_of(hint)
    has_models = any(part.style == "model" for part in schema.walk())  # they also store which fields are unset
    # A field with the name of a removed one is encoded alike, but does not get that one's values.
    reused_keys = [field.key for part in schema.walk() for field in part.fields if field.name in removals_of(part.cls)]
    return zlib.crc32(json.dumps([dump(schema, {}), has_models, *reused_keys]).encode())
