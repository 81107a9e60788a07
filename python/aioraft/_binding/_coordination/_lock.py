"""Locks, semaphores and elections.

Each `async with` makes a *claim*: a request in the cluster's lock table, which waits and then holds the lock under a
lease. The code inside the `async with` is the *body*, which is cancelled if the lease is lost, and whose writes are
fenced.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable
from types import TracebackType

from .._background._handler_loops import LoopTask
from .._background._supervisor import Handler
from .._config import Duration, check_timeout
from .._errors import LockLostError, NodeClosedError, is_fence_refusal
from .._log._claims import Claim, check_name, check_note, check_permits, check_ttl
from .._log._log import Log
from .._runtime._cancel_scope import CancelScope
from .._runtime._failure_backoff import iterator_with_failure_backoff, methods_with_failure_backoff
from .._runtime._fenced_bodies import FencedBody
from .._runtime._tracing import tracing


class Grant:
    """A held lock, as `async with` returns it: its fencing token, and whether it was lost."""

    def __init__(self, name: str, claim: Claim, body: CancelScope) -> None:
        """`claim` must hold the lock. `body` cancels the code inside the `async with`, whose task must call this."""
        self._name = name
        self._claim = claim
        self._body = claim.body = body
        self._fenced = FencedBody(claim)
        claim.on_lost = self._on_lost

    @property
    def name(self) -> str:
        """The lock's name."""
        return self._name

    @property
    def token(self) -> int:
        """The fencing token: every later holder of the lock has a greater one.

        Pass it to the resource that the lock protects, which must refuse tokens smaller than the greatest it has seen.
        It fits a signed 64-bit column.
        """
        return self._claim.token

    @property
    def lost(self) -> bool:
        """Whether the lock was lost while the body ran.

        This compares the lock's lease with the clock, so it is correct in other threads, and while the event loop is
        blocked. Work that cannot be cancelled must check it regularly.
        """
        return self._claim.asks_to_end()

    def check(self) -> None:
        """Raise `LockLostError` if the lock was lost. Work that cannot be cancelled calls this before each step.

        May be called from any thread. After `Election.resign` it raises CancelledError, which ends the body of the
        election without an error.
        """
        if self.lost:
            raise LockLostError(f"{self._claim.what} was lost: another node may hold it by now")
        if self._body.is_cancelled:
            raise asyncio.CancelledError(f"{self._claim.what} was given up")

    def __repr__(self) -> str:
        return f"<aioraft.Grant {self._name!r} token={self.token}{' lost' if self.lost else ''}>"

    def _on_lost(self) -> None:
        """Cancel the body, because its lease is lost and another node may get the lock."""
        self._body.cancel(f"{self._claim.what} is lost")

    def _give_up(self) -> None:
        """Cancel the body for `Election.resign`. The lock is released when the body has exited."""
        self._body.cancel(f"{self._claim.what} was given up")


