"""`Rejoining`: a node that is removed while it runs becomes a new member, and its loops and watches wait for that."""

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
    """Every node and client has one. It does nothing before `watch`."""

    def __init__(self) -> None:
        self.count = 0
        """How often the node has joined anew."""
        self.failure: Exception | None = None
        self._watched: tuple[DriverHandle, Callable[[], Awaitable[DriverHandle]]] | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def is_under_way(self) -> bool:
        return self._task is not None and not self._task.done()

    def watch(self, driver: DriverHandle, join: Callable[[], Awaitable[DriverHandle]]) -> None:
        """Call `join` when `driver` is removed. It returns the next core, which has caught up."""
        self._watched = driver, join
        try:
            driver.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._on_end)
        except RaftError:
            self._begin_if_removed()

    async def outlast(self, action: Callable[[], Awaitable[T]], gives_up: Callable[[], bool] = lambda: False) -> T:
        """Return the result of `action`. If the node's removal ends it, call it again once the node has joined anew."""
        while True:
            if self._task is not None:
                await self._mends(self.count)
            count = self.count
            try:
                return await action()
            except (FatalError, NodeClosedError):
                if gives_up() or not await self._mends(count):
                    raise

    async def _mends(self, count: int) -> bool:
        """Return whether a call that has found its node or group ended may be repeated, and wait until it may.

        `count` is that from before the call. Raises `NodeClosedError` if the node is closed before it has joined.
        """
        if self._watched is not None and self._task is None and self.count == count:
            with contextlib.suppress(RaftError):  # a group may learn of the node's end before the node does
                await self._watched[0].locks(1, None)
            self._begin_if_removed()
        if (task := self._task) is not None:
            await asyncio.wait([task])
            if task.cancelled():
                raise NodeClosedError("the node was closed while rejoining its cluster")
        return self.count != count and self._watched is not None

    async def close(self) -> None:
        """Stop watching and joining. This yields only if the node is joining."""
        if self._watched is not None:
            _ = self._watched[0].stopped  # raises in another event loop, before anything changes
        self._watched = None
        if self._task is not None and self._task.cancel():
            await asyncio.wait([self._task])

    def _on_end(self, ended: asyncio.Future[None]) -> None:
        if failure_of(ended) is not None:
            self._begin_if_removed()

    def _begin_if_removed(self) -> None:
        if self._watched is not None and self._task is None and isinstance(self._watched[0].stopped, RemovedError):
            self._task = start_task(self._run(self._watched[1]), context=contextvars.Context())

    async def _run(self, join: Callable[[], Awaitable[DriverHandle]]) -> None:
        try:
            driver = await join()
        except Exception as error:
            _log.exception("this node was removed, and cannot join as a new member: restart its process")
            self._watched, self.failure = None, error
        else:
            self._task, self.count = None, self.count + 1
            self.watch(driver, join)
