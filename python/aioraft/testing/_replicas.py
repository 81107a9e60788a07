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
from ..objects._values import ObjectCommand

__all__ = [
    "Clock",
    "Clocks",
    "Disagreement",
    "Judge",
    "Record",
    "Replica",
    "as_command",
    "check_snapshots",
    "digest",
    "reorder_sets",
]

PLAIN: Final = frozenset({bool, bytes, bytearray, complex, float, int, str, type(None)})
BRACKETS: Final[dict[type, tuple[str, str]]] = {dict: ("{", "}"), list: ("[", "]"), tuple: ("(", ")"), set: ("{", "}")}
FIELDS: Final = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "__pydantic_fields__")
"""The attributes that mark classes with declared fields: dataclasses, and classes of msgspec, attrs and pydantic."""
ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")
LONGEST: Final = 400


def of_result(value: object, error: BaseException | None) -> str:
    """Return a text for what `apply` returned or raised, which is the same for equal results."""
    text = of_value(value) if error is None else f"raised {of_value(error)}"
    if len(text) > LONGEST:
        return f"{text[:LONGEST]}... ({len(text)} characters, digest {digest(text.encode(errors='replace'))})"
    return text


def of_value(value: object, outer: frozenset[int] = frozenset()) -> str:
    """Return a text for a value, which is the same for equal values.

    Numbers, strings and bytes are shown by their `repr`. Sets and mappings are sorted, because equal ones may differ in
    their order. Exceptions, objects with declared fields and those without a `repr` of their own are shown by their
    type and content, and all others by their `repr` without memory addresses.
    """
    kind = type(value)
    if kind in PLAIN:
        return repr(value)
    if id(value) in outer:
        return "..."
    inside = outer | {id(value)}
    name = kind.__qualname__
    if isinstance(value, enum.Enum):
        return f"{name}.{value.name}"
    before, after = BRACKETS.get(kind, (f"{name}(", ")"))
    if isinstance(value, Mapping):
        mapping = cast("dict[Any, Any]", value)
        items = sorted(f"{of_value(key, inside)}: {of_value(held, inside)}" for key, held in mapping.items())
        return f"{before}{', '.join(items)}{after}"
    if isinstance(value, Set):
        members = cast("Iterable[Any]", value)
        return f"{before}{', '.join(sorted(of_value(held, inside) for held in members))}{after}"
    if isinstance(value, list | tuple):
        items = [of_value(held, inside) for held in cast("Iterable[Any]", value)]
        return f"{before}{', '.join(items)}{after}"
    if isinstance(value, BaseException):
        return f"{name}({', '.join(of_value(held, inside) for held in value.args)})"
    if any(hasattr(kind, mark) for mark in FIELDS) or getattr(kind, "__repr__", None) is object.__repr__:
        slots = (slot for one in kind.__mro__ for slot in getattr(one, "__slots__", ()) if isinstance(slot, str))
        held = {slot: getattr(value, slot) for slot in slots if hasattr(value, slot)} | getattr(value, "__dict__", {})
        return f"{name}({', '.join(f'{key}={of_value(held[key], inside)}' for key in sorted(held))})"
    return ADDRESS.sub("", repr(value))


def digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8).hexdigest()


COMMANDS_PER_TIME: Final = 16
"""One in this many entries only advances replicated time, as a leader does when a deadline of an object has passed."""


def as_command(command: bytes, rng: random.Random) -> bytes:
    """Return a command for the simulated log, with its kind in front. Sometimes return a `TIME` entry instead."""
    if rng.randrange(COMMANDS_PER_TIME) == 0:
        return bytes([TIME])
    return bytes([OBJECT if isinstance(command, ObjectCommand) else APPLICATION]) + command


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

SHOWN: Final = 200

BYTES: Final = (bytes, bytearray, memoryview)


@dataclasses.dataclass(slots=True)
class Record:
    """An entry of the log, and its outcome on the replica that applied it first."""

    entry: Entry
    outcome: str
    where: str
    state: bytes | None = None


class Disagreement(Exception):
    """A check has failed. `Simulation` raises a `SimulationError` instead."""

    def __init__(self, check: str, entry: Entry | None, details: str, cause: BaseException | None = None) -> None:
        super().__init__(check, entry, details)
        self.check = check
        self.entry = entry
        self.details = details
        self.cause = cause


