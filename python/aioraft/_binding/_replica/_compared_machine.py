"""`ComparedMachine`: the `Applier` of the application's state machine, which is also what the core calls."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import logging
import operator
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, cast

from ..._core import Entry, TrackedEntries
from .. import _objects_layer
from .._errors import BuildRefusal
from .._hooks import is_deferred_work
from .._log._route import Route
from .._state_machine import StateMachine, _overrides, has_snapshot, is_durable, is_refusal
from .._wire._digest_reports import decode_report, encode_report
from .._wire._entries import APPLICATION, NOTE, OBJECT, REGISTER_OBJECTS
from ._applier import Applier
from ._checks._apply_failures import ApplyFailures
from ._checks._digests import STATE_DIGEST_PART, Digests, value_digest
from ._checks._replay_check import ReplayCheck
from ._checks._state_comparison import StateComparison
from ._machine_record import MANUAL_PAGE
from ._snapshots import OBJECTS_MAGIC, restore_in_thread
from ._stale_read_guard import hide_machine

_entry_kind = operator.attrgetter("kind")

_log = logging.getLogger("aioraft.snapshot")


class ObjectsMissing(BuildRefusal):
    """The log holds commands of replicated objects, and this node has no objects. It must not skip them, so it stops.

    This is the cause of the `FatalError`. It is a BaseException: an Exception that `apply` raises is a result, and does
    not stop the node.
    """


def remedy_for_objects(*, can_have_objects: bool) -> str:
    """Say what to do about replicated objects in the log of a node that has only a state machine."""
    if can_have_objects:
        return (
            "start it with the same objects= as the process that stored them. For ready-made ones, objects={} will do"
        )
    return (
        "a durable state machine, or one without snapshot(), cannot share its log with objects. Use a new data "
        f"directory, or first delete the objects' data with the program that stored it ({MANUAL_PAGE})"
    )


class _TrackedBatch(list[Entry]):
    """The list that `apply_batch` gets. Iterating over it counts as progress, so a long batch is no stall (rule H4).

    That does not identify a failing entry: the method may decode all entries before it applies the first.
    """

    __slots__ = ()

    def __iter__(self) -> Iterator[Entry]:
        return TrackedEntries(super().__iter__(), is_exact=False)

    def __reduce__(self) -> tuple[Any, ...]:
        """An application's pickles must not refer to this class."""
        return list, (self[:],)


class ComparedMachine(Applier):
    """Wraps the application's state machine for the Rust core, and compares its state with that of the other nodes.

    The state machine sees only the entries of `Node.propose`. The state is compared after the first of them in each
    period of 20 seconds.
    """

    def __init__(self, machine: StateMachine[Any]) -> None:
        self.copies = StateComparison(f"{type(machine).__name__}.apply", encode_report)
        self.replay: ReplayCheck | None = None
        self._raised: ApplyFailures | None = None
        self.route: Route | None = None
        self.own = self._machine = machine
        self.has_digests = _overrides(machine, "state_digest")
        self.own_apply = machine.apply
        """The core calls this instead of `apply` for entries of `Node.propose` while no comparison is due."""
        self.query, self.snapshot = machine.query, machine.snapshot
        self.make_durable, self.durable_applied = machine.make_durable, machine.durable_applied

    def open(self, route: Route, replay: ReplayCheck | None, raised: ApplyFailures | None) -> ComparedMachine:
        self.route, self.replay, self._raised = route, replay, raised
        return self

    def hide_state(self) -> None:
        hide_machine(self._machine)

    def apply(self, entry: Entry) -> Any:
        if entry.kind != APPLICATION:
            self._receive(entry)
            return None
        try:
            result = self.own_apply(entry)
        except Exception as error:
            self.copies.note_raised(entry, error)
            raise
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

    def _apply_batch(self, entries: Sequence[Entry]) -> Any:
        results: Any = self._machine.apply_batch(_TrackedBatch(entries))
        if type(results) is not list:
            if inspect.isawaitable(results) or not isinstance(results, Iterable):
                return cast("object", results)  # the core says what is wrong with it
            results = list(cast("Iterable[object]", results))
        self._note_raised(entries, cast("list[object]", results))
        return cast("object", results)

    def _note_raised(self, entries: Sequence[Entry], results: list[object]) -> None:
        for entry, result in zip(entries, results, strict=False):
            if isinstance(result, Exception):
                self.copies.note_raised(entry, result)

    def _is_refusal(self, _: Entry, error: BaseException) -> bool:
        """Called by the core, which does not log a declared exception."""
        return is_refusal(self._machine, error)

    def _restore_in_steps(self, data: Any) -> Iterator[asyncio.Future[object]]:
        """See `_snapshots.restore`."""
        self.copies.restart()
        if type(data) is not bytes:
            first: list[bytes] = list(itertools.islice(data, 1))
            data = itertools.chain(first, data)
            if first and first[0].startswith(OBJECTS_MAGIC):
                self._restore_without_objects(data)
                return
        if is_deferred_work(slow_part := self._machine.restore(data)):
            restored = self.restored = asyncio.Event()
            try:
                yield from restore_in_thread(slow_part)
            finally:
                self.restored = None
                restored.set()

    def _restore_without_objects(self, chunks: Iterator[bytes]) -> None:
        """Restore the snapshot of a build that had objects, or no state machine. Only the objects layer can read it."""
        _objects_layer.restore_without_objects(chunks, self._machine if self._can_have_objects else None)
        if self._machine.durable_applied() is not None:
            # Only releases before 0.5.0 take such a snapshot after a command. It does not show whether it omits any.
            _log.warning(
                "a process without the state machine has taken this node's snapshot, so this replica may lack "
                "commands: if `aioraft status` reports a divergence, run `aioraft repair --from` a correct node"
            )

    @property
    def _can_have_objects(self) -> bool:
        return has_snapshot(self._machine) and not is_durable(self._machine)

    def digests_for_check(self) -> tuple[Digests, bool]:
        state = self._machine.state_digest()
        digest = None if state is None else value_digest(state)
        name = f"{type(self._machine).__name__}.state_digest()"
        return ({}, False) if digest is None else ({name: (0, digest)}, True)

    def _compare(self, entry: Entry, result: Any) -> None:
        self.copies.compare(entry, lambda: digests_of(self._machine, result))

    def _receive(self, entry: Entry) -> None:
        # A script that started before the service may have declared objects without using them (rule D7).
        if entry.kind == OBJECT and not entry.data.startswith(REGISTER_OBJECTS):
            raise ObjectsMissing(
                f"entry {entry.index} calls a replicated object, and this node was started without any: "
                + remedy_for_objects(can_have_objects=self._can_have_objects)
            )
        report = decode_report(entry.data) if entry.kind == NOTE else None
        if report is not None:
            self.copies.receive(entry, *report, lambda: digests_of(self._machine, None))


def digests_of(machine: StateMachine[Any], result: Any) -> Digests:
    found = {"what apply returned": value_digest(result)}
    if (state := machine.state_digest()) is not None:  # two nodes without a digest are not known to be equal
        found[STATE_DIGEST_PART] = value_digest(state)
    return {part: (0, digest) for part, digest in found.items() if digest is not None}
