"""`run_loop`: runs a background loop, such as `Queue.consume`, with a blocking handler."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import queue
import threading
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeAlias

from .._background._databases import clean_up
from .._background._supervisor import Handler, refuse_unrun
from .._errors import ConfigError, LockLostError, NodeClosedError, ReadTimeoutError
from .._runtime._pacing import acted_for
from ._wrapping import Proxy

__all__ = ["run_loop"]

_Outcome: TypeAlias = "asyncio.Future[BaseException | None]"


def run_loop(
    proxy: Proxy,
    handler: Callable[[Any], object],
    start: Callable[[Any, Callable[[Any], Awaitable[None]]], Awaitable[None]],
) -> None:
    """Block until the loop has ended. `start` gets the target of `proxy`, and an asynchronous form of `handler`."""
    Handler(handler, "one argument", None)
    if inspect.iscoroutinefunction(handler):
        raise ConfigError("aioraft.sync runs a plain function: define it without `async` and `await`")
    thread, threads = proxy._per_process.runner().thread, _Threads(proxy, handler)
    was_closed = thread.is_over

    async def run(target: Any) -> None:
        try:
            await start(target, threads)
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

    runs_on_thread = True

    def __init__(self, proxy: Proxy, handler: Callable[[Any], object]) -> None:
        self._proxy = proxy
        self._handler = handler
        self._context = contextvars.copy_context()
        self._loop_thread = proxy._per_process.runner().thread
        self._calls: queue.SimpleQueue[tuple[Any, _Outcome, Collection[object]] | None] = queue.SimpleQueue()
        self._idle = 0

    async def __call__(self, argument: Any) -> None:
        """A thread cannot be cancelled. So a cancellation shows as `argument.lost`, and the lock or lease is kept until
        the handler has returned. If it has not looked at `lost`, it has finished its work.
        """
        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._work, name="aioraft-handler", daemon=True).start()
        outcome: _Outcome = asyncio.get_running_loop().create_future()
        self._calls.put((self._proxy._wrap_result(argument), outcome, acted_for()))
        claim = getattr(argument, "_claim", None)
        cancelled: asyncio.CancelledError | None = None
        while not outcome.done():
            try:
                await asyncio.wait([outcome])
            except asyncio.CancelledError as error:
                if self._loop_thread.is_over:
                    raise
                cancelled = error
                if claim is not None:
                    claim.is_wanted_back = True
        self._idle += 1
        failure = outcome.result()
        if claim is not None:
            if claim.has_asked_to_end and isinstance(failure, LockLostError | None):
                failure = cancelled
            claim.is_wanted_back = claim.has_asked_to_end = False
        if failure is not None:
            raise failure

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            argument, outcome, tasks = call
            with self._loop_thread.waiting_for(threading.get_ident(), tasks):
                failure = self._run_handler(argument)
            self._loop_thread.post(outcome.set_result, failure)
        self._calls.put(None)  # for the next thread

    def _run_handler(self, argument: Any) -> BaseException | None:
        try:
            with clean_up():
                refuse_unrun(self._context.copy().run(self._handler, argument))
        except (Exception, asyncio.CancelledError) as error:
            return error
        except BaseException as error:  # a KeyboardInterrupt would end the event loop
            failure = RuntimeError(f"the handler has raised {type(error).__name__}, which cannot end the process")
            failure.__cause__ = error
            return failure
        return None

    def close(self) -> None:
        self._calls.put(None)
