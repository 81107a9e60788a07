"""`Coordinates`: the methods of `Node` and `Client` for locks, elections and timers."""

from __future__ import annotations

import abc
import asyncio
import datetime
import math
import time

from .. import _core
from .._config import Config
from .._core import Core
from .._errors import ConfigError, ReadTimeoutError, shown
from .._metrics import LockMetrics
from .._pacing import paced_calls, paced_iterator
from ._claims import Claims
from ._holders import DEFAULT_TTL, LockHolder, check_name, check_seconds, check_ttl, from_core
from ._lock import Election, Lock
from ._timer import Cron, Interval, Missed, Schedule, Timer

__all__ = ["Coordinates"]


@paced_calls
class Coordinates(abc.ABC):
    """Locks, elections and timers of every `Node`, leader or not, and every `Client`. Their state is replicated.

    What they have in common:

    - `name`: the same on all nodes. Each method has names of its own: a lock and an election of one name are
      independent.
    - `ttl`: seconds. A node without contact to the cluster for this long loses its locks and its places in line. So
      does a node whose event loop is blocked, since the loop renews them. Choose it longer than a change of leader
      takes, which is about twice `Config.election_timeout`. Locks of a process that has died are free after `ttl`, or
      as soon as its node has started again. A client's `session_ttl` counts if it is shorter.
    - If a lock is lost while its body runs, the body is cancelled before another node can get the lock. A body cannot
      be cancelled if its process or machine is stopped, or if it does not await. It then runs beside the next holder:
      use the token against that. If the machine's clock had stopped as well, the body is cancelled within a third of
      `ttl` after the node has caught up with the log.
    - Clocks may differ in speed by 0.2 %, and in time by any amount.
    - A lock is kept if its node needs longer than `ttl` to apply what is committed.
    - `note`: who wants the lock and why, for `locks()`, errors and operators, such as "import of 2026-12-20". By
      default the host and the process.
    - Waiting calls cost nothing, and are served in the order of the log.
    - Without a majority of the members no lock can be acquired, and held ones are lost when their lease ends.

    They raise `ConfigError` if an argument is wrong, `ReentrantCallError` inside `apply`, `NodeClosedError` and
    `FatalError`. `docs/coordination.md` has examples.
    """

    _config: Config
    _session_ttl: float = math.inf
    _is_process_ending = False
    """Whether this is closed because its process ends, and with it the work under its locks."""
    _held: Claims | None = None

    @abc.abstractmethod
    def _answering(self) -> Core: ...

    def lock(
        self, name: str, ttl: float = DEFAULT_TTL, timeout: float | None = None, *, note: str | None = None
    ) -> Lock:
        """Run the body of an `async with` on one node at a time.

        ```python
        async with node.lock("invoices") as grant:
            await write(invoices, fence=grant.token)
        ```

        `timeout` is in seconds; None waits for ever, and 0 takes the lock only if it is free. Raises `LockTimeoutError`
        (also a TimeoutError) if the lock was not free by then. A call that has ended keeps no place in line.

        If the lock is lost before the body has ended, `async with` raises `LockLostError`. Without this error, no other
        node held the lock while the body ran. An exception of the body takes precedence. A cancellation from elsewhere
        is never taken for a loss. The task that enters the lock is the one that a loss cancels, so do not enter it
        through `asyncio.gather` or `wait_for`. See `Coordinates` for the rest.

        When the body begins, this node has applied everything that is before the grant in the log.

        Hold the lock around the loop over an async generator, not inside the generator. A generator that yields inside
        `async with` is suspended there, so the cancellation reaches its caller, without a `LockLostError`. A function
        with `contextlib.asynccontextmanager` is safe. With Python 3.11, `asyncio.wait_for` inside an async generator
        can lose the cancellation: use `asyncio.timeout` there.
        """
        return Lock(self._claims, "lock", name, permits=1, ttl=ttl, timeout=timeout, note=note)

    def semaphore(
        self,
        name: str,
        permits: int,
        ttl: float = DEFAULT_TTL,
        timeout: float | None = None,
        *,
        note: str | None = None,
    ) -> Lock:
        """Run the body of an `async with` at most `permits` times at once in the whole cluster.

        Give the same `permits` on all nodes: each caller waits until there are fewer holders than its own `permits`.
        Everything else is as with `lock`, except that several holders can have the same token. If `async with` is left
        by another task than the one that has entered it, as with an exit stack, use one semaphore object for each task.
        """
        return Lock(self._claims, "semaphore", name, permits=permits, ttl=ttl, timeout=timeout, note=note)

    def election(self, name: str, ttl: float = DEFAULT_TTL, *, note: str | None = None) -> Election:
        """Take part in an election, or watch who is elected.

        ```python
        election = node.election("scheduler")
        async with election as grant:  # returns when this node leads
            await schedule(grant.token)

        async for leader in election.leaders():  # on any node, even one that takes no part
            print("no leader" if leader is None else leader.id)
        ```

        The body runs under a lock: see `lock`, also for `LockLostError`. What `leaders` yields may be outdated when it
        arrives. See `Coordinates` for the rest.

        The winner need not be the cluster's Raft leader, which changes more often: see `leading`.
        """
        return Election(self._claims, name, ttl=ttl, note=note)

    @paced_iterator
    def every(self, interval: float, *, name: str, missed: Missed = "skip", ttl: float = DEFAULT_TTL) -> Timer:
        """Tick every `interval` seconds, on one node of the cluster.

        ```python
        async for tick in node.every(60, name="cleanup"):  # the same on all nodes
            async with tick:
                await clean_up()
        ```

        The first tick comes at once, the others at multiples of `interval` after it. They follow replicated time, which
        continues after restarts, and stops while no majority runs. Give the same arguments on all nodes.

        Each tick is claimed by one node, once. A tick is missed if no node can take it when it is due, because a node
        has just died, or still works on the tick before. `missed` says what happens then:

        - "skip": only the newest missed tick runs, late. A tick whose node dies at work, or loses the timer, is not
          repeated: every tick runs at most once.
        - "run": all missed ticks run, one after the other. A tick whose node dies at work runs again, under the same
          `Tick.token`, until one node has finished it.

        The cluster forgets a timer if no node has waited for it for an interval and a minute; with "run", for two
        intervals and 30 days. A program that leaves the loop by `break` gives the timer up, after `ttl` at the latest.

        Raises at once if the node is not running; when it is closed later, the iteration ends. See `Coordinates` for
        the rest.
        """
        seconds = check_seconds("interval", interval, least=0.001, most=1e9)
        return self._timer(name, Interval(seconds), missed, ttl)

    @paced_iterator
    def cron(
        self,
        expression: str,
        *,
        name: str,
        missed: Missed = "skip",
        tz: datetime.tzinfo = datetime.UTC,
        ttl: float = DEFAULT_TTL,
    ) -> Timer:
        """Tick at the times of a crontab, on one node of the cluster: `node.cron("*/5 * * * *", name="report")`.

        The ticks follow wall-clock time in the time zone `tz`. It is the median of the connected nodes' clocks, or the
        later one of two; `Status.clock_ahead_ns` says how far this node's clock is off. For daylight saving time, the
        rules of Debian's cron apply. No tick comes twice, even if the next node's clock is behind. The first tick is
        the next one after a node first waits for it. A sixth field, in front, is for seconds.

        If the date was ahead and is corrected, the next tick follows the correct date. After a correction of up to a
        minute, the timer waits until the old date is reached again. Ticks that ran too early run again only if their
        node ended before the correction. A client uses its own date.

        Needs the extra `cron`: `ConfigError` without it. All else is as with `every`.
        """
        if not isinstance(tz, datetime.tzinfo):
            raise ConfigError(f"tz = {shown(tz)}: it must be a time zone, such as zoneinfo.ZoneInfo('Europe/Berlin')")
        return self._timer(name, Cron(expression, tz), missed, ttl)

    async def locks(self, *, limit: int = 1000) -> list[LockHolder]:
        """Return the holders of all locks in the cluster, by kind and name, for dashboards and operators.

        They are read from this node, or from the one that a client is connected to, so this works without a majority.
        `limit`: the largest number of holders. `aioraft locks --release` releases a lock.

        Raises `ConfigError`, `ReadTimeoutError` if a client is connected to no node for `Config.read_timeout`,
        `NodeClosedError`, `FatalError`.
        """
        if not isinstance(limit, int) or isinstance(limit, bool) or not 1 <= limit <= 1_000_000:
            raise ConfigError(f"limit = {shown(limit)}: it must be a whole number from 1 to 1000000")
        seconds = self._config.read_timeout
        try:
            async with asyncio.timeout(seconds):
                return [from_core(held) for held in await self._answering().locks(limit)]
        except TimeoutError as error:
            raise ReadTimeoutError(f"for {seconds} s no node has answered which locks are held") from error

    def _timer(self, name: str, schedule: Schedule, missed: Missed, ttl: float) -> Timer:
        if missed not in ("skip", "run"):
            raise ConfigError(f"missed = {shown(missed)}: it must be 'skip' or 'run'")
        return Timer(self._claims(), check_name(name), schedule, missed=missed, ttl=check_ttl(ttl))

    def _claims(self) -> Claims:
        core = self._answering()
        if self._held is None:
            self._held = Claims(core, _core.Claims(core), self._config.propose_timeout, self._session_ttl)
        return self._held

    def _lock_metrics(self) -> LockMetrics:
        return LockMetrics() if self._held is None else self._held.metrics()

    def _leave_own_locks(self) -> list[str]:
        """Release the locks of the current task, which closes this node or client; return their names."""
        return [] if self._held is None else self._held.give_up_own()

    async def _leave_locks(self) -> float:
        """Release all locks, in half of `Config.close_timeout` at most; return how much of that timeout is left."""
        began = time.monotonic()
        if self._held is not None:
            await self._held.close(self._config.close_timeout / 2)
        return max(0.0, self._config.close_timeout - (time.monotonic() - began))
