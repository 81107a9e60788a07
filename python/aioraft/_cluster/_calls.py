"""The methods of nodes, groups and clients: `Calls`, and its base `CoordinationCalls` for locks, elections and timers.
`ReplicaCalls` has those that only nodes and groups have.
"""

from __future__ import annotations

import abc
import asyncio
import copy
import datetime
import math
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from types import TracebackType
from typing import Any, Generic, Literal, Self, TypeVar, TypeVarTuple, overload

from .. import _core
from .._background._loops import Loops
from .._background._supervisor import Handler
from .._config import DEFAULT_TIMEOUT, Config, Timeout, check_id, check_timeout, resolve_timeout
from .._core import Core
from .._errors import (
    ConfigError,
    FatalError,
    LockLostError,
    NodeClosedError,
    Outcome,
    RaftError,
    ReadTimeoutError,
    WrongLoopError,
    describe_type,
    safe_repr,
)
from .._log._fences import Holding, LogId, fence_of
from .._log._leadership import Leadership, LeadershipChanges, Leading, wait_until_leader_known
from .._replica._objects import Objects
from .._replica._replay import ReplayCheck
from .._runtime import runtime
from .._runtime._pacing import Deadline, paced_calls, paced_iterator, paces_itself, pause_after_failures
from .._state_machine import StateMachine
from .._transactions._channels import Channel
from .._transactions._run import Keyed, Run, transact
from .._transactions._transaction import Transaction
from .._wire._entries import Commits, Data, as_items, check_key, encode_key, propose_slices, wait_for_room
from .._wire._metrics import LockMetrics, Metrics
from .._wire._metrics import from_core as metrics_from_core
from .._wire._status import Status, from_core, why_no_leader
from ..coordination._holders import (
    DEFAULT_TTL,
    LISTED_MAX,
    Claims,
    Leftovers,
    LockCounts,
    LockHolder,
    check_name,
    check_seconds,
    check_ttl,
    holder_from_core,
)
from ..coordination._lock import Election, Lock
from ..coordination._presence import Attendance, Presence
from ..coordination._schedules import Cron, Interval, Schedule
from ..coordination._shards import Owner, Shard, Share, find_owner
from ..coordination._timer import Missed, Timer
from ..objects._replicated import Replicated

__all__ = ["Calls", "CoordinationCalls", "ReplicaCalls", "wait_uninterrupted"]


