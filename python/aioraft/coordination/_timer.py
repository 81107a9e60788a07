"""`Timer`: ticks for the whole cluster, each of which one node handles. `Interval` and `Cron`: when it ticks.

All times are in nanoseconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import functools
import hashlib
import itertools
import time
import weakref
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Final, Literal, Protocol, TypeAlias

from .._errors import (
    AppliedWithoutResultError,
    ConfigError,
    LockLostError,
    NodeClosedError,
    RaftError,
    ReentrantCallError,
    shown,
)
from .._pacing import Body, paced_calls
from ._clock import steady_ns
from ._holders import Claim, Claims, default_note

__all__ = ["Cron", "Interval", "Missed", "Schedule", "Tick", "Timer"]

_SECOND: Final = 10**9


class Schedule(Protocol):
    """An endless sequence of ticks, the same on every node."""

    kind: str
    """Part of the lock's name, so that timers with one name and different kinds of time are independent."""
    is_replicated: bool
    """Whether it follows replicated time; otherwise the wall clock."""
    ticks_at_once: bool
    """Whether the timer ticks as soon as it begins; otherwise it waits for the next scheduled time."""

    def after(self, last: int) -> int:
        """Return the tick after `last`."""
        ...

    def newest(self, last: int, now: int) -> int:
        """Return the newest tick after `last` that is due, or else the next one."""
        ...


