"""`CoordinationCalls`: the methods of nodes, groups and clients for locks, elections and timers."""

from __future__ import annotations

import datetime
from collections.abc import Callable

from .._background._handler_loops import Loops
from .._background._supervisor import Handler
from .._config import Duration, is_whole
from .._errors import ConfigError, safe_repr
from .._log._claims import DEFAULT_TTL, LISTED_MAX, LockHolder, check_name, check_seconds, check_ttl
from .._log._log import Log
from .._runtime._failure_backoff import iterator_with_failure_backoff, methods_with_failure_backoff
from ._lock import Election, Lock
from ._presence import Attendance, Presence
from ._schedules import Cron, Interval, Schedule
from ._shards import Owner, Shard, Share, find_owner
from ._timer import Missed, Timer


@methods_with_failure_backoff
class CoordinationCalls:
    """Replicated locks, elections and timers. Available on every `Node`, leader or not, and on every `Client`.

    The following applies to all of these methods:

    - `name`: the same on all nodes. Each method has a separate namespace: a lock and an election with the same name are
      independent.
    - `ttl`: seconds. A node without contact with the cluster for this long loses its locks and its places in their
      queues. So does a node whose event loop is blocked, since the loop renews them. Choose a `ttl` longer than a
      leader failover, which takes about twice `Config.election_timeout`. Locks of a process that has died are free
      after `ttl`, or earlier with `Config.release_locks_on_exit`. A client's `session_ttl` replaces `ttl` if it is
      shorter.
    - The body's writes to the cluster are fenced: once the lock is lost, they raise `LockLostError`. See `unfenced`.
    - If a lock is lost while the body of its `async with` runs, the body is cancelled before another node can get the
      lock. A body cannot be cancelled while its process or machine is suspended, or if it does not await. It can then
      run at the same time as the next holder's: let any other system check the fencing token. If a suspended
      machine's clock had stopped as well, the node learns of the loss only from the log. It then cancels the body
      within a third of `ttl` after it has caught up.
    - Clocks may differ in rate by up to 0.2% (clock drift), and in offset by any amount (clock skew).
    - A node keeps its locks even if it needs longer than `ttl` to apply committed entries.
    - `note`: who wants the lock and why, for `locks()`, errors and operators, such as "import of 2026-12-20". By
      default it names the machine and the process.
    - Waiting calls cost nothing, and are served in log order.
    - Without a quorum, no lock can be acquired, and held locks are lost when their leases expire.

    The methods raise `ConfigError` if an argument is invalid, `ReentrantCallError` inside `apply`, `NodeClosedError`
    and `FatalError`. `docs/guide/locks.md` has examples.
    """

    _log: Log

    def lock(
        self, name: str, ttl: Duration = DEFAULT_TTL, timeout: Duration | None = None, *, note: str | None = None
    ) -> Lock:
        """Run the body of an `async with` on one node at a time.

        ```python
        async with node.lock("invoices") as grant:
            await write(invoices, fence=grant.token)
        ```

        `timeout` is in seconds; None waits indefinitely, and 0 acquires the lock only if it is free. Raises
        `LockTimeoutError` (also a TimeoutError) if the lock was not free by then. A call that has finished leaves the
        lock's queue.

        If the lock is lost before the body has finished, `async with` raises `LockLostError`. Without this error, no
        other node held the lock while the body ran, unless the machine's clock had stopped. An exception from the body
        takes precedence. A cancellation from elsewhere is never mistaken for a loss. A loss cancels the task that
        entered the lock, so do not enter the lock through `asyncio.gather` or `wait_for`. See `CoordinationCalls` for
        common behavior and errors.

        When the body begins, this node has applied everything that precedes the grant in the log.

        Hold the lock around the loop over an async generator, not inside the generator. A generator that yields inside
        `async with` is suspended there, so the cancellation reaches its caller, without a `LockLostError`. A function
        with `contextlib.asynccontextmanager` is safe. With Python 3.11, `asyncio.wait_for` inside an async generator
        can lose the cancellation: use `asyncio.timeout` there.
        """
        return Lock(self._running_log, "lock", name, permits=1, ttl=ttl, timeout=timeout, note=note)

    def semaphore(
        self,
        name: str,
        permits: int,
        ttl: Duration = DEFAULT_TTL,
        timeout: Duration | None = None,
        *,
        note: str | None = None,
    ) -> Lock:
        """Allow at most `permits` concurrent executions of an `async with` body across the cluster.

        Use the same `permits` on all nodes: each caller waits until there are fewer holders than its own `permits`.
        Everything else is as with `lock`, except that several holders can have the same token. If one task enters the
        `async with` and another one leaves it, as with an exit stack, use one semaphore object per task.
        """
        return Lock(self._running_log, "semaphore", name, permits=permits, ttl=ttl, timeout=timeout, note=note)

    def election(self, name: str, ttl: Duration = DEFAULT_TTL, *, note: str | None = None) -> Election:
        """Participate in an election, or watch who is elected.

        ```python
        election = node.election("scheduler")
        await election.run(schedule)  # whenever this node leads

        async with election as grant:  # or once: returns when this node leads
            await schedule(grant)

        async for leader in election.leaders():  # on any node, even one that is not a candidate
            print("no leader" if leader is None else leader.id)
        ```

        The body runs under a lock: see `lock`, including for `LockLostError`. A value from `leaders` may already be
        stale when it arrives. See `CoordinationCalls` for common behavior and errors.

        The winner need not be the cluster's Raft leader, which changes more often: see `leading`.
        """
        return Election(self._running_log, name, ttl=ttl, note=note)

    @iterator_with_failure_backoff
    def every(self, interval: Duration, *, name: str, missed: Missed = "skip", ttl: Duration = DEFAULT_TTL) -> Timer:
        """Tick every `interval` seconds, on one node of the cluster.

        ```python
        await node.every(60, name="cleanup").run(clean_up)  # the same on all nodes

        async for tick in node.every(60, name="cleanup"):  # or your own loop, which exits on an exception
            async with tick:
                await clean_up(tick)
        ```

        The first tick fires immediately, and later ticks at multiples of `interval` after it. They follow cluster time,
        the clock by which the leader timestamps log entries. It continues after restarts, and stops while there is no
        quorum. Use the same arguments on all nodes. While a timer runs, another one with its name and a different
        interval raises `ConfigError` when it starts on the same node, client or group.

        Each tick is claimed by one node, once. A tick is missed if no node can take it when it is due, because a node
        has just died, or is still processing the previous tick. `missed` controls what happens then:

        - "skip": only the newest missed tick runs, late. If a node dies or loses the timer during a tick, that tick is
          not repeated: every tick runs at most once.
        - "run": all missed ticks run, sequentially. If a node dies during a tick, that tick runs again, with the same
          `Tick.token`, until one node has finished it.

        The cluster forgets a timer that no node has waited for during one interval plus a minute; with "run", during
        two intervals plus 30 days. If a program leaves the loop by `break`, other nodes can take over the timer after
        `ttl` at the latest.

        Raises immediately if the node is not running. If it is closed later, the iteration ends. See
        `CoordinationCalls` for common behavior and errors.
        """
        seconds = check_seconds("interval", interval, least=0.001, most=1e9)
        return self._timer(name, Interval(seconds), missed, ttl)

    @iterator_with_failure_backoff
    def cron(
        self,
        expression: str,
        *,
        name: str,
        missed: Missed = "skip",
        tz: datetime.tzinfo = datetime.UTC,
        ttl: Duration = DEFAULT_TTL,
    ) -> Timer:
        """Tick on a cron schedule, on one node of the cluster: `node.cron("*/5 * * * *", name="report")`.

        The ticks follow wall-clock time in the time zone `tz`. That time is the median of the connected nodes' clocks;
        with two nodes, it is the later clock. `Status.clock_ahead_ns` reports this node's clock skew. For daylight
        saving time, the rules of Debian's cron apply. No tick fires twice, even if the next node's clock is behind. The
        first tick is the next matching time after a node first waits for the timer. `expression` may have a sixth
        field, in front, for seconds.

        After an edit of `expression` or `tz`, the next tick is the first one in the future.

        If the wall clock was ahead and is set back, the next tick follows the corrected time. After a correction of up
        to a minute, the timer instead waits until the clock has passed the last tick again. Ticks that ran while the
        clock was ahead do not run a second time, unless the node that ran them stopped before the correction. A client
        uses the time of its node.

        Requires the `cron` extra, and raises `ConfigError` without it. Otherwise it behaves like `every`.
        """
        if not isinstance(tz, datetime.tzinfo):
            raise ConfigError(
                f"tz = {safe_repr(tz)}: it must be a time zone, such as zoneinfo.ZoneInfo('Europe/Berlin')"
            )
        return self._timer(name, Cron(expression, tz), missed, ttl)

    def present(
        self, name: str, value: object = None, *, ttl: Duration = DEFAULT_TTL, timeout: Duration | None = None
    ) -> Attendance:
        """Register this process in `presence(name)` for the duration of an `async with` block.

        ```python
        async with node.present("workers", {"url": url}):
            await serve()
        ```

        `value`: a JSON-serializable value of at most 700 bytes. It is visible to operators, so it must not contain
        secrets.

        Like a lock, the presence ends when the body or the process exits, or after `ttl` without contact. However, the
        body is never cancelled, and the presence is restored automatically when the cluster is reachable again.

        `timeout`: how long entering the block may take, in seconds; None waits indefinitely. Raises `LockTimeoutError`.
        """
        return Attendance(self._running_log, name, value, ttl=ttl, timeout=timeout)

    def presence(self, name: str) -> Presence:
        """Return who is `present` under this name: `async for alive in node.presence("workers").watch()`."""
        return Presence(self._running_log, self._current_holders, name)

    async def share(
        self,
        name: str,
        *,
        shards: int,
        run: Callable[[Shard], object],
        value: object = None,
        ttl: Duration = DEFAULT_TTL,
        time_limit: Duration | None = None,
    ) -> None:
        """Run this process's part of `shards` shards, until this call is cancelled or the node is closed.

        ```python
        async def poll(shard: aioraft.Shard) -> None:
            while True:
                await fetch([url for url in feeds if url in shard])


        await node.share("feeds", shards=64, run=poll)  # in every process
        ```

        The shards are spread evenly over all nodes and clients that make this call. Each shard is a lock, and `run` is
        called while it is held, in a dedicated task that is cancelled before another process gets the shard. If it
        returns or raises, it is called again after a backoff that grows from 0.1 to 5 seconds. Exceptions are logged
        and counted.

        `shards`: 1 to 4,096. A process with a different shard count waits until the earlier processes have stopped.
        `time_limit`: the number of seconds after which a handler call is cancelled and counted as failed. `value`: what
        `owner` returns for this process, as for `present`. See `CoordinationCalls` for common behavior and errors.
        """
        share = Share(self._running_log, name, shards, Handler(run, "a shard", time_limit), value, ttl)
        what = f"the share {name!r}"
        group = self._log.id.group
        # This raises if the node or client is not running.
        self._running_log()
        if any((worker.what, worker.group) == (what, group) for worker in self._loops.workers):
            raise ConfigError(f"this node or client already participates in {what}: call share() once")
        await self._loops.run(what, group, share.take_part)

    async def owner(self, name: str, key: str) -> Owner | None:
        """Return the process that owns the shard of `key` in the share `name`; None while the shard has no owner.

        The result is this node's local view, so the shard may have moved. The receiver should therefore write with
        `holding=shard`. Raises the same errors as `locks`.
        """
        return await find_owner(self._log.holders, name, key)

    async def locks(self, *, limit: int = 1000) -> list[LockHolder]:
        """Return the holders of all locks in the cluster, by kind and name, for dashboards and operators.

        They are read from this node, or from the one that a client is connected to, so this works without a quorum.
        `limit`: the maximum number of holders. `aioraft locks --release` releases a lock.

        Raises `ConfigError`, `ReadTimeoutError` if a client is disconnected for `Config.read_timeout`,
        `NodeClosedError`, `FatalError`.
        """
        if not is_whole(limit, 1, 1_000_000):
            raise ConfigError(f"limit = {safe_repr(limit)}: it must be a whole number from 1 to 1000000")
        return await self._log.holders(None, limit)

    async def _current_holders(self, name: str) -> list[LockHolder]:
        """Return the holders of a lock name after a read barrier, so that every earlier grant is included."""
        await self._log.barrier(self._log.config.read_timeout)
        return await self._log.holders(name, LISTED_MAX)

    def _timer(self, name: str, schedule: Schedule, missed: Missed, ttl: Duration) -> Timer:
        """Check the arguments that `every` and `cron` share, and return their timer."""
        if missed not in ("skip", "run"):
            raise ConfigError(f"missed = {safe_repr(missed)}: it must be 'skip' or 'run'")
        return Timer(self._running_log(), check_name(name), schedule, missed=missed, ttl=check_ttl(ttl))

    def _running_log(self) -> Log:
        """Return the log in which locks are claimed. Raises if the node or client has stopped, is closed or
        is closing.
        """
        self._log.running_driver()
        return self._log

    @property
    def _loops(self) -> Loops:
        """The background loops of the node or client. All its groups share them."""
        return self._log.id.home
