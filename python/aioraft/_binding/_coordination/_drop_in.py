"""`DistributedLock` and `LeaderElection`: classes for frameworks that take locks and elections as plug-ins."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from types import TracebackType
from typing import Final, Protocol

from .._config import Duration, as_seconds
from .._errors import FatalError, LockLostError, NodeClosedError, RaftError, exception_for_log
from .._log._claims import DEFAULT_TTL
from .._runtime._accept_sync_nodes import SyncCalls, on_loop_of, unwrapped
from .._runtime._tasks import start_task
from ._async_lock_on_sync_node import CrossLoopLock
from ._calls import CoordinationCalls
from ._lock import Grant, Lock

_log: Final = logging.getLogger("aioraft.locks")
_RETRY_S: Final = 1.0
"""How long a `LeaderElection` waits after an error before it enters the election again."""


class LockLostTimeoutError(LockLostError, TimeoutError):
    """A `DistributedLock` was lost. Also a TimeoutError, for callers that catch only that."""


class DistributedLock(Lock):
    """`Node.lock` as a class, for systems whose locks come from a factory and may also use etcd, Redis or a file.

    ```python
    def make_lock(name: str, lifetime: float) -> DistributedLock:
        return DistributedLock(name, node, lifetime=lifetime)
    ```

    It can be created before the node is started. The lock is renewed while the body runs, even beyond its `lifetime`:
    put work that may hang under an `asyncio.timeout`. It is entered with `async with`, even on an `aioraft.sync` node.

    If the lock is lost, `async with` raises a `LockLostError` that is also a TimeoutError, unlike the error from
    `Node.lock`. This is because loops that were written for other locks catch only TimeoutError, and retry.
    """

    _lost_error = LockLostTimeoutError

    def __init__(
        self,
        name: str,
        node: CoordinationCalls | SyncCalls,
        *,
        timeout: Duration | None = None,
        lifetime: Duration | None = None,
        note: str | None = None,
    ) -> None:
        """`timeout` is how long to wait for the lock and `lifetime` its `ttl`, both in seconds; see `Node.lock`."""
        ttl = DEFAULT_TTL if lifetime is None else lifetime
        super().__init__(
            lambda: unwrapped(node)._running_log(), "lock", name, permits=1, ttl=ttl, timeout=timeout, note=note
        )
        self._node = node
        self._holders: list[CrossLoopLock] = []
        """With a blocking node: the acquisitions that have been entered and not left."""

    async def __aenter__(self) -> Grant:
        """Wait in the queue until the lock is granted; see `Node.lock`."""
        # A blocking (`aioraft.sync`) node has its own event loop, in which a `CrossLoopLock` holds the lock for this
        # task.
        if not isinstance(self._node, SyncCalls):
            return await super().__aenter__()
        lock = Lock(self._get_log, "lock", self._name, permits=1, ttl=self._ttl, timeout=self._timeout, note=self._note)
        lock._lost_error = self._lost_error
        holder = CrossLoopLock(self._node, lock)
        grant = await holder.enter()
        self._holders.append(holder)
        return grant

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Release the lock, as `Lock` does."""
        if not isinstance(self._node, SyncCalls):
            return await super().__aexit__(kind, error, trace)
        holder = next((held for held in self._holders if held.body.is_current_task), self._holders[-1])
        self._holders.remove(holder)
        await holder.leave(kind, error)


class LeadershipChecker(Protocol):
    """Reports to a `LeaderTask` whether this process is the leader."""

    @property
    def is_leader(self) -> bool:
        """Whether this process is currently the leader."""
        ...


class LeaderTask(Protocol):
    """A task that is started in every process, and works only while `is_leader` is true there."""

    async def start(self, leadership_checker: LeadershipChecker) -> None:
        """Start the task; return when it runs. If this raises, `stop` is not called."""
        ...

    async def stop(self) -> None:
        """Stop the task; return when it has exited."""
        ...


class LeaderElection:
    """`Node.election` as a service with tasks: `is_leader` is true in one process at a time.

    ```python
    election = LeaderElection(node, "manager")
    election.register_task(scheduler)
    await election.start()
    ...
    await election.stop()
    ```

    When the leadership is lost, no task is cancelled: each must check `is_leader`, which is false as soon as the lease
    has expired. Prefer `Node.election` for new code: it cancels the work.
    """

    def __init__(self, node: CoordinationCalls | SyncCalls, name: str, *, ttl: Duration = DEFAULT_TTL) -> None:
        """Takes the arguments of `Node.election`. The election begins with `start`. `node` may be a blocking node."""
        self._node = node
        self._ttl = as_seconds(ttl)
        # `unwrapped` returns the asynchronous node inside a blocking one, without starting it.
        self._election = unwrapped(node).election(name, ttl)
        self._tasks: list[LeaderTask] = []
        self._started: list[LeaderTask] = []
        self._campaign_task: asyncio.Task[None] | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this process is currently the leader."""
        return self._election.is_leader

    def register_task(self, task: LeaderTask) -> None:
        """Add a task that `start` starts and `stop` stops. Raises `RaftError` after `start`."""
        self._check_not_started()
        self._tasks.append(task)

    async def start(self) -> None:
        """Enter the election, and start the tasks. Returns before the election is decided.

        Raises `RaftError` if it is already started. If a task cannot be started, the tasks started before it are
        stopped, and its exception is raised here.
        """
        self._check_not_started()
        self._campaign_task = start_task(self._campaign(), name=f"aioraft election {self._election.name}")
        try:
            for task in self._tasks:
                await task.start(self)
                self._started.append(task)
        except BaseException as error:
            try:
                await self.stop()
            except Exception as stop_error:
                error.add_note(f"Then a task could not be stopped: {exception_for_log(stop_error)}")
            raise

    async def stop(self) -> None:
        """Stop the tasks, then let another process lead. May be called again.

        If a task cannot be stopped, the others are stopped anyway, and its exception is raised at the end.
        """
        campaign_task = self._campaign_task
        self._campaign_task = None
        if campaign_task is None:
            return
        try:
            # The stack calls the other callbacks even if one of them raises.
            async with contextlib.AsyncExitStack() as stopping:
                while self._started:
                    stopping.push_async_callback(self._started.pop().stop)
        finally:
            campaign_task.cancel()
            await asyncio.wait([campaign_task])

    async def _lead(self, node: CoordinationCalls) -> None:
        """Wait until this process is elected, then stay the leader until it is cancelled or the leadership is lost."""
        self._election = node.election(self._election.name, self._ttl)  # after a fork, `node` is another one
        async with self._election:
            await asyncio.get_running_loop().create_future()

    async def _campaign(self) -> None:
        """Enter the election again after each loss or error, until `stop` cancels this or the node ends."""
        while True:
            try:
                # For a blocking node, `_lead` must run in that node's own event loop.
                await on_loop_of(self._node, self._lead)
            except (NodeClosedError, FatalError):
                return  # the node has ended, which all its other calls report
            except LockLostError:
                pass
            except RaftError as error:
                _log.warning("this node enters the election %r again in %g s: %s", self._election.name, _RETRY_S, error)
                await asyncio.sleep(_RETRY_S)

    def _check_not_started(self) -> None:
        """Raise `RaftError` between `start` and `stop`."""
        if self._campaign_task is not None:
            raise RaftError(f"the election {self._election.name!r} is already started")
