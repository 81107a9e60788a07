"""Keeps edited code from changing what a node has acknowledged (rules E1, E2).

After a restart a node *replays*: it applies the entries after its snapshot again, with today's code. `CheckSchedule`
keeps that stretch short, by snapshots of small states. It also stores *checks*: digests of the state after an entry.
`ReplayCheck` compares the replay with the last one. Results are compared, not code, so it does not matter where an edit
is, and one that changes no result passes. `WholeLogCheck` is for a state machine without snapshots.

The *driver* is the Rust side of a replica. A *checkpoint* here is a snapshot that is taken only to shorten the replay,
and compacts no log. `aioraft replay` is the command with which an operator resolves a failed check.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import logging
import shlex
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from ...._core import DriverHandle
from ..._compat.replay_record_format import parts_for_check, parts_in_check
from ..._errors import WrongLoopError
from ..._runtime import runtime
from ..._runtime._time_sliced_jobs import JobQueue
from ..._wire._entries import UNREACHABLE_INDEX
from ._apply_failures import History
from ._digests import Digests
from ._snapshot_check import SnapshotCheck
from ._state_comparison import StateComparison

_CHECK_PAUSE_S: Final = 0.5
"""From a change of the state to its check, unless checks take long."""

_CHECK_PAUSE_MAX_S: Final = 4.0

_PAUSE_PER_WORK: Final = 50
"""Checks pause for this multiple of the time that they take, and so cost 2 % of the event loop."""

_CHECKPOINT_PAUSE_S: Final = 2.0
"""From a change of a small state to its snapshot, at least."""

_SMALL_BYTES: Final = 1 << 20
"""Larger states get snapshots only by `Config`, and when the node closes."""

_CHECKPOINT_BYTES_PER_S: Final = 256 << 10
"""What a node writes for the snapshots of all its small states, at most."""

_CHECKPOINT_BYTES_MIN: Final = 32 << 10
"""A smaller snapshot counts as this much, for its file and its fsyncs."""

_COMPLETE_BYTES_PER_S: Final = 32 << 10
"""What a node writes for the snapshots of one state whose digests are complete, and which so needs them less."""

_SWEPT_PER_S: Final = 1000
"""How many states that wait for a snapshot are asked whether they have ended."""

_UNCHECKED_S_MAX: Final = 6.0
"""A part whose type has changed has another digest. Its replay passes only if it covers no more than this time."""

_log = logging.getLogger("aioraft.copies")


class CheckedState(Protocol):
    """What a check needs of an `Applier`, whose module imports this one."""

    @property
    def copies(self) -> StateComparison:
        """The comparison of this replica with the others."""
        ...

    @property
    def is_partly_applied(self) -> bool:
        """Whether an entry or a snapshot is applied only in part, so that the state cannot be digested."""
        ...

    def digests_for_check(self) -> tuple[Digests, bool]:
        """Return digests of the parts of the state, and whether these are all parts."""
        ...


class ReplayCheck:
    """Checks the replay of one log. The driver calls `begin`, `verify` and the methods `on_*` (`replay_check.rs`).

    Their argument `results` is the sum of a digest of each result that `apply` has given in this run. It stands in for
    the parts of the state that have no digest.
    """

    __slots__ = (
        "_applier",
        "_changed_at_s",
        "_digests_at_s",
        "_driver",
        "_expected",
        "_first_changes",
        "_group",
        "_must_compare",
        "_schedule",
        "_snapshot_check",
        "_starts",
        "_waiters",
        "_was_diverged",
        "covers_results",
        "has_failed",
        "is_complete",
        "is_passed",
    )

    def __init__(
        self, schedule: CheckSchedule, applier: CheckedState, group: str | None, snapshot_check: SnapshotCheck | None
    ) -> None:
        """`applier` is the applier whose state is checked. `group` is "kind/name", or None for the main log."""
        self._schedule = schedule
        self._applier = applier
        self._group = group
        self._snapshot_check = snapshot_check
        self._driver: DriverHandle | None = None
        self._expected: tuple[int, bytes] | None = None
        """The index and the content of the check that the replay has yet to reach."""
        self._starts = {0: 0}
        """The indexes after which the next replay may begin, each with `results` at that point. 0: the log's start."""
        self._first_changes: dict[int, float] = {}
        """For these indexes, when the state has first changed afterwards."""
        self.is_passed = False
        """Whether the replay has passed its check, or needs none, so that reads may see the state."""
        self._must_compare = False
        """Whether the next stored check also requests a comparison with the other replicas."""
        self._waiters: tuple[asyncio.Future[None], ...] = ()
        self._was_diverged = False
        """Whether the previous run knew that `apply` had raised for other entries on a peer."""
        self._digests_at_s = 0.0
        """The monotonic time before which checks omit the digests of the state, because these are slow."""
        self.covers_results = True
        """False once a command was rejected for lack of a state machine: a replay with one has other results."""
        self.has_failed = False
        """Whether the replay or the restored snapshot has given another state than before."""
        self.is_complete = False
        """Whether the last check has covered the whole state."""
        self._changed_at_s = 0.0
        """When a command or a restore has last changed the state; 0 before the first one."""

    def attach(self, driver: DriverHandle) -> None:
        """Receive the driver, and have a new check stored whenever the need for a comparison with the peers changes."""
        self._driver = driver
        self._applier.copies.on_doubt_changed = self._schedule_check

    def _schedule_check(self) -> None:
        """Ask the schedule to store a new check of this state soon."""
        self._schedule.add(self)

    async def wait(self) -> None:
        """Wait until reads may see the state. Raises `FatalError` if the replay has given a different one."""
        while not self.is_passed and self._driver is not None:
            ended = self._driver.wait_applied(UNREACHABLE_INDEX)  # fails when the node ends; `_mark_passed` resolves it
            self._waiters += (ended,)
            await ended

    def on_restoring(self) -> None:
        """Called when a restore in steps begins.

        If it brings this run's first state, hide the empty one until it has ended.
        """
        self.is_passed &= self._changed_at_s > 0

    def _mark_passed(self) -> None:
        """Mark the replay as checked, and wake the reads that wait for that."""
        self.is_passed = True
        self._expected = None
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters = ()

    # What the driver calls

    def begin(
        self, index: int, check: bytes, source: int, is_in_doubt: bool, memos: Mapping[str, bytes], snapshot: int
    ) -> None:
        """At startup: take the check that the previous run has stored last. Without one, the replay passes unchecked.

        The replay begins with the snapshot at the index `snapshot`, and must reach `check` at `index`; each is 0 if
        there is none. With `source`, it takes that node's state. `is_in_doubt` is `StateComparison.is_in_doubt` of the
        last run, and `memos` are what that run gave to `DriverHandle.store_memo`.
        """
        # The comparison with the peers skips the entries that the snapshot already includes.
        self._applier.copies.begins_after = snapshot
        failures = self._applier.copies.raised
        self._was_diverged = failures is not None and bool(failures.differing())
        if self._snapshot_check is not None and not source:
            self._snapshot_check.begin(memos)
        if is_in_doubt:
            self._must_compare = True
            self._schedule.add(self)
        if index == 0:
            if snapshot == 0:  # otherwise there is no state to show before `on_restore`, and `restore` may raise
                self._mark_passed()
            return
        self._expected = (index, check or b"{}")
        self._must_compare = True
        if source:
            _log.warning(
                "%s waits for the state of node %d, as requested by `aioraft replay --from`",
                "this node" if self._group is None else f"group {self._group!r}",
                source,
                extra={"aioraft": {"peer": source}},
            )

    def on_restore(self, index: int, results: int) -> str | None:
        """Called after the snapshot at `index` was restored. Return why that state must not be used, or None.

        A snapshot at or after the expected check leaves nothing to replay, so the check passes.
        """
        if self._snapshot_check is not None and self._driver is not None:
            problem = self._snapshot_check.on_restore(self._driver, index)
            if problem is not None:
                self.has_failed = True
                return problem
        # Any snapshot but the one with which the node starts is from another node, perhaps for a repair.
        is_received = self.is_passed and self._changed_at_s > 0
        self._starts = {index: results}
        self._must_compare = True
        self._changed_at_s = runtime.monotonic()
        self._first_changes = {}
        if self._expected is None:
            self._mark_passed()
        elif index >= self._expected[0]:
            is_received = True
            self._mark_passed()
        # The next check then requests a comparison, which shows whether this new state equals those of the peers.
        if is_received or self._applier.copies.has_just_migrated:
            self._schedule.add(self)
        return None

    def on_capture(self, index: int, results: int) -> None:
        """Called when a snapshot is taken at `index`: remember it as a point at which the next replay may begin."""
        self._starts[index] = results
        if self._snapshot_check is not None and self._driver is not None:
            self._snapshot_check.on_capture(self._driver, index)

    def on_change(self) -> None:
        """Called after commands have changed the state: record the time, and schedule a new check."""
        self._changed_at_s = runtime.monotonic()
        self._first_changes = {start: self._first_changes.get(start, self._changed_at_s) for start in self._starts}
        self._schedule.add(self)

    def verify(self, results: int) -> tuple[str, str] | None:
        """Compare the state with the stored check, whose index the replay has reached. Return None if it passes.

        Otherwise return two texts for the error that stops the node: what differs, and what to do about it.
        """
        index, stored = self._expected or (0, b"{}")
        check = json.loads(stored)
        refusal = self._compare_failures(index, check) or self._compare_state(index, check, results)
        if refusal is None:
            self._mark_passed()
        else:
            self.has_failed = True
        return refusal

    def _compare_failures(self, index: int, check: Mapping[str, Any]) -> tuple[str, str] | None:
        """Compare for which entries `apply` has raised, if the check is that of a build without snapshots."""
        failures = self._applier.copies.raised
        # Without snapshots, only a replay with other outcomes can repair a replica that has diverged.
        if failures is None or "raised" not in check or self._was_diverged:
            return None
        change = failures.history.describe_change(History.from_numbers(check["raised"]), index)
        if change is None:
            return None
        return (
            f"what {self._applier.copies.subject} accepts{self._where} is not what it was before this node stopped: "
            f"{change}",
            "Without snapshot(), each start applies the whole log again. The code has changed, or does not depend only "
            "on the log and the state. Nothing is lost, and this state is not used. Start the previous build; or give "
            "the class a higher version= among its keywords, and keep the old behavior for entries with a lower "
            f"entry.version; or accept the new outcomes on every node: `{self._command} --accept` "
            "(docs/advanced/changing-code.md)",
        )

    def _compare_state(self, index: int, check: Mapping[str, Any], results: int) -> tuple[str, str] | None:
        """Compare the digests of the state and of the results. Return what `verify` does."""
        start = min(self._starts)
        ours, _ = self._digests()
        # These are the digests of the previous run. Each part has one of its declared type, and then one of its
        # content.
        theirs = parts_in_check(check, ours)
        # The digest of a part changes with its declared type.
        comparable = [part for part in sorted(theirs) if part in ours and ours[part][0] == theirs[part][0]]
        describe = self._applier.copies.describe_part

        differing = [
            describe(part, ours[part], theirs[part]) for part in comparable if ours[part][1] != theirs[part][1]
        ]
        # Unless the digests cover the whole state, the results of the replayed entries must be the same too.
        if not differing and not (check.get("complete") and len(comparable) == len(theirs)):
            expected = check.get("results", {}).get(str(start))
            if expected not in (None, self._results_since(start, results)):
                differing = [f"what {self._applier.copies.subject} returned or raised"]
        entries = f"the entries after {start}, through {index}" if start else f"the entries through {index}"
        if differing:
            return self._describe_refusal(
                differing,
                f"is not what it was before this node stopped: replaying {entries} gives a different result",
                "The code has changed since then, or does not depend only on the log and the state, or the snapshot "
                "omitted part of the state",
            )
        span_s: float = check.get("spans", {}).get(str(start), 0.0)
        if len(comparable) < len(theirs) and span_s > _UNCHECKED_S_MAX:
            return self._describe_refusal(
                sorted(theirs.keys() - comparable),
                f"has a different type than before this node stopped, so the result of applying {entries} cannot be "
                "checked",
                "The previous build stopped without taking a snapshot of them",
            )
        self._first_changes[start] = self._changed_at_s - span_s
        return None

    def _describe_refusal(self, parts: list[str], problem: str, cause: str) -> tuple[str, str]:
        """Return the two texts of `verify` for these `parts` of the state."""
        what = ", ".join(parts[:3]) + (f" and {len(parts) - 3} more" if parts[3:] else "")
        return (
            f"{what}{self._where} {problem}",
            f"{cause}. Nothing is lost, and this state is not used. Start the previous build once, and shut it down "
            f"gracefully; or adopt a peer's state: `{self._command} --from NODE`; or accept the new result: "
            f"`{self._command} --accept` (docs/advanced/changing-code.md)",
        )

    @property
    def _where(self) -> str:
        """The words that name this log in an error."""
        return "" if self._group is None else f" in group {self._group!r}"

    @property
    def _command(self) -> str:
        """The beginning of the command that resolves a failed check."""
        return f"aioraft replay {shlex.quote(self._schedule.data_dir)}"

    def _results_since(self, start: int, results: int) -> int:
        """Return the sum of the result digests of the entries after `start`, given the current sum `results`."""
        return (results - self._starts[start]) % 2**64

    def _digests(self) -> tuple[Digests, bool]:
        """Return the digests of the state's parts, and whether they cover all of it. Return none if that raises."""
        try:
            return self._applier.digests_for_check()
        except Exception:  # `state_digest` has raised, which `StateComparison` logs
            return {}, False

    # What `CheckSchedule` calls

    def store(self) -> None:
        """Store a check of the present state in the log.

        If the state cannot be checked now, schedule another attempt.
        """
        if (
            self._driver is None
            or not self.is_passed
            or self._applier.is_partly_applied
            or self._driver.has_unconfirmed_upgrade
        ):
            if not self.has_ended:
                self._schedule.add(self)
            return
        if self._must_compare:
            # This node has applied entries that it had missed, and the others may have applied them with other code.
            self._must_compare = False
            self._applier.copies.request()
        # `is_in_doubt` says that a peer differs or has yet to answer. The next run gets it back, and compares again.
        self._driver.store_check(self._encode, self._applier.copies.is_in_doubt)

    def _encode(self, results: int) -> bytes:
        """Return a check of the present state as JSON.

        Called by the driver, with the current sum of the result digests. For each index at which the next replay may
        begin, the check has the results since then, and for how many seconds the state has been changing.
        """
        began_s = runtime.monotonic()
        parts: Digests = {}
        if began_s >= self._digests_at_s:
            parts, self.is_complete = self._digests()
            pause_s = (runtime.monotonic() - began_s) * _PAUSE_PER_WORK
            self._digests_at_s = began_s + pause_s if pause_s > _CHECK_PAUSE_MAX_S else 0.0
        else:  # the digests are slow: meanwhile only the results are checked
            self._schedule.add(self)
        if len(self._starts) > 1:
            durable = self._status_number("snapshot_index")
            # The newest snapshot may not be durable yet, so the one before it stays.
            keep = [start for start in sorted(self._starts) if start < durable][-1:]
            self._starts = {start: at for start, at in self._starts.items() if start >= durable or start in keep}
        # `parts_for_check` stores the digests under keys that keep the check readable for earlier releases.
        check = {
            **parts_for_check(parts),
            "complete": self.is_complete and bool(parts),
            "results": {start: self._results_since(start, results) for start in self._starts if self.covers_results},
            "spans": {start: round(self._changed_at_s - first_s, 1) for start, first_s in self._first_changes.items()},
        }
        return json.dumps(check, separators=(",", ":")).encode()

    @property
    def has_ended(self) -> bool:
        """Whether this replica has stopped, so that it needs no more checks or snapshots."""
        return self._driver is not None and self._driver.stopped is not None

    def snapshot_bytes(self) -> int:
        """Return the size of this replica's newest snapshot, which stands in for the size of its state."""
        return self._status_number("snapshot_bytes")

    def _status_number(self, key: str) -> int:
        """Return one number from the driver's status; 0 before `attach`."""
        return 0 if self._driver is None else int(self._driver.status()[key])

    def checkpoint(self) -> None:
        """Have the driver take a snapshot without compacting the log, so that the next replay is short."""
        if self._driver is not None:
            self._driver.checkpoint()


