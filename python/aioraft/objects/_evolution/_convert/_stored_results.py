"""Keeps the results of jobs and of idempotency keys with their schemas, so that a later build can read them.

A result has no declared type in its object, so each record or enum in it is described on its own. It has three forms:

- *Bare*: plain MessagePack, as releases before format 7 keep it.
- *Typed*: each record or enum is wrapped in an extension of MessagePack, with the *id* of its schema. Replicas store
  each schema once, beside the results.
- A *parcel*: a typed result together with its schemas, as a reader gets it. `Migrating` then converts each typed part.
"""

from __future__ import annotations

import enum
import functools
import logging
import types
import zlib
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._schemas import TAG, UNSET_KEY, Schema, schema_of
from ...._binding._codec._type_hints import msgspec, style_of
from ...._binding._codec._values import PLAIN, builtin, decoder, encoder, raw, untyped_writer, writer
from .._describe._encoding import describe, parse_description, schema_digest, with_gate
from .._describe._error_hints import WHOLE_VALUE, Place
from ._migration_on_read import Migrating
from ._old_fields_in_migrations import with_present_keys
from ._schema_history import Revision, SchemaHistory, history_of
from ._translation import Mode
from ._value_traversal import Converter, is_map, member_of, parts_in

_log: Final = logging.getLogger("aioraft.objects")

PackedSchema: TypeAlias = bytes
"""The id of a schema, followed by its compressed description."""

SCHEMA_ID_BYTES: Final = 4

_TYPED_MARKER: Final = b"\xc1"
"""Begins a typed result or a parcel. No MessagePack begins with this byte."""

# The codes of the extensions. Each holds the id of a schema, and then the encoded value.
_DECLARED: Final = 0x64
"""The result of a function that has run under an idempotency key. Its schema is that function's annotation."""
_INSTANCE: Final = 0x69
"""An instance that a job's handler has returned, whose schema is its class."""
_INSTANCES: Final = 0x6C
"""A list of instances of one class, which is the schema."""


# Writing


@functools.lru_cache(1024)
def pack_schema(schema: Schema) -> PackedSchema:
    """Return one of this build's types as replicas store it. The id leaves out defaults, which may vary by process."""
    description = describe(schema)
    return schema_digest(parse_description(description))[:SCHEMA_ID_BYTES] + zlib.compress(description)


def packed_schema_of(hint: Any) -> PackedSchema:
    """Return the schema to keep with the results of this declared type. Empty if the type says nothing about them."""
    schema = schema_of(hint)
    return b"" if schema.kind in ("Any", "None", "other") else pack_schema(schema)


def is_typed(kept: bytes) -> bool:
    """Whether a kept result is typed or a parcel, and not bare."""
    return kept.startswith(_TYPED_MARKER)


def encode_typed(result: object) -> tuple[bytes, set[PackedSchema]]:
    """Encode each record and enum in a result by its own class, and return their schemas too.

    Without any it is bare.
    """
    schemas = set[PackedSchema]()

    def wrap(value: Any, kind: type, code: int) -> Any:
        schema, write = _codec_of(kind, code)
        schemas.add(schema)
        return msgspec().msgpack.Ext(code, schema[:SCHEMA_ID_BYTES] + write(value))

    def with_typed_parts(value: Any) -> Any:
        kind = value.__class__
        if _has_schema(kind):
            return wrap(value, kind, _INSTANCE)
        if not issubclass(kind, (dict, list, tuple, set, frozenset)):
            return value
        item_kinds = {*map(type, value.values() if is_map(value) else value)}
        if item_kinds <= PLAIN:  # this saves a call for each item of a long list of numbers
            return value
        if is_map(value):
            return {key: with_typed_parts(item) for key, item in value.items()}
        if kind is list and len(item_kinds) == 1 and _has_schema(value[0].__class__):
            return wrap(value, value[0].__class__, _INSTANCES)
        return [*map(with_typed_parts, value)]

    data = untyped_writer()(with_typed_parts(result))
    return (_TYPED_MARKER + data if schemas else data), schemas


@functools.lru_cache(1024)
def _has_schema(kind: type) -> bool:
    """Whether a class is a record or an enum: one whose next build may read its values differently."""
    return style_of(kind) is not None or issubclass(kind, enum.Enum)


