"""`StagedSnapshot`: reads a snapshot of replicated objects in short steps, beside their present state."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from itertools import chain
from typing import Any, Final, cast

from ..._binding._codec._values import decoder, encoder
from ..._binding._errors import safe_repr
from ..._binding._memory import is_half_used
from ..._binding._replica._snapshots import _CHUNK, OBJECTS_MAGIC, _is
from ..._binding._runtime import runtime
from .._classes._replicated import Replicated, tables_of
from .._compat.snapshots import complete_head, read_chunks
from .._evolution._convert._opaque_values import StoredValues
from .._evolution._convert._schema_prefix import prefix_of
from .._evolution._custom_classes._cross_build_decoding import BuildReader, reader_for
from .._evolution._custom_classes._initial_fields import Fields, InitialFields, encode_migrated
from .._evolution._custom_classes._registry_eligibility import keeps_unknown_fields
from .._evolution._custom_classes._types import local_types_of
from .._evolution._custom_classes._types_by_node import later_builds
from .._evolution._describe._migrations import TypeChanged
from .._evolution._registry._registered_object import RegisteredObject
from .._evolution._registry._registry import Registry
from .._tables._table import Table
from ._snapshot_mismatch import SnapshotMismatch
from ._transactions._transaction_applier import SavedLedger

_STEP_S: Final = 0.002

_ROWS_AT_ONCE: Final = 100
_ENCODED_ROWS_AT_ONCE: Final = 500
"""Rows between two readings of the clock. Converting a row of a changed type takes tens of microseconds."""


class StagedSnapshot:
    """A snapshot that is being read, and whose state is not yet installed.

    Call `read`, then `install` without a turn of the event loop in between, and always `close`.
    """

    def __init__(self, registry: Registry, node: int) -> None:
        self._registry = registry
        self._targets = registry.targets
        self.registered: dict[str, RegisteredObject] = {}
        """The objects in the snapshot's registry."""
        self._node = node
        self._tables = _all_tables(registry.targets)
        self._readers: dict[int, _ObjectReader] = {}
        """By `id(object)`, since an object can have several names."""
        self.ledger = SavedLedger()
        self.is_gate_open, self.salt = False, b""
        self.head = complete_head({"nodes": {}, "catalog": {"is_new": True, "stamps": {}}})
        """The snapshot's head.

        Until one is read, it describes a log that has never had objects, and needs no switch.
        """
        self.has_objects = False
        """False if the snapshot is from a node without objects. Its `head` names no entry then."""
        self.machine: Iterator[bytes] | None = None
        """The unread chunks, which belong to the application's state machine."""
        self.is_single_value = False
        """Whether the application's state machine has returned its state as one value."""

    def read(self, data: Any) -> Iterator[None]:
        """Read the objects. Whenever this yields, they have their whole previous state."""
        has_rows, may_yield = any(self._tables), True
        until = runtime.monotonic() + _STEP_S
        for _ in self._read(data):
            if not may_yield or runtime.monotonic() < until:
                continue
            if has_rows and is_half_used():
                # Both states may not fit. Without the previous one, no other task may run until the new one is
                # complete.
                may_yield = False
                for table in self._tables:
                    table._rows.free()
            else:
                yield
                until = runtime.monotonic() + _STEP_S

    def changed_fields(self) -> dict[str, Fields]:
        return {name: self._reader(name)._fields for name in self._targets}

    def install(self, initial: InitialFields) -> dict[int, Fields]:
        """Replace the tables and alarms. Return the fields that do not have their initial values, by `id(object)`."""
        fields = {key: reader.finish(initial) for key, reader in self._readers.items()}
        for table in self._tables:
            table._take_staged()
        return fields

    def close(self) -> None:
        """Drop the rows that were not installed."""
        for table in self._tables:
            table._staged = None

    def _read(self, data: Any) -> Iterator[None]:
        """Read the head and all objects, and yield wherever the work may pause."""
        if _is(data, *_CHUNK):
            self.machine, self.is_single_value = iter([bytes(data)]), True
        elif (beginning := next(data, b"")).startswith(OBJECTS_MAGIC):
            self.head, self.has_objects = complete_head(decoder(Any)(beginning[len(OBJECTS_MAGIC) :])), True
        else:
            self.machine = chain([beginning], data)
        self.registered = self._registry.stage(saved := self.head["catalog"])
        self._targets = self._registry.targets_with(self.registered)
        self._tables += _all_tables(self._targets)
        types, builds = self.head["types"]["own"], self.head["types"]["nodes"]
        # An object can have several names, and the snapshot may know only some of them.
        names = {id(target): name for name, target in self._targets.items()}
        names |= {id(self._targets[name]): name for name in types if name in self._targets}
        for key, name in names.items():
            target = self._targets[name]
            if name in self.registered:  # its values stay as they are
                as_it_is = reader_for(local_types_of(target._schema()).encoded, target._schema())
                self._readers[key] = _ObjectReader(name, target, as_it_is, self.registered[name].value_tables)
                continue
            reader = self._readers[key] = _ObjectReader(name, target, reader_for(types.get(name), target._schema()), {})
            later = later_builds(dict(builds.get(name, ())), self._node, local_types_of(target._schema()).encoded)
            reader.revisions = self.head["originals"].get(name, {})
            has_registry = "held" in saved or saved["is_new"]
            reader.keeps_unknown_fields = keeps_unknown_fields(target._schema(), has_registry=has_registry)
            reader.may_drop = types.get(name) not in later
        if self.has_objects:
            yield from self._read_objects(data)
        for reader in self._readers.values():
            yield from reader.prepare_load()

    def _read_objects(self, chunks: Iterator[bytes]) -> Iterator[None]:
        for content in read_chunks(chunks):
            match content:
                case ["object", name, alarm, changed]:
                    self._reader(name).alarm = alarm
                    self._reader(name).read_fields(name, changed)
                    yield
                case ["rows", name, table, keys, values]:
                    at_once = _ENCODED_ROWS_AT_ONCE if name in self.registered else _ROWS_AT_ONCE
                    for start in range(0, max(len(keys), len(values)), at_once):
                        some = slice(start, start + at_once)
                        self._reader(name).read_rows(name, table, keys[some], values[some])
                        yield
                case ["originals", name, table, keys, values]:
                    for start in range(0, len(keys), _ROWS_AT_ONCE):
                        some = slice(start, start + _ROWS_AT_ONCE)
                        self._reader(name).read_full_rows(table, keys[some], values[some])
                        yield
                case ["transactions", *part]:
                    self.ledger.read(*part)
                    yield
                case ["unlimited keys"]:
                    self.ledger.receipts.is_limited = False
                case ["format 7", *salt]:
                    self.is_gate_open, self.salt = True, b"".join(salt)
                case ["machine", is_single_value]:
                    self.machine, self.is_single_value = chunks, is_single_value
                    return
                case other:
                    raise SnapshotMismatch(
                        f"the snapshot holds {safe_repr(other)}, which a newer aioraft has written: upgrade"
                    )

    def _reader(self, name: str) -> _ObjectReader:
        if name not in self._targets:
            raise SnapshotMismatch(
                f"the snapshot holds the object {safe_repr(name)}, which this node was not given: see objects="
            )
        return self._readers[id(self._targets[name])]


