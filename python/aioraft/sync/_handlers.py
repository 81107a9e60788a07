"""`run_loop`: runs a background loop, such as `Queue.consume`, with a blocking handler."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import queue
import threading
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from .._errors import ConfigError, NodeClosedError, ReadTimeoutError
from .._loops import check_handler
from ._wrapping import Proxy

__all__ = ["run_loop"]

_Outcome: TypeAlias = "asyncio.Future[BaseException | None]"


def run_loop(
    proxy: Proxy,
    handler: Callable[[Any], object],
    start: Callable[[Any, Callable[[Any], Awaitable[None]]], Awaitable[None]],
) -> None:
    """Block until the loop has ended. `start` gets the target of `proxy`, and an asynchronous form of `handler`."""
    check_handler(handler, "one argument")
    if inspect.iscoroutinefunction(handler):
        raise ConfigError("aioraft.sync runs a plain function: define it without `async` and `await`")
    thread, threads = proxy._per_process.runner().thread, _Threads(proxy, handler)
    was_closed = thread.is_over

    async def run(target: Any) -> None:
        try:
            await start(target, threads.call)
        finally:
            threads.close()

    try:
        while True:
            with contextlib.suppress(ReadTimeoutError):  # the client has not connected yet, and has logged why
                proxy._run(run)
                return
    except NodeClosedError:
        if was_closed or not thread.is_over:  # otherwise only a handler has outlasted the closing
            raise


class _Threads:
    """Runs a handler on as many threads as there are calls at once. They are reused, because frameworks keep a database
    connection for each. Unlike those of an executor they are daemons, so an endless handler does not block the exit.
    """

    def __init__(self, proxy: Proxy, handler: Callable[[Any], object]) -> None:
        self._proxy = proxy
        self._handler = handler
        self._context = contextvars.copy_context()
        self._loop_thread = proxy._per_process.runner().thread
        self._calls: queue.SimpleQueue[tuple[Any, _Outcome] | None] = queue.SimpleQueue()
        self._idle = 0

    async def call(self, argument: Any) -> None:
        """A thread cannot be cancelled. So a cancellation shows as `argument.lost`, and takes effect when the handler
        has returned: its lock or lease must be kept until then.
        """
        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._work, name="aioraft-handler", daemon=True).start()
        outcome: _Outcome = asyncio.get_running_loop().create_future()
        self._calls.put((self._proxy._wrap_result(argument), outcome))
        cancelled: asyncio.CancelledError | None = None
        while not outcome.done():
            try:
                await asyncio.wait([outcome])
            except asyncio.CancelledError as error:
                if self._loop_thread.is_over:
                    raise
                cancelled = error
                if (claim := getattr(argument, "_claim", None)) is not None:
                    claim.is_idle = True  # not counted as a loss
                    claim.mark_lost()
        self._idle += 1
        if (failure := cancelled or outcome.result()) is not None:
            raise failure

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            self._loop_thread.post(call[1].set_result, self._run_handler(call[0]))
        self._calls.put(None)  # for the next thread

    def _run_handler(self, argument: Any) -> BaseException | None:
        try:
            self._context.copy().run(self._handler, argument)
        except (Exception, asyncio.CancelledError) as error:
            return error
        except BaseException as error:  # SystemExit would end the event loop
            failure = RuntimeError(f"the handler has raised {type(error).__name__}, which cannot end the process")
            failure.__cause__ = error
            return failure
        return None

    def close(self) -> None:
        self._calls.put(None)
