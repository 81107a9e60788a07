"""The replicas of a simulated state machine, and the checks that they agree, after each entry and each snapshot. The
replicas differ as they would on several machines: in local clocks and the order of sets.

The order of a set depends on the size of its hash table, which grows with the largest number of elements that it has
ever had, and on the order in which colliding elements were added. Both differ after a restore from a snapshot.
"""

from __future__ import annotations

import contextlib
import ctypes
import dataclasses
import datetime
import enum
import gc
import hashlib
import random
import re
import sys
import threading
import time
import types
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, Final, TypeVar, cast

from .._core import Entry
from .._entries import APPLICATION, OBJECT, TIME
from .._snapshots import _as_bytes, _as_iterator
from .._state_machine import LOCAL_ERRORS, StateMachine, has_batch, has_snapshot
from ..objects._objects import Objects
from ..objects._values import ObjectCommand, split_header
from ._lost_changes import LostChange, find_lost_changes

__all__ = [
    "AgreementChecker",
    "Clock",
    "Clocks",
    "Disagreement",
    "Record",
    "Replica",
    "as_command",
    "check_snapshots",
    "digest",
    "reorder_sets",
]

PLAIN_TYPES: Final = frozenset({bool, bytes, bytearray, complex, float, int, str, type(None)})
BRACKETS: Final[dict[type, tuple[str, str]]] = {dict: ("{", "}"), list: ("[", "]"), tuple: ("(", ")"), set: ("{", "}")}
FIELD_MARKERS: Final = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "__pydantic_fields__")
"""The attributes that mark classes with declared fields: dataclasses, and classes of msgspec, attrs and pydantic."""
ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")
RESULT_CHARACTERS_MAX: Final = 400


def format_result(value: object, error: BaseException | None) -> str:
    """Return a text for what `apply` returned or raised, which is the same for equal results."""
    text = format_value(value) if error is None else f"raised {format_value(error)}"
    if len(text) > RESULT_CHARACTERS_MAX:
        start = text[:RESULT_CHARACTERS_MAX]
        return f"{start}... ({len(text)} characters, digest {digest(text.encode(errors='replace'))})"
    return text


def format_value(value: object, ancestors: frozenset[int] = frozenset()) -> str:
    """Return a text for a value, which is the same for equal values.

    Numbers, strings and bytes are shown by their `repr`. Sets and mappings are sorted, because equal ones may differ in
    their order. Exceptions, objects with declared fields and those without a `repr` of their own are shown by their
    type and content, and all others by their `repr` without memory addresses.
    """
    kind = type(value)
    if kind in PLAIN_TYPES:
        return repr(value)
    if id(value) in ancestors:
        return "..."
    visited = ancestors | {id(value)}
    name = kind.__qualname__
    if isinstance(value, enum.Enum):
        return f"{name}.{value.name}"
    opening, closing = BRACKETS.get(kind, (f"{name}(", ")"))
    if isinstance(value, Mapping):
        mapping = cast("dict[Any, Any]", value)
        items = sorted(f"{format_value(key, visited)}: {format_value(item, visited)}" for key, item in mapping.items())
        return f"{opening}{', '.join(items)}{closing}"
    if isinstance(value, Set):
        members = cast("Iterable[Any]", value)
        return f"{opening}{', '.join(sorted(format_value(item, visited) for item in members))}{closing}"
    if isinstance(value, list | tuple):
        items = [format_value(item, visited) for item in cast("Iterable[Any]", value)]
        return f"{opening}{', '.join(items)}{closing}"
    if isinstance(value, BaseException):
        return f"{name}({', '.join(format_value(item, visited) for item in value.args)})"
    if any(hasattr(kind, mark) for mark in FIELD_MARKERS) or getattr(kind, "__repr__", None) is object.__repr__:
        slots = (slot for one in kind.__mro__ for slot in getattr(one, "__slots__", ()) if isinstance(slot, str))
        fields = {slot: getattr(value, slot) for slot in slots if hasattr(value, slot)} | getattr(value, "__dict__", {})
        return f"{name}({', '.join(f'{key}={format_value(fields[key], visited)}' for key in sorted(fields))})"
    return ADDRESS.sub("", repr(value))


def digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8).hexdigest()


ENTRIES_PER_TIME_ENTRY: Final = 16
"""One in this many entries has no command, and only a new timestamp. A real leader appends such an entry when a
deadline of a replicated object has passed."""


def as_command(command: bytes, rng: random.Random, objects: Objects) -> bytes:
    """Return a command for the simulated log, with its kind in front. Sometimes return a `TIME` entry instead."""
    if rng.randrange(ENTRIES_PER_TIME_ENTRY) == 0:
        return bytes([TIME])
    if not isinstance(command, ObjectCommand):
        return bytes([APPLICATION]) + command
    # `Command.encode` does not know the object's migrations. Without them in the header, they would run on new values.
    head, arguments = split_header(command)
    if (method := objects._methods.by_head.get(head)) is not None:
        versions = objects._methods.newest_first(method.target, method.command)
        head = next(it.head for it in versions if it.declared_version == method.declared_version)
    return bytes([OBJECT]) + head + arguments


def as_entry(entry: Entry) -> Entry:
    """Return an entry of the simulated log as a node would apply it."""
    return Entry(
        entry.index,
        entry.term,
        entry.data[1:],
        wall_time=entry.wall_time,
        timestamp_ns=entry.timestamp_ns,
        kind=entry.data[0],
    )


R = TypeVar("R")

BYTES_PER_ENTRY: Final = 4096
"""States smaller than this are compared after every entry, and larger ones less often."""

OBJECTS_PER_ENTRY: Final = 10
"""The sets in a state with fewer objects than this are reordered before every entry, and those in larger ones less
often."""

SHOWN_BYTES: Final = 200

BYTES_TYPES: Final = (bytes, bytearray, memoryview)


@dataclasses.dataclass(slots=True)
class Record:
    """An entry of the log, and its outcome on the replica that applied it first."""

    entry: Entry
    outcome: str
    where: str
    state: bytes | None = None


class Disagreement(Exception):
    """A check has failed. `Simulation` converts this into a `SimulationError`."""

    def __init__(self, check: str, entry: Entry | None, details: str, cause: BaseException | None = None) -> None:
        super().__init__(check, entry, details)
        self.check = check
        self.entry = entry
        self.details = details
        self.cause = cause


class AgreementChecker:
    """Keeps the outcome of every entry, and raises `Disagreement` if a replica has a different outcome."""

    def __init__(self) -> None:
        self.log: list[Record] = []
        self.stops = 0
        self.last_stop: Disagreement | None = None
        self._stopped_at: set[tuple[int, int]] = set()
        self._next_state_position = 0

    def check_outcome(self, replica: Replica[Any], entry: Entry, outcome: str) -> None:
        """Check the outcome of an entry that `replica` has applied."""
        position = replica.position
        replica.position += 1
        if position < len(self.log):
            record = self.log[position]
            compare_outcome(record, outcome, replica.where)
            if record.state is not None and not replica.is_mid_batch:
                self._compare_state(record, record.state, position, replica)
            return
        record = Record(entry, outcome, replica.where)
        self.log.append(record)
        if replica.has_snapshot and position >= self._next_state_position and not replica.is_mid_batch:
            record.state = replica.state(entry)
            self._next_state_position = position + 1 + len(record.state) // BYTES_PER_ENTRY

    def record_stop(self, replica: Replica[Any], entry: Entry, message: str, error: BaseException | None) -> None:
        """Record that a node has stopped at an entry. Raise `Disagreement` if it has stopped there before."""
        self.stops += 1
        check = "a restarted node keeps running"
        self.last_stop = Disagreement(check, entry, f"{message}\nNode {replica.node} kept stopping.", error)
        where = (replica.node, entry.index)
        if where in self._stopped_at:
            details = f"{message}\nNode {replica.node} was started again with a fresh state machine, and stopped again."
            raise Disagreement(check, entry, details, error)
        self._stopped_at.add(where)

    def _compare_state(self, record: Record, expected: bytes, position: int, replica: Replica[Any]) -> None:
        state = replica.state(record.entry)
        if state == expected:
            return
        earlier = (one.entry.index for one in reversed(self.log[:position]) if one.state is not None)
        before = next(earlier, None)
        since = "" if before is None else f"; after the entry at index {before} they were equal"
        raise Disagreement(
            "replicas agree on the state",
            record.entry,
            f"After this entry snapshot() returned{since}\n"
            f"  {format_difference(expected, state)}  on {record.where},\n"
            f"  {format_difference(state, expected)}  on {replica.where}.\n{LIKELY_CAUSES}",
        )


