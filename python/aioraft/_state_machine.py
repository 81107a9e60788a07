"""An application's replicated state: its base class `StateMachine`, and `StateComparison`, which detects that the
nodes' copies of it differ.

Replicas that apply the same log reach the same state, unless `apply` or a command of an object is not deterministic, or
its code differs between nodes. Raft cannot detect that. So all nodes compute digests of their state at the same entry:
the first one in each period of replicated time, which is the time that the log's entries carry. Each node sends its
digests to the others through the log, as a *report*.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import inspect
import json
import logging
import operator
import struct
import typing
import weakref
import zlib
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar

from ._core import Entry
from ._entries import APPLICATION, NOTE, OBJECT
from ._errors import ConfigError, FatalError, NodeClosedError, safe_repr
from ._snapshots import SnapshotData

if TYPE_CHECKING:
    from ._core import Core, Entry
    from ._replay import ReplayCheck

__all__ = [
    "LOCAL_ERRORS",
    "ComparedMachine",
    "Digests",
    "ObjectsMissing",
    "StateComparison",
    "StateMachine",
    "already_claimed_error",
    "check_factory",
    "check_state_machine",
    "claim",
    "decode_report",
    "digests_of",
    "encode_report",
    "has_batch",
    "has_snapshot",
    "is_claimed",
    "is_durable",
    "read_durable_applied",
    "value_digest",
]

R = TypeVar("R")

LOCAL_ERRORS: Final = (OSError, MemoryError, RecursionError)
"""Errors that may occur on one replica only. If `apply` raises one, the node stops."""

_REPLICATED_HINT: Final = (
    "a replicated object, of which a node can have several, by their names: Node(objects={{'its name': {0}()}}), and "
    "in tests Cluster(3, lambda: aioraft.objects.Objects({{'its name': {0}()}}))"
)


class StateMachine(abc.ABC, Generic[R]):
    """The application's state, changed by one entry after the other; `R` is what `apply` returns.

    Every node has an instance of its own and applies the same entries in the same order, so `apply` must be
    deterministic: what it does may depend on the state and the entry only (never on a local clock, on randomness, or on
    the iteration order of a set). `apply` is a plain method, never `async`, and blocks the event loop while it runs;
    consensus continues. Its `contextvars` are a copy of those at the node's start, not those of the proposer, which
    other replicas do not have.

    An instance serves one node, once. After a restart the node needs a new instance, to which it restores the last
    snapshot and applies the later entries; docs/changing-code.md says what that means for edited code. A state that is
    durable by itself continues where it was (`durable_applied`).
    """

    __slots__ = ("__weakref__",)

    @abc.abstractmethod
    def apply(self, entry: Entry) -> R:
        """Change the state by one entry and return the result of its `propose`.

        An `Exception` is a result as well: `propose` raises an `ApplyError` with this `__cause__`, other nodes log it,
        and the entry counts as applied. So raise before changing anything.

        MemoryError, RecursionError, OSError, exception groups with one of them, and other BaseExceptions may occur on
        one replica only. They stop this node, and the entry does not count as applied. An awaitable is not a valid
        result, and is replaced by a TypeError.
        """

    def apply_batch(self, entries: Sequence[Entry]) -> Sequence[R | Exception]:
        """Override to apply many entries in one call: return a result or an exception instance for each, in order.

        If it raises, or returns another number of results, this node stops, because it cannot know which entries were
        applied.
        """
        return [self.apply(entry) for entry in entries]

    def query(self, question: bytes) -> Any:
        """Override to answer `Node.query` and `Client.query`: return something about the state, and change nothing.

        It is for clients, which have no copy of the state. msgspec must be able to encode the result, and clients get
        it as builtin types. The caller gets an `Exception` that this raises; other BaseExceptions stop this node.
        """
        raise NotImplementedError(f"{type(self).__name__} has no query()")

    def snapshot(self) -> SnapshotData:
        """Override, with `restore`, so that the node can compact its log: return the state after the last `apply`.

        The node calls this on the event loop, between two calls of `apply`, as `Config.snapshot_entries` and
        `snapshot_bytes` say, for `Node.snapshot`, and when the node closes. A state of less than 1 MiB also gets one
        within seconds of a change. Return one of these:

        - bytes: the whole state. This is the simplest, for a state that is serialised within milliseconds.
        - an iterable of chunks of bytes, such as a generator: the node reads it on the event loop, for a millisecond at
          a time, as fast as the disk writes. So a state of any size takes little additional memory.
        - a callable: the node calls it in a separate thread. It returns bytes or an iterable, which is read in that
          thread. Use this for a state that takes long to serialise, with code that releases the GIL or is written in
          Python.

        Later calls of `apply` must not change what this method has returned: return a copy, or a structure that `apply`
        replaces and never modifies. A generator can make the copy before its first `yield`, because that part runs at
        once. A callable must not make the copy itself, because `apply` runs at the same time.

        If it raises, only this snapshot fails: the node logs the error, `Node.snapshot` raises `SnapshotError`, and the
        log grows until a snapshot succeeds. Without this method the log is never compacted.
        """
        raise NotImplementedError(f"{type(self).__name__} has no snapshot()")

    def restore(self, data: Any) -> None:
        """Override, with `snapshot`: replace the whole state by what `snapshot` returned, here or on another node.

        `data` is bytes if `snapshot` returned bytes, else an iterator over the same chunks, as bytes. Read it before
        this method returns. The node calls this on the event loop: at its start, before any `apply`, and later if the
        leader no longer has the entries that this node lacks.

        If it raises, this node stops, because it cannot continue without that state.
        """
        raise NotImplementedError(f"{type(self).__name__} has no restore()")

    def state_digest(self) -> bytes | int | str | None:
        """Override to let the nodes compare their states, and log an error if they differ.

        Return something small that is equal for equal states, such as a checksum that `apply` keeps up to date. All
        nodes call this at the same entry, once in 20 seconds and after a restart. Nodes without replicated objects also
        compare what `apply` returned for that entry, even without this method.

        Each node also stores the digest, up to twice a second, and refuses to start if a replay gives another one.
        Without this method it can compare only the results of `apply`.
        """
        return None

    def durable_applied(self) -> tuple[int, int] | None:
        """Override if the state is durable by itself, as in a database: return its position (index, term), or None.

        These are `Entry.index` and `Entry.term` of the last entry whose effect is durable. `apply` must store them
        together with that effect, atomically. `Node.start` calls this once. The node then applies only the entries
        after that one, but first restores a snapshot if that is newer. It does not start if its log has no such entry,
        because then the state belongs to another log.
        """
        return None


# The keys are ids, because a state machine may be unhashable, such as a dataclass.
_claimed: weakref.WeakValueDictionary[int, StateMachine[Any]] = weakref.WeakValueDictionary()


def claim(machine: StateMachine[Any]) -> None:
    """Reserve `machine` for one node. Raises `ConfigError` if it is not a state machine, or another node has it."""
    check_state_machine(machine)
    if is_claimed(machine):
        raise already_claimed_error(machine)
    _claimed[id(machine)] = machine


def is_claimed(machine: StateMachine[Any]) -> bool:
    return _claimed.get(id(machine)) is machine


def already_claimed_error(machine: StateMachine[Any]) -> ConfigError:
    return ConfigError(
        f"state_machine = {safe_repr(machine)} belongs to another node already: make a new instance for each node"
    )


def check_state_machine(machine: StateMachine[Any]) -> None:
    if isinstance(machine, type) and issubclass(machine, StateMachine):
        raise ConfigError(
            f"state_machine = {machine.__name__}: it must be an instance, such as {machine.__name__}(), not the class"
        )
    from .objects._replicated import Replicated  # not at the top, because it imports this module

    if isinstance(machine, Replicated):
        raise ConfigError(
            f"state_machine = {safe_repr(machine)}: it is {_REPLICATED_HINT.format(type(machine).__name__)}"
        )
    if not isinstance(machine, StateMachine):
        raise ConfigError(
            f"state_machine = {safe_repr(machine)}: it must be an instance of a subclass of aioraft.StateMachine"
        )
    for method in ("apply", "apply_batch", "query", "snapshot", "restore", "durable_applied"):
        if _is_async(getattr(machine, method)):
            raise ConfigError(
                f"state_machine.{method} is async: it must be a plain method, since every node runs it at the same "
                "place in the log; do async work after `propose` returns"
            )
    if has_snapshot(machine) and not _overrides(machine, "restore"):
        raise ConfigError(
            f"state_machine = {safe_repr(machine)} has snapshot() and no restore(): a node that starts from its "
            "snapshot, or is sent one, needs both"
        )
    if inspect.isgeneratorfunction(machine.restore):
        raise ConfigError("state_machine.restore is a generator function, so a call runs nothing: remove its `yield`")


def check_factory(factory: Callable[[], StateMachine[Any]]) -> None:
    from .objects._replicated import Replicated

    if isinstance(factory, Replicated) or not callable(factory):
        raise ConfigError(
            f"factory = {safe_repr(factory)}: each node needs a state machine of its own, so give a factory, such "
            "as the class"
        )
    origin = typing.get_origin(factory) or factory
    if isinstance(origin, type) and issubclass(origin, Replicated):
        raise ConfigError(f"factory = {origin.__name__}: each call makes {_REPLICATED_HINT.format(origin.__name__)}")


def has_batch(machine: StateMachine[Any]) -> bool:
    return _overrides(machine, "apply_batch")


def has_snapshot(machine: StateMachine[Any]) -> bool:
    return _overrides(machine, "snapshot")


def is_durable(machine: StateMachine[Any]) -> bool:
    return _overrides(machine, "durable_applied")


def read_durable_applied(machine: StateMachine[Any]) -> tuple[int, int] | None:
    """Call `durable_applied`. Raises `FatalError` if that raises, and `ConfigError` for a wrong result."""
    try:
        answer = machine.durable_applied()
    except Exception as error:
        raise FatalError(
            f"durable_applied raised {safe_repr(error)}, so the node has not started: see the cause"
        ) from error
    if answer is None or _is_position(answer):
        return answer
    raise ConfigError(
        f"durable_applied() returned {safe_repr(answer)}: it must be the (index, term) of an entry that was applied, "
        "or None if there is none yet"
    )


def _is_position(answer: Any) -> bool:
    return (
        answer.__class__ is tuple
        and len(answer) == 2
        and all(type(number) is int and 0 < number < 2**64 for number in answer)
    )


def _overrides(machine: StateMachine[Any], method: str) -> bool:
    return getattr(type(machine), method) is not getattr(StateMachine, method)


def _is_async(method: object) -> bool:
    return inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)


Digests: TypeAlias = Mapping[str, tuple[int, ...]]
"""For each part of the state, a digest of its declared type and one of its content. A part is compared only if both
nodes have it, with the same type. A `Table` of a replicated object has a third number: if only one row differs, the
second and third numbers together identify that row."""

FindKey: TypeAlias = Callable[[str, int], "str | int | None"]
"""Returns the key of a table's row, given the part's name and the row's number in `Table._digest`."""

