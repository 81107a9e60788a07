"""Keeps edited code from changing what a node has acknowledged (rules E1, E2).

After a restart a node *replays*: it applies the entries after its snapshot again, with today's code. `CheckSchedule`
keeps that stretch short, by snapshots of small states. It also stores *checks*: digests of the state after an entry.
`ReplayCheck` compares the replay with the last one. Results are compared, not code, so it does not matter where an edit
is, and one that changes no result passes.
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
from typing import Final, Protocol

from ...._core import DriverHandle
from ..._compat.checks import parts_for_check, parts_in_check
from ..._errors import WrongLoopError
from ..._runtime import runtime
from ..._runtime._job_queue import JobQueue
from ..._wire._entries import UNREACHABLE_INDEX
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
    def copies(self) -> StateComparison: ...

    @property
    def is_midway(self) -> bool: ...

    def digests_for_check(self) -> tuple[Digests, bool]:
        """Return digests of the parts of the state, and whether these are all parts."""
        ...


class ReplayCheck:
    """Checks the replay of one log. The core calls `begin`, `verify` and the methods `on_*` (`replay_check.rs`).

    Their argument `results` is the sum of a digest of each result that `apply` has given in this run. It stands in for
    the parts of the state that have no digest.
    """

    __slots__ = (
        "_changed_at_s",
        "_core",
        "_digests_at_s",
        "_expected",
        "_first_changes",
        "_group",
        "_is_passed",
        "_machine",
        "_must_compare",
        "_schedule",
        "_snapshot_check",
        "_starts",
        "_waiters",
        "covers_results",
        "has_failed",
        "is_complete",
    )

    def __init__(
        self, schedule: CheckSchedule, machine: CheckedState, group: str | None, snapshot_check: SnapshotCheck | None
    ) -> None:
        """`group` is "kind/name", or None for the node's own log."""
        self._schedule = schedule
        self._machine = machine
        self._group = group
        self._snapshot_check = snapshot_check
        self._core: DriverHandle | None = None
        self._expected: tuple[int, bytes] | None = None
        """The index and the content of the check that the replay has yet to reach."""
        self._starts = {0: 0}
        """The indexes after which the next replay may begin, each with `results` at that point. 0: the log's start."""
        self._first_changes: dict[int, float] = {}
        """For these indexes, when the state has first changed afterwards."""
        self._is_passed = False
        self._must_compare = False
        self._waiters: tuple[asyncio.Future[None], ...] = ()
        self._digests_at_s = 0.0
        self.covers_results = True
        """False once a command was rejected for lack of a state machine: a replay with one has other results."""
        self.has_failed = False
        self.is_complete = False
        """Whether the last check has covered the whole state."""
        self._changed_at_s = 0.0
        """When a command or a restore has last changed the state; 0 before the first one."""

    def attach(self, driver: DriverHandle) -> None:
        self._core = driver
        self._machine.copies.on_doubt = self._schedule_check

    def _schedule_check(self) -> None:
        self._schedule.add(self)

    @property
    def is_passed(self) -> bool:
        """Whether the state may be shown."""
        return self._is_passed

    async def wait(self) -> None:
        """Wait until the state may be shown. Raises `FatalError` if the replay has given another one."""
        while not self._is_passed and self._core is not None:
            ended = self._core.wait_applied(UNREACHABLE_INDEX)  # fails when the node ends; `_pass` resolves it
            self._waiters += (ended,)
            await ended

    def on_restoring(self) -> None:
        """A restore in steps begins. If it brings the first state of this run, hide the empty one until then."""
        self._is_passed &= self._changed_at_s > 0

    def _pass(self) -> None:
        self._is_passed, self._expected = True, None
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters = ()

    # What the core calls

    def begin(
        self, index: int, check: bytes, source: int, is_in_doubt: bool, memos: Mapping[str, bytes], snapshot: int
    ) -> None:
        """The replay begins with the snapshot at the index `snapshot`, and must reach `check` at `index`; each is 0 if
        there is none. With `source`, it takes that node's state. `is_in_doubt` is `StateComparison.is_in_doubt` of the
        last run, and `memos` are what that run gave to `DriverHandle.store_memo`.
        """
        self._machine.copies.begins_after = snapshot
        if self._snapshot_check is not None and not source:
            self._snapshot_check.begin(memos)
        if is_in_doubt:
            self._must_compare = True
            self._schedule.add(self)
        if index == 0:
            if snapshot == 0:  # otherwise there is no state to show before `on_restore`, and `restore` may raise
                self._pass()
            return
        self._expected, self._must_compare = (index, check), True
        if source:
            _log.warning(
                "%s waits for the state of node %d, as requested by `aioraft replay --from`",
                "this node" if self._group is None else f"group {self._group!r}",
                source,
                extra={"aioraft": {"peer": source}},
            )

    def on_restore(self, index: int, results: int) -> str | None:
        """Return why the restored state must not be used, or None."""
        if self._snapshot_check is not None and self._core is not None:
            problem = self._snapshot_check.on_restore(self._core, index)
            if problem is not None:
                self.has_failed = True
                return problem
        # Any snapshot but the one with which the node starts is from another node, perhaps for a repair.
        is_received = self._is_passed and self._changed_at_s > 0
        self._starts, self._must_compare, self._changed_at_s = {index: results}, True, runtime.monotonic()
        self._first_changes = {}
        if self._expected is None:
            self._pass()
        elif index >= self._expected[0]:
            is_received = True
            self._pass()
        if is_received or self._machine.copies.has_just_migrated:
            self._schedule.add(self)
        return None

    def on_capture(self, index: int, results: int) -> None:
        self._starts[index] = results
        if self._snapshot_check is not None and self._core is not None:
            self._snapshot_check.on_capture(self._core, index)

    def on_change(self) -> None:
        self._changed_at_s = runtime.monotonic()
        self._first_changes = {it: self._first_changes.get(it, self._changed_at_s) for it in self._starts}
        self._schedule.add(self)

    def verify(self, results: int) -> tuple[str, str] | None:
        """The replay has reached the check. Return what differs and what to do, or None."""
        index, stored = self._expected or (0, b"{}")
        check = json.loads(stored)
        start = min(self._starts)
        ours, _ = self._digests()
        theirs = parts_in_check(check, ours)
        # The digest of a part changes with its declared type.
        comparable = [part for part in sorted(theirs) if part in ours and ours[part][0] == theirs[part][0]]
        describe = self._machine.copies.describe_part
        differing = [describe(it, ours[it], theirs[it]) for it in comparable if ours[it][1] != theirs[it][1]]
        if not differing and not (check.get("complete") and len(comparable) == len(theirs)):
            expected = check.get("results", {}).get(str(start))
            if expected not in (None, self._results_since(start, results)):
                differing = [f"what {self._machine.copies.subject} returned or raised"]
        entries = f"the entries after {start}, through {index}" if start else f"the entries through {index}"
        if differing:
            return self._refuse(
                differing,
                f"is not what it was before this node stopped: replaying {entries} gives a different result",
                "The code has changed since then, or does not depend only on the log and the state, or the snapshot "
                "omitted part of the state",
            )
        span_s: float = check.get("spans", {}).get(str(start), 0.0)
        if len(comparable) < len(theirs) and span_s > _UNCHECKED_S_MAX:
            return self._refuse(
                sorted(theirs.keys() - comparable),
                f"has a different type than before this node stopped, so the result of applying {entries} cannot be "
                "checked",
                "The previous build stopped without taking a snapshot of them",
            )
        self._first_changes[start] = self._changed_at_s - span_s
        self._pass()
        return None

    def _refuse(self, parts: list[str], problem: str, cause: str) -> tuple[str, str]:
        self.has_failed = True
        what = ", ".join(parts[:3]) + (f" and {len(parts) - 3} more" if parts[3:] else "")
        where = "" if self._group is None else f" in group {self._group!r}"
        command = f"aioraft replay {shlex.quote(self._schedule.data_dir)}"
        return (
            f"{what}{where} {problem}",
            f"{cause}. Nothing is lost, and this state is not used. Start the previous build once, and shut it down "
            f"gracefully; or adopt a peer's state: `{command} --from NODE`; or accept the new result: `{command} "
            "--accept` (docs/advanced/changing-code.md)",
        )

    def _results_since(self, start: int, results: int) -> int:
        return (results - self._starts[start]) % 2**64

    def _digests(self) -> tuple[Digests, bool]:
        try:
            return self._machine.digests_for_check()
        except Exception:  # `state_digest` has raised, which `StateComparison` logs
            return {}, False

    # What the schedule calls

    def store(self) -> None:
        """Store a check of the present state."""
        if self._core is None or not self._is_passed or self._machine.is_midway or self._core.has_unconfirmed_upgrade:
            if not self.has_ended:
                self._schedule.add(self)
            return
        if self._must_compare:
            # This node has applied entries that it had missed, and the others may have applied them with other code.
            self._must_compare = False
            self._machine.copies.request()
        self._core.store_check(self._encode, self._machine.copies.is_in_doubt)

    def _encode(self, results: int) -> bytes:
        began_s = runtime.monotonic()
        parts: Digests = {}
        if began_s >= self._digests_at_s:
            parts, self.is_complete = self._digests()
            pause_s = (runtime.monotonic() - began_s) * _PAUSE_PER_WORK
            self._digests_at_s = began_s + pause_s if pause_s > _CHECK_PAUSE_MAX_S else 0.0
        else:  # the digests are slow: meanwhile only the results are checked
            self._schedule.add(self)
        if len(self._starts) > 1:
            durable = self._status("snapshot_index")
            # The newest snapshot may not be durable yet, so the one before it stays.
            keep = [start for start in sorted(self._starts) if start < durable][-1:]
            self._starts = {start: at for start, at in self._starts.items() if start >= durable or start in keep}
        check = {
            **parts_for_check(parts),
            "complete": self.is_complete and bool(parts),
            "results": {start: self._results_since(start, results) for start in self._starts if self.covers_results},
            "spans": {start: round(self._changed_at_s - first_s, 1) for start, first_s in self._first_changes.items()},
        }
        return json.dumps(check, separators=(",", ":")).encode()

    @property
    def has_ended(self) -> bool:
        return self._core is not None and self._core.stopped is not None

    def snapshot_bytes(self) -> int:
        return self._status("snapshot_bytes")

    def _status(self, key: str) -> int:
        return 0 if self._core is None else int(self._core.status()[key])

    def checkpoint(self) -> None:
        if self._core is not None:
            self._core.checkpoint()