@methods_with_failure_backoff
class Lock:
    """A cluster-wide lock, or a semaphore with several permits. Returned by `Node.lock` and `semaphore`.

    The object can be reused, even by several tasks concurrently; each waits for its own turn. It is not reentrant: a
    task that enters a lock that it already holds waits for itself, and logs a warning after a second.

    Code that calls `__aenter__` and `__aexit__` itself gets a CancelledError that names the lock when the lock is lost.
    `__aexit__` then raises `LockLostError`.
    """

    _lost_error: type[LockLostError] = LockLostError
    _grant: type[Grant] = Grant

    def __init__(
        self,
        log: Callable[[], Log],
        kind: str,
        name: str,
        *,
        permits: int,
        ttl: Duration,
        timeout: Duration | None,
        note: str | None = None,
    ) -> None:
        """Locks of another `kind` are independent, even with the same name. `ttl` and `timeout` are in seconds."""
        self._get_log = log
        self._kind = kind
        self._name = check_name(name)
        self._permits = check_permits(permits)
        self._ttl = check_ttl(ttl)
        self._timeout = check_timeout(timeout)
        self._note = check_note(note)
        self._grants: list[Grant] = []  # at most as many as there are permits

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    def __repr__(self) -> str:
        return f"<aioraft.{type(self).__name__} {self._name!r}>"

    async def __aenter__(self) -> Grant:
        """Wait in the queue until the lock is granted; see `Node.lock`."""
        with tracing.tracer.lock_wait(self._kind, self._name):
            log = self._get_log()
            what = f"the {self._kind} {self._name!r}"
            name = f"{self._kind}:{self._name}"
            warning = log.claims().bodies.schedule_warning(what, self._permits)
            try:
                claim = await log.claim(what, name, self._permits, self._ttl, self._timeout, self._note)
            finally:
                if warning is not None:
                    warning.cancel()
        grant = self._grant(self._name, claim, CancelScope(claim.what, loop=claim.claims.loop))
        claim.claims.bodies.add(what, grant._body)
        self._grants.append(grant)
        return grant

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Release the lock. Raises `LockLostError` if it was lost while the body ran, unless the body raised an
        exception.
        """
        await self._leave(kind, error)

    async def _leave(self, kind: type[BaseException] | None, error: BaseException | None) -> bool:
        """Release the lock after a body that ended with `error`, of type `kind`. Raises `LockLostError` as `__aexit__`
        does.

        Return whether the body was cancelled by `Election.resign`, in which case the election suppresses that
        cancellation.
        """
        # Usually the grant of the current task. But an exit stack may be closed by another task than the one that
        # filled it.
        own = [entered for entered in self._grants if entered._body.is_current_task] if len(self._grants) > 1 else None
        grant = (own or self._grants)[-1]
        self._grants.remove(grant)
        grant._claim.claims.bodies.remove(grant._claim.what, grant._body)
        # This is True only if a loss or a resignation has cancelled the body, and nothing else has.
        was_cancelled = grant._body.leave(kind)
        grant._fenced.leave()
        await grant._claim.release()
        # The caller must be able to catch the loss by one class, even if a write has noticed it first.
        is_refusal_of_other_class = is_fence_refusal(error) and not isinstance(error, self._lost_error)
        if grant._claim.is_lost and (was_cancelled or kind is None or is_refusal_of_other_class):
            raise self._lost_error(
                f"the {self._kind} {self._name!r} was lost before the code that it protects had "
                f"finished{grant._claim.cause}"
            ) from error
        return was_cancelled


_ELECTION_KIND = "election"


@dataclasses.dataclass(frozen=True, slots=True)
class Leader:
    """The winner of an election, as known to this node. It may already have lost the leadership."""

    id: int
    """The ID of the node, or of the client (`Client.id`)."""
    token: int
    """The fencing token under which it leads; every later leader has a greater one."""


@methods_with_failure_backoff
class LeaderChanges(AsyncIterator["Leader | None"]):
    """The iterator returned by `Election.leaders`. Yields the currently known leader, then each new leader, and None
    while there is no leader.

    A slow consumer receives only the latest value. If a wait is cancelled, the next one returns the change. The
    iteration ends when the node is closed, and raises `FatalError` when the node has stopped on a fatal error.
    """

    def __init__(self, log: Log, name: str) -> None:
        self._log = log
        self._name = name
        self._seen: tuple[int, ...] | None = None  # the last leader's token, if there was one

    def __aiter__(self) -> LeaderChanges:
        return self

    async def __anext__(self) -> Leader | None:
        """Wait until the leader is not the one that was returned last, and return the new one."""
        try:
            holders = await self._log.wait_holders(f"{_ELECTION_KIND}:{self._name}", self._seen)
        except NodeClosedError:
            raise StopAsyncIteration from None
        self._seen = tuple(token for _, token in holders)
        return Leader(*holders[0]) if holders else None


@methods_with_failure_backoff
class Election:
    """An election: the body of its `async with` runs while this node is elected.

    Only one node leads at a time. It need not be the Raft leader. Returned by `Node.election`.

    ```python
    election = node.election("scheduler")
    async with election as grant:  # waits until this node leads
        await schedule(grant.token)
    ```

    It can be entered again, to wait for the next election.
    """

    def __init__(self, log: Callable[[], Log], name: str, *, ttl: Duration, note: str | None = None) -> None:
        """`log` returns the running log of the node, client or group. `ttl` is in seconds."""
        self._get_log = log
        self._lock = Lock(log, _ELECTION_KIND, name, permits=1, ttl=ttl, timeout=None, note=note)
        self._has_left = asyncio.Event()

    @property
    def name(self) -> str:
        """The name of the election."""
        return self._lock.name

    def __repr__(self) -> str:
        return f"<aioraft.Election {self.name!r}{' leading' if self.is_leader else ''}>"

    @property
    def is_leader(self) -> bool:
        """Whether this node leads through this object. This compares the lease with the clock, so it is correct
        even while the event loop is blocked.
        """
        return any(not grant.lost for grant in self._lock._grants)

    async def __aenter__(self) -> Grant:
        """Wait in the queue until this node leads; see `Node.election`."""
        return await self._lock.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """Let the next node lead. Exits without an exception after `resign`; raises `LockLostError` if the leadership
        was lost.
        """
        try:
            return await self._lock._leave(kind, error)
        finally:
            self._has_left.set()

    async def run(self, handler: Callable[[Grant], Awaitable[object]], *, time_limit: Duration | None = None) -> None:
        """Call `handler(grant)` whenever this process is elected, until cancelled or the node or client closes.

        The handler is cancelled when the leadership is lost or given up, and when the loop ends. If it raises, the
        exception is logged. Whenever the handler exits, the next process becomes the leader, and this one reenters the
        election after a backoff.

        `time_limit`: the number of seconds after which a handler call is cancelled and counted as failed.

        Raises `ConfigError`, `FatalError`, and `NodeClosedError` if the node is not running when the call is made.
        """
        checked = Handler(handler, "the grant", time_limit)

        async def step(loop_task: LoopTask) -> None:
            """Wait to be elected, call the handler once, then back off so that another process can lead."""
            with contextlib.suppress(LockLostError):  # the loss is logged already
                async with self as grant:
                    await loop_task.call(checked, grant, lambda: grant._claim.is_lost)
            await loop_task.pause()

        # The step runs as a background loop of the node or client, which repeats it until that or the group closes.
        loops, group = self._get_log().id
        await loops.run(f"the election {self.name!r}", group, step)

    async def resign(self) -> None:
        """Give up the leadership: cancel the body of the `async with`, wait until it has exited, and let the next node
        lead.

        The `async with` exits without an exception. If the body itself calls this, it is cancelled at this call. If
        this object does not lead, the call returns immediately. Cancellation stops the wait, but not the resignation.
        """
        if self._lock._grants:
            self._lock._grants[0]._give_up()
            self._has_left.clear()
            await self._has_left.wait()

    @iterator_with_failure_backoff
    def leaders(self) -> LeaderChanges:
        """Iterate over the leaders: first the currently known leader, then each change. This also works on nodes that
        do not participate in the election.

        Raises `NodeClosedError` or `FatalError` immediately if the node is not running.
        """
        return LeaderChanges(self._get_log(), self.name)

    async def leader(self) -> Leader:
        """Wait until this node knows of a leader, and return it.

        For a deadline, use `asyncio.timeout`. Raises `NodeClosedError`, `FatalError`.
        """
        async for leader in self.leaders():
            if leader is not None:
                return leader
        raise NodeClosedError("the node was closed while it waited for a leader", False)
