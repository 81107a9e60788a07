"""Timers: ticks for the whole cluster, each of which one node handles. All times are in nanoseconds.

Each timer has a lock, on which every process makes a *claim* (a leased request in the cluster's lock table). The holder
sleeps until a tick is due, and then *claims the tick*: it asks the cluster to store that time as the timer's last tick,
which succeeds only once for each time. A `_Record` is the holder's view of such a stored tick.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import itertools
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from types import TracebackType
from typing import Final, Literal, TypeAlias, cast

from .._background._handler_loops import LoopTask
from .._background._supervisor import Handler
from .._background._test_clock import calendars, skipped_ns, time_listeners
from .._config import Duration
from .._errors import (
    AppliedWithoutResultError,
    ConfigError,
    LockLostError,
    NodeClosedError,
    RaftError,
    ReadTimeoutError,
    ReentrantCallError,
    is_fence_refusal,
)
from .._log._claims import CLAIM_ENDED, Claim, default_note
from .._log._log import Log
from .._runtime import runtime
from .._runtime._cancel_scope import CancelScope
from .._runtime._failure_backoff import methods_with_failure_backoff
from .._runtime._fenced_bodies import FencedBody
from ._schedules import MILLISECOND_NS, SECOND_NS, Schedule
from ._tick_retention import interval_ns, keep_ns, mark_of

Missed: TypeAlias = Literal["skip", "run"]
"""The policy for ticks that no node could claim when they were due, or whose node died while processing them: see
`Node.every`."""

_TimersByName: TypeAlias = "weakref.WeakValueDictionary[tuple[str, str], weakref.WeakSet[Timer]]"

# The longest sleep before the clock is read again: the loop's clock stops while the machine sleeps, and the wall clock
# can be set.
_LOOK_INTERVAL_S: Final = 5.0

# If the last tick is ahead of the wall clock by no more than this, the timer waits for the clock to reach the tick.
# Small differences between clocks, and small corrections, are normal.
_AHEAD_MAX_NS: Final = 60 * SECOND_NS


class _Record:
    """The time of the last tick that was claimed under one lock name. The cluster accepts only later ticks under that
    name (rule L2 in docs/contributing/invariants.md).

    If the wall clock is set back, the timer therefore continues in a new record, under another name, until the clock
    has reached that last tick again. Ticks that have run must not run again. So each new tick carries a number,
    `covered_s`: all ticks in that many seconds before the previous record's last tick have run. The number is stored in
    the nanoseconds of the tick's time, because `cron` ticks at whole seconds. In the first record they are `marked`.
    """

    def __init__(self, claim: Claim) -> None:
        self.claim = claim
        self.last = 0
        """The last claimed tick as the cluster stores it; 0 if there is none."""
        self.has_checked_schedule = False
        self.previous_last = 0
        """The last tick of the previous record, if this is a new one."""


class Tick:
    """A tick that only this node has claimed. The work is the body of its `async with`.

    Each timer has a lock, and only its holder gets ticks. When the node loses that lock, the body is cancelled, and
    its writes raise `LockLostError`. The `async with` catches both, and raises nothing: the code after it continues,
    and the node waits for its turn again. Other cancellations are not caught.

    The tick is done when the body has ended, even with an exception. If the node dies, is cancelled or loses the lock
    before that, and the timer has `missed="run"`, another node runs the tick again, with the same token.
    """

    def __init__(self, timer: Timer, claim: Claim, at: int, token: int, scheduled: int) -> None:
        """`at` is the tick as its record stores it, and `scheduled` is when it was due. Both are in nanoseconds."""
        self._timer = timer
        self._claim = claim
        self._at = at
        self._token = token
        self._scheduled = scheduled
        self._fenced: FencedBody | None = None

    @property
    def scheduled(self) -> float:
        """When the tick was due, in seconds: for `every` by the timestamps in the log, like `Entry.timestamp`; for
        `cron` in Unix time.
        """
        return self._scheduled / 1e9

    @property
    def token(self) -> int:
        """Identifies this tick, and stays the same if it runs again: use it as a key for work that must be done once.
        Later ticks have greater tokens.
        """
        return self._token

    @property
    def lost(self) -> bool:
        """Whether another node may have taken over the timer. It is read from a clock, like `Grant.lost`."""
        return self._claim.asks_to_end()

    def __repr__(self) -> str:
        return f"<aioraft.Tick {self._timer.name!r} token={self._token} scheduled={self.scheduled}>"

    async def __aenter__(self) -> Tick:
        """Begin the work of this tick. From now on, a loss of the timer's lock cancels the body."""
        if self._fenced is not None:
            raise RuntimeError("a tick can be entered once: iterate over its timer for the next one")
        self._timer._begin(self._claim, CancelScope("a tick"))
        self._fenced = FencedBody(self._claim)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """Mark the tick as done in the cluster. Suppresses what only the loss of the timer's lock has raised."""
        if self._fenced is not None:
            self._fenced.leave()
        is_refused = is_fence_refusal(error) and self._claim.is_lost
        return await self._timer._end(self._claim, self._at, kind) or is_refused


