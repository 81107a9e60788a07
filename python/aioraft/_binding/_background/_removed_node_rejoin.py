"""Lets a node that is removed while it runs *rejoin* its cluster as a new member, with a new driver.

Its background loops and watches do not end at the removal: they wait for the rejoin, and continue.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from ..._core import DriverHandle
from .._errors import FatalError, NodeClosedError, RaftError, RemovedError
from .._runtime._futures import failure_of
from .._runtime._tasks import start_task
from .._wire._entries import UNREACHABLE_INDEX

T = TypeVar("T")

_log: Final = logging.getLogger("aioraft.node")


class Rejoining:
    """Detects a node's removal, and runs its rejoin. Every node and client has one, which does nothing
    before `watch`.
    """

    def __init__(self) -> None:
        self.count = 0
        """How often the node has rejoined."""
        self.failure: Exception | None = None
        """The error with which a rejoin has failed. There is no further attempt."""
        self._watched: tuple[DriverHandle, Callable[[], Awaitable[DriverHandle]]] | None = None
        """The current driver, and the function that rejoins. None if the node does not rejoin, or no longer does."""
        self._task: asyncio.Task[None] | None = None

    @property
    def is_in_progress(self) -> bool:
        """Whether the node is rejoining right now."""
        return self._task is not None and not self._task.done()

    def watch(self, driver: DriverHandle, join: Callable[[], Awaitable[DriverHandle]]) -> None:
        """Call `join` when `driver` stops because its node was removed. `join` returns the next driver, which has
        caught up.
        """
        self._watched = driver, join
        try:
            # No log reaches this index, so the wait ends only when the driver does. It raises if that has happened.
            driver.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._on_end)
        except RaftError:
            self._begin_if_removed()

    async def outlast(self, action: Callable[[], Awaitable[T]], gives_up: Callable[[], bool] = lambda: False) -> T:
        """Return the result of `action`. If the node's removal interrupts it, call it again once the node has rejoined.

        If `gives_up` returns True at the interruption, raise that error instead.
        """
        while True:
            if self._task is not None:
                await self._wait_for_rejoin(self.count)
            count = self.count
            try:
                return await action()
            except (FatalError, NodeClosedError):
                if gives_up() or not await self._wait_for_rejoin(count):
                    raise

    async def _wait_for_rejoin(self, count: int) -> bool:
        """Wait for any rejoin, and return whether the node has rejoined since `self.count` was `count`.

        If so, a call that has found its node or group stopped may be retried. Raises `NodeClosedError` if the node is
        closed while it rejoins.
        """
        if self._watched is not None and self._task is None and self.count == count:
            # A group may learn of the node's end before the node does. A round trip to the driver settles that.
            driver, _ = self._watched
            with contextlib.suppress(RaftError):
                await driver.locks(1, None)
            self._begin_if_removed()
        if (task := self._task) is not None:
            await asyncio.wait([task])
            if task.cancelled():
                raise NodeClosedError("the node was closed while rejoining its cluster")
        return self.count != count and self._watched is not None

    async def close(self) -> None:
        """Stop watching and joining. This yields only if the node is joining."""
        if self._watched is not None:
            driver, _ = self._watched
            _ = driver.stopped  # raises in another event loop, before anything changes
        self._watched = None
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    def _on_end(self, ended: asyncio.Future[None]) -> None:
        """Start a rejoin if the driver has stopped because of a removal. `ended` is a wait that only the driver's end
        completes.
        """
        if failure_of(ended) is not None:
            self._begin_if_removed()

    def _begin_if_removed(self) -> None:
        """Start the rejoin task if the watched driver has stopped with `RemovedError`, and no such task exists."""
        if self._watched is None or self._task is not None:
            return
        driver, join = self._watched
        if isinstance(driver.stopped, RemovedError):
            self._task = start_task(self._run(join), context=contextvars.Context())

    async def _run(self, join: Callable[[], Awaitable[DriverHandle]]) -> None:
        """Rejoin, and watch the new driver. If that fails, log the error and keep it in `failure`."""
        try:
            driver = await join()
        except Exception as error:
            _log.exception("this node was removed, and cannot join as a new member: restart its process")
            self._watched = None
            self.failure = error
        else:
            self._task = None
            self.count = self.count + 1
            self.watch(driver, join)