LIKELY_CAUSES: Final = (
    "`apply` depends on more than the state and the entry (a local clock, randomness, the order of a set?), or\n"
    "`snapshot` writes equal states as different bytes (sort what has no order)."
)


def compare_outcome(record: Record, outcome: str, where: str) -> None:
    """Raise `Disagreement` if an entry has another outcome than on the replica that applied it first."""
    if outcome != record.outcome:
        raise Disagreement(
            "apply is deterministic",
            record.entry,
            f"The outcome was\n  {record.outcome}  on {record.where},\n  {outcome}  on {where}.\n"
            "`apply` depends on more than the state and the entry: a local clock, randomness, the order of a set?",
        )


def format_difference(state: bytes, other: bytes) -> str:
    """Return the part of a state in which it differs from another one."""
    first_difference = next((at for at, (one, two) in enumerate(zip(state, other, strict=False)) if one != two), None)
    begin = max(0, (min(len(state), len(other)) if first_difference is None else first_difference) - SHOWN_BYTES // 4)
    part = state[begin : begin + SHOWN_BYTES]
    if part == state:
        return repr(state)
    return f"{part!r} from byte {begin} of {len(state)} (digest {digest(state)})"


class Replica(StateMachine[R]):
    """The state machine of a node in the simulated cluster."""

    def __init__(
        self,
        judge: AgreementChecker,
        clocks: Clocks,
        machine: StateMachine[R],
        rng: random.Random,
        clock: Clock,
        *,
        node: int,
        start: int,
    ) -> None:
        self.machine = machine
        self.node = node
        self.where = f"node {node}" if start == 1 else f"node {node} (its start {start})"
        self.now = 0  # set by `World`, the simulated cluster
        self.position = 0
        self.is_batch = has_batch(machine)
        self.has_snapshot = has_snapshot(machine)
        self._judge = judge
        self._clocks = clocks
        self._clock = clock
        self._apply = machine.apply
        self._has_objects = isinstance(machine, Objects)
        find_lost_changes(machine)
        self._rng = rng
        self._next_reordering = 0
        self._pending: deque[Entry] = deque()

    def apply(self, entry: Entry) -> R:
        """Apply an entry, with the clock of this node."""
        self._reorder_sets()
        self._pending.append(entry)
        self._clock.set(self.now)
        self._clocks.current = self._clock
        try:
            return self._apply(entry)
        finally:
            self._clocks.current = None

    def apply_batch(self, entries: Sequence[Entry]) -> Sequence[R | Exception]:
        """Apply several entries, with the clock of this node."""
        self._reorder_sets()
        if self._has_objects:
            entries = [as_entry(entry) for entry in entries]
        self._pending.extend(entries)
        self._clock.set(self.now)
        with self._clocks.at(self._clock):
            return self.machine.apply_batch(entries)

    def _reorder_sets(self) -> None:
        if self.position >= self._next_reordering:
            self._next_reordering = self.position + 1 + reorder_sets(self.machine, self._rng) // OBJECTS_PER_ENTRY

    @property
    def is_mid_batch(self) -> bool:
        """Whether `settle` is still to be called for some entries of a batch. The state already includes them."""
        return bool(self._pending)

    def settle(self, value: R, error: BaseException | None) -> None:
        """Called by `World` with the outcome of the next entry, as a node interprets it."""
        if isinstance(error, LostChange):
            raise Disagreement("no change is lost", self._pending[0], f"{error}.", error)
        self._judge.check_outcome(self, self._pending.popleft(), format_result(value, error))

    def refuse(self, message: str, error: BaseException | None) -> None:
        """Called by `World` when the node stops instead of applying the next entry."""
        self._judge.record_stop(self, self._pending[0], message, error)

    def state(self, entry: Entry) -> bytes:
        self._clocks.current = self._clock
        try:
            return snapshot_bytes(self.machine, entry)
        finally:
            self._clocks.current = None


def snapshot_bytes(machine: StateMachine[Any], entry: Entry) -> bytes:
    """Take a snapshot, and return it as bytes."""
    try:
        snapshot = machine.snapshot()
        return b"".join(chunks_of(snapshot() if callable(snapshot) else snapshot))
    except Exception as error:
        raise Disagreement("snapshot works", entry, f"After this entry snapshot() raised {error!r}.", error) from error


def chunks_of(snapshot: object) -> Iterable[bytes]:
    return (_as_bytes(snapshot),) if isinstance(snapshot, BYTES_TYPES) else map(_as_bytes, _as_iterator(snapshot))


# The check that `restore` reproduces the state that `snapshot` has returned

SNAPSHOTS_PER_CLUSTER: Final = 6
"""How many snapshots are checked for each simulated cluster."""

ENTRIES_AFTER_RESTORE: Final = 32
"""How many later entries a restored state machine applies at least, unless the log ends first."""


class Replayer:
    """Applies the log to a state machine, and compares the outcomes."""

    def __init__(self, machine: StateMachine[Any], log: list[Record], where: str, position: int = 0) -> None:
        self.machine = machine
        self.position = position
        self._log = log
        self._where = where
        self._is_batch = has_batch(machine)

    def step(self) -> None:
        """Apply the next entry, if there is one, which must have the same outcome as before."""
        if self.position < len(self._log):
            record = self._log[self.position]
            self.position += 1
            compare_outcome(record, self._outcome(record.entry), self._where)

    def advance_to(self, position: int) -> None:
        while self.position < min(position, len(self._log)):
            self.step()

    def _outcome(self, entry: Entry) -> str:
        value: object = None
        try:
            value = self.machine.apply_batch([entry])[0] if self._is_batch else self.machine.apply(entry)
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            return format_result(None, error)
        return (
            format_result(None, value)
            if isinstance(value, Exception) and self._is_batch
            else format_result(value, None)
        )


def check_snapshots(factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random) -> int:
    """Take snapshots after random entries of a log and restore them. Return how many. Raises `Disagreement`."""
    if not log:
        return 0
    replayer = Replayer(factory(), log, "a replica that applied the log again")
    if not has_snapshot(replayer.machine):
        return 0
    positions = sorted({rng.randint(1, len(log)) for _ in range(SNAPSHOTS_PER_CLUSTER)})
    checked = 0
    for position in positions:
        if position < replayer.position:  # the check of an earlier snapshot went further
            continue
        try:
            replayer.advance_to(position)
            _round_trip(replayer, factory, log, rng)
        except LOCAL_ERRORS:
            break
        checked += 1
    return checked


def _round_trip(
    replayer: Replayer, factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random
) -> None:
    position = replayer.position
    entry = log[position - 1].entry
    expected = snapshot_bytes(replayer.machine, entry)
    chunks, is_single_chunk = _take_interleaved_snapshot(replayer, entry)
    if (found := b"".join(chunks)) != expected:
        raise Disagreement(
            "a snapshot does not observe later entries",
            entry,
            f"The snapshot was taken after this entry. Read at once it is\n  {format_difference(expected, found)};\n"
            f"with entries applied before and between its chunks it is\n  {format_difference(found, expected)}.\n"
            "Copy what `snapshot` returns, or what it is made of, before it returns.",
        )
    # A node that lags behind has an older state, which `restore` must replace. A faulty `restore` keeps data that later
    # entries have removed. A short lag detects this best.
    restored = factory()
    lag = rng.choice(
        [position, 1 + rng.randrange(position), *(1 + rng.randrange(min(position, max_lag)) for max_lag in (8, 32))]
    )
    Replayer(restored, log, "").advance_to(position - lag)
    try:
        restored.restore(chunks[0] if is_single_chunk else iter(chunks))
    except LOCAL_ERRORS:
        raise
    except NotImplementedError as error:
        raise _restore_failure(entry, "There is a snapshot(), and no restore().", error) from error
    except Exception as error:
        raise _restore_failure(entry, f"restore() raised {error!r}.", error) from error
    has_equality = type(restored).__eq__ is not object.__eq__
    if not has_equality and (restored_state := snapshot_bytes(restored, entry)) != expected:
        raise _restore_failure(
            entry, _state_mismatch_text(expected, restored_state, "in the replica", "in the restored one")
        )
    restored_replayer = Replayer(
        restored, log, f"a state machine restored from a snapshot after the entry at index {entry.index}", position
    )
    end = max(replayer.position, position + ENTRIES_AFTER_RESTORE)
    restored_replayer.advance_to(end)
    replayer.advance_to(end)
    if has_equality and restored != replayer.machine:
        raise _restore_failure(entry, "By its own == the restored state machine differs from the replica.")


def _take_interleaved_snapshot(replayer: Replayer, entry: Entry) -> tuple[list[bytes], bool]:
    """Take a snapshot, and apply entries before and between its chunks. Return the chunks, and whether the snapshot
    was a single bytes value.
    """
    try:
        snapshot = replayer.machine.snapshot()
        replayer.step()
        if callable(snapshot):
            snapshot = snapshot()
        if isinstance(snapshot, BYTES_TYPES):
            return [bytes(cast("bytes", snapshot))], True
        chunks: list[bytes] = []
        for chunk in chunks_of(snapshot):
            chunks.append(chunk)
            replayer.step()
        return chunks, False
    except (Disagreement, *LOCAL_ERRORS):
        raise
    except Exception as error:
        text = f"It raised {error!r} when entries were applied before and between its chunks."
        raise Disagreement("a snapshot does not observe later entries", entry, text, error) from error


def _state_mismatch_text(one: bytes, other: bytes, where: str, other_where: str) -> str:
    return (
        f"snapshot() returned\n  {format_difference(one, other)}  {where},\n"
        f"  {format_difference(other, one)}  {other_where}.\n"
        "`restore` does not replace the whole state, or " + LIKELY_CAUSES.partition("or\n")[2]
    )


def _restore_failure(entry: Entry, details: str, cause: BaseException | None = None) -> Disagreement:
    return Disagreement(
        "restore brings back what snapshot took", entry, f"The snapshot was taken after this entry. {details}", cause
    )


TICK_NS: Final = 1_000_003
CLOCK_FUNCTIONS: Final = ("time", "monotonic", "perf_counter", "clock_gettime")
REAL_FUNCTIONS: Final = {
    name: getattr(time, name)
    for name in (
        *CLOCK_FUNCTIONS,
        *(f"{name}_ns" for name in CLOCK_FUNCTIONS),
        *("localtime", "gmtime", "ctime", "asctime", "strftime"),
    )
}


class Clock:
    """The clock of one node. It follows simulated time at its own speed, and advances at each reading."""

    __slots__ = ("_base_ns", "_ns", "_speed")

    def __init__(self, seconds: float, speed: int = 1) -> None:
        self._base_ns = self._ns = int(seconds * 1e9)
        self._speed = speed

    def set(self, now: int) -> None:
        """Advance to this simulated time, in nanoseconds."""
        self._ns = max(self._ns, self._base_ns + self._speed * now)

    def read_ns(self) -> int:
        self._ns += TICK_NS
        return self._ns


class Clocks:
    """Lets the code of a state machine read a node's clock instead of this machine's.

    This replaces `datetime.now`, `utcnow` and the functions in the module `time`. In the modules that define the state
    machine and its bases, it also replaces functions of `time` that were imported by name. Other threads still read
    this machine's clock.
    """

    def __init__(self) -> None:
        self.current: Clock | None = None
        self._thread = threading.get_ident()
        self._replaced: list[tuple[dict[str, Any], str, Any]] = []

    @contextlib.contextmanager
    def installed(self, *machines: object) -> Generator[None, None, None]:
        """Let the code of `machines` read the clock in `current`, or this machine's if that is None."""
        substitutes = self._substitutes()
        try:
            for name, real in REAL_FUNCTIONS.items():
                self._replace(time.__dict__, name, substitutes[id(real)])
            for name, substitute in self._datetime_substitutes().items():
                self._replace(_writable_attributes(datetime.datetime), name, classmethod(substitute))
            _invalidate_type_cache(datetime.datetime)
            for names in _globals(type(machine) for machine in machines):
                for name, value in list(names.items()):
                    if id(value) in substitutes and names is not time.__dict__:
                        self._replace(names, name, substitutes[id(value)])
            yield
        finally:
            self.current = None
            while self._replaced:
                names, name, real = self._replaced.pop()
                names[name] = real
            _invalidate_type_cache(datetime.datetime)

    @contextlib.contextmanager
    def at(self, clock: Clock) -> Generator[None, None, None]:
        before, self.current = self.current, clock
        try:
            yield
        finally:
            self.current = before

    def _replace(self, names: dict[str, Any], name: str, substitute: object) -> None:
        self._replaced.append((names, name, names[name]))
        names[name] = substitute

    def _read_ns(self) -> int | None:
        clock = self.current
        return None if clock is None or threading.get_ident() != self._thread else clock.read_ns()

    def _read_seconds(self) -> float | None:
        ns = self._read_ns()
        return None if ns is None else ns / 1e9

    def _substitutes(self) -> dict[int, Any]:
        """Return the substitutes for the functions of `time`, by the `id` of each real function."""
        found: dict[int, Any] = {}
        for name, real in REAL_FUNCTIONS.items():
            if name in ("localtime", "gmtime", "ctime"):
                found[id(real)] = self._seconds_substitute(real)
            elif name in ("asctime", "strftime"):
                found[id(real)] = self._struct_time_substitute(real, takes_format=name == "strftime")
            else:
                found[id(real)] = self._clock_substitute(real, nanoseconds=name.endswith("_ns"))
        return found

    def _datetime_substitutes(self) -> dict[str, Callable[..., Any]]:
        """Return substitutes for the methods of `datetime`. `today` needs none, because it calls `time.time`."""
        real_now, real_utcnow = (_writable_attributes(datetime.datetime)[name] for name in ("now", "utcnow"))

        def now(kind: type[datetime.datetime], tz: datetime.tzinfo | None = None) -> datetime.datetime:
            seconds = self._read_seconds()
            return real_now.__get__(None, kind)(tz) if seconds is None else kind.fromtimestamp(seconds, tz)

        def utcnow(kind: type[datetime.datetime]) -> datetime.datetime:
            seconds = self._read_seconds()
            if seconds is None:
                return cast("datetime.datetime", real_utcnow.__get__(None, kind)())
            return kind.fromtimestamp(seconds, datetime.UTC).replace(tzinfo=None)

        return {"now": now, "utcnow": utcnow}

    def _clock_substitute(self, real: Callable[..., Any], *, nanoseconds: bool) -> Callable[..., Any]:
        def read(*arguments: Any) -> Any:
            ns = self._read_ns()
            if ns is None:
                return real(*arguments)
            return ns if nanoseconds else ns / 1e9

        return read

    def _seconds_substitute(self, real: Callable[..., Any]) -> Callable[..., Any]:
        def convert(seconds: float | None = None) -> Any:
            return real(self._read_seconds() if seconds is None else seconds)

        return convert

    def _struct_time_substitute(self, real: Callable[..., Any], *, takes_format: bool) -> Callable[..., Any]:
        def convert(*arguments: Any) -> Any:
            seconds = self._read_seconds() if len(arguments) == takes_format else None
            return real(*arguments) if seconds is None else real(*arguments, REAL_FUNCTIONS["localtime"](seconds))

        return convert


def _globals(kinds: Iterable[type]) -> Iterable[dict[str, Any]]:
    """Return the global variables of the modules that define the state machines and their bases."""
    found: dict[int, dict[str, Any]] = {}
    for one in (one for kind in kinds for one in kind.__mro__):
        for value in vars(one).values():
            names = getattr(getattr(value, "__wrapped__", value), "__globals__", None)
            if names is not None and not str(names.get("__name__", "")).startswith(("aioraft.", "abc", "typing")):
                found[id(names)] = names
    return found.values()


def _writable_attributes(kind: type) -> dict[str, Any]:
    """Return the writable attribute dict of a class that is written in C, and therefore refuses `setattr`.

    Call `_invalidate_type_cache` after a change. Replacing the class by a subclass would not work: decoders compare
    classes by identity.
    """
    [found] = gc.get_referents(vars(kind))  # `vars` returns a read-only view
    return cast("dict[str, Any]", found)


def _invalidate_type_cache(kind: type) -> None:
    """Make the interpreter look up the attributes of `kind` again."""
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))