@paced_calls
class CoordinationCalls(abc.ABC):
    """Locks, elections and timers of every `Node`, leader or not, and every `Client`. Their state is replicated.

    What these methods have in common:

    - `name`: the same on all nodes. Each method has a separate namespace: a lock and an election with the same name are
      independent.
    - `ttl`: seconds. A node without contact to the cluster for this long loses its locks and its places in their
      queues. So does a node whose event loop is blocked, since the loop renews them. Choose a `ttl` longer than a
      change of leader, which takes about twice `Config.election_timeout`. Locks of a process that has died are free
      after `ttl`, or as soon as its node has started again (see `Config.release_locks_on_exit`). A client's
      `session_ttl` replaces `ttl` if it is shorter.
    - If a lock is lost while the body of its `async with` runs, the body is cancelled before another node can get the
      lock. A body cannot be cancelled while its process or machine is suspended, or if it does not await. It can then
      run at the same time as the next holder's: let the protected resource check the fencing token. If a suspended
      machine's clock had stopped as well, the node learns of the loss only from the log. It then cancels the body
      within a third of `ttl` after it has caught up.
    - Clocks may differ in speed by 0.2 %, and in time by any amount.
    - A node keeps its locks even if it needs longer than `ttl` to apply what is committed.
    - `note`: who wants the lock and why, for `locks()`, errors and operators, such as "import of 2026-12-20". By
      default it names the machine and the process.
    - Waiting calls cost nothing, and are served in the order of the log.
    - Without a majority of the members no lock can be acquired, and held ones are lost when their lease ends.

    The methods raise `ConfigError` if an argument is wrong, `ReentrantCallError` inside `apply`, `NodeClosedError` and
    `FatalError`. `docs/coordination.md` has examples.
    """

    _config: Config
    _lock_totals: LockCounts
    _log_id: LogId
    _session_ttl: float = math.inf
    _is_process_ending = False
    """Whether this node or client closes because its process ends. The work under its locks then ends, too."""
    _held: Claims | None = None
    """The locks that this node or client holds or waits for. Created at the first use."""

    @abc.abstractmethod
    def _running_core(self) -> Core:
        """Return the core if it runs. Raises if it has stopped, is closed or is closing."""

    @abc.abstractmethod
    async def read_barrier(self) -> int:
        """See `Calls.read_barrier`."""

    def lock(
        self, name: str, ttl: float = DEFAULT_TTL, timeout: float | None = None, *, note: str | None = None
    ) -> Lock:
        """Run the body of an `async with` on one node at a time.

        ```python
        async with node.lock("invoices") as grant:
            await write(invoices, fence=grant.token)
        ```

        `timeout` is in seconds; None waits for ever, and 0 takes the lock only if it is free. Raises `LockTimeoutError`
        (also a TimeoutError) if the lock was not free by then. A call that has ended leaves the lock's queue.

        If the lock is lost before the body has ended, `async with` raises `LockLostError`. Without this error, no other
        node held the lock while the body ran, unless the machine's clock had stopped. An exception of the body takes
        precedence. A cancellation from elsewhere is never mistaken for a loss. A loss cancels the task that entered the
        lock, so do not enter the lock through `asyncio.gather` or `wait_for`. See `CoordinationCalls` for the rest.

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
        Everything else is as with `lock`, except that several holders can have the same token. If one task enters the
        `async with` and another one leaves it, as with an exit stack, use one semaphore object for each task.
        """
        return Lock(self._claims, "semaphore", name, permits=permits, ttl=ttl, timeout=timeout, note=note)

    def election(self, name: str, ttl: float = DEFAULT_TTL, *, note: str | None = None) -> Election:
        """Take part in an election, or watch who is elected.

        ```python
        election = node.election("scheduler")
        await election.run(schedule)  # whenever this node leads

        async with election as grant:  # or once: returns when this node leads
            await schedule(grant)

        async for leader in election.leaders():  # on any node, even one that takes no part
            print("no leader" if leader is None else leader.id)
        ```

        The body runs under a lock: see `lock`, also for `LockLostError`. What `leaders` yields may be outdated when it
        arrives. See `CoordinationCalls` for the rest.

        The winner need not be the cluster's Raft leader, which changes more often: see `leading`.
        """
        return Election(self._claims, name, ttl=ttl, note=note)

    @paced_iterator
    def every(self, interval: float, *, name: str, missed: Missed = "skip", ttl: float = DEFAULT_TTL) -> Timer:
        """Tick every `interval` seconds, on one node of the cluster.

        ```python
        await node.every(60, name="cleanup").run(clean_up)  # the same on all nodes

        async for tick in node.every(60, name="cleanup"):  # or a loop of your own, which an exception ends
            async with tick:
                await clean_up(tick)
        ```

        The first tick comes at once, the others at multiples of `interval` after it. They follow replicated time, the
        clock by which the leader timestamps log entries. It continues after restarts, and stops while no majority runs.
        Give the same arguments on all nodes.

        Each tick is claimed by one node, once. A tick is missed if no node can take it when it is due, because a node
        has just died, or still works on the tick before. `missed` says what happens then:

        - "skip": only the newest missed tick runs, late. If a node dies or loses the timer during a tick, that tick is
          not repeated: every tick runs at most once.
        - "run": all missed ticks run, one after the other. If a node dies during a tick, that tick runs again, with the
          same `Tick.token`, until one node has finished it.

        The cluster forgets a timer that no node has waited for during one interval plus a minute; with "run", during
        two intervals plus 30 days. If a program leaves the loop by `break`, other nodes can take over the timer after
        `ttl` at the latest.

        Raises at once if the node is not running; when it is closed later, the iteration ends. See `CoordinationCalls`
        for the rest.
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

        The ticks follow wall-clock time in the time zone `tz`. That time is the median of the connected nodes' clocks;
        with two nodes, it is the later clock. `Status.clock_ahead_ns` says how far this node's clock is off. For
        daylight saving time, the rules of Debian's cron apply. No tick comes twice, even if the next node's clock is
        behind. The first tick is the next matching time after a node first waits for the timer. `expression` may have a
        sixth field, in front, for seconds.

        After an edit of `expression` or `tz`, the next tick is the first one in the future.

        If the wall clock was ahead and is set back, the next tick follows the corrected time. After a correction of up
        to a minute, the timer instead waits until the clock has passed the last tick again. Ticks that ran while the
        clock was ahead do not run a second time, unless the node that ran them ended before the correction. A client
        uses its own wall clock.

        Needs the extra `cron`: `ConfigError` without it. All else is as with `every`.
        """
        if not isinstance(tz, datetime.tzinfo):
            raise ConfigError(
                f"tz = {safe_repr(tz)}: it must be a time zone, such as zoneinfo.ZoneInfo('Europe/Berlin')"
            )
        return self._timer(name, Cron(expression, tz), missed, ttl)

    def present(
        self, name: str, value: object = None, *, ttl: float = DEFAULT_TTL, timeout: float | None = None
    ) -> Attendance:
        """Show this process to `presence(name)` during an `async with`.

        ```python
        async with node.present("workers", {"url": url}):
            await serve()
        ```

        `value`: what JSON can hold, in at most 700 bytes. Operators see it, so it must have no secrets.

        The presence ends as a lock would: with the body, with the process, or after `ttl` without contact. But the body
        is never cancelled, and the presence returns by itself when the cluster can be reached again.

        `timeout`: seconds for entering; None waits for ever. Raises `LockTimeoutError`.
        """
        return Attendance(self._claims, name, value, ttl=ttl, timeout=timeout)

    def presence(self, name: str) -> Presence:
        """Return who is `present` under this name: `async for alive in node.presence("workers").watch()`."""
        return Presence(self._claims, self._current_holders, name)

    async def share(
        self,
        name: str,
        *,
        shards: int,
        run: Callable[[Shard], object],
        value: object = None,
        ttl: float = DEFAULT_TTL,
        time_limit: float | None = None,
    ) -> None:
        """Run this process's part of `shards` shards, until this call is cancelled or the node is closed.

        ```python
        async def poll(shard: aioraft.Shard) -> None:
            while True:
                await fetch([url for url in feeds if url in shard])


        await node.share("feeds", shards=64, run=poll)  # in every process
        ```

        The shards are spread evenly over all nodes and clients that make this call. Each is a lock, and `run` is the
        body under it, in a task of its own: it is cancelled before another process gets the shard. If it returns or
        raises, it is called again after a pause, which grows from 0.1 to 5 seconds. Exceptions are logged and counted.

        `shards`: 1 to 4,096. A process with another number waits until the earlier processes have ended.
        `time_limit`: seconds after which a call of the handler is cancelled, and has failed.
        `value`: what `owner` returns for this process, as for `present`. See `CoordinationCalls` for the rest.
        """
        share, what, group = (
            Share(self._claims, name, shards, Handler(run, "a shard", time_limit), value, ttl),
            f"the share {name!r}",
            self._log_id.group,
        )
        self._running_core()
        if any((worker.what, worker.group) == (what, group) for worker in self._loops.workers):
            raise ConfigError(f"this node or client takes part in {what} already: call share() once")
        await self._loops.run(what, group, share.take_part)

    async def owner(self, name: str, key: str) -> Owner | None:
        """Return the process that has the shard of `key` in the share `name`; None while that shard has none.

        This is what this node knows, so the shard may have moved: let the receiver write with `holding=shard`. Raises
        as `locks` does.
        """
        return await find_owner(self._holders, name, key)

    async def locks(self, *, limit: int = 1000) -> list[LockHolder]:
        """Return the holders of all locks in the cluster, by kind and name, for dashboards and operators.

        They are read from this node, or from the one that a client is connected to, so this works without a majority.
        `limit`: the largest number of holders. `aioraft locks --release` releases a lock.

        Raises `ConfigError`, `ReadTimeoutError` if a client is connected to no node for `Config.read_timeout`,
        `NodeClosedError`, `FatalError`.
        """
        if not isinstance(limit, int) or isinstance(limit, bool) or not 1 <= limit <= 1_000_000:
            raise ConfigError(f"limit = {safe_repr(limit)}: it must be a whole number from 1 to 1000000")
        return await self._holders(None, limit)

    async def _current_holders(self, name: str) -> list[LockHolder]:
        await self.read_barrier()
        return await self._holders(name, LISTED_MAX)

    async def _holders(self, name: str | None, limit: int) -> list[LockHolder]:
        seconds = self._config.read_timeout
        try:
            async with asyncio.timeout(seconds):
                return [holder_from_core(held) for held in await self._running_core().locks(limit, name)]
        except TimeoutError as error:
            raise ReadTimeoutError(f"for {seconds} s no node has answered the request for the list of locks") from error

    def _timer(self, name: str, schedule: Schedule, missed: Missed, ttl: float) -> Timer:
        if missed not in ("skip", "run"):
            raise ConfigError(f"missed = {safe_repr(missed)}: it must be 'skip' or 'run'")
        return Timer(self._claims(), check_name(name), schedule, missed=missed, ttl=check_ttl(ttl))

    def _claims(self) -> Claims:
        core = self._running_core()
        if self._held is None:
            timeout = self._config.propose_timeout
            self._held = Claims(
                core,
                _core.Claims(core),
                timeout,
                self._session_ttl,
                self._leftovers(),
                self._lock_totals,
                self._log_id,
                self._loops.rejoining,
            )
        return self._held

    @property
    def _loops(self) -> Loops:
        return self._log_id.home

    def _leftovers(self) -> Leftovers | None:
        """Return the claims that this node's earlier copies have left, if this is a node's copy of a group."""
        return None

    def _lock_metrics(self) -> LockMetrics:
        return self._lock_totals.metrics()

    def _release_own_locks(self) -> list[str]:
        """Release the locks of the current task, because that task closes this node or client; return their names."""
        own_locks = [] if self._held is None else self._held.release_own()
        return [*own_locks, *(name for group in self._open_groups() for name in group._release_own_locks())]

    def _open_groups(self) -> Iterable[CoordinationCalls]:
        """Return the groups that close together with this node or client."""
        return ()

    async def _release_all_locks(self) -> float:
        """Release all locks, in half of `Config.close_timeout` at most; return how much of that timeout is left."""
        began = runtime.monotonic()
        if self._held is not None:
            await self._held.close((self._config.close_timeout - self._loops.closing_s) / 2)
        return max(0.0, self._config.close_timeout - (runtime.monotonic() - began))


