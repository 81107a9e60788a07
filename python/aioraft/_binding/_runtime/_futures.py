"""Helpers that inspect or await a future without leaving its exception unretrieved."""

from __future__ import annotations

import asyncio
from typing import Any


def failure_of(done: asyncio.Future[Any]) -> BaseException | None:
    """Return the exception of a future; None if it was cancelled. asyncio then no longer logs it as never retrieved."""
    return None if done.cancelled() else done.exception()


def has_succeeded(done: asyncio.Future[Any]) -> bool:
    """Whether a finished future has a result. This retrieves its exception, if it has one."""
    return not done.cancelled() and done.exception() is None


def ignore_failure(future: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging the exception of a future that may never be awaited."""
    future.add_done_callback(failure_of)


async def wait_uninterrupted(future: asyncio.Future[None]) -> None:
    """Wait until `future` is done, even if this task is cancelled meanwhile; then re-raise any cancellation."""
    cancelled: asyncio.CancelledError | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancelled = error
    failure_of(future)  # retrieved, so that asyncio does not report it
    if cancelled is not None:
        raise cancelled