@functools.lru_cache(1024)
def _codec_of(kind: type, code: int) -> tuple[PackedSchema, Callable[[object], bytes]]:
    """Return a class's schema, and the encoder for one instance, or with the code `_INSTANCES` for a list of them."""
    hint = types.GenericAlias(list, kind) if code == _INSTANCES else kind
    return pack_schema(schema_of(kind)), writer(hint)


# On a replica


def _is_typed_part(value: Any) -> bool:
    """Whether a decoded value is one of this module's extensions, and not one that the application has returned."""
    return value.__class__ is msgspec().msgpack.Ext and value.code in (_DECLARED, _INSTANCE, _INSTANCES)


def _over_typed_parts(value: Any, change: Callable[[bytes], Any]) -> Any:
    """Return a copy of a decoded result, with `change(content)` in the place of each extension."""
    if value.__class__ is list:
        return [_over_typed_parts(item, change) for item in value]
    if is_map(value):
        return {key: _over_typed_parts(item, change) for key, item in value.items()}
    return change(value.data) if _is_typed_part(value) else value


def _encode_bare(value: Any) -> bytes:
    """Encode a decoded result without its extensions: each is replaced by the value in it, without the schema's id."""
    return encoder()(_over_typed_parts(value, lambda content: raw()(content[SCHEMA_ID_BYTES:])))


def bare(kept: bytes) -> bytes:
    """Return a result as readers of earlier releases take it."""
    return _encode_bare(builtin(kept[1:])) if is_typed(kept) else kept


def parcel_of(kept: bytes, find_schema: Callable[[bytes], PackedSchema | None]) -> bytes:
    """Return a typed result with its schemas, which `find_schema` returns by their ids.

    A bare result stays as it is.
    """
    if not is_typed(kept):
        return kept
    schema_ids = set[bytes]()
    _over_typed_parts(builtin(kept[1:]), lambda content: schema_ids.add(content[:SCHEMA_ID_BYTES]))
    schemas = [*filter(None, map(find_schema, sorted(schema_ids)))]
    return _TYPED_MARKER + encoder()((schemas, raw()(kept[1:])))


def parcel_of_declared(data: bytes, schema: PackedSchema) -> bytes:
    """Return the parcel for a result that an idempotency key remembers, whose schema is stored apart from it."""
    return _TYPED_MARKER + encoder()(([schema], msgspec().msgpack.Ext(_DECLARED, schema[:SCHEMA_ID_BYTES] + data)))


# Reading


@functools.lru_cache(1024)
def result_decoder(hint: Any) -> Callable[[bytes], Any]:
    """Return the decoder of a parcel or a bare result, for a reader that expects the type `hint`."""
    local, decode = schema_of(hint), decoder(hint)
    has_records = any(part.kind == "record" for part in local.walk())

    def read(data: bytes) -> Any:
        if is_typed(data):
            schemas, value = builtin(data[1:])
        elif has_records:  # even a bare result follows the renames of their fields
            schemas, value = (), builtin(data)
        else:
            return decode(data)
        schemas_by_id = {schema[:SCHEMA_ID_BYTES]: schema for schema in schemas}
        return decode(_encode_bare(_fit(value, local, schemas_by_id)))

    return read


def _fit(value: Any, local: Schema, schemas: Mapping[bytes, PackedSchema]) -> Any:
    """Return a decoded result, or a part of one, in the form of this build's type `local`. Works in place.

    A typed part is translated from its schema. The rest counts as written in this build's version, perhaps before a
    rename. Raises ValueError.
    """
    if _is_typed_part(value):
        schema_id, data = value.data[:SCHEMA_ID_BYTES], value.data[SCHEMA_ID_BYTES:]
        if schema_id not in schemas:  # the replica no longer has it, so the part counts as bare
            value = builtin(data)
        elif value.code != _INSTANCES:
            return raw()(_translator(schemas[schema_id], local, value.code)(data))
        elif local.kind == "list" and _translator(schemas[schema_id], local.parts["0"], _INSTANCE) is unchanged:
            return value  # this saves splitting the list
        else:
            items = decoder(types.GenericAlias(list, raw()))(data)
            value = [msgspec().msgpack.Ext(_INSTANCE, schema_id + bytes(item)) for item in items]

    member, _ = member_of(local, value)
    if member is not None and member.kind == "record" and is_map(value):
        _fit_bare_record(value, member)
    for index, part in parts_in(value, member):
        if part.parts or part.name:  # a scalar of a builtin type has nothing to translate
            value[index] = _fit(value[index], part, schemas)
    return value


