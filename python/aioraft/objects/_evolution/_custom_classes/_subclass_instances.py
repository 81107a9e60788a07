"""Keeps the instances of subclasses in an object's fields through a snapshot, such as a `Deposit` in a `list[Event]`.

A snapshot has each field in its declared type, which all builds and releases read. If a field has such instances, the
snapshot's head has it once more in a *widened* type, with a union of the classes in place of each base class. Release
0.6.0 ignores that.

Neither a snapshot nor a restore fails here: a field that cannot be kept in this way has the declared classes.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from ...._binding._codec._composite_decoding import Reading
from ...._binding._codec._lowering import Lowering, classes_of, encoder
from ...._binding._codec._schemas import Schema, schema_of
from ...._binding._codec._subclasses import record_classes, subclasses_in
from ...._binding._errors import ConfigError
from ..._classes._replicated import Replicated
from .._convert._stored_results import PackedSchema, declared_translator, pack_schema
from ._types import local_types_of

_log: Final = logging.getLogger("aioraft.objects")

_CODEC_ERRORS: Final = (ConfigError, OverflowError, RecursionError, TypeError, ValueError)


class WidenedField(NamedTuple):
    """A field in its widened type, as a snapshot has it."""

    version: int
    """The version of the object's class."""
    subclasses: list[tuple[str, list[str]]]
    """The module of each subclass, and the names of that class and its bases."""
    schema: PackedSchema
    data: bytes


def save_subclasses(target: Replicated) -> dict[str, WidenedField]:
    """Return the fields of an object that have instances of subclasses."""
    class_schema = target._schema()
    saved: dict[str, WidenedField] = {}
    for name in class_schema.fields:
        declared = schema_of(class_schema.hints[name])
        value = getattr(target, name)
        try:
            found = sorted({cls for _, cls in subclasses_in(declared, value)}, key=_lineage_of)
            if found:
                schema = _widened(declared, tuple((cls.__name__, cls) for cls in found))
                data = encoder()(Lowering(keeps_unset=True).of(schema)(value))
                version = local_types_of(class_schema).version
                saved[name] = WidenedField(version, [*map(_lineage_of, found)], pack_schema(schema), data)
        except _CODEC_ERRORS as error:
            _warn_once(type(target).__name__, name, f"they cannot be encoded ({error})")
    return saved


def restore_subclasses(target: Replicated, saved: Mapping[str, Iterable[Any]]) -> None:
    """Give the restored fields of an object their instances of subclasses. `saved` is from `save_subclasses`."""
    for name, parts in saved.items():
        if name in target._schema().fields:
            try:
                setattr(target, name, _read_widened(target, name, WidenedField(*parts)))
            except _CODEC_ERRORS as error:
                _warn_once(type(target).__name__, name, str(error))


def _read_widened(target: Replicated, name: str, field: WidenedField) -> object:
    """Decode a widened field by this build's classes. One that it lacks is replaced by its nearest base class."""
    class_schema = target._schema()
    declared = schema_of(class_schema.hints[name])
    known = _find_classes(declared, {names[0] for _, names in field.subclasses})
    members: list[tuple[str, type]] = []
    for module, names in field.subclasses:
        candidates = next((known[base] for base in names if base in known), None)
        if names[0] not in known:
            _warn_once(type(target).__name__, name, f"{names[0]} is not defined when the node starts")
        if candidates:
            in_module = [cls for cls in candidates if cls.__module__ == module]
            members.append((names[0], (in_module or candidates)[-1]))
    schema = _widened(declared, tuple(members))
    value = Reading().of(schema)(declared_translator(field.schema, schema)(field.data))
    if field.version != local_types_of(class_schema).version:
        read = class_schema.fields[name]
        write = class_schema.writers[name]
        if write(read(write(value))) != write(getattr(target, name)):
            raise ValueError("a migration of the class has changed that field")
    return value


def _lineage_of(cls: type) -> tuple[str, list[str]]:
    return cls.__module__, [base.__name__ for base in cls.__mro__]


def _find_classes(declared: Schema, stored_names: Collection[str]) -> dict[str, list[type]]:
    """Return the records of a type and their subclasses by their names, oldest first. Nothing is imported."""
    classes = [*dict.fromkeys(record_classes(declared))]
    by_name: dict[str, list[type]] = {}
    for cls in classes:
        by_name.setdefault(cls.__name__, []).append(cls)
        # The further fields of a subclass may have subclasses of other records.
        in_fields = record_classes(schema_of(cls)) if cls.__name__ in stored_names else ()
        classes += [it for it in dict.fromkeys([*type.__subclasses__(cls), *in_fields]) if it not in classes]
    return by_name


@functools.lru_cache(256)
def _widened(declared: Schema, subclasses: tuple[tuple[str, type], ...]) -> Schema:
    """Return a copy of a type in which each record is in a union with these subclasses, under the given names.

    Raises TypeError if its values could not be decoded.
    """
    named = [dataclasses.replace(schema_of(cls), name=name) for name, cls in subclasses]
    copies: dict[Schema, Schema] = {}

    def copy_of(member: Schema) -> Schema:
        if member not in copies:
            copies[member] = dataclasses.replace(member, parts={})  # before its parts, which may contain it
            copies[member].parts.update({key: widen(part) for key, part in member.parts.items()})
        return copies[member]

    def widen(schema: Schema) -> Schema:
        bases = tuple(classes_of(it)[0] for it in schema.records if it.style != "typed dict")
        declared_names = {member.name for member in schema.members}
        added = [it for it in named if issubclass(it.cls, bases) and it.name not in declared_names]
        if not added:
            return copy_of(schema)
        members = [*map(copy_of, [*schema.members, *added])]
        parts = {str(place): member for place, member in enumerate(members)}
        return Schema("union", parts=parts, detail=schema.detail if schema.kind == "union" else {}, is_foreign=True)

    widened = widen(declared)
    Reading().of(widened)
    return widened


@functools.lru_cache(1024)
def _warn_once(kind: str, field: str, reason: str) -> None:
    _log.warning(
        "%s.%s has instances of subclasses, which a restore turns into their base class: %s. Declare a union of the "
        "classes",
        kind,
        field,
        reason,
    )