def _all_tables(targets: Mapping[str, Replicated]) -> list[Table[Any, Any]]:
    return [table for target in targets.values() for table in tables_of(target).values()]


class _ObjectReader:
    """Restores one object, and converts what another build has written."""

    def __init__(self, name: str, target: Replicated, writer: BuildReader, encoded: Mapping[str, StoredValues]) -> None:
        self.alarm: float | None = None
        self.may_drop = True
        """Whether a field that this build lacks counts as removed."""
        self.keeps_unknown_fields = False
        self.revisions: Mapping[str, Any] = {}
        """The schemas of the `UnknownFields` of each table."""
        self._name = name
        self._tables = {table: rows._stage(encoded.get(table)) for table, rows in tables_of(target).items()}
        self._target = target
        self._writer = writer
        self._fields: Fields = {}
        self._values: dict[str, Any] = {}
        """The fields and tables as builtin types, if the object's class has a migration to run."""

    def read_fields(self, name: str, changed: Fields) -> None:
        """Stage the fields that a snapshot has for the object, in this build's types. Raises `TypeChanged`."""
        self._writer.check_version()
        class_schema = self._target._schema()
        for field, data in changed.items():
            if field and self._writer.migrates_object:
                self._values[field] = self._writer.for_object_migration(field, data)
            elif field in class_schema.tables and isinstance(rows := decoder(Any)(data), dict):  # it was a dict
                found = cast("dict[Any, object]", rows)
                self.read_rows(name, field, list(found), list(map(encoder(), found.values())))
            else:
                self._check_known(name, field, ("", *class_schema.fields))  # "" has the result of `Replicated.save`
                self._writer.check_nothing_is_dropped(field, () if self.may_drop else [data])
                self._fields[field] = self._writer.field(field, data)

    def read_rows(self, name: str, table: str, keys: list[Any], values: list[bytes]) -> None:
        """Stage some rows of a table, in this build's types. Raises `TypeChanged`."""
        self._writer.check_version()
        if self._writer.migrates_object:
            rows = {key: self._writer.for_object_migration(table, data) for key, data in zip(keys, values, strict=True)}
            self._values.setdefault(table, {}).update(rows)
            return
        self._check_known(name, table, self._target._schema().tables)
        self._writer.check_nothing_is_dropped(table, () if self.may_drop else values)
        staged, (keys, converted) = self._tables[table], self._writer.rows(table, keys, values)
        if staged._deriver is not None and self._writer.has_new_deterministic_hooks(table):
            converted = [staged._deriver.derive(row, row) for row in converted]
        staged._restore(
            keys,
            converted,
            has_new_type=not self._writer.has_same_rows(table),
            is_former=self._writer.is_before_format_6,
        )
        if self.keeps_unknown_fields and (schema := self._writer.richer_rows(table)) is not None:
            prefix = prefix_of((staged._with_originals(self.revisions.get(table, ())).revision_of(schema),))
            staged._restore_originals(keys, [prefix + row for row in values], renews_rows=False)

    def read_full_rows(self, table: str, keys: list[Any], values: list[bytes]) -> None:
        """Stage some rows of a table's `UnknownFields`. A migration of the class discards them."""
        if table in self._tables and not self._writer.migrates_object:
            self._tables[table]._with_originals(self.revisions[table])
            keys, _ = self._writer.rows(table, keys, [])
            self._tables[table]._restore_originals(keys, values, renews_rows=not self._writer.has_same_rows(table))

    def prepare_load(self) -> Iterator[None]:
        return self._target._prepare_load(self._tables, has_new_types=not self._writer.is_same)

    def finish(self, initial: InitialFields) -> Fields:
        """Return the fields that do not have their initial values."""
        target, writer, class_schema = self._target, self._writer, self._target._schema()
        if self._values:
            stored = initial.migrated(self._name, writer.version) | self._values
            for field, value in writer.migrate_object(stored, local_types_of(class_schema).version).items():
                if field in class_schema.fields:
                    [self._fields[field]] = encode_migrated(target, field, [value])
                elif field in class_schema.tables:
                    if type(value) is not dict:
                        raise TypeChanged(
                            f"the migration of {class_schema.cls.__name__} must return a dict for {field}"
                        )
                    rows = cast("dict[Any, object]", value)
                    self._tables[field]._restore(list(rows), encode_migrated(target, field, rows.values()))
                elif field in self._values or (field not in stored and value != {}):
                    raise TypeChanged(
                        f"the migration of {class_schema.cls.__name__} returns {field!r}, which the class does not "
                        "declare: remove it from the dict"
                    )
            for _ in self.prepare_load():  # the tables were empty until now
                pass
        target._alarm = self.alarm
        return self._fields

    def _check_known(self, name: str, field: str, known: Container[str]) -> None:
        """Raise `TypeChanged` if the snapshot holds a field or table that is not among the `known` ones."""
        if field not in known:
            class_schema = self._target._schema()
            raise TypeChanged(
                f"the snapshot holds {name}.{field}, which this build of the program does not know: "
                "upgrade this node, keep the field as it was, or convert the state by a function with "
                f"@aioraft.migration({class_schema.cls.__name__}, version={local_types_of(class_schema).version + 1})"
            )
