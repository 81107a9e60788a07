"""`SharedRead`: one wait for changes, whose result serves all watchers in this process at the same position."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class SharedRead(Generic[T]):
    """The first task that requests the result does the reading, and the others wait for it.

    It has no task of its own, so a lone watcher pays almost nothing for it, and there is nothing to end.
    """

    __slots__ = ("__weakref__", "_is_reading", "_read", "_result", "_waiting")

    def __init__(self, read: Callable[[], Awaitable[T]]) -> None:
        """If `read` is cancelled, its next call must resume where it has stopped."""
        self._read: Callable[[], Awaitable[T]] | None = read
        """None once it has returned or raised."""
        self._is_reading = False
        self._result: T | None = None
        self._waiting = OrderedDict[asyncio.Future[None], None]()
        """The futures of the other tasks, in the order in which they came."""

    async def result(self) -> T | None:
        """Return what `read` has returned. Its error goes to the one task that has run it: the others get None."""
        while self._is_reading:
            future = asyncio.get_running_loop().create_future()
            self._waiting[future] = None
            try:
                await future
            except asyncio.CancelledError:
                self._waiting.pop(future, None)
                if not self._is_reading:  # this task may have been woken to take over
                    self._wake_waiting()
                raise
        if self._read is None:
            return self._result

        self._is_reading = True
        try:
            self._result = await self._read()
            self._read = None
        except Exception:
            self._read = None
            raise
        finally:
            self._is_reading = False
            self._wake_waiting()
        return self._result

    def _wake_waiting(self) -> None:
        """Wake all tasks if the read has ended. If it was only cancelled, wake one, which takes it over."""
        while self._waiting:
            future, _ = self._waiting.popitem(last=False)
            if not future.done() and not future.get_loop().is_closed():
                future.set_result(None)
                if self._read is not None:
                    return
