"""`SnapshotCodec`: the format of the snapshots of replicated objects."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, cast

from .._core import Entry
from .._errors import ConfigError, safe_repr
from .._snapshots import _CHUNK, OBJECTS_MAGIC, _as_bytes, _as_iterator, _is
from .._state_machine import (
    SnapshotData,
    StateMachine,
)
from ._caller import KnownCommands
from ._conversion import TypeChanged
from ._fields import Fields, InitialFields, check_fields, encode_migrated, read_fields, write_fields
from ._growth import split_rows
from ._replicated import Replicated
from ._stored_types import Upgrade, types_of, upgrade_of
from ._values import decoder, encoder

if TYPE_CHECKING:
    from .._state_machine import StateMachine

__all__ = ["SnapshotCodec"]


class SnapshotCodec:
    """Takes snapshots and restores them, in chunks.

    Fields with their initial value are left out. So a build that lacks a field or an object can restore the snapshots
    of a build that has it, as long as no command has changed it.
    """

    def __init__(
        self, targets: Mapping[str, Replicated], known_commands: KnownCommands, own: StateMachine[Any] | None
    ) -> None:
        """`own` is the application's state machine, if it has one."""
        self._targets = targets
        self._known_commands = known_commands
        self._own = own
        self._migrations = sum(types_of(target._schema()).generation for target in targets.values())
        self.migrated = (self._migrations, 0) if self._migrations else None
        """`StateComparison.migrated` of the state that was restored last, or of a new one."""
        self.has_migrated = False
        """Whether the last restore has run migrations."""

    def take(self, entry: Entry, migrated: tuple[int, int] | None = None) -> SnapshotData:
        """Return the state after `entry`, in chunks that later commands do not change."""
        position: dict[str, object] = {"index": entry.index, "term": entry.term, "timestamp_ns": entry.timestamp_ns}
        position |= {} if migrated is None else {"migrated": migrated}
        parts: list[Iterable[bytes]] = [[OBJECTS_MAGIC + encoder()({**position, **self._known_commands.save()})]]
        for name, target in self._targets.items():
            initial = self._known_commands.initial_fields.fields[name]
            fields = {field: data for field, data in write_fields(target).items() if data != initial[field]}
            if fields or target._alarm is not None:
                check_fields(target, fields)
                parts.append([encoder()(("object", name, target._alarm, fields))])
            parts += [_table_chunks(name, table, getattr(target, table)) for table in target._schema().tables]
        if self._migrations:
            parts.append([encoder()(("migrated",))])  # the first release would misread the values: it refuses this
        objects = chain.from_iterable(parts)
        if self._own is None:
            return objects
        snapshot: Any = self._own.snapshot()
        if callable(snapshot) and not _is(snapshot, Iterable):
            return lambda: chain(objects, _machine_chunks(snapshot()))
        machine = _machine_chunks(snapshot)
        # A generator copies the state before its first `yield`, so that part must run now, before the next entry. The
        # first of these two chunks is only the marker from `_machine_chunks`.
        first_chunks = list(islice(machine, 2))
        return chain(objects, first_chunks, machine)

    def restore(self, data: Any, *, is_new: bool) -> tuple[Entry | None, dict[str, Any]]:
        """Replace the state of everything. Return the entry after which the snapshot was taken, and the arguments for
        `load`.

        The entry is None if the snapshot is from a node without objects. `is_new` says that no entry was applied yet.
        """
        machine: Iterator[bytes] | None
        fields: dict[int, Fields] = {}  # by `id(object)`, since an object can have several names
        for target in self._targets.values():
            target._alarm = None
            for table in target._schema().tables:
                getattr(target, table).clear()
        if _is(data, *_CHUNK):
            entry, machine, is_single_value = None, iter([bytes(data)]), True
        else:
            entry, machine, is_single_value = self._read(data, fields)
        initial = self._known_commands.initial_fields.fields
        saved = {
            name: read_fields(target, initial[name] | fields.get(id(target), {}))
            for name, target in self._targets.items()
        }
        if self._own is not None and machine is not None:
            self._own.restore(next(machine) if is_single_value else machine)
        elif self._own is not None and not is_new:  # a new state machine just keeps its initial state
            raise ConfigError(
                "the snapshot is from a node without the state_machine that this node has beside its objects: start "
                "all nodes with it before you send it commands"
            )
        elif machine is not None:
            raise ConfigError(
                "the snapshot holds the state of a state_machine, which this node was not given: give it one that "
                "can restore that state, even if it gets no more commands"
            )
        return entry, saved

    def _read(
        self, chunks: Iterator[bytes], fields: dict[int, Fields]
    ) -> tuple[Entry | None, Iterator[bytes] | None, bool]:
        """Restore the objects. Return the entry, the chunks of the state machine, and whether these are a single
        value.
        """
        beginning = next(chunks, b"")
        if not beginning.startswith(OBJECTS_MAGIC):
            return None, chain([beginning], chunks), False
        decode = decoder(Any)
        head = decode(beginning[len(OBJECTS_MAGIC) :])
        self._known_commands.restore(head)
        entry = Entry(head["index"], head["term"], b"", timestamp_ns=head["timestamp_ns"])
        if self._migrations:
            count, index = head.get("migrated", (0, 0))
            self.has_migrated = count != self._migrations
            self.migrated = self._migrations, entry.index if self.has_migrated else index
        described = head.get("types", {}).get("own", {})
        # An object can have several names, and the snapshot may know only some of them.
        names = {id(target): name for name, target in self._targets.items()}
        names |= {id(self._targets[name]): name for name in described if name in self._targets}
        readers = {
            key: _ObjectReader(self._targets[name], upgrade_of(described.get(name), self._targets[name]._schema()))
            for key, name in names.items()
        }
        machine, is_single_value = None, False
        for chunk in chunks:
            match decode(chunk):
                case ["object", name, alarm, changed]:
                    self._target(name)._alarm = alarm
                    readers[id(self._target(name))].read_fields(name, changed)
                case ["rows", name, table, keys, values]:
                    readers[id(self._target(name))].read_rows(name, table, keys, values)
                case ["migrated"]:
                    pass
                case ["machine", is_single_value]:
                    machine = chunks
                    break
                case other:
                    raise ConfigError(
                        f"the snapshot holds {safe_repr(other)}, which a newer aioraft has written: upgrade"
                    )
        for key, reader in readers.items():
            fields[key] = reader.finish(names[key], self._known_commands.initial_fields)
        return entry, machine, is_single_value

    def _target(self, name: str) -> Replicated:
        if name not in self._targets:
            raise ConfigError(
                f"the snapshot holds the object {safe_repr(name)}, which this node was not given: see objects="
            )
        return self._targets[name]


