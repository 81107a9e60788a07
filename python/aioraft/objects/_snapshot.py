"""Snapshots of a node's objects (`State`), and digests of their state (`digests_of`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final, cast
from zlib import crc32

from .._core import Entry
from .._errors import ConfigError, shown
from .._snapshots import _CHUNK, SnapshotData, _as_bytes, _as_iterator, _is
from .._state_machine import Digests, content
from ._replicated import Fields, check_fields, read_fields, write_fields
from ._values import decoder, encoder, form

if TYPE_CHECKING:
    from .._state_machine import StateMachine
    from ._caller import KnownCommands
    from ._replicated import Fields, Replicated

__all__ = ["State", "digests_of"]

_BEGINNING: Final = b"aioraft.objects 1\n"
"""The beginning of snapshots with objects. Others are older than the objects, and contain only the state machine's
state."""


class State:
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
        place = {"index": entry.index, "term": entry.term, "timestamp_ns": entry.timestamp_ns}
        parts: list[Iterable[bytes]] = [[_BEGINNING + encoder()({**place, **self._known_commands.save()})]]
        for name, target in self._targets.items():
            new = self._known_commands.initial_fields.fields[name]
            fields = {field: data for field, data in write_fields(target).items() if data != new[field]}
            if fields or target._alarm is not None:
                check_fields(target, fields)
                parts.append([encoder()(("object", name, target._alarm, fields))])
            parts += [_rows(name, table, getattr(target, table)) for table in target._schema().tables]
        objects = chain.from_iterable(parts)
        if self._own is None:
            return objects
        taken: Any = self._own.snapshot()
        if callable(taken) and not _is(taken, Iterable):
            return lambda: chain(objects, _machine(taken()))
        machine = _machine(taken)
        begun = list(islice(machine, 2))  # a generator captures the state before its first chunk
        return chain(objects, begun, machine)

    def restore(self, data: Any, *, is_new: bool) -> tuple[Entry | None, dict[str, Any]]:
        """Replace the state of everything. Return the entry after which the snapshot was taken, and the arguments for
        `load`.

        The entry is None if the snapshot is older than the objects. `is_new` says that no entry was applied yet.
        """
        machine: Iterator[bytes] | None
        fields: dict[str, Fields] = {name: {} for name in self._targets}
        for target in self._targets.values():
            target._alarm = None
            for table in target._schema().tables:
                getattr(target, table).clear()
        if _is(data, *_CHUNK):
            entry, machine, is_whole = None, iter([bytes(data)]), True
        else:
            entry, machine, is_whole = self._read(data, fields)
        new = self._known_commands.initial_fields.fields
        saved = {name: read_fields(target, new[name] | fields[name]) for name, target in self._targets.items()}
        if self._own is not None and machine is not None:
            self._own.restore(next(machine) if is_whole else machine)
        elif self._own is not None and not is_new:  # a new one has its initial state, as on nodes without a snapshot
            raise ConfigError(
                "the snapshot is from a node without the state_machine that this node has beside its objects: start "
                "all nodes with it before you send it commands"
            )
        elif machine is not None:
            raise ConfigError(
                "the snapshot holds the state of a state_machine, which this node was not given: keep one with the "
                "same snapshots, also if it gets no more commands"
            )
        return entry, saved

    def _read(
        self, chunks: Iterator[bytes], fields: dict[str, Fields]
    ) -> tuple[Entry | None, Iterator[bytes] | None, bool]:
        """Restore the objects. Return the entry, the chunks of the state machine, and whether these are a single
        value.
        """
        beginning = next(chunks, b"")
        if not beginning.startswith(_BEGINNING):
            return None, chain([beginning], chunks), False
        decode = decoder(Any)
        head = decode(beginning[len(_BEGINNING) :])
        self._known_commands.restore(head)
        entry = Entry(head["index"], head["term"], b"", timestamp_ns=head["timestamp_ns"])
        for chunk in chunks:
            match decode(chunk):
                case ["object", name, alarm, changed]:
                    target = self._target(name)
                    target._alarm = alarm
                    _fill_tables(target, changed)
                    _check_known(name, changed, self._known_commands.initial_fields.fields[name])
                    fields[name] = changed
                case ["rows", name, table, keys, values]:
                    target = self._target(name)
                    _check_known(name, [table], target._schema().tables)
                    getattr(target, table)._restore(keys, values)
                case ["machine", is_whole]:
                    return entry, chunks, is_whole
                case other:
                    raise ConfigError(f"the snapshot holds {shown(other)}, which a newer aioraft has written: upgrade")
        return entry, None, False

    def _target(self, name: str) -> Replicated:
        if name not in self._targets:
            raise ConfigError(
                f"the snapshot holds the object {shown(name)}, which this node was not given: see objects="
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


def _rows(name: str, table: str, held: Any) -> Iterator[bytes]:
    """Return chunks with the present rows of a table."""
    parts = held._snapshot()
    return (encoder()(("rows", name, table, keys, values)) for keys, values in parts)


def _machine(taken: Any) -> Iterator[bytes]:
    """Return chunks with what `StateMachine.snapshot` has returned."""
    is_whole = _is(taken, *_CHUNK)
    yield encoder()(("machine", is_whole))
    for chunk in [taken] if is_whole else _as_iterator(taken):
        yield _as_bytes(chunk)


# Longer fields are not compared: a field is encoded as a whole for it, and no entry can be applied meanwhile.
_FIELD_BYTES_MAX: Final = 1 << 16


def digests_of(
    targets: Mapping[str, Replicated], begun: Mapping[str, Fields], own: StateMachine[Any] | None, too_long: set[str]
) -> Digests:
    """Return a digest of each field and table, by the names of the object and the attribute.

    `begun` has the fields whose initial values are in the log: others may still differ between nodes. Fields in
    `too_long` are left out, and so is what `Replicated.save` returns, since it may contain sets.
    """
    found: dict[str, tuple[int, ...]] = {}
    for name, target in targets.items():
        schema, fields = target._schema(), begun.get(name, {})
        for field in fields.keys() & schema.writers.keys():
            if f"{name}.{field}" in too_long:
                continue
            try:
                data = schema.writers[field](getattr(target, field))
            except (TypeError, ValueError, OverflowError):  # then a snapshot fails as well, with an error
                continue
            if len(data) > _FIELD_BYTES_MAX:
                too_long.add(f"{name}.{field}")
            found[f"{name}.{field}"] = form(schema.hints[field]), crc32(data)
        for table in schema.tables if fields else ():
            found[f"{name}.{table}"] = (form(schema.hints[table]), *getattr(target, table)._digest())
    digest = None if own is None else content(own.state_digest())
    return found if digest is None else {**found, "state_digest()": (0, digest)}