Args = TypeVarTuple("Args")
V = TypeVar("V")
R = TypeVar("R")
T = TypeVar("T", bound=Replicated)


@paced_calls
class Calls(CoordinationCalls, Generic[R]):
    """What a process can do with the cluster, as one of its nodes (`Node`) or as a client (`Client`).

    Use it as the type of arguments that can be either: `async def sell(cluster: aioraft.Calls[int]) -> None`. `R` is
    what `propose` returns. For a client, "this node" means the node that it is connected to.

    Every call returns a result or raises a `RaftError`, whose `outcome` says what became of the proposal. Cancelling a
    call stops the waiting, not the proposal. A node or client can be used only from the event loop in which it was
    started; calls from other loops raise `WrongLoopError`. After a node has stopped by itself, for example because its
    disk has failed, every call raises `FatalError`; after it was closed, `NodeClosedError`.
    """

    _cluster: str

    def __init__(self, config: Config | None) -> None:
        """Raises `ConfigError`."""
        if config is None:
            config = Config()
        elif not isinstance(config, Config):
            raise ConfigError(f"config = {safe_repr(config)}: it must be an aioraft.Config")
        self._config = config
        self._begin_unstarted()

    def _begin_unstarted(self) -> None:
        config = self._config
        self._lock_totals = LockCounts()
        self._log_id = LogId(Loops(config.close_timeout), 0)
        self._propose_timeout = config.propose_timeout
        self._read_timeout = config.read_timeout
        self._running: Core | None = None
        self._address: str | None = None
        self._closing = False
        self._has_left_groups = False  # whether `aclose` has begun to end the sessions in groups

    # Start and end

    @abc.abstractmethod
    async def start(self) -> None:
        """Start the node or client. `async with` does this."""

    @abc.abstractmethod
    async def aclose(self) -> None:
        """Close the node or client. `async with` does this."""

    def _renew(self) -> None:
        """Let a closed node or client start again, for an application that is started twice in one process."""
        self._begin_unstarted()
        self._held = None

    def _node_or_self(self) -> Calls[Any]:
        """Return the node that a `Worker` runs in this process; otherwise this object."""
        return self

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.aclose()
        except LockLostError:
            if kind is None:  # an exception that the body raised takes precedence
                raise

    async def ready(self, *, timeout: float | None = None) -> None:
        """Wait until there is a leader and this node has applied all that was committed before this call.

        `timeout` is in seconds; None waits for ever. Raises `ReadTimeoutError`.
        """
        await self._core.read_barrier(check_timeout(timeout))

    async def wait_stopped(self) -> None:
        """Wait until the node is closed, and return; raise `FatalError` if it stops by itself.

        Use this in a service that must not continue without its node:

        ```python
        async with asyncio.TaskGroup() as tasks, aioraft.Node(...) as node:
            tasks.create_task(node.wait_stopped())
        ```

        Enter the task group first: otherwise it would wait for the node to close, and the node would close only after
        the group. Cancelling stops the waiting. Raises `NodeClosedError` if the node is not started.
        """
        core = self._core
        try:
            while True:
                await core.wait_leadership(core.leadership[0])
        except NodeClosedError:
            await core.close(self._config.close_timeout)  # it is closing: wait until it is closed

    def _raise_if_lost(self, own_locks: list[str]) -> None:
        """Raise `LockLostError` if `own_locks`, the locks of the task that called `aclose`, is not empty."""
        if own_locks:
            raise LockLostError(
                f"{' and '.join(own_locks)} is lost: the task that holds it has closed {self._display_name}"
            )

    async def _begin_to_close(self, spent_s: float = 0.0) -> asyncio.Future[None] | None:
        """Release locks and refuse new calls; return a future that is done when the core is closed.

        `spent_s` is subtracted from `Config.close_timeout`: the caller has used these seconds, or needs them itself.
        """
        remaining_s = max(0.0, self._config.close_timeout - spent_s)
        try:
            if self._running is not None:
                self._running.prepare_to_close()
            remaining_s = max(0.0, await self._release_all_locks() - spent_s)
            if unfinished := self._background_calls():
                began = runtime.monotonic()
                await asyncio.wait(unfinished, timeout=remaining_s)
                remaining_s = max(0.0, remaining_s - (runtime.monotonic() - began))
        finally:
            closed = self._close_core(remaining_s)
        return closed

    def _background_calls(self) -> set[asyncio.Task[None]]:
        """Return the calls of replicated objects that continue although their callers were cancelled."""
        return {call for target in self.objects.values() for call in target._home.unfinished}

    def _close_core(self, seconds: float) -> asyncio.Future[None] | None:
        """Refuse new calls, and give pending ones `seconds` to end. Return the core's future; None if not started."""
        if self._held is not None and not self._is_process_ending:
            self._held.keep_until_expiry()
        closed = None if self._running is None else self._running.close(seconds)
        self._closing = True  # last, because the calls above raise in the wrong loop, and must then change nothing
        return closed

    # Writing and reading

    @paces_itself
    async def propose(
        self, data: Data, *, key: str | None = None, timeout: Timeout = DEFAULT_TIMEOUT, holding: Holding | None = None
    ) -> R:
        """Propose `data`, which every node applies once, and return what `apply` returned on this node.

        Any node can propose: it forwards the proposal to the leader, and sends it again if that fails. The proposal is
        still applied exactly once, as long as this process lives. Proposals that are awaited one after the other are
        applied in that order, concurrent ones in any order. While too much is pending (`Config.max_pending_proposals`,
        `max_pending_bytes`), `propose` waits for room.

        `key`: an idempotency key. Of all proposals with the same key, on any node, only the first is applied, and the
        others raise `AppliedWithoutResultError`. So a command can be proposed again after a crash, or when an HTTP
        request is repeated. The cluster remembers a key for `Config.key_lifetime`.

        `holding`: the grant of a lock, semaphore or election, or a tick, from this same node, client or group. The
        proposal takes effect only if that still holds at its entry in the log, so it never follows the next holder's.

        `timeout`: seconds, by default `Config.propose_timeout`; None waits for ever.

        Raises:
        - TypeError: `data` is not bytes, or `key` is not a string. `ConfigError`: `timeout` is not a number of seconds.
        - `NotCommittedError` (`ProposalTimeoutError`, `ProposalTooLargeError`): never applied, safe to retry.
        - `OutcomeUnknownError` (also a TimeoutError): the deadline passed after the proposal was sent, or the client's
          session has expired. It may be applied.
        - `ApplyError`: `apply` raised the exception in `__cause__`. The proposal counts as applied.
        - `AppliedWithoutResultError`: applied, but this node learned of it from a snapshot; or `key` was used before.
        - `LockLostError`: not applied, because `holding` had ended.
        - `NodeClosedError`, `FatalError`: see their `outcome`.

        Cancelling stops the waiting, not the proposal.
        """
        try:
            core = self._running
            if core is None:
                raise self._not_running_error()
            seconds = self._propose_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
            if core.full:
                seconds = await wait_for_room(core, seconds)
            result: R  # an annotation, because `cast` would add a function call to each proposal
            if key is None and holding is None:
                result = await core.propose_in_task(data, seconds)
            else:
                deadline = Deadline(seconds)
                digest = None if key is None else encode_key(check_key(key), await self._key_lifetime(deadline))
                fence = None if holding is None else fence_of(holding, self._log_id, core)
                result = await core.propose_in_task(data, deadline.seconds(), key=digest, fence=fence)
        except Exception:
            await pause_after_failures()
            raise
        return result

    @overload
    async def propose_many(
        self, items: Iterable[Data], *, timeout: Timeout = ..., return_exceptions: Literal[False] = ...
    ) -> list[R]: ...
    @overload
    async def propose_many(
        self, items: Iterable[Data], *, timeout: Timeout = ..., return_exceptions: Literal[True]
    ) -> list[R | RaftError]: ...
    @overload
    async def propose_many(
        self, items: Iterable[Data], *, timeout: Timeout = ..., return_exceptions: bool
    ) -> list[R] | list[R | RaftError]: ...
    async def propose_many(
        self, items: Iterable[Data], *, timeout: Timeout = DEFAULT_TIMEOUT, return_exceptions: bool = False
    ) -> list[R] | list[R | RaftError]:
        """Propose each of `items`, and return the results in the same order. Faster than a `propose` for each.

        Each item is a separate proposal: the items are applied in any order, and each may fail by itself. With
        `return_exceptions` the list holds the exceptions of failed items. Otherwise the exception of the first failed
        item is raised when all have ended; the others may have been applied. An error of the whole call (an item that
        is too long or not bytes, no room in time, a closed node) is raised at once, with nothing proposed.

        `timeout` applies to all items together; errors and cancellation are as with `propose`.
        """
        seconds = resolve_timeout(timeout, self._propose_timeout)
        results = await self._propose_all(as_items(items), seconds)
        if not return_exceptions:
            failed = [result for result in results if isinstance(result, RaftError)]
            if failed:
                failed[0].add_note(f"{len(failed)} of {len(results)} items failed; return_exceptions=True shows each")
                raise failed[0]
        return results

    async def _key_lifetime(self, deadline: Deadline) -> float:
        return self._config.key_lifetime

    def _propose_all(self, items: list[Data], seconds: float | None) -> Awaitable[list[Any]]:
        return propose_slices(self._core, items, seconds, self._config.max_entry_bytes)

    async def transact(
        self,
        function: Callable[[Transaction, *Args], Awaitable[V]],
        /,
        *args: *Args,
        key: str | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
        holding: Holding | None = None,
        fingerprint: str | bytes | None = None,
        name: str | None = None,
    ) -> V:
        """Run `function(transaction, *args)`, apply all its writes or none, and return its result.

        ```python
        async def pay(t: aioraft.Transaction, payer: str, amount: int) -> None:
            await t.on(balances).put(payer, (await t.on(balances).get(payer) or 0) - amount)
            await t.on(receipts).put(f"{payer} has paid {amount}")


        await node.transact(pay, "ada", 5)
        ```

        It takes effect as if it had run alone at one moment during this call. The function runs in this task, and runs
        again if what it has read has changed meanwhile. It is never replayed. If it raises, nothing is written, and
        this call raises the same exception. docs/transactions.md has the limits.

        `key`: an idempotency key. Once a transaction with this key has written, later ones return its result without
        running, for `Config.key_lifetime`. The result must take at most 64 KiB, and have the function's declared type.
        A repeat must have the same function, and the same `fingerprint`, such as the request's body, if both calls have
        one. The function counts by its `__qualname__`: after a rename, give the former one as `name`.

        `timeout`: seconds for all runs together, by default `Config.propose_timeout`; None tries for ever. It does not
        interrupt the function. `holding`: as for `propose`.

        Raises:
        - `NotCommittedError` (`ProposalTimeoutError`, `ProposalTooLargeError`, `MemoryLimitError`): nothing is written.
          If a command has failed, as `put` does on a full queue, its exception is the `__cause__`.
        - `LockLostError`: nothing is written, because `holding` had ended.
        - `OutcomeUnknownError`: all of it may be applied, or none. Repeat it only with the same `key`.
        - `AppliedWithoutResultError`: `key` was used before, and that result was not kept.
        - `KeyReusedError`: `key` was used by another call, which was applied.
        - `ReentrantCallError`: the function has tried to change, without `t.on`, what it had read.
        - `ConfigError`; `NodeClosedError`, `FatalError`: see their `outcome`.

        If it is cancelled after the function has returned, it may still be applied.
        """
        keyed = None if key is None else Keyed.of(key, function, name, fingerprint)
        result: V = await transact(self._begin_run(function, keyed, timeout, holding), function, args)
        return result

    def _begin_run(
        self, function: Callable[..., Any], key: Keyed | None, timeout: Timeout, holding: Holding | None
    ) -> Run:
        self._running_core()
        return Run(self._channel, function, key, holding, resolve_timeout(timeout, self._propose_timeout))

    @abc.abstractmethod
    def _channel(self) -> Channel:
        """Return the way to the log that the next attempt at a transaction takes."""

    async def query(self, question: Data, *, stale: bool = False, timeout: Timeout = DEFAULT_TIMEOUT) -> Any:
        """Call `query` of the state machine, and return its result; see `StateMachine.query`.

        `question` is the argument of that method, encoded by the caller.

        The result includes everything that was committed before this call. With `stale`, this node answers from what it
        has applied, without asking the other nodes.

        `timeout`: seconds, by default `Config.read_timeout`; None waits for ever.

        Raises what `query` raised, and:
        - TypeError: `question` is not bytes. `ConfigError`: `timeout` is not a number of seconds.
        - `ReadTimeoutError` (also a TimeoutError): the deadline passed.
        - `NodeClosedError`, `FatalError`.
        """
        if not isinstance(question, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"query({describe_type(question)}): it must be bytes, a bytearray or a memoryview: encode it first"
            )
        seconds = resolve_timeout(timeout, self._read_timeout)
        return await self._query(bytes(question), seconds, stale=stale)

    @abc.abstractmethod
    async def _query(self, question: bytes, seconds: float | None, *, stale: bool) -> Any: ...

    async def read_barrier(self, *, timeout: Timeout = DEFAULT_TIMEOUT) -> int:
        """Wait until this node has applied everything committed before this call; return the read index.

        A read of the state machine right after it, without another await in between, is linearizable. Concurrent
        barriers share one round trip to a majority. While there is no leader, the node tries again.

        `timeout`: seconds, by default `Config.read_timeout`; None waits for ever. Raises `ReadTimeoutError`.
        """
        seconds = resolve_timeout(timeout, self._read_timeout)
        return await self._core.read_barrier(seconds)

    @paced_iterator
    def commits(self, after: int | None = None) -> Commits:
        """Iterate over the entries that this node applies, in order: `async for entry in node.commits()`.

        `after`: begin after this index. 0 is the beginning of the log, the `Commits.position` of an earlier iteration
        continues it, and None yields only what is applied from now on. Raises `NodeClosedError` or `FatalError` at once
        if the node is not running; when it is closed later, the iteration ends.
        """
        return Commits(self._core, self._first_position(after))

    def _first_position(self, after: int | None) -> int:
        core = self._running_core()
        if after is None:
            return core.applied
        if not isinstance(after, int) or isinstance(after, bool) or not 0 <= after < 2**64:
            raise ConfigError(
                f"commits(after={safe_repr(after)}): it must be an index (0 for the beginning), or None for now"
            )
        return after

    @property
    @abc.abstractmethod
    def objects(self) -> Mapping[str, Replicated]:
        """The replicated objects, by their names; `Counter.on(node, "hits")` returns one of them with its type."""

    def _find_object(self, kind: type[T], name: str) -> Replicated | None:
        """Return the object called `name`, if there is one; `kind.on(self, name)` checks its class."""
        return self.objects.get(name)

    # Who leads

    @paced_iterator
    def leadership(self) -> LeadershipChanges:
        """Iterate over who leads: first the current leader, then each change. A slow reader gets only the newest.

        Raises `NodeClosedError` or `FatalError` at once if the node is not running; when it is closed later, the
        iteration ends.
        """
        return LeadershipChanges(self._running_core())

    async def wait_for_leader(self, *, timeout: float | None = None) -> Leadership:
        """Wait until a leader is known, and return it and its term.

        `timeout` is in seconds; None waits for ever. Raises `ReadTimeoutError`.
        """
        core = self._core
        seconds = check_timeout(timeout)
        try:
            async with asyncio.timeout(seconds):
                return await wait_until_leader_known(core)
        except TimeoutError as error:
            raise ReadTimeoutError(
                f"{self._display_name} found no leader within {seconds} s: {why_no_leader(self.status())}"
            ) from error

    # Status, metrics and settings

    def status(self) -> Status:
        """Return this node's role, indexes and counters. Never waits, and may be called from any thread.

        The values may be a moment old. After the node has ended, the role is "closed", or "stopped" if it stopped by
        itself.
        """
        return from_core(self._core.status())

    def metrics(self) -> Metrics:
        """Return counters and measurements since the start, and the current lengths of queues. Never waits.

        Can be called from any thread, and after the node has ended. `aioraft.prometheus` exports all of it.
        """
        return metrics_from_core(self._core.metrics(), self._lock_metrics(), self._loops.metrics())

    @property
    def cluster(self) -> str:
        """The name of the cluster."""
        return self._cluster

    @property
    def config(self) -> Config:
        """The configuration of this node or client."""
        return self._config

    def _repr_state(self) -> str:
        """Return the text for `repr`: the address while the node or client runs, otherwise its state."""
        try:
            stopped = None if self._running is None else self._running.stopped
        except WrongLoopError:  # `repr` must work in a debugger of another thread or a forked process
            return f"of another thread or process, {self._address}"
        if isinstance(stopped, FatalError):
            return "stopped"
        if self._closing or stopped is not None:
            return "closed"
        return self._address or "not started"

    @property
    @abc.abstractmethod
    def _display_name(self) -> str:
        """How errors name this node or client."""

    @property
    def _core(self) -> Core:
        """The core. Raises if the node is not started. After the node has ended, the core's own methods raise."""
        if self._running is None:
            raise self._not_running_error()
        return self._running

    def _running_core(self) -> Core:
        """Return the core if it runs. Raises if it has stopped, is closed or is closing."""
        core = self._core
        stopped = core.stopped
        if stopped is not None:
            error = copy.copy(stopped)  # a copy, so that each call has its own traceback
            if isinstance(error, RaftError):
                error.outcome = Outcome.NOT_COMMITTED
            raise error from stopped.__cause__
        if self._closing:
            raise self._not_running_error()
        return core

    def _not_running_error(self) -> NodeClosedError:
        if self._closing:
            return NodeClosedError(f"{self._display_name} is closed")
        return NodeClosedError(f"{self._display_name} is not started: call its start(), or use it as a context manager")