def _fit_bare_record(fields: Any, record: Schema) -> None:
    """Follow this build's `rename`, `removed` and `added` in a map of unknown schema. Works in place."""
    parsed = _parsed(record)
    with_present_keys(fields, parsed)
    for key in {*parsed.traits.get("removed", ())} - record.parts.keys():
        fields.pop(key, None)
    fields.update({key: builtin(value) for key, value in parsed.traits.get("added", {}).items() if key not in fields})

    # One key missing and another unknown may be a rename. The decoder would silently return the default then.
    tag_key = record.detail.get("tag", [TAG])[0]
    missing = record.parts.keys() - fields
    unknown = fields.keys() - {*record.parts, tag_key, UNSET_KEY}
    if missing and unknown:
        raise ValueError(
            f"it lacks {record}.{min(missing)} and has an unknown field, as after a rename by another build"
        )


@functools.lru_cache(1024)
def _parsed(local: Schema) -> Schema:
    """Return one of this build's types as if it came from the log: only such a schema has traits and origins."""
    return parse_description(describe(local))


def declared_translator(packed: PackedSchema, local: Schema) -> Callable[[bytes], bytes]:
    """Return what converts a value from the type that its writer has declared to the one that this build declares."""
    return _translator(packed, local, _DECLARED, Mode.KEEPS_UNSET)


@functools.lru_cache(1024)
def _translator(packed: PackedSchema, local: Schema, code: int, mode: Mode = Mode.PLAIN) -> Callable[[bytes], bytes]:
    """Return what converts a typed part from its writer's schema to this build's type.

    `code` is that of its extension.
    """
    if local.kind == "Any" or packed[:SCHEMA_ID_BYTES] == pack_schema(local)[:SCHEMA_ID_BYTES]:
        return unchanged
    # A history of two revisions: the writer's, and as its child the reader's.
    descriptions = zlib.decompress(packed[SCHEMA_ID_BYTES:]), describe(local)
    history = history_of(
        tuple(Revision(number, with_gate(text, is_open=True), 0, 0) for number, text in enumerate(descriptions))
    )
    is_same_class = any(member.name == history.schemas[0].name for member in local.members)
    if code == _DECLARED or is_same_class:  # a function's annotation is the same type, whatever its name
        return history.migrating((0,), 1, local, mode, _ResultMigrating).of
    return _translator_to_other_class(history, local)


def _translator_to_other_class(history: SchemaHistory, local: Schema) -> Callable[[bytes], bytes]:
    """Return what converts an instance of revision 0 for a reader that expects a class of another name, `local`.

    `Queue.result` takes any class with fitting fields. Its version says nothing about the version of the writer's
    class, so only the inner classes that both have are migrated.
    """
    written = history.schemas[0]
    not_migrated = {part.name for part in local.walk() if part.version > 1} - {part.name for part in written.walk()}
    if not_migrated:
        _log.warning(
            "a result of the class %s is read as %s, without the migrations of %s: if that class was renamed, and its "
            "results need them, keep its previous name until those have expired",
            *(written, local, " and ".join(sorted(not_migrated))),
        )
    read: Callable[[bytes], Any] = builtin
    if any(part.version > 1 for part in (*local.walk(), *written.walk())):  # otherwise there is nothing to migrate
        read = history.migrating((0,), 1, local, Mode.PLAIN, _InnerClassesMigrating).builtin
    return lambda data: encoder()(_fit(read(data), local, {}))


class _ResultMigrating(Migrating):
    """The `Migrating` for kept results."""

    def _plan_untyped(self, new: Schema, place: Place) -> Converter:
        """Treat a part that was written as `Any` like a bare result, and run no migration on it.

        This very build may have written it: an instance of a generic class does not name its parameters.
        """
        if new not in self._local_parts:  # it is a part of a previous schema, on the way to a migration
            return unchanged
        return functools.partial(_fit, local=self._local_parts[new], schemas={})


class _InnerClassesMigrating(_ResultMigrating):
    """Converts only the inner classes that the reader's type has too, and leaves the outer record as it is."""

    def __init__(self, old: Schema, *rest: Any) -> None:
        super().__init__(old, *rest)
        self.convert = self._plan(old, self._with_present_parts(old, None, {}), Place(WHOLE_VALUE))
