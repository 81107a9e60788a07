"""Replacements for `asyncio.create_task` and `asyncio.shield` that behave alike with every task factory and Python."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, TypeVar

T = TypeVar("T")


def start_task(
    coroutine: Coroutine[Any, Any, T],
    *,
    loop: asyncio.AbstractEventLoop | None = None,
    name: str | None = None,
    context: Context | None = None,
) -> asyncio.Task[T]:
    """Create a task as `asyncio.create_task` does, but never let the coroutine begin before this returns.

    Under `asyncio.eager_task_factory` it would run inside its creator. That may be a callback from Rust, in which the
    node refuses calls, or may not yet have stored the task where the coroutine looks for it.
    """
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return loop.create_task(coroutine, name=name, context=context)
    # Any factory may be an eager one, or wrap one.
    task = loop.create_task(_after_one_turn(coroutine), name=name, context=context)
    task.add_done_callback(lambda _: coroutine.close())  # it may have been cancelled before it began
    return task


async def _after_one_turn(coroutine: Coroutine[Any, Any, T]) -> T:
    """Yield to the event loop once, and then await `coroutine`, so that an eager task does not begin it early."""
    await asyncio.sleep(0)
    return await coroutine


async def shielded(future: asyncio.Future[T]) -> T:
    """Return the result of `future`, which continues if this wait is cancelled. Its owner must retrieve its exception.

    From Python 3.14 on, `asyncio.shield` logs an error if the future fails after a cancelled wait, even if its owner
    handles that failure. All pending calls fail when a node closes.
    """
    await until_done(future)
    return future.result()


async def until_done(future: asyncio.Future[Any]) -> None:
    """Wait until `future` is done, without retrieving its result or exception. Cancelling this does not cancel it."""
    if not future.done():
        await asyncio.wait([future])