class CheckSchedule:
    """Decides when the logs of one node get their checks and the snapshots of small states, within one budget."""

    def __init__(self, data_dir: str) -> None:
        self.data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._jobs = JobQueue(self._loop)
        self._changed: dict[ReplayCheck, None] = {}
        self._check_timer: asyncio.TimerHandle | None = None
        self._worked_s = 0.0
        """How long the last round of checks has taken."""
        self._unsaved: dict[ReplayCheck, float] = {}
        """The states that have changed since their last snapshot, each with the time of its first check since then."""
        self._turns: deque[ReplayCheck] = deque()
        self._checkpoint_timer: asyncio.TimerHandle | None = None
        self._sweep_at_s = 0.0
        self._is_closed = False

    def add(self, check: ReplayCheck) -> None:
        """A state has changed."""
        if self._is_closed:
            return
        self._changed[check] = None
        if self._check_timer is None:
            pause_s = min(max(_CHECK_PAUSE_S, self._worked_s * _PAUSE_PER_WORK), _CHECK_PAUSE_MAX_S)
            self._check_timer = self._call_later(pause_s, CheckSchedule._store_checks)

    def close(self, seconds: float) -> None:
        """Store the outstanding checks, for `seconds` at most: the last snapshots may fail, or take too long."""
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
        self._changed, self._unsaved, self._turns = {}, {}, deque()

    def _call_later(self, seconds: float, method: Callable[[CheckSchedule], None]) -> asyncio.TimerHandle:
        """The timer does not keep a node alive that the program has dropped."""
        this = weakref.ref(self)

        def call() -> None:
            if (schedule := this()) is not None:
                with contextlib.suppress(WrongLoopError):  # this is a forked child
                    method(schedule)

        return self._loop.call_later(seconds, call)

    def _store_checks(self) -> None:
        self._check_timer, self._worked_s = None, 0.0
        self._jobs.add(functools.partial(self._store, check) for check in list(self._changed))

    def _store(self, check: ReplayCheck) -> None:
        if self._changed.pop(check, False) is False:
            return
        began_s = runtime.monotonic()
        with contextlib.suppress(WrongLoopError):
            check.store()
        self._worked_s += runtime.monotonic() - began_s
        if check not in self._unsaved and check.is_passed and not self._is_closed:
            self._unsaved[check] = began_s
            self._turns.append(check)
            if self._checkpoint_timer is None:
                self._checkpoint_timer = self._call_later(
                    _CHECKPOINT_PAUSE_S - _CHECK_PAUSE_S, CheckSchedule._checkpoint
                )

    def _checkpoint(self) -> None:
        """Take the next snapshot that is due, and pause according to its size."""
        pause_s, now_s = _CHECK_PAUSE_S, runtime.monotonic()
        if now_s >= self._sweep_at_s:
            # Groups can be removed much faster than they get their turns, and each check holds a whole state.
            self._sweep_at_s = now_s + len(self._turns) / _SWEPT_PER_S
            self._turns = deque(check for check in self._turns if not check.has_ended)
            self._unsaved = {check: self._unsaved[check] for check in self._turns}
        for _ in range(min(len(self._turns), 16)):
            check = self._turns.popleft()
            size = check.snapshot_bytes()
            wait_s = max(_CHECKPOINT_PAUSE_S, size / _COMPLETE_BYTES_PER_S if check.is_complete else 0.0)
            due_s = self._unsaved[check] + wait_s - _CHECK_PAUSE_S
            if size <= _SMALL_BYTES and now_s < due_s:
                self._turns.append(check)
                continue
            del self._unsaved[check]
            if size <= _SMALL_BYTES:
                check.checkpoint()
                pause_s = max(size, _CHECKPOINT_BYTES_MIN) / _CHECKPOINT_BYTES_PER_S
                break
        has_work = bool(self._turns) or pause_s > _CHECKPOINT_PAUSE_S
        self._checkpoint_timer = self._call_later(pause_s, CheckSchedule._checkpoint) if has_work else None
