"""Holds a lock of a blocking (`aioraft.sync`) node for a task in another event loop.

Such a node has an event loop of its own, in which its locks must be entered. The *body* is the application's code
inside the `async with` of a `DistributedLock`, which runs in the application's loop.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from .._errors import is_fence_refusal
from .._runtime._accept_sync_nodes import SyncCalls, post_to
from .._runtime._cancel_scope import CancelScope
from .._runtime._fenced_bodies import FencedBody
from .._runtime._futures import ignore_failure
from .._runtime._tasks import start_task
from ._lock import Grant, Lock


class CrossLoopLock:
    """One acquisition of such a lock.

    A task in the node's loop stays inside the lock's `async with`, and passes its cancellation on to the real body.
    """

    def __init__(self, node: SyncCalls, lock: Lock) -> None:
        """Begin to wait for the lock. Call this in the task of the body."""
        self._node = node
        self._lock = lock
        self.body = CancelScope(f"the lock {lock.name!r}")
        self._fenced: FencedBody  # set by `enter`
        self._loop = asyncio.get_running_loop()
        self._granted: asyncio.Future[Grant] = self._loop.create_future()
        self._lost: asyncio.Future[str] = self._loop.create_future()
        self._has_left = asyncio.Event()  # belongs to the node's loop
        # `_await` runs `_hold` in the node's loop, and first starts a client or worker that is not running yet.
        self._task = start_task(node._await(self._hold, connects=True))
        ignore_failure(self._task)

    async def enter(self) -> Grant:
        """Wait until the lock is granted, and return the grant. From then on, a loss of the lock cancels the body."""
        ends: list[asyncio.Future[Any]] = [self._granted, self._task]
        try:
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            # The lock may just have been granted. There will be no body, so `_hold` must not wait for one.
            post_to(self._node, self._has_left.set)
            self._task.cancel()
            raise
        # The task ends this early only if the lock was not acquired, and its error is raised here.
        if self._task.done():
            self._task.result()
        self._lost.add_done_callback(lambda lost: self.body.cancel(lost.result()))
        grant = self._granted.result()
        self._fenced = FencedBody(grant._claim)
        return grant

    async def leave(self, kind: type[BaseException] | None, error: BaseException | None) -> None:
        """Release the lock after the body has ended with `error`, of type `kind`, or None.

        Raises `LockLostError` if the lock was lost, but another exception of the body takes precedence.
        """
        was_cancelled = self.body.leave(kind)
        self._fenced.leave()
        post_to(self._node, self._has_left.set)
        await asyncio.wait([self._task])
        if was_cancelled or kind is None or is_fence_refusal(error):
            self._task.result()

    async def _hold(self, _: object) -> None:
        """In the node's loop: acquire the lock, pass the grant and any loss to the body's loop, and hold it until the
        body ends.
        """
        async with self._lock as grant:
            self._loop.call_soon_threadsafe(self._granted.set_result, grant)
            try:
                await self._has_left.wait()
            except asyncio.CancelledError as error:
                with contextlib.suppress(RuntimeError):  # the body's loop is closed
                    self._loop.call_soon_threadsafe(self._lost.set_result, str(error))
                    await self._has_left.wait()  # the lock must not be released while the body runs
                raise