class WholeLogCheck(ReplayCheck):
    """Checks a state machine without `snapshot`, which replays its whole log at each start.

    It compares only for which entries `apply` has raised. Results and digests may contain a time or a node's ID, or get
    another form in a new build, and no snapshot would ever end the replay of the entries that differ.
    """

    __slots__ = ()

    def begin(
        self, index: int, check: bytes, source: int, is_in_doubt: bool, memos: Mapping[str, bytes], snapshot: int
    ) -> None:
        super().begin(index, check, 0, False, memos, snapshot)
        # An empty check is one that an operator has overruled, perhaps on only some of the nodes.
        self._must_compare = index != 0 and not check
        if not self._was_diverged:
            # The reports in the log are those of the previous build. A new one that was refused or accepted would
            # differ from them, and record a divergence that does not exist.
            self._applier.copies.begins_after = max(snapshot, index)

    def _compare_state(self, index: int, check: Mapping[str, Any], results: int) -> None:
        return None

    def _encode(self, results: int) -> bytes:
        failures = self._applier.copies.raised
        check = {} if failures is None else {"raised": failures.history.as_numbers()}
        return json.dumps(check, separators=(",", ":")).encode()


class CheckSchedule:
    """Decides when the logs of one node get their checks and the snapshots of small states, within one budget."""

    def __init__(self, data_dir: str) -> None:
        self.data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._jobs = JobQueue(self._loop)
        self._changed: dict[ReplayCheck, None] = {}
        """The states that have changed since their last check, as an ordered set."""
        self._check_timer: asyncio.TimerHandle | None = None
        self._worked_s = 0.0
        """How long the last round of checks has taken."""
        self._unsaved: dict[ReplayCheck, float] = {}
        """The states that have changed since their last snapshot, each with the time of its first check since then."""
        self._snapshot_queue: deque[ReplayCheck] = deque()
        """The keys of `_unsaved`, in the order in which they are considered for a snapshot."""
        self._checkpoint_timer: asyncio.TimerHandle | None = None
        self._sweep_at_s = 0.0
        self._is_closed = False

    def add(self, check: ReplayCheck) -> None:
        """Schedule a check of a state that has changed. The longer the last checks have taken, the later it comes."""
        if self._is_closed:
            return
        self._changed[check] = None
        if self._check_timer is None:
            pause_s = min(max(_CHECK_PAUSE_S, self._worked_s * _PAUSE_PER_WORK), _CHECK_PAUSE_MAX_S)
            self._check_timer = self._call_later(pause_s, CheckSchedule._store_checks)

    def close(self, seconds: float) -> None:
        """Stop the timers, and store the outstanding checks, for `seconds` at most.

        The node takes snapshots when it closes, but these may fail, or take too long.
        """
        if self._is_closed or asyncio.get_running_loop() is not self._loop:
            return
        self._is_closed = True
        for timer in (self._check_timer, self._checkpoint_timer):
            if timer is not None:
                timer.cancel()
        until_s = runtime.monotonic() + seconds
        for check in list(self._changed):
            if runtime.monotonic() < until_s:
                self._store(check)
        self._changed = {}
        self._unsaved = {}
        self._snapshot_queue = deque()

    def _call_later(self, seconds: float, method: Callable[[CheckSchedule], None]) -> asyncio.TimerHandle:
        """Call `method` on this schedule after `seconds`.

        The timer does not keep a node alive that the program has dropped.
        """
        this = weakref.ref(self)

        def call() -> None:
            """Call the method, unless the schedule has been garbage-collected."""
            if (schedule := this()) is not None:
                with contextlib.suppress(WrongLoopError):  # this is a forked child
                    method(schedule)

        return self._loop.call_later(seconds, call)

    def _store_checks(self) -> None:
        """The timer's callback: store a check of each changed state, spread over iterations of the event loop."""
        self._check_timer = None
        self._worked_s = 0.0
        self._jobs.add(functools.partial(self._store, check) for check in list(self._changed))

    def _store(self, check: ReplayCheck) -> None:
        """Store the check of one state, unless that was done meanwhile, and queue the state for a snapshot."""
        if self._changed.pop(check, False) is False:
            return
        began_s = runtime.monotonic()
        with contextlib.suppress(WrongLoopError):
            check.store()
        self._worked_s += runtime.monotonic() - began_s
        if check not in self._unsaved and check.is_passed and not self._is_closed:
            self._unsaved[check] = began_s
            self._snapshot_queue.append(check)
            if self._checkpoint_timer is None:
                self._checkpoint_timer = self._call_later(
                    _CHECKPOINT_PAUSE_S - _CHECK_PAUSE_S, CheckSchedule._checkpoint
                )

    def _checkpoint(self) -> None:
        """The timer's callback: take the next snapshot of a small state that is due, and pause according to its size.

        Large states leave the queue without a snapshot.
        """
        pause_s = _CHECK_PAUSE_S
        now_s = runtime.monotonic()
        if now_s >= self._sweep_at_s:
            # Groups can be removed much faster than they get their snapshots, and each check holds a whole state.
            self._sweep_at_s = now_s + len(self._snapshot_queue) / _SWEPT_PER_S
            self._snapshot_queue = deque(check for check in self._snapshot_queue if not check.has_ended)
            self._unsaved = {check: self._unsaved[check] for check in self._snapshot_queue}
        for _ in range(min(len(self._snapshot_queue), 16)):
            check = self._snapshot_queue.popleft()
            size = check.snapshot_bytes()
            wait_s = max(_CHECKPOINT_PAUSE_S, size / _COMPLETE_BYTES_PER_S if check.is_complete else 0.0)
            due_s = self._unsaved[check] + wait_s - _CHECK_PAUSE_S
            if size <= _SMALL_BYTES and now_s < due_s:
                self._snapshot_queue.append(check)
                continue
            del self._unsaved[check]
            if size <= _SMALL_BYTES:
                check.checkpoint()
                pause_s = max(size, _CHECKPOINT_BYTES_MIN) / _CHECKPOINT_BYTES_PER_S
                break
        has_work = bool(self._snapshot_queue) or pause_s > _CHECKPOINT_PAUSE_S
        self._checkpoint_timer = self._call_later(pause_s, CheckSchedule._checkpoint) if has_work else None