PERIOD_NS: Final = 20_000_000_000
"""Replicated time between two comparisons: short enough to reveal a faulty deployment soon, and long enough to cost
little."""

_DIGEST_HISTORY_MAX: Final = 32
"""How many of its newest digests a node keeps, to compare them with reports that arrive later."""

_REPORT_TIMEOUT_S: Final = 5.0
"""The deadline for proposing a report, so that a closing node does not wait long for it."""

_REPAIR_TIMEOUT_S: Final = 300.0
"""The deadline for taking the state of a node that has run the migrations later."""

_MIGRATION_PART: Final = "migrations"
"""The part of a report that has `StateComparison.migrated`. Its digest is always 0, so it never differs."""

_SCALAR_TYPES: Final = frozenset({bool, bytes, float, int, str, type(None)})

_ELEMENTS_MAX: Final = 1000
"""Results of `apply` with more elements are not compared, because that would take too long. Every 64 characters or
bytes of a string count as one element."""

_log = logging.getLogger("aioraft.copies")


class StateComparison:
    """Compares this node's state with that of the other nodes, by exchanging digests through the log."""

    def __init__(
        self, subject: str, encode_note: Callable[[int, bytes], bytes], find_key: FindKey | None = None
    ) -> None:
        """`subject` names what applies the entries, for errors. `encode_note` makes the entry that carries a node's
        report; `find_key` is needed only for tables.
        """
        self.subject = subject
        self.due_ns = 0
        """The state is compared at the first entry with this replicated time or a later one. 0 before the first
        entry."""
        self.node = 0
        """The id of this node. It is set before the node starts, because the log may have reports of its earlier
        runs."""
        self.migrated: tuple[int, int] | None = None
        """The number of migrations that the state has had, and the index at which they ran; None without any.

        A node runs them on its snapshot, and the nodes' snapshots differ in index. If that makes a difference, the
        highest index counts: up to there, the former code has applied the log. The other nodes take that state.
        """
        self.has_just_migrated = False
        """Whether the last restore has run migrations. The nodes should then compare their states."""
        self._repair: asyncio.Future[int] | None = None
        self._encode_note = encode_note
        self._find_key = find_key
        self._core: Core | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._digests_by_index: OrderedDict[int, Digests] = OrderedDict()
        self._pending_report: asyncio.Future[Any] | None = None
        self._differences: dict[int, str] = {}

    def attach(self, core: Core) -> None:
        """Called by the node once it runs."""
        self._core, self._loop = core, asyncio.get_running_loop()
        for node, difference in self._differences.items():
            core.set_difference(node, difference)

    def compare(self, entry: Entry, digests: Callable[[], Digests]) -> None:
        """Compute the digests at this entry, which has reached `due_ns`, and report them.

        Called inside `apply`. It raises nothing, because the result of an entry must not depend on the comparison.
        """
        # The first entry after a start or a restore may be in the middle of a period. Other nodes have then compared at
        # an earlier entry, so this one is skipped.
        is_first = self.due_ns == 0
        self.due_ns = (entry.timestamp_ns // PERIOD_NS + 1) * PERIOD_NS
        if not is_first:
            self._compare_at(entry, digests)

    def request(self, change: asyncio.Future[None] | None = None) -> None:
        """Have all nodes compare their states now, or once there is a leader. The request is a report for index 0,
        which older releases ignore.
        """
        if self._core is None or (change is not None and (change.cancelled() or change.exception() is not None)):
            return
        with contextlib.suppress(NodeClosedError, FatalError):
            version, _, leader, _ = self._core.leadership
            if leader is None:
                self._core.wait_leadership(version).add_done_callback(self.request)
            elif self._core.status()["peers"]:
                self._propose(self._core, 0, {})

    def _compare_at(self, entry: Entry, digests: Callable[[], Digests]) -> None:
        try:
            self._record_digests(entry.index, digests())
        except Exception:
            fields = {"node": self.node, "index": entry.index}
            _log.exception("the state cannot be compared with that of the others", extra={"aioraft": fields})

    def restart(self) -> None:
        """Forget when the next comparison is due, because a snapshot was restored."""
        self.due_ns = 0

    def _record_digests(self, index: int, digests: Digests) -> None:
        """Keep the digests of the state at an entry, and report them to the other nodes."""
        if self.migrated is not None:
            digests = {**digests, _MIGRATION_PART: (self.migrated[0], 0, self.migrated[1])}
        self._digests_by_index[index] = digests
        if len(self._digests_by_index) > _DIGEST_HISTORY_MAX:
            self._digests_by_index.popitem(last=False)
        if self._loop is not None:
            self._loop.call_soon(self._report)

    def _report(self) -> None:
        """Propose the newest digests as a report to the other nodes.

        Only one report is pending at a time, because a node that catches up computes many digests before its report is
        applied.
        """
        if (
            self._core is None
            or self._core.leadership[2] is None
            or not (self._pending_report is None or self._pending_report.done())
        ):
            return
        index, digests = next(reversed(self._digests_by_index.items()))
        with contextlib.suppress(NodeClosedError, FatalError):
            self._pending_report = self._propose(self._core, index, digests)
            self._pending_report.add_done_callback(lambda _: max(self._digests_by_index) > index and self._report())

    def _propose(self, core: Core, index: int, digests: Digests) -> asyncio.Future[Any]:
        report = json.dumps([index, digests], separators=(",", ":")).encode()
        proposed = core.propose(self._encode_note(self.node, report), _REPORT_TIMEOUT_S, NOTE)
        # A failed report does no harm. Retrieve its exception, so that asyncio does not log it.
        proposed.add_done_callback(lambda sent: sent.cancelled() or sent.exception())
        return proposed

    def receive(self, entry: Entry, node: int, report: bytes, digests: Callable[[], Digests]) -> None:
        """Compare the report of another node with this node's digests, or answer a `request`. Called inside `apply`."""
        index, theirs = json.loads(report)
        if index == 0:
            return self._compare_at(entry, digests)
        ours = self._digests_by_index.get(index)
        if node == self.node or ours is None:
            return
        part = next((part for part, digest in sorted(ours.items()) if _differs(digest, theirs.get(part))), None)
        match self.migrated, theirs.get(_MIGRATION_PART):
            case (count, at), [their_count, _, their_index] if their_count == count and their_index > at:
                if part is None:
                    self.migrated = count, their_index
                elif self._loop is not None:
                    self._loop.call_soon(self._take_state, node, their_index)
            case _:
                pass
        if part is None:
            if self._differences.pop(node, None) is not None:
                if self._core is not None:
                    self._core.set_difference(node, None)
                fields = {"node": self.node, "peer": node, "index": index}
                _log.warning(
                    "the copies of node %d and node %d are equal again", self.node, node, extra={"aioraft": fields}
                )
            return
        part = self.describe_part(part, ours[part], theirs[part])
        if node not in self._differences:
            _log.error(
                "the copies of the state differ: %s is not the same on node %d and node %d, as of entry %d; do all "
                "nodes run the same program, and does applying an entry depend only on the log and the state? Once "
                "they do, `aioraft repair --from NODE` makes the copies equal",
                part,
                self.node,
                node,
                index,
                extra={"aioraft": {"node": self.node, "peer": node, "index": index, "part": part}},
            )
        self._differences[node] = f"{part} differs on node {node}, as of entry {index}"
        if self._core is not None:
            self._core.set_difference(node, self._differences[node])

    def _take_state(self, node: int, index: int) -> None:
        """If this fails, the difference stays reported, and the next comparison tries again."""
        if self._core is None or not (self._repair is None or self._repair.done()):
            return
        _log.warning(
            "node %d takes the state of node %d, which has run the migrations later, after entry %d",
            self.node,
            node,
            index,
            extra={"aioraft": {"node": self.node, "peer": node, "index": index}},
        )
        with contextlib.suppress(NodeClosedError, FatalError):
            self._repair = self._core.repair(node, _REPAIR_TIMEOUT_S)
            self._repair.add_done_callback(lambda repair: repair.cancelled() or repair.exception())

    def describe_part(self, part: str, ours: Sequence[int], theirs: Sequence[int]) -> str:
        """Return the name of the part, with the key of the row if exactly one row of a table differs."""
        if self._find_key is None or len(ours) < 3 or len(theirs) < 3:
            return part
        row, rest = divmod(ours[2] - theirs[2], ours[1] - theirs[1])
        key = None if rest else self._find_key(part, row)
        return part if key is None else f"{part}[{key!r}]"


def _differs(ours: Sequence[int], theirs: Any) -> bool:
    return theirs is not None and theirs[0] == ours[0] and theirs[1] != ours[1]


def value_digest(value: Any) -> int | None:
    """Return a digest of a value. None if it is too large, or if equal values of its type could differ in digest."""
    form = _canonical_text(value, [_ELEMENTS_MAX])
    return None if form is None else zlib.crc32(form.encode(errors="replace"))


def _canonical_text(value: Any, budget: list[int]) -> str | None:
    """Return the same text for equal values of builtin types; None for other types, or more than `budget` elements.

    The order of a dict does not matter, because a snapshot can change it.
    """
    kind: Any = value.__class__
    budget[0] -= 1 + len(value) // 64 if kind in (bytes, str) else 1
    if budget[0] < 0:
        return None
    if kind in _SCALAR_TYPES:
        return repr(value)
    if kind not in (dict, list, tuple) or len(value) > budget[0]:
        return None
    forms = [_canonical_text(part, budget) for part in (value.items() if kind is dict else value)]
    texts = [form for form in forms if form is not None]
    if len(texts) < len(forms):
        return None
    return f"{kind.__name__}({', '.join(sorted(texts) if kind is dict else texts)})"


# A report is sent in a *note*: the MessagePack entry in which a node lists the commands of its replicated objects (see
# `objects._caller`). A node without objects sends an empty list. It builds the note from the bytes below, because
# msgspec may not be installed.

_NOTE_PREFIX: Final = b"\x85\xa4node\xcf"
_NOTE_MIDDLE: Final = b"\xa5knows\x80\xa3new\x80\xa4asks\xc2\xa5state\xc6"
_FRAME: Final = struct.Struct(f">{len(_NOTE_PREFIX)}sQ{len(_NOTE_MIDDLE)}sI")


def encode_report(node: int, report: bytes) -> bytes:
    return _FRAME.pack(_NOTE_PREFIX, node, _NOTE_MIDDLE, len(report)) + report


def decode_report(note: bytes) -> tuple[int, bytes] | None:
    """Return the node and its report; None for any other note."""
    if len(note) < _FRAME.size:
        return None
    beginning, node, middle, _ = _FRAME.unpack_from(note)
    return (node, note[_FRAME.size :]) if (beginning, middle) == (_NOTE_PREFIX, _NOTE_MIDDLE) else None


_entry_kind = operator.attrgetter("kind")


class ObjectsMissing(BaseException):
    """The log holds commands of replicated objects, and this node has no objects. It must not skip them, so it stops.

    This is the cause of the `FatalError`. It is a BaseException: an Exception that `apply` raises is a result, and does
    not stop the node.
    """


class ComparedMachine:
    """Wraps the application's state machine for the Rust core, and compares its state with that of the other nodes.

    The state machine sees only the entries of `Node.propose`. The state is compared after the first of them in each
    period of 20 seconds.
    """

    def __init__(self, machine: StateMachine[Any]) -> None:
        self.copies = StateComparison(f"{type(machine).__name__}.apply", encode_report)
        self.replay: ReplayCheck | None = None
        self._machine = machine
        self.own_apply = machine.apply
        """The core calls this instead of `apply` for entries of `Node.propose` while no comparison is due."""
        self._apply_batch = machine.apply_batch
        self.query, self.snapshot = machine.query, machine.snapshot

    def apply(self, entry: Entry) -> Any:
        if entry.kind != APPLICATION:
            self._receive(entry)
            return None
        result = self.own_apply(entry)
        if entry.timestamp_ns >= self.copies.due_ns:
            self._compare(entry, result)
        return result

    def apply_batch(self, entries: Sequence[Entry]) -> Any:
        """Apply several entries. The batch is split after each entry at which the state is compared."""
        # Replicated time never decreases, so only the last entry's time must be checked.
        if entries[-1].timestamp_ns < self.copies.due_ns and set(map(_entry_kind, entries)) == {APPLICATION}:
            return self._apply_batch(entries)
        results: list[Any] = []
        begin = 0
        for position, entry in enumerate(entries):
            is_note = entry.kind != APPLICATION
            if not is_note and entry.timestamp_ns < self.copies.due_ns:
                continue
            end = position if is_note else position + 1
            results += self._apply_batch(entries[begin:end]) if begin < end else ()
            begin = position + 1
            if is_note:
                self._receive(entry)
                results.append(None)
            else:
                self._compare(entry, results[-1])
        if begin == 0:
            return self._apply_batch(entries)
        return [*results, *self._apply_batch(entries[begin:])] if begin < len(entries) else results

    def restore(self, data: Any) -> None:
        self._machine.restore(data)
        self.copies.restart()

    def digests_for_check(self) -> tuple[Digests, bool]:
        state = self._machine.state_digest()
        digest = None if state is None else value_digest(state)
        name = f"{type(self._machine).__name__}.state_digest()"
        return ({}, False) if digest is None else ({name: (0, digest)}, True)

    def _compare(self, entry: Entry, result: Any) -> None:
        self.copies.compare(entry, lambda: digests_of(self._machine, result))

    def _receive(self, entry: Entry) -> None:
        if entry.kind == OBJECT:
            raise ObjectsMissing(
                f"entry {entry.index} calls a replicated object, and this node was started without any: start it with "
                "the same objects= as the other nodes"
            )
        report = decode_report(entry.data) if entry.kind == NOTE else None
        if report is not None:
            self.copies.receive(entry, *report, lambda: digests_of(self._machine, None))


def digests_of(machine: StateMachine[Any], result: Any) -> Digests:
    found = {"what apply returned": value_digest(result), "state_digest()": value_digest(machine.state_digest())}
    return {part: (0, digest) for part, digest in found.items() if digest is not None}