class _ObjectReader:
    """Restores one object, and converts what another build has written."""

    def __init__(self, target: Replicated, upgrade: Upgrade) -> None:
        self._target = target
        self._upgrade = upgrade
        self._fields: Fields = {}
        self._values: dict[str, Any] = {}
        """The fields and tables as builtin types, if the object's class has a migration to run."""

    def read_fields(self, name: str, changed: Fields) -> None:
        self._upgrade.check_version()
        schema = self._target._schema()
        for field, data in changed.items():
            if field and self._upgrade.migrates_object:
                self._values[field] = self._upgrade.builtin(field, data)
            elif field in schema.tables and isinstance(rows := decoder(Any)(data), dict):  # it was a dict
                found = cast("dict[Any, object]", rows)
                self.read_rows(name, field, list(found), list(map(encoder(), found.values())))
            else:
                self._check_known(name, field, ("", *schema.fields))  # "" has the result of `Replicated.save`
                self._fields[field] = self._upgrade.field(field, data)

    def read_rows(self, name: str, table: str, keys: list[Any], values: list[bytes]) -> None:
        self._upgrade.check_version()
        if self._upgrade.migrates_object:
            rows = {key: self._upgrade.builtin(table, data) for key, data in zip(keys, values, strict=True)}
            self._values.setdefault(table, {}).update(rows)
            return
        self._check_known(name, table, self._target._schema().tables)
        getattr(self._target, table)._restore(*self._upgrade.rows(table, keys, values))

    def finish(self, name: str, initial: InitialFields) -> Fields:
        """Return the fields that do not have their initial values."""
        target, upgrade, schema = self._target, self._upgrade, self._target._schema()
        if self._values:
            stored = initial.builtin(name, upgrade.version) | self._values
            for field, value in upgrade.migrate_object(stored, types_of(schema).version).items():
                if field in schema.fields:
                    [self._fields[field]] = encode_migrated(target, field, [value])
                elif field in schema.tables:
                    if type(value) is not dict:
                        raise TypeChanged(f"the migration of {schema.cls.__name__} must return a dict for {field}")
                    rows = cast("dict[Any, object]", value)
                    getattr(target, field)._restore(list(rows), encode_migrated(target, field, rows.values()))
                elif field in self._values or (field not in stored and value != {}):
                    raise TypeChanged(
                        f"the migration of {schema.cls.__name__} returns {field!r}, which the class does not declare: "
                        "remove it from the dict"
                    )
        if not upgrade.is_same:
            target._after_new_types()
        return self._fields

    def _check_known(self, name: str, field: str, known: Container[str]) -> None:
        if field not in known:
            schema = self._target._schema()
            raise TypeChanged(
                f"the snapshot holds {name}.{field}, which this build of the program does not know: upgrade this node, "
                "keep the field as it was, or convert the state by a function with "
                f"@aioraft.migration({schema.cls.__name__}, version={types_of(schema).version + 1})"
            )


def _table_chunks(name: str, table: str, rows: Any) -> Iterator[bytes]:
    """Return chunks with the present rows of a table."""
    parts = chain.from_iterable(map(split_rows, rows._snapshot()))
    return (encoder()(("rows", name, table, keys, values)) for keys, values in parts)


def _machine_chunks(snapshot: Any) -> Iterator[bytes]:
    """Return the result of `StateMachine.snapshot` as chunks, after a chunk that marks their beginning."""
    is_single_value = _is(snapshot, *_CHUNK)
    yield encoder()(("machine", is_single_value))
    for chunk in [snapshot] if is_single_value else _as_iterator(snapshot):
        yield _as_bytes(chunk)