class Judge:
    """Keeps the outcome of every entry, and raises `Disagreement` if a replica has another one."""

    def __init__(self) -> None:
        self.log: list[Record] = []
        self.stops = 0
        self.last_stop: Disagreement | None = None
        self._stopped_at: set[tuple[int, int]] = set()
        self._next_state = 0

    def settled(self, replica: Replica[Any], entry: Entry, outcome: str) -> None:
        """Check the outcome of an entry that `replica` has applied."""
        position = replica.position
        replica.position += 1
        if position < len(self.log):
            record = self.log[position]
            compare(record, outcome, replica.where)
            if record.state is not None and not replica.is_amid:
                self._compare_state(record, record.state, position, replica)
            return
        record = Record(entry, outcome, replica.where)
        self.log.append(record)
        if replica.has_snapshot and position >= self._next_state and not replica.is_amid:
            record.state = replica.state(entry)
            self._next_state = position + 1 + len(record.state) // BYTES_PER_ENTRY

    def stopped(self, replica: Replica[Any], entry: Entry, message: str, error: BaseException | None) -> None:
        """Note that a node has stopped at an entry. Raise `Disagreement` if it has stopped there before."""
        self.stops += 1
        check = "a node that was started again goes on"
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
            f"  {shown(expected, state)}  on {record.where},\n"
            f"  {shown(state, expected)}  on {replica.where}.\n{CAUSES}",
        )


CAUSES: Final = (
    "`apply` depends on more than the state and the entry (a local clock, randomness, the order of a set?), or\n"
    "`snapshot` writes equal states as different bytes (sort what has no order)."
)


def compare(record: Record, outcome: str, where: str) -> None:
    """Raise `Disagreement` if an entry has another outcome than on the replica that applied it first."""
    if outcome != record.outcome:
        raise Disagreement(
            "apply is deterministic",
            record.entry,
            f"The outcome was\n  {record.outcome}  on {record.where},\n  {outcome}  on {where}.\n"
            "`apply` depends on more than the state and the entry: a local clock, randomness, the order of a set?",
        )