async def wait_uninterrupted(future: asyncio.Future[None]) -> None:
    """Wait until `future` is done, even if this task is cancelled meanwhile; then re-raise any cancellation."""
    cancelled: asyncio.CancelledError | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancelled = error
    if not future.cancelled():
        future.exception()  # retrieved, so that asyncio does not report it
    if cancelled is not None:
        raise cancelled


@paced_calls
class ReplicaCalls(Calls[R]):
    """`Calls`, and the methods that need a local copy of the log: for a `Node`, or a `Group` with a replica here."""

    _state_machine: StateMachine[R]
    _is_group: bool = False
    _replay: ReplayCheck | None = None
    """Set if the state is checked after a restart. It must not be shown before."""

    def _unreachable_nodes(self) -> Container[int]:
        """Return the nodes that are not connected or whose event loop hangs, if this is a group; otherwise none.

        A replicated object sends a command only when the voters have confirmed that their code has that command. In a
        group, it need not wait for these nodes: see `Caller._voters`.
        """
        return ()

    def _failed_states(self) -> str | None:
        """Return a sentence that names the groups whose state has failed on any node, if there are some."""
        health = self.status().group_health
        return health.trouble if health is not None and health.failed else None

    def _nodes_below(self, level: int) -> list[int]:
        """Return the other members of the cluster that are not known to run a release of this level (rule R1)."""
        return self._core.peers_below(level)

    async def snapshot(self, *, timeout: float | None = None) -> int:
        """Take a snapshot of the state machine on this node now, and return its index once it is durable.

        Nodes also take snapshots by themselves (`Config.snapshot_entries`, `snapshot_bytes`, and when they close); this
        is for a planned moment. If a snapshot is being taken, this waits for that one. The log is compacted afterwards.

        `timeout`: seconds; None waits for ever. Cancelling stops the waiting, not the snapshot.

        Raises:
        - `SnapshotError`: there is no `StateMachine.snapshot`, it raised (the node logs the exception), or the snapshot
          could not be written. The node continues.
        - `SnapshotTimeoutError` (also a TimeoutError): the deadline passed; the snapshot continues.
        - `NodeClosedError`, `FatalError`.
        """
        return await self._core.snapshot(check_timeout(timeout))

    async def _query(self, question: bytes, seconds: float | None, *, stale: bool) -> Any:
        core = self._running_core()
        if not stale:
            await core.read_barrier(seconds)
        elif self._replay is not None:
            await self._replay.wait()
        return self.state_machine.query(question)

    def _channel(self) -> Channel:
        if not isinstance(self._state_machine, Objects):
            raise ConfigError(f"{self._display_name} has no replicated objects, which transactions need: see objects=")
        return self._state_machine.channel()

    # Leadership

    async def transfer_leader(self, to: int | None = None, *, timeout: Timeout = DEFAULT_TIMEOUT) -> int:
        """Transfer leadership to another node, and return its id once it leads.

        `to` is the id of the target; None stands for the connected voter with the longest log. If `to` is this node,
        and it leads, the call returns at once. First the target catches up, while this node still accepts proposals.
        Then proposals wait until the target leads, usually for some milliseconds. If a third node is elected instead,
        its id is returned.

        `timeout`: seconds, by default `Config.propose_timeout`; None waits for ever. Cancelling stops the waiting, not
        the transfer.

        Raises:
        - `ConfigError`: `to` cannot be a node's id.
        - `TransferError`: this node does not lead, `to` is not a voter or not connected, there is no other voter, or
          the target did not take over within an election timeout. The message names the reason and the leader. The node
          continues.
        - `TransferTimeoutError` (also a TimeoutError): the deadline passed; the target may still take over.
        - `NodeClosedError`, `FatalError`.
        """
        seconds = resolve_timeout(timeout, self._propose_timeout)
        return await self._core.transfer_leader(None if to is None else check_id("to", to), seconds)

    @paced_iterator
    def leading(self) -> Leading:
        """Iterate over the terms in which this node leads and has caught up.

        The body of an `async with term` is cancelled when the term ends.

        ```python
        async for term in node.leading():
            async with term:
                await job()
        ```

        Raises `NodeClosedError` or `FatalError` at once if the node is not running; when it is closed later, the
        iteration ends.
        """
        return Leading(self._running_core())

    # State

    @property
    def state_machine(self) -> StateMachine[R]:
        """The state machine; reading it right after `read_barrier` is linearizable."""
        machine = self._state_machine
        return machine.own if isinstance(machine, Objects) and machine.own is not None else machine

    @property
    def objects(self) -> Mapping[str, Replicated]:
        """The replicated objects, by their names; `Counter.on(node, "hits")` returns one of them with its type."""
        return self._state_machine.targets if isinstance(self._state_machine, Objects) else {}
