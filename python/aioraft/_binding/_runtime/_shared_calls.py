"""`SharedCalls`: lets all tasks that wait for the same thing share one call."""

from __future__ import annotations

import asyncio
import copy
import functools
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Generic, NamedTuple, TypeVar

from ._tasks import start_task

T = TypeVar("T")


class _RunningCall(NamedTuple, Generic[T]):
    """A call in flight: its task, and a future for each caller that waits for it."""

    task: asyncio.Task[T]
    waiters: dict[asyncio.Future[T], None]


class SharedCalls(Generic[T]):
    """The calls that are in flight, by their keys. Each runs in a task of its own, as long as a caller waits for it."""

    __slots__ = ("_running",)

    def __init__(self) -> None:
        self._running: dict[Hashable, _RunningCall[T]] = {}

    async def run(self, key: Hashable, call: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Return the result of the call with this key. Start `call` only if none is in flight.

        The call is cancelled when its last caller stops waiting.
        """
        loop = asyncio.get_running_loop()
        running = self._running.get(key)
        if running is None or running.task.done():
            running = self._running[key] = _RunningCall(start_task(call(), loop=loop), {})
            running.task.add_done_callback(functools.partial(_end_waiters, running.waiters))
        waiter: asyncio.Future[T] = loop.create_future()
        running.waiters[waiter] = None
        try:
            return await waiter
        finally:
            del running.waiters[waiter]
            if not running.waiters:
                running.task.cancel()
                if self._running.get(key) is running:
                    del self._running[key]


def _end_waiters(waiters: dict[asyncio.Future[T], None], task: asyncio.Task[T]) -> None:
    """Pass the result, exception or cancellation of a shared call's task to every caller that still waits."""
    error = None if task.cancelled() else task.exception()
    for waiter in waiters:
        if waiter.done():
            continue
        if task.cancelled():
            waiter.cancel()
        elif error is None:
            waiter.set_result(task.result())
        else:
            own_error = copy.copy(error)  # so that each caller has its own traceback
            own_error.__cause__ = error.__cause__
            waiter.set_exception(own_error)