def shown(state: bytes, other: bytes) -> str:
    """Return the part of a state in which it differs from another one."""
    same = next((at for at, (one, two) in enumerate(zip(state, other, strict=False)) if one != two), None)
    begin = max(0, (min(len(state), len(other)) if same is None else same) - SHOWN // 4)
    part = state[begin : begin + SHOWN]
    if part == state:
        return repr(state)
    return f"{part!r} from byte {begin} of {len(state)} (digest {digest(state)})"


class Replica(StateMachine[R]):
    """The state machine of a node in the simulated cluster."""

    def __init__(
        self,
        judge: Judge,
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
    def is_amid(self) -> bool:
        """Whether `settle` is still to be called for some entries of a batch. The state already includes them."""
        return bool(self._pending)

    def settle(self, value: R, error: BaseException | None) -> None:
        """Called by `World` with the outcome of the next entry, as a node interprets it."""
        self._judge.settled(self, self._pending.popleft(), of_result(value, error))

    def refuse(self, message: str, error: BaseException | None) -> None:
        """Called by `World` when the node stops instead of applying the next entry."""
        self._judge.stopped(self, self._pending[0], message, error)

    def state(self, entry: Entry) -> bytes:
        self._clocks.current = self._clock
        try:
            return collect(self.machine, entry)
        finally:
            self._clocks.current = None


def collect(machine: StateMachine[Any], entry: Entry) -> bytes:
    """Take a snapshot, and return it as bytes."""
    try:
        taken = machine.snapshot()
        return b"".join(chunks_of(taken() if callable(taken) else taken))
    except Exception as error:
        raise Disagreement("snapshot works", entry, f"After this entry snapshot() raised {error!r}.", error) from error


def chunks_of(taken: object) -> Iterable[bytes]:
    return (_as_bytes(taken),) if isinstance(taken, BYTES) else map(_as_bytes, _as_iterator(taken))


# Whether `restore` reproduces the state that `snapshot` has returned

SNAPSHOTS: Final = 6
"""How many snapshots are checked for each simulated cluster."""

FOLLOWING: Final = 32
"""How many later entries a restored state machine applies at least, unless the log ends first."""


class Walker:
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
            compare(record, self._outcome(record.entry), self._where)

    def go_to(self, position: int) -> None:
        while self.position < min(position, len(self._log)):
            self.step()

    def _outcome(self, entry: Entry) -> str:
        value: object = None
        try:
            value = self.machine.apply_batch([entry])[0] if self._is_batch else self.machine.apply(entry)
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            return of_result(None, error)
        return of_result(None, value) if isinstance(value, Exception) and self._is_batch else of_result(value, None)


def check_snapshots(factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random) -> int:
    """Take snapshots after random entries of a log and restore them. Return how many. Raises `Disagreement`."""
    if not log:
        return 0
    walker = Walker(factory(), log, "a replica that applied the log again")
    if not has_snapshot(walker.machine):
        return 0
    places = sorted({rng.randint(1, len(log)) for _ in range(SNAPSHOTS)})
    taken = 0
    for place in places:
        if place < walker.position:  # the check of an earlier snapshot went further
            continue
        try:
            walker.go_to(place)
            _round_trip(walker, factory, log, rng)
        except LOCAL_ERRORS:
            break
        taken += 1
    return taken


def _round_trip(
    walker: Walker, factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random
) -> None:
    place = walker.position
    entry = log[place - 1].entry
    expected = collect(walker.machine, entry)
    chunks, is_whole = _take_slowly(walker, entry)
    if (found := b"".join(chunks)) != expected:
        raise Disagreement(
            "a snapshot does not observe later entries",
            entry,
            f"The snapshot was taken after this entry. Read at once it is\n  {shown(expected, found)};\n"
            f"with entries applied before and between its chunks it is\n  {shown(found, expected)}.\n"
            "Copy what `snapshot` returns, or what it is made of, before it returns.",
        )
    # A node that lags behind has an older state, which `restore` must replace. A faulty `restore` keeps what later
    # entries have removed, which shows best after a short lag.
    restored = factory()
    lag = rng.choice([place, 1 + rng.randrange(place), *(1 + rng.randrange(min(place, far)) for far in (8, 32))])
    Walker(restored, log, "").go_to(place - lag)
    try:
        restored.restore(chunks[0] if is_whole else iter(chunks))
    except LOCAL_ERRORS:
        raise
    except NotImplementedError as error:
        raise _failed(entry, "There is a snapshot(), and no restore().", error) from error
    except Exception as error:
        raise _failed(entry, f"restore() raised {error!r}.", error) from error
    has_equality = type(restored).__eq__ is not object.__eq__
    if not has_equality and (again := collect(restored, entry)) != expected:
        raise _failed(entry, _differently(expected, again, "in the replica", "in the restored one"))
    follower = Walker(
        restored, log, f"a state machine restored from a snapshot after the entry at index {entry.index}", place
    )
    end = max(walker.position, place + FOLLOWING)
    follower.go_to(end)
    walker.go_to(end)
    if has_equality and restored != walker.machine:
        raise _failed(entry, "By its own == the restored state machine differs from the replica.")


def _take_slowly(walker: Walker, entry: Entry) -> tuple[list[bytes], bool]:
    """Take a snapshot, and apply entries before and between its chunks. Return the chunks, and whether the snapshot
    was a single bytes value.
    """
    try:
        taken = walker.machine.snapshot()
        walker.step()
        if callable(taken):
            taken = taken()
        if isinstance(taken, BYTES):
            return [bytes(cast("bytes", taken))], True
        chunks: list[bytes] = []
        for chunk in chunks_of(taken):
            chunks.append(chunk)
            walker.step()
        return chunks, False
    except (Disagreement, *LOCAL_ERRORS):
        raise
    except Exception as error:
        text = f"It raised {error!r} when entries were applied before and between its chunks."
        raise Disagreement("a snapshot does not observe later entries", entry, text, error) from error


def _differently(one: bytes, other: bytes, where: str, there: str) -> str:
    return (
        f"snapshot() returned\n  {shown(one, other)}  {where},\n  {shown(other, one)}  {there}.\n"
        "`restore` does not replace the whole state, or " + CAUSES.partition("or\n")[2]
    )


def _failed(entry: Entry, details: str, cause: BaseException | None = None) -> Disagreement:
    return Disagreement(
        "restore brings back what snapshot took", entry, f"The snapshot was taken after this entry. {details}", cause
    )


TICK_NS: Final = 1_000_003
READINGS: Final = ("time", "monotonic", "perf_counter", "clock_gettime")
REAL: Final = {
    name: getattr(time, name)
    for name in (
        *READINGS,
        *(f"{name}_ns" for name in READINGS),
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

    def look(self) -> int:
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
            for name, real in REAL.items():
                self._replace(time.__dict__, name, substitutes[id(real)])
            for name, substitute in self._of_datetime().items():
                self._replace(_attributes(datetime.datetime), name, classmethod(substitute))
            _changed(datetime.datetime)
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
            _changed(datetime.datetime)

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

    def _look(self) -> int | None:
        clock = self.current
        return None if clock is None or threading.get_ident() != self._thread else clock.look()

    def _seconds(self) -> float | None:
        ns = self._look()
        return None if ns is None else ns / 1e9

    def _substitutes(self) -> dict[int, Any]:
        """Return the substitutes for the functions of `time`, by the `id` of each real function."""
        found: dict[int, Any] = {}
        for name, real in REAL.items():
            if name in ("localtime", "gmtime", "ctime"):
                found[id(real)] = self._of_seconds(real)
            elif name in ("asctime", "strftime"):
                found[id(real)] = self._of_time(real, takes=name == "strftime")
            else:
                found[id(real)] = self._reading(real, nanoseconds=name.endswith("_ns"))
        return found

    def _of_datetime(self) -> dict[str, Callable[..., Any]]:
        """Return substitutes for the methods of `datetime`. `today` needs none, because it calls `time.time`."""
        real_now, real_utcnow = (_attributes(datetime.datetime)[name] for name in ("now", "utcnow"))

        def now(kind: type[datetime.datetime], tz: datetime.tzinfo | None = None) -> datetime.datetime:
            seconds = self._seconds()
            return real_now.__get__(None, kind)(tz) if seconds is None else kind.fromtimestamp(seconds, tz)

        def utcnow(kind: type[datetime.datetime]) -> datetime.datetime:
            seconds = self._seconds()
            if seconds is None:
                return cast("datetime.datetime", real_utcnow.__get__(None, kind)())
            return kind.fromtimestamp(seconds, datetime.UTC).replace(tzinfo=None)

        return {"now": now, "utcnow": utcnow}

    def _reading(self, real: Callable[..., Any], *, nanoseconds: bool) -> Callable[..., Any]:
        def read(*arguments: Any) -> Any:
            ns = self._look()
            if ns is None:
                return real(*arguments)
            return ns if nanoseconds else ns / 1e9

        return read

    def _of_seconds(self, real: Callable[..., Any]) -> Callable[..., Any]:
        def convert(seconds: float | None = None) -> Any:
            return real(self._seconds() if seconds is None else seconds)

        return convert

    def _of_time(self, real: Callable[..., Any], *, takes: bool) -> Callable[..., Any]:
        def convert(*arguments: Any) -> Any:
            seconds = self._seconds() if len(arguments) == takes else None
            return real(*arguments) if seconds is None else real(*arguments, REAL["localtime"](seconds))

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


def _attributes(kind: type) -> dict[str, Any]:
    """Return the attributes of a class that is written in C, and refuses `setattr`. Call `_changed` after a change.

    Replacing the class by a subclass would not work: decoders compare classes by identity.
    """
    [found] = gc.get_referents(vars(kind))  # `vars` returns a read-only view
    return cast("dict[str, Any]", found)


def _changed(kind: type) -> None:
    """Make the interpreter look up the attributes of `kind` again."""
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))


OBJECTS: Final = 10_000
"""How many objects of one state are searched for sets, at most."""

FILLERS: Final = (0, 0, 5, 20, 100, 400)
OPAQUE: Final[tuple[type, ...]] = (
    type,
    types.ModuleType,
    types.FunctionType,
    types.MethodType,
    types.BuiltinFunctionType,
    random.Random,
)
LEAVES: Final = frozenset({bool, bytes, complex, float, int, str, type(None), frozenset})


def reorder_sets(state: object, rng: random.Random) -> int:
    """Reorder every set in the state. Return how many objects were searched."""
    looked_at = [0]
    for one in list(_sets(state, looked_at)):
        elements = list(one)
        rng.shuffle(elements)
        # The dict stores the hashes, so refilling the emptied set calls no `__hash__` of the application, which could
        # raise.
        shuffled = dict.fromkeys(elements)
        fillers = [object() for _ in range(rng.choice(FILLERS))]
        one.clear()
        one.update(fillers)
        one.update(shuffled)
        for filler in fillers:  # one by one, which does not shrink the table
            one.discard(filler)
    return looked_at[0]


def _sets(state: object, looked_at: list[int]) -> Iterator[set[Any]]:
    waiting: deque[object] = deque([state])
    seen: set[int] = set()
    while waiting and looked_at[0] < OBJECTS:
        one = waiting.popleft()
        kind = type(one)
        looked_at[0] += 1
        if kind in LEAVES or id(one) in seen or isinstance(one, OPAQUE):
            continue
        seen.add(id(one))
        if kind is set:
            yield one  # type: ignore[misc]
        elif isinstance(one, dict):
            waiting.extend(cast("Mapping[Any, Any]", one).values())
        elif isinstance(one, list | tuple | deque):
            waiting.extend(cast("list[Any]", one))
        elif kind.__module__.partition(".")[0] not in sys.stdlib_module_names:
            waiting.extend(getattr(one, "__dict__", {}).values())
            for base in kind.__mro__:
                slots = base.__dict__.get("__slots__", ())
                for slot in (slots,) if isinstance(slots, str) else slots:
                    if not slot.startswith("__") and hasattr(one, slot):
                        waiting.append(getattr(one, slot))
