"""`run_loop`: runs a background loop, such as `Queue.consume`, with a blocking handler."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import queue
import threading
from collections.abc import Awaitable, Callable, Collection
from typing import Any, Final, TypeAlias, TypeVar, TypeVarTuple

from .._binding._background._django_connections import clean_up
from .._binding._background._supervisor import Handler, HandlerError, refuse_unrun, warn_if_sigterm_kills
from .._binding._errors import ConfigError, LockLostError, NodeClosedError, ReadTimeoutError
from .._binding._runtime._cancel_scope import acted_for
from .._binding._runtime._fenced_bodies import FENCED_BODIES
from .._binding._runtime._os_abstraction import start_when_possible
from .._binding._runtime._tracing import tracing
from .._binding._runtime._transaction_context import TRANSACTIONS
from .._binding._system.signals import block_sigterm
from .._core import is_sigterm_deferred
from ..objects._queues._running_job import HELD_JOB, HeldJob, held_job
from ..objects._transactions._handlers import HandlerArguments, begin_for_job, finish_in
from ._transaction import Transaction, transact
from ._wrapping import Proxy, Runner

_Outcome: TypeAlias = "asyncio.Future[tuple[object, BaseException | None]]"

_RUNNER: Final = contextvars.ContextVar[Runner]("aioraft: runner of a handler")

Args = TypeVarTuple("Args")
R = TypeVar("R")


def transactional(function: Callable[[Transaction, *Args], R], /) -> Callable[[*Args], R]:
    """Like `aioraft.transactional`, for a plain function."""

    def handler(*args: *Args) -> R:
        def work_and_finish(t: Transaction) -> R:
            job.has_asked_to_end = False
            try:
                refuse_unrun(result := arguments.call(t))
                if job.has_asked_to_end:  # it may have left out some of its writes
                    raise asyncio.CancelledError
            finally:
                job.has_asked_to_end |= had_asked
            t._wait(finish_in, t._attempt, job, result)
            return result

        job = held_job("a transactional function")
        had_asked = job.has_asked_to_end
        if (runner := _RUNNER.get(None)) is None:
            raise HandlerError("aioraft.sync.transactional needs a queue of aioraft.sync: see aioraft.transactional")
        arguments = HandlerArguments(job, function, args)
        result: R = transact(runner, runner.thread.call(begin_for_job, job, function, len(args)), work_and_finish, ())
        job.is_finished = True
        return result

    return handler


def run_loop(
    proxy: Proxy,
    handler: Callable[[Any], object],
    start: Callable[[Any, Callable[[Any], Awaitable[object]]], Awaitable[None]],
) -> None:
    """Block until the loop has ended. `start` gets the target of `proxy`, and an asynchronous form of `handler`."""
    Handler(handler, "one argument", None)
    if inspect.iscoroutinefunction(handler):
        raise ConfigError("aioraft.sync requires a synchronous function: define it without `async` and `await`")
    runner = proxy._per_process.runner()
    thread = runner.thread
    threads = _HandlerThreads(proxy, runner, handler)
    was_closed = thread.is_over
    caller = threading.get_ident()

    async def run(target: Any) -> None:
        if not is_sigterm_deferred():
            warn_if_sigterm_kills("signal.signal(signal.SIGTERM, signal.default_int_handler)", caller)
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


class _HandlerThreads:
    """Runs a handler on as many threads as there are calls at once. They are reused, because frameworks keep a database
    connection for each. Unlike those of an executor they are daemons, so an endless handler does not block the exit.
    """

    runs_on_thread = True

    def __init__(self, proxy: Proxy, runner: Runner, handler: Callable[[Any], object]) -> None:
        self._proxy = proxy
        self._handler = handler
        self._context = contextvars.copy_context()
        self._context.run(_RUNNER.set, runner)
        self._context.run(TRANSACTIONS.set, None)  # as in a `LoopTask`
        self._loop_thread = runner.thread
        self._calls: queue.SimpleQueue[tuple[Any, contextvars.Context, _Outcome, Collection[object]] | None] = (
            queue.SimpleQueue()
        )
        self._idle = 0

    async def __call__(self, argument: Any) -> object:
        """Run the handler on a thread, and return its result.

        A thread cannot be cancelled. So a cancellation shows as a flag, `lost` or `RunningJob.cancelled`, and the lock
        or lease is kept until the handler has returned. If it has not seen that flag, it has finished its work.
        """
        if self._idle:
            self._idle -= 1
        else:
            await start_when_possible("aioraft-handler", self._work, is_daemon=True)
        outcome: _Outcome = asyncio.get_running_loop().create_future()
        context = self._context.copy()
        context.run(HELD_JOB.set, job := HELD_JOB.get())
        context.run(FENCED_BODIES.set, FENCED_BODIES.get())
        context.run(tracing.tracer.carry())
        self._calls.put((self._proxy._wrap_result(argument), context, outcome, acted_for()))
        held = job if job is not None and job.item is argument else argument._claim
        cancelled: asyncio.CancelledError | None = None
        while not outcome.done():
            try:
                await asyncio.wait([outcome])
            except asyncio.CancelledError as error:
                if self._loop_thread.is_over:
                    raise
                cancelled = cancelled or error
                held.is_wanted_back = True
        self._idle += 1
        result, failure = outcome.result()
        has_stopped = held.has_asked_to_end and not (isinstance(held, HeldJob) and held.is_finished)
        if has_stopped and isinstance(failure, LockLostError | asyncio.CancelledError | None):
            failure = cancelled
        if held is not job:  # a timer's claim serves its next tick
            held.is_wanted_back = held.has_asked_to_end = False
        if failure is not None:
            raise failure
        return result

    def _work(self) -> None:
        block_sigterm(blocks=False)  # the programs that a handler starts would inherit the mask of the loop's thread
        while (call := self._calls.get()) is not None:
            argument, context, outcome, tasks = call
            with self._loop_thread.waiting_for(threading.get_ident(), tasks):
                ending = self._run_handler(argument, context)
            self._loop_thread.post(outcome.set_result, ending)
        self._calls.put(None)  # for the next thread

    def _run_handler(self, argument: Any, context: contextvars.Context) -> tuple[object, BaseException | None]:
        try:
            with clean_up():
                refuse_unrun(result := context.run(self._handler, argument))
        except (Exception, asyncio.CancelledError) as error:
            return None, error
        except BaseException as error:  # a KeyboardInterrupt would end the event loop
            failure = RuntimeError(f"the handler raised {type(error).__name__}, which cannot terminate the process")
            failure.__cause__ = error
            return None, failure
        return result, None

    def close(self) -> None:
        self._calls.put(None)
