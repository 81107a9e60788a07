"""Runs coroutines on the event loops of other threads."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar

from .._errors import NodeClosedError
from ._futures import failure_of, wait_uninterrupted
from ._os_abstraction import runtime
from ._tasks import shielded, start_task

T = TypeVar("T")

_CHECK_S: Final = 0.1
"""How often a caller checks the other loop. One that closes drops its callbacks without notice."""


def post(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: object) -> None:
    """Call `function` on `loop`: at once if that is the running one, and never if it is closed."""
    if loop is asyncio._get_running_loop():
        function(*args)
    else:
        post_soon(loop, function, *args)


def post_soon(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: object) -> None:
    """Call `function` in a later turn of `loop`, unless that is closed. Any thread may call this."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *args)


async def on_loop(loop: asyncio.AbstractEventLoop | None, coroutine: Coroutine[Any, Any, T]) -> T:
    """Await `coroutine` on `loop`; with None, on this one. Raises `NodeClosedError` if that loop ends first."""
    if loop is None or loop is asyncio.get_running_loop():
        return await coroutine
    call = _CrossLoopTask(loop, coroutine)
    try:
        while not call.ended.done() and not loop.is_closed():
            await asyncio.wait([call.ended], timeout=_CHECK_S)
        return call.result()
    finally:
        call.cancel()


async def run_on_thread(name: str, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run `function` on a new thread with a loop of its own. Both have ended when this returns, or is cancelled."""
    here = asyncio.get_running_loop()
    ended: asyncio.Future[None] = here.create_future()
    loop = runtime.start_loop(name, lambda: post(here, ended.set_result, None))
    call = _CrossLoopTask(loop, function(), on_end=loop.stop)
    try:
        # A cancellation must leave `ended` pending, because the handler below still waits for the thread's end.
        await shielded(ended)
    except asyncio.CancelledError:
        call.cancel()
        await wait_uninterrupted(ended)
        raise
    return call.result()


class _CrossLoopTask(Generic[T]):
    """A coroutine that runs as a task on another loop.

    Unlike with asyncio's thread-safe futures, `ended` is done only once the task has really ended, even if cancelled.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        coroutine: Coroutine[Any, Any, T],
        on_end: Callable[[], None] = lambda: None,
    ) -> None:
        """Start `coroutine` on `loop`. `on_end` is called on that loop when the task has ended."""
        self._loop = loop
        self._coroutine = coroutine
        self._on_end = on_end
        self._task: asyncio.Task[T] | None = None
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        post(loop, self._start)

    def _start(self) -> None:
        """On the other loop: create the task."""
        self._task = start_task(self._coroutine, loop=self._loop)
        self._task.add_done_callback(self._end)

    def _end(self, task: asyncio.Task[T]) -> None:
        """On the other loop, when the task has ended: resolve `ended` on the caller's loop."""
        failure_of(task)  # the caller may be gone
        post(self.ended.get_loop(), self.ended.set_result, None)
        self._on_end()

    def cancel(self) -> None:
        """Have the other loop cancel the task, unless it has ended."""
        if not self.ended.done():
            post(self._loop, lambda: self._task and self._task.cancel())

    def result(self) -> T:
        """Return the task's result, or raise its exception. Call this once the task or its loop has ended.

        Raises `NodeClosedError` if the task never started, did not finish, or was cancelled.
        """
        if self._task is None:
            self._coroutine.close()
        elif self._task.done() and not self._task.cancelled():
            return self._task.result()
        raise NodeClosedError("the node was closed before this call finished", None)
