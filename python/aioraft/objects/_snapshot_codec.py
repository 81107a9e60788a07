"""`SnapshotCodec`: the format of the snapshots of replicated objects."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final, cast

from .._core import Entry
from .._errors import ConfigError, safe_repr
from .._snapshots import _CHUNK, SnapshotData, _as_bytes, _as_iterator, _is
from .._state_machine import (
    StateMachine,
)
from ._caller import KnownCommands
from ._fields import Fields, check_fields, read_fields, write_fields
from ._growth import split_rows
from ._replicated import Replicated
from ._values import decoder, encoder

if TYPE_CHECKING:
    from .._state_machine import StateMachine

__all__ = ["SnapshotCodec"]

_SNAPSHOT_MAGIC: Final = b"aioraft.objects 1\n"
"""The beginning of snapshots with objects. A snapshot without it was taken before the application had objects, and
contains only the state machine's state."""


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

    def take(self, entry: Entry) -> SnapshotData:
        """Return the state after `entry`, in chunks that later commands do not change."""
        position = {"index": entry.index, "term": entry.term, "timestamp_ns": entry.timestamp_ns}
        parts: list[Iterable[bytes]] = [[_SNAPSHOT_MAGIC + encoder()({**position, **self._known_commands.save()})]]
        for name, target in self._targets.items():
            initial = self._known_commands.initial_fields.fields[name]
            fields = {field: data for field, data in write_fields(target).items() if data != initial[field]}
            if fields or target._alarm is not None:
                check_fields(target, fields)
                parts.append([encoder()(("object", name, target._alarm, fields))])
            parts += [_table_chunks(name, table, getattr(target, table)) for table in target._schema().tables]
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
        if not beginning.startswith(_SNAPSHOT_MAGIC):
            return None, chain([beginning], chunks), False
        decode = decoder(Any)
        head = decode(beginning[len(_SNAPSHOT_MAGIC) :])
        self._known_commands.restore(head)
        entry = Entry(head["index"], head["term"], b"", timestamp_ns=head["timestamp_ns"])
        for chunk in chunks:
            match decode(chunk):
                case ["object", name, alarm, changed]:
                    target = self._target(name)
                    target._alarm = alarm
                    _fill_tables(target, changed)
                    _check_known(name, changed, self._known_commands.initial_fields.fields[name])
                    fields[id(target)] = changed
                case ["rows", name, table, keys, values]:
                    target = self._target(name)
                    _check_known(name, [table], target._schema().tables)
                    getattr(target, table)._restore(keys, values)
                case ["machine", is_single_value]:
                    return entry, chunks, is_single_value
                case other:
                    raise ConfigError(
                        f"the snapshot holds {safe_repr(other)}, which a newer aioraft has written: upgrade"
                    )
        return entry, None, False

    def _target(self, name: str) -> Replicated:
        if name not in self._targets:
            raise ConfigError(
                f"the snapshot holds the object {safe_repr(name)}, which this node was not given: see objects="
            )
        return self._targets[name]


def _fill_tables(target: Replicated, changed: Fields) -> None:
    """Move the rows of fields that were dictionaries in an earlier build, and are tables now."""
    for name in changed.keys() & target._schema().tables.keys():
        rows = decoder(Any)(changed[name])
        if isinstance(rows, dict):
            del changed[name]
            found = cast("dict[Any, object]", rows)
            getattr(target, name)._restore(list(found), list(map(encoder(), found.values())))


def _check_known(name: str, found: Iterable[str], known: Mapping[str, Any]) -> None:
    for field in found:
        if field not in known:
            raise ConfigError(
                f"the snapshot holds {name}.{field}, which this build of the program does not know: upgrade this node, "
                "or keep the field as it was"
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