@methods_with_failure_backoff
class Timer(AsyncIterator[Tick]):
    """Iterates over the ticks that this node claims. Each node creates the same timer with `Node.every` or `Node.cron`.

    The holder of the timer's lock gets all ticks, as long as it keeps requesting the next one. The other nodes wait,
    and one of them takes over when the holder stops iterating. The iteration ends when the node is closed, and raises
    `FatalError` when the node has stopped on a fatal error. Only one task at a time may iterate.
    """

    def __init__(self, log: Log, name: str, schedule: Schedule, *, missed: Missed, ttl: float) -> None:
        """`ttl` applies to the timer's lock, and is in seconds."""
        self._log = log
        self._claims = log.claims()
        self._name = name
        self._schedule = schedule
        self._runs_missed = missed == "run"
        self._ttl = ttl
        self._keep_ns = keep_ns(schedule, runs_missed=self._runs_missed)
        # Empty unless this node holds the timer's lock. Each record has a lock, and the first record's is the timer's.
        self._records: list[_Record] = []
        self._is_lost = asyncio.Event()
        self._has_waiter = False
        self._body: CancelScope | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._now = (0, 0)  # cluster time, and this machine's clock at that moment
        self._host_time: tuple[int, int] | None = None
        """For `cron` on a client: its host's time of day, and this machine's steady clock at that moment."""
        self._user: asyncio.Task[object] | None = None
        """The task that has last called `run`, or asked for a tick itself."""
        self._is_in_run = False
        self._namesakes: weakref.WeakSet[Timer] | None = None
        """The timers of this log, kind and name that were used."""
        # Set by `_record_run`: the tick since which this node has run all ticks, and wall-clock time minus `steady_ns`.
        self._unbroken_run: tuple[int, int] | None = None
        # For `aioraft.testing.advance`:
        self._sleep: asyncio.Timeout | None = None
        self._is_time_stale = self._is_finishing = False
        time_listeners[self] = None

    @property
    def name(self) -> str:
        """The name of the timer."""
        return self._name

    def __repr__(self) -> str:
        return f"<aioraft.Timer {self._name!r}>"

    async def run(self, handler: Callable[[Tick], Awaitable[object]], *, time_limit: Duration | None = None) -> None:
        """Call `handler(tick)` for each tick of this process, until cancelled or the node or client closes.

        If the handler raises, the exception is logged, the tick counts as done, and another process gets the next one.
        Outages only delay the loop. The handler is cancelled if another node takes over. At shutdown, it has half of
        `Config.close_timeout` to finish.

        `time_limit`: the number of seconds after which a handler call is cancelled and counted as failed.

        Raises `ConfigError`, `FatalError`, and `NodeClosedError` if the node is not running when the call is made.
        """
        # Without a `time_limit`, a call is reported as hung once it outlasts both the `ttl` and one interval.
        checked = Handler(handler, "the tick", time_limit, max(self._ttl, interval_ns(self._schedule) / 1e9))
        if self._has_waiter or self._body is not None:
            raise ReentrantCallError(f"another task uses the timer {self._name!r}: create one per task")

        async def step(loop_task: LoopTask) -> None:
            """Wait for one tick, and call the handler inside it."""
            if (tick := await anext(self, None)) is None:
                raise NodeClosedError(f"the node of the timer {self._name!r} is closed")
            call = loop_task.prepare(checked, lambda: tick._claim.is_lost)
            # While `work` is set, a closing node gives the call a grace period instead of cancelling it at once.
            loop_task.work = "a call"
            try:
                async with tick:
                    await call.run(tick)
            finally:
                loop_task.work = None
            if call.error is not None:  # the fault may be this process's, so the next one in line gets the timer
                self._release_idle()

        loops, group = self._log.id
        self._begin_use()
        self._is_in_run = True
        try:
            await loops.run(f"the timer {self._name!r}", group, step)
        finally:
            self._is_in_run = False
            if self._body is None:
                self._release_idle()

    def __aiter__(self) -> Timer:
        return self

    async def __anext__(self) -> Tick:
        """Wait until a tick is due and this node has claimed it.

        If this is cancelled, another node takes over immediately, and the next call waits in the queue again. A tick
        that was just being claimed is then treated as if its node had died: see `missed`.
        """
        if self._has_waiter:
            raise ReentrantCallError(f"two tasks wait for the timer {self._name!r} concurrently: create one per task")
        if not self._is_in_run:
            self._begin_use()
        self._has_waiter = True
        self._set_idle_timeout(None)
        try:
            while True:
                # If the lock was lost, or its replica has moved, the timer releases its claims and waits in the queue
                # again.
                with contextlib.suppress(*CLAIM_ENDED):
                    tick = await self._next()
                    if not tick.lost:  # the lock can be lost while the cluster's answer is on its way
                        self._set_idle_timeout(self._ttl)
                        return tick
                self._release()
        except NodeClosedError:
            raise StopAsyncIteration from None
        except BaseException:
            self._release()
            raise
        finally:
            self._has_waiter = False

    def _begin_use(self) -> None:
        """Raise `ConfigError` if another schedule runs under this name here. One of the two would never get a tick."""
        self._user = asyncio.current_task()
        empty: _TimersByName = weakref.WeakValueDictionary()
        by_name = cast("_TimersByName", self._log.attachments.setdefault(Timer, empty))
        # Each timer keeps the set of its name alive.
        self._namesakes = by_name.setdefault((self._schedule.kind, self._name), weakref.WeakSet())
        self._namesakes.add(self)
        for other in self._namesakes:
            if other is not self and other._is_running and other._schedule.identity != self._schedule.identity:
                raise ConfigError(
                    f"the timer {self._name!r} is already running here with another schedule, and only one of them "
                    "would get ticks: give each schedule its own name"
                )

    @property
    def _is_running(self) -> bool:
        """Whether a task is using this timer. A cancelled one does not count: its successor may start at once."""
        is_in_use = self._is_in_run or self._has_waiter or self._body is not None
        return is_in_use and self._user is not None and not self._user.cancelling()

    async def _next(self) -> Tick:
        """Acquire the timer's lock if necessary, then sleep until a tick is due, claim it, and return it.

        An unfinished tick that must run again comes first. Raises `LockLostError` if the lock is lost, or must be
        released so that a group's replica can move.
        """
        if not self._records:
            self._is_lost.clear()
            unfinished = await self._open_record(f"{self._schedule.kind}:{self._name}", 0)
            if unfinished is not None:
                return unfinished
        while True:
            if self._records and self._records[0].claim.claims.is_diverted:
                raise self._lost_error()  # between two ticks, so that the replica can move and no tick is lost
            # A test has moved cluster time forward, so the timer reads it again.
            if self._is_time_stale:
                self._is_time_stale = False
                await self._claim_tick(self._records[0], 0)
            await self._read_host_time(self._records[0].claim)
            unfinished = await self._follow_wall_clock()
            if unfinished is not None:
                return unfinished
            await self._skip_ticks_before_edit(self._records[0])
            record, due = self._next_due()
            if await self._is_due_or_sleep(self._scheduled(due)):
                token, _ = await self._claim_tick(record, due)
                if record.last == due:  # claimed: the tick is due by the cluster's time, too
                    self._record_run(self._scheduled(due))
                    return Tick(self, record.claim, due, token, self._scheduled(due))

    async def _open_record(self, lock: str, covered_s: int) -> Tick | None:
        """Wait for the lock `lock`, and add its record. Return the record's last tick if that must run again.

        `covered_s` is only for a record that is opened after the clock was set back: see `_Record`.
        """
        claim = await self._log.claim(f"the timer {self._name!r}", lock, 1, self._ttl, None, default_note())
        claim.is_idle = True  # until a tick begins
        record = _Record(claim)
        self._records.append(record)
        if len(self._records) == 1:  # the other records' locks are lost together with the first one
            # A weak reference, so that `__del__` can release the lock when the program drops the timer.
            claim.on_lost = functools.partial(_call_weak, weakref.WeakMethod(self._on_lost))
        token, is_done = await self._claim_tick(record, 0)
        if self._runs_missed and token and not is_done:
            return Tick(self, claim, record.last, token, self._scheduled(record.last))
        if not record.last and not self._schedule.ticks_at_once:
            # Record when the timer began. If this node fails, the next holder then knows which ticks were missed.
            await self._read_host_time(claim)
            began = self._scheduled(self._time())
            began = self._schedule.marked(began) if len(self._records) == 1 else began + covered_s
            await self._claim_tick(record, began, is_done=True)
        return None

    async def _skip_ticks_before_edit(self, record: _Record) -> None:
        """If the schedule was edited since the record's last tick, store the present as a finished tick. Done once per
        record.

        Otherwise times at which the new schedule was not in use yet would count as missed ticks.
        """
        schedule = self._schedule
        is_first_check = not record.has_checked_schedule
        record.has_checked_schedule = True
        if is_first_check and record.last and schedule.is_edited_since(record.last):
            now = self._now[0] - MILLISECOND_NS if schedule.is_replicated else self._time()
            if not schedule.is_replicated or schedule.after(record.last) < now:
                await self._claim_tick(record, schedule.marked(now), is_done=True)

    async def _claim_tick(self, record: _Record, at: int, *, is_done: bool = False) -> tuple[int, bool]:
        """Claim the tick `at` if it is due, and update `record.last`. Return the last tick's token, and whether it is
        done.

        With 0 for `at`, this only reads the last tick and the cluster time. `is_done` marks the tick as done at once,
        because there is no work to do. Raises `LockLostError`.
        """
        claim = record.claim
        while not claim.is_lost:
            expected = max(at, record.last)
            # For `cron`, the mark encodes the next tick in the retention time, from which listings of timers read it.
            # It depends on the last tick, so the command is repeated if that was not the expected one.
            mark = mark_of(self._schedule, expected)
            try:
                record.last, token, was_done, now, _ = await claim.claims.table.tick(
                    claim.number, at, self._schedule.is_replicated, is_done, self._keep_ns + mark
                )
            except AppliedWithoutResultError:
                continue  # no other node can have claimed the tick, so a retry only returns the result
            self._now = (now, runtime.steady_ns())
            if record.last == expected or mark == mark_of(self._schedule, record.last):
                return token, was_done  # otherwise this is a new holder, which has only now learnt the last tick
        raise self._lost_error()

    def _next_due(self) -> tuple[_Record, int]:
        """Return the record in which to claim the next tick, and that tick as the record stores it.

        That is the first record, except after the clock was set back: then it is the newest one whose next tick has not
        already run in the record before it.
        """
        for previous, record in reversed(list(itertools.pairwise(self._records))):
            covered_s = record.last % SECOND_NS
            due = self._tick_after(record.last)
            if due < self._scheduled(previous.last) - covered_s * SECOND_NS:
                return record, due + covered_s
        return self._records[0], self._schedule.marked(self._tick_after(self._records[0].last))

    def _tick_after(self, last: int) -> int:
        """Return the tick to claim after `last`: the next one if missed ticks run, or else the newest that is due.

        Without a last tick, it is the present time.
        """
        if not last:
            return self._time()
        return self._schedule.after(last) if self._runs_missed else self._schedule.newest(last, self._time())

    def _scheduled(self, at: int) -> int:
        """Return when the stored tick `at` was due. For `cron`, this drops the data that is encoded in its fraction of
        a second.
        """
        return at if self._schedule.is_replicated else at // SECOND_NS * SECOND_NS

    def _time(self) -> int:
        """Return the current time on the schedule's clock.

        For `cron` it is a node's wall clock, corrected by its skew and by the time that tests have skipped. For
        `every` it is the cluster time of the last reply, plus the time since.
        """
        if not self._schedule.is_replicated:
            # `calendars` is empty outside of tests.
            skipped = skipped_ns(self._log.id.home) if calendars else 0
            if self._host_time is not None:
                now, received_at = self._host_time
                return now + runtime.steady_ns() - received_at + skipped
            return runtime.wall_ns() - self._claims.clock_ahead_ns() + skipped
        now, received_at = self._now
        return now + runtime.steady_ns() - received_at

    async def _is_due_or_sleep(self, due: int) -> bool:
        """Return True if the tick is due. Otherwise sleep until it is, at most `_LOOK_INTERVAL_S`, and return False:
        the caller must compute the tick again, because the wall clock may have been set meanwhile.

        Raises `LockLostError` as soon as the lock is lost.
        """
        seconds = (due - self._time()) / 1e9
        if seconds <= 0:
            return True
        try:
            async with asyncio.timeout(0 if self._is_time_stale else min(seconds, _LOOK_INTERVAL_S)) as self._sleep:
                await self._is_lost.wait()
        except TimeoutError:
            return False
        finally:
            self._sleep = None
        raise self._lost_error()

    # Corrections of the wall clock

    async def _read_host_time(self, claim: Claim) -> None:
        """On a client, request the time that `cron` follows. Raises `LockLostError`.

        `_follow_wall_clock` would take the lag of a client's own clock for a correction, and repeat ticks (rule L2).
        """
        if self._schedule.is_replicated:
            return
        log = self._log
        while not claim.is_lost:
            with contextlib.suppress(ReadTimeoutError):
                now = await log.read(lambda seconds: log.nearest.host_time_ns(seconds), max(0.0, claim.seconds_left()))
                self._host_time = None if now is None else (now, runtime.steady_ns())
                return
        raise self._lost_error()

    async def _follow_wall_clock(self) -> Tick | None:
        """If the wall clock was set back behind the last tick, continue in a new record, and drop records that are no
        longer needed.

        Return the new record's last tick if it must run again.
        """
        if self._schedule.is_replicated:
            return None
        while any(record.previous_last != previous.last for previous, record in itertools.pairwise(self._records)):
            self._drop_last_record()  # the clock has reached the previous record's last tick
        while self._records[-1].last > self._time() + _AHEAD_MAX_NS:
            previous = self._records[-1].last
            covered_s = 0 if self._unbroken_run is None else (previous - self._unbroken_run[0]) // SECOND_NS
            self._unbroken_run = None
            lasts = ",".join(str(record.last) for record in self._records)
            suffix = hashlib.blake2b(lasts.encode(), digest_size=8).hexdigest()
            unfinished = await self._open_record(
                f"{self._schedule.kind}:{self._name}@{suffix}", min(covered_s, SECOND_NS - 1)
            )
            self._records[-1].previous_last = previous
            if unfinished is not None:
                return unfinished
        return None

    def _record_run(self, due: int) -> None:
        """Remember since which tick this node has run all ticks, now that it has claimed `due`.

        If the clock is set back later, those ticks must not run again. A forward jump of the wall clock skips ticks, so
        it begins a new series.
        """
        epoch = self._time() - runtime.steady_ns()
        first = due
        if self._unbroken_run is not None:
            previous_first, previous_epoch = self._unbroken_run
            if epoch <= previous_epoch + _AHEAD_MAX_NS:
                first = previous_first
        self._unbroken_run = (first, epoch)

    def _lost_error(self) -> LockLostError:
        """Return the error that makes `__anext__` release its locks and wait in the queue again."""
        return LockLostError(f"the timer {self._name!r} was taken over by another node")

    # The work at a tick

    def _begin(self, claim: Claim, body: CancelScope) -> None:
        """Register the body of a tick that is being entered, so that a loss of the lock cancels it, even an earlier
        loss.
        """
        self._set_idle_timeout(None)
        self._body = body
        claim.is_idle = False
        if claim.is_lost:
            self._on_lost()

    async def _end(self, claim: Claim, at: int, kind: type[BaseException] | None) -> bool:
        """Finish the tick `at`, whose body has ended with an exception of type `kind`, or None.

        Mark it as done in the cluster, unless it was cancelled or the lock is lost. Keep the lock only after a normal
        end. Return whether the timer itself has cancelled the body, so that `Tick` suppresses that cancellation.
        """
        body = self._body
        self._body = None
        was_cancelled = body is not None and body.leave(kind)
        if not claim.is_lost:
            claim.is_idle = True
        continues = False
        self._is_finishing = True
        try:
            # If the lock is lost, the tick belongs to the next node, which may be working on it by now.
            if not claim.is_lost and (kind is None or issubclass(kind, Exception)):
                with contextlib.suppress(TimeoutError, RaftError):
                    async with asyncio.timeout(claim.seconds_left()):
                        await claim.claims.table.finish_tick(claim.number, at)
                continues = kind is None
        finally:
            self._is_finishing = False
            if continues:
                self._set_idle_timeout(self._ttl)
            else:
                self._release()  # the program probably leaves its `async for`: let another node take over at once
        return was_cancelled

    # The lock behind the timer

    def _on_lost(self) -> None:
        """Handle the loss of the timer's lock: wake a sleeping `__anext__`, and cancel a running body, or else release
        the locks.
        """
        self._is_lost.set()
        if self._body is not None:
            self._body.cancel(f"the timer {self._name!r} was taken over by another node")
        elif not self._has_waiter:
            self._release()
        else:  # the waiter may wait for a majority that is gone, and a closing node waits for these locks
            for record in self._records:
                record.claim.give_up()

    def _set_idle_timeout(self, seconds: float | None) -> None:
        """Release the lock if the next tick is not requested within `seconds`, because then the program has left its
        `async for`. None cancels such a release.
        """
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
        if seconds is not None and self._records:
            self._idle_timer = asyncio.get_running_loop().call_later(
                seconds, _call_weak, weakref.WeakMethod(self._release_idle)
            )

    def _release_idle(self) -> None:
        """Release the lock between two ticks. No body runs then, so the lock is not counted as lost."""
        self._unbroken_run = None
        while self._records:
            self._records.pop().claim.give_up()

    def __del__(self) -> None:
        """Release the lock immediately when the timer is dropped, as after a `break` from its `async for`."""
        for record in getattr(self, "_records", ()):
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._claims.loop.call_soon_threadsafe(record.claim.give_up)  # garbage is collected on any thread

    def _release(self) -> None:
        """Release the locks of all records, so that another node takes over. The next `__anext__` waits in the queue
        again.
        """
        self._unbroken_run = None
        while self._records:
            self._drop_last_record()

    def _drop_last_record(self) -> None:
        """Remove the newest record, and release its lock without waiting for the result."""
        claim = self._records.pop().claim
        claim.claims.drop(claim)


def _call_weak(method: weakref.WeakMethod[Callable[[], None]]) -> None:
    """Call a method, if its object still exists."""
    bound = method()
    if bound is not None:
        bound()