class Interval:
    """A tick every `seconds` seconds, the first one at once."""

    kind = "every"
    is_replicated = True
    ticks_at_once = True

    def __init__(self, seconds: float) -> None:
        self._step = max(1, round(seconds * _SECOND))

    def after(self, last: int) -> int:
        return last + self._step

    def newest(self, last: int, now: int) -> int:
        return last + max(1, (now - last) // self._step) * self._step


class Cron:
    """Ticks at the times of a crontab. For daylight saving time, the rules of Debian's cron apply."""

    kind = "cron"
    is_replicated = False
    ticks_at_once = False

    def __init__(self, expression: str, tz: datetime.tzinfo) -> None:
        """Raises `ConfigError`, also if cronsim is not installed."""
        try:
            import cronsim
        except ImportError as error:
            raise ConfigError("cron() needs the package cronsim: pip install 'aioraft[cron]'") from error
        self._cronsim = cronsim.CronSim
        self._expression = expression
        self._tz = tz
        try:
            self.after(time.time_ns())
        except cronsim.CronSimError as error:
            raise ConfigError(
                f"cron({shown(expression)}): {error}; it takes minute, hour, day of the month, month and day of the "
                "week, such as '*/5 * * * *'"
            ) from error

    def after(self, last: int) -> int:
        for found in self._cronsim(self._expression, self._at(last)):
            tick = round(found.timestamp()) * _SECOND
            if tick > last:  # in the repeated hour after daylight saving time, cronsim may return a past time
                return tick
        raise ConfigError(f"cron({shown(self._expression)}): there is no such day within 50 years")

    def newest(self, last: int, now: int) -> int:
        # In reverse, cronsim begins with the tick before its argument.
        found = next(self._cronsim(self._expression, self._at(now + _SECOND), reverse=True), None)
        newest = 0 if found is None else round(found.timestamp()) * _SECOND
        return newest if newest > last else self.after(last)

    def _at(self, moment: int) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(moment // _SECOND, self._tz)


Missed: TypeAlias = Literal["skip", "run"]
"""What happens to ticks that no node could take when they were due, or whose node died while it worked: see
`Node.every`."""

# The longest sleep before the clock is read again: the loop's clock stops while the machine sleeps, and the wall clock
# can be set.
_LOOK_INTERVAL_S: Final = 5.0

# When no node waits for a timer any more, the cluster remembers its last tick for this long, plus one interval. If the
# cluster forgot the tick earlier, the next one could come too early.
_KEEP_S: Final = 60.0
# Replaces `_KEEP_S` for `cron`, and for `missed="run"`, where missed ticks run later. Two intervals are added to it.
_KEEP_LONG_S: Final = 30 * 86_400.0


# If the last tick is ahead of the date (the wall clock) by no more than this, the timer waits for the date to reach the
# tick: clocks differ a little, and are set back a little.
_AHEAD_MAX: Final = 60 * _SECOND


class _Record:
    """The last tick that was claimed under one name. In the cluster's table it only grows (rule L2 in
    docs/internals.md).

    If the date (the wall clock) is set back, the timer continues in a new record until the date has reached that last
    tick again. Ticks that have run already must not run again. So each tick of the new record carries a number,
    `worked_s`: all ticks in that many seconds before the former record's last tick have run. The number is stored in
    the nanoseconds of the tick's time, which are otherwise 0, because `cron` ticks at whole seconds.
    """

    def __init__(self, claim: Claim) -> None:
        self.claim = claim
        self.last = 0
        self.follows = 0
        """The last tick of the former record, if this is a new one."""


class Tick:
    """A tick that only this node has claimed. The work is the body of its `async with`.

    The body is cancelled when the node loses the lock behind the timer. The `async with` catches this cancellation,
    and raises nothing: the code after it continues, and the node waits for its turn again. Other cancellations are
    not caught.

    The tick is done when the body has ended, even with an exception. If the node dies, is cancelled or loses the lock
    before that, `missed="run"` has another node run the tick again, with the same token.
    """

    def __init__(self, timer: Timer, claim: Claim, at: int, token: int, scheduled: int) -> None:
        """`at` identifies the tick in its record. `at` and `scheduled` are in nanoseconds."""
        self._timer = timer
        self._claim = claim
        self._at = at
        self._token = token
        self._scheduled = scheduled
        self._is_entered = False

    @property
    def scheduled(self) -> float:
        """When the tick was due, in seconds: for `every` in replicated time, like `Entry.timestamp`; for `cron` in Unix
        time.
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
        return self._claim.is_lost

    def __repr__(self) -> str:
        return f"<aioraft.Tick {self._timer.name!r} token={self._token} scheduled={self.scheduled}>"

    async def __aenter__(self) -> Tick:
        if self._is_entered:
            raise RuntimeError("a tick can be entered once: iterate over its timer for the next one")
        self._is_entered = True
        self._timer._begin(self._claim, Body("a tick"))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """Mark the tick as done in the cluster. Suppresses a cancellation that came from the timer."""
        return await self._timer._end(self._claim, self._at, kind)


@paced_calls
class Timer(AsyncIterator[Tick]):
    """Iterates over the ticks that this node claims. Made by `Node.every` and `Node.cron`, on every node alike.

    The holder of the lock behind the timer gets all ticks, as long as it asks for the next one. The other nodes wait,
    and one of them takes over when the holder stops iterating. The iteration ends when the node is closed, and raises
    `FatalError` when the node has stopped by itself. Only one task at a time may iterate.
    """

    def __init__(self, claims: Claims, name: str, schedule: Schedule, *, missed: Missed, ttl: float) -> None:
        """`ttl` is that of the lock behind the timer, in seconds."""
        self._claims = claims
        self._name = name
        self._schedule = schedule
        self._makes_up = missed == "run"
        self._ttl = ttl
        self._keep_ns = _keep_ns(schedule, makes_up=self._makes_up)
        # Empty unless this node has the timer's lock, which is that of the first record.
        self._records: list[_Record] = []
        self._is_lost = asyncio.Event()
        self._is_asked = False
        self._body: Body | None = None
        self._idle: asyncio.TimerHandle | None = None
        self._now = (0, 0)  # replicated time, and this machine's clock at that moment
        # Set by `_note`: the tick since which this node has run all ticks, and the date when `steady_ns` was 0.
        self._worked: tuple[int, int] | None = None

    @property
    def name(self) -> str:
        """The name of the timer."""
        return self._name

    def __repr__(self) -> str:
        return f"<aioraft.Timer {self._name!r}>"

    def __aiter__(self) -> Timer:
        return self

    async def __anext__(self) -> Tick:
        """Wait until a tick is due and this node has claimed it.

        If this is cancelled, another node takes over at once, and the next call waits in line again. A tick that was
        just being claimed is then treated as if its node had died: see `missed`.
        """
        if self._is_asked:
            raise ReentrantCallError(f"two tasks wait for the timer {self._name!r} at once: make one for each")
        self._is_asked = True
        self._rest(None)
        try:
            while True:
                with contextlib.suppress(LockLostError):
                    tick = await self._next()
                    if not tick.lost:  # the lock can be lost while the cluster's answer is on its way
                        self._rest(self._ttl)
                        return tick
                self._let_go()
        except NodeClosedError:
            raise StopAsyncIteration from None
        except BaseException:
            self._let_go()
            raise
        finally:
            self._is_asked = False

    async def _next(self) -> Tick:
        if not self._records:
            self._is_lost.clear()
            undone = await self._open(f"{self._schedule.kind}:{self._name}", 0)
            if undone is not None:
                return undone
        while True:
            undone = await self._follow_date()
            if undone is not None:
                return undone
            record, due = self._due()
            if await self._is_time(due):
                token, _ = await self._ask(record, due)
                if record.last == due:  # claimed: the tick is due by the cluster's time, too
                    self._note(due)
                    return Tick(self, record.claim, due, token, self._scheduled(due))

    async def _open(self, lock: str, worked_s: int) -> Tick | None:
        """Acquire the lock of a record; return its last tick if that must run again."""
        claim = await self._claims.acquire(f"the timer {self._name!r}", lock, 1, self._ttl, None, default_note())
        claim.is_idle = True  # until a tick begins
        record = _Record(claim)
        self._records.append(record)
        if len(self._records) == 1:  # the other records' locks are lost with it
            # A weak reference, so that `__del__` can release the lock when the program drops the timer.
            claim.on_lost = functools.partial(_call, weakref.WeakMethod(self._lost))
        token, is_done = await self._ask(record, 0)
        if self._makes_up and token and not is_done:
            return Tick(self, claim, record.last, token, self._scheduled(record.last))
        if not record.last and not self._schedule.ticks_at_once:
            # Record when the timer began. If this node fails, the next holder then knows which ticks were missed.
            await self._ask(record, self._time() // _SECOND * _SECOND + worked_s, is_done=True)
        return None

    async def _ask(self, record: _Record, at: int, *, is_done: bool = False) -> tuple[int, bool]:
        """Claim the tick `at` if it is due. Return the token of the last claimed tick, and whether it is done.

        `is_done` marks the tick `at` as done at once, because there is no work to do.
        """
        claim = record.claim
        while not claim.is_lost:
            try:
                record.last, token, was_done, now, _ = await self._claims.table.tick(
                    claim.number, at, self._schedule.is_replicated, is_done, self._keep_ns
                )
            except AppliedWithoutResultError:
                continue  # no other node can have claimed the tick, so a repeated command only returns the result
            self._now = (now, steady_ns())
            return token, was_done
        raise self._gone()

    def _due(self) -> tuple[_Record, int]:
        """Return the record in which to claim the next tick, and that tick."""
        for before, record in reversed(list(itertools.pairwise(self._records))):
            worked_s = record.last % _SECOND
            due = self._tick_after(record.last)
            if due < self._scheduled(before.last) - worked_s * _SECOND:
                return record, due + worked_s
        return self._records[0], self._tick_after(self._records[0].last)

    def _tick_after(self, last: int) -> int:
        if not last:
            return self._time()
        return self._schedule.after(last) if self._makes_up else self._schedule.newest(last, self._time())

    def _scheduled(self, at: int) -> int:
        return at if self._schedule.is_replicated else at // _SECOND * _SECOND

    def _time(self) -> int:
        """Return the current time of the schedule, as far as it is known here."""
        if not self._schedule.is_replicated:
            return time.time_ns() - self._claims.clock_ahead_ns()
        now, told_at = self._now
        return now + steady_ns() - told_at

    async def _is_time(self, due: int) -> bool:
        """Return True if the tick is due. Otherwise sleep until it is, at most `_LOOK_INTERVAL_S`, and return False:
        the caller must compute the tick again, because the date may have been set meanwhile.

        Raises `LockLostError` as soon as the lock is lost.
        """
        seconds = (due - self._time()) / 1e9
        if seconds <= 0:
            return True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(seconds, _LOOK_INTERVAL_S)):
                await self._is_lost.wait()
                raise self._gone()
        return False

    # Corrections of the date

    async def _follow_date(self) -> Tick | None:
        """If the last tick is ahead of the date, continue in a new record. Return the last tick there if it must run
        again.
        """
        if self._schedule.is_replicated:
            return None
        while any(record.follows != before.last for before, record in itertools.pairwise(self._records)):
            self._claims.drop(self._records.pop().claim)  # the date has reached the last tick of the former record
        while self._records[-1].last > self._time() + _AHEAD_MAX:
            before = self._records[-1].last
            worked_s = 0 if self._worked is None else (before - self._worked[0]) // _SECOND
            self._worked = None
            lasts = ",".join(str(record.last) for record in self._records)
            suffix = hashlib.blake2b(lasts.encode(), digest_size=8).hexdigest()
            undone = await self._open(f"{self._schedule.kind}:{self._name}@{suffix}", min(worked_s, _SECOND - 1))
            self._records[-1].follows = before
            if undone is not None:
                return undone
        return None

    def _note(self, due: int) -> None:
        """Record the tick since which this node has run every tick, without a jump of the date."""
        epoch = self._time() - steady_ns()
        first = due if self._worked is None or epoch > self._worked[1] + _AHEAD_MAX else self._worked[0]
        self._worked = (first, epoch)

    def _gone(self) -> LockLostError:
        return LockLostError(f"the timer {self._name!r} was taken over by another node")

    # The work at a tick

    def _begin(self, claim: Claim, body: Body) -> None:
        self._rest(None)
        self._body = body
        claim.is_idle = False
        if claim.is_lost:
            self._lost()

    async def _end(self, claim: Claim, at: int, kind: type[BaseException] | None) -> bool:
        body, self._body = self._body, None
        was_cancelled = body is not None and body.leave(kind)
        if not claim.is_lost:
            claim.is_idle = True
        goes_on = False
        try:
            # After a loss, the tick belongs to the next node, which may be working on it by now.
            if not claim.is_lost and (kind is None or issubclass(kind, Exception)):
                with contextlib.suppress(TimeoutError, RaftError):
                    async with asyncio.timeout(claim.seconds_left()):
                        await self._claims.table.finish_tick(claim.number, at)
                goes_on = kind is None
        finally:
            if goes_on:
                self._rest(self._ttl)
            else:
                self._let_go()  # the program probably leaves its `async for`: let another node take over at once
        return was_cancelled

    # The lock behind the timer

    def _lost(self) -> None:
        self._is_lost.set()
        if self._body is not None:
            self._body.cancel(f"the timer {self._name!r} was taken over by another node")
        elif not self._is_asked:
            self._let_go()

    def _rest(self, seconds: float | None) -> None:
        """Release the lock if the next tick is not requested within `seconds`, because then the program has left its
        `async for`. None cancels such a release.
        """
        if self._idle is not None:
            self._idle.cancel()
            self._idle = None
        if seconds is not None and self._records:
            self._idle = asyncio.get_running_loop().call_later(seconds, _call, weakref.WeakMethod(self._leave))

    def _leave(self) -> None:
        """Release the lock while no body runs, which does not count as a loss."""
        self._worked = None
        while self._records:
            self._records.pop().claim.give_up()

    def __del__(self) -> None:
        """Release the lock at once when the timer is dropped, as after a `break` from its `async for`."""
        for record in getattr(self, "_records", ()):
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._claims.loop.call_soon_threadsafe(record.claim.give_up)  # garbage is collected on any thread

    def _let_go(self) -> None:
        self._worked = None
        while self._records:
            self._claims.drop(self._records.pop().claim)


def _call(method: weakref.WeakMethod[Callable[[], None]]) -> None:
    """Call a method, if its object still exists."""
    there = method()
    if there is not None:
        there()


def _keep_ns(schedule: Schedule, *, makes_up: bool) -> int:
    """Return how long the cluster remembers the last tick of a timer for which no node waits any more.

    One interval after its last tick, an `every` timer ticks at once when a node waits for it again, whether or not the
    cluster remembers that tick. So the cluster may forget the tick then, unless missed ticks must run later.
    """
    due = schedule.after(time.time_ns())
    interval = schedule.after(due) - due
    if schedule.ticks_at_once and not makes_up:
        return int(_KEEP_S * 1e9) + interval
    return int(_KEEP_LONG_S * 1e9) + 2 * interval