SEARCHED_OBJECTS_MAX: Final = 10_000
"""How many objects of one state are searched for sets, at most."""

FILLER_COUNTS: Final = (0, 0, 5, 20, 100, 400)
OPAQUE_TYPES: Final[tuple[type, ...]] = (
    type,
    types.ModuleType,
    types.FunctionType,
    types.MethodType,
    types.BuiltinFunctionType,
    random.Random,
)
LEAF_TYPES: Final = frozenset({bool, bytes, complex, float, int, str, type(None), frozenset})


def reorder_sets(state: object, rng: random.Random) -> int:
    """Reorder every set in the state. Return how many objects were searched."""
    visited_count = [0]
    for found_set in list(_find_sets(state, visited_count)):
        elements = list(found_set)
        rng.shuffle(elements)
        # The dict stores the hashes, so refilling the emptied set calls no `__hash__` of the application, which could
        # raise.
        shuffled = dict.fromkeys(elements)
        fillers = [object() for _ in range(rng.choice(FILLER_COUNTS))]
        found_set.clear()
        found_set.update(fillers)
        found_set.update(shuffled)
        for filler in fillers:  # one by one, which does not shrink the table
            found_set.discard(filler)
    return visited_count[0]


def _find_sets(state: object, visited_count: list[int]) -> Iterator[set[Any]]:
    waiting: deque[object] = deque([state])
    seen: set[int] = set()
    while waiting and visited_count[0] < SEARCHED_OBJECTS_MAX:
        value = waiting.popleft()
        kind = type(value)
        visited_count[0] += 1
        if kind in LEAF_TYPES or id(value) in seen or isinstance(value, OPAQUE_TYPES):
            continue
        seen.add(id(value))
        if kind is set:
            yield value  # type: ignore[misc]
        elif isinstance(value, dict):
            waiting.extend(cast("Mapping[Any, Any]", value).values())
        elif isinstance(value, list | tuple | deque):
            waiting.extend(cast("list[Any]", value))
        elif kind.__module__.partition(".")[0] not in sys.stdlib_module_names:
            waiting.extend(getattr(value, "__dict__", {}).values())
            for base in kind.__mro__:
                slots = base.__dict__.get("__slots__", ())
                for slot in (slots,) if isinstance(slots, str) else slots:
                    if not slot.startswith("__") and hasattr(value, slot):
                        waiting.append(getattr(value, slot))
