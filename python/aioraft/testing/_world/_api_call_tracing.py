"""`Calls`: intercepts the application's calls, to add them to the trace and to inject faults.

It wraps methods only while a world runs, so that a real call pays nothing for this.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
import weakref
from collections.abc import Awaitable, Callable, Generator
from types import FrameType
from typing import Any, Final, TypeAlias

from ..._binding._background._supervisor import HandlerCall
from ..._binding._config import Timeout, resolve_timeout
from ..._binding._errors import OutcomeUnknownError
from ..._binding._log._claims import Claim
from ..._binding._log._log import Log
from ..._binding._log._proposal import PlainCommand, Request
from ..._binding._wire._entries import Data
from ...objects._log._backend import Call
from ...objects._log._object_log import MovingObjectLog, ObjectLog
from ...objects._queues._consumer import Consumer
from ...objects._queues._running_job import HeldJob
from ._call_faults import CallFaults, TracedCall
from ._call_sites import CallSite, call_site_of_function, call_site_of_stack, is_called_by_application
from ._loop import Loop
from ._machines import RunContext
from ._os_patches import on_this_thread

_Method: TypeAlias = Callable[..., Awaitable[Any]]

_LOG_FILE: Final = Log.send.__code__.co_filename


class Calls:
    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._scheduler = context.scheduler
        self.faults = CallFaults(context.scheduler)
        self._origins = weakref.WeakKeyDictionary[asyncio.Task[Any], CallSite]()
        """Where the application has started each task.

        The task of `gather(node.transact(...))` has no other call site.
        """

    @contextlib.contextmanager
    def watched(self) -> Generator[None]:
        wrappers: list[tuple[type, str, Callable[..., object]]] = [
            (Log, "send", self._send),
            (Log, "propose", self._propose),
            (Log, "propose_many", self._propose_many),
            (ObjectLog, "query", self._query),
            (MovingObjectLog, "query", self._query),
            (Log, "claim", self._claim),
            (Consumer, "_handle", self._take_job),
            (HandlerCall, "_guard", self._handle),
            (Loop, "create_task", self._create_task),
        ]
        with contextlib.ExitStack() as stack:
            for owner, name, wrapper in wrappers:
                stack.enter_context(on_this_thread(owner, name, functools.partial(wrapper, getattr(owner, name))))
            yield

    def _identify_call(self, what: str, caller: FrameType) -> TracedCall | None:
        """Return who makes the current call, and where.

        Return None for a call of the test or of aioraft, and for one that a `Log` passes on to itself.
        """
        process = self._context.processes.get(self._scheduler.current.pid)
        task = asyncio.current_task(self._scheduler.current)
        if process is None or caller.f_code.co_filename == _LOG_FILE:
            return None
        call_site = call_site_of_stack(caller) or (task and self._origins.get(task))
        return TracedCall(process, what, call_site) if call_site else None

    async def _run_traced(self, traced: TracedCall | None, call: _Method) -> Any:
        if traced is None or self._context.is_work_over:  # calls of `check` would displace the workload's
            return await call()
        self._scheduler.trace.add_call(self._scheduler.now_ns, f"{traced.process} calls {traced}")
        try:
            return await call()
        except Exception as error:
            self._scheduler.trace.add_call(
                self._scheduler.now_ns, f"{traced.process} gets {type(error).__name__} from {traced}"
            )
            raise

    def _write(self, traced: TracedCall | None, send: _Method, log: Log, timeout: Timeout) -> Awaitable[Any]:
        if traced is None:
            return send()
        return self._run_traced(
            traced, lambda: self.faults.write(traced, send, resolve_timeout(timeout, log.config.propose_timeout))
        )

    # The wrappers. They look at the stack at once, because another task may await their result.

    def _send(self, real: _Method, log: Log, request: Request, timeout: Timeout, *rest: object) -> Awaitable[Any]:
        traced = self._identify_call(_name_of(request), _caller())
        return self._write(traced, lambda: real(log, request, timeout, *rest), log, timeout)

    def _propose(self, real: _Method, log: Log, data: Data, timeout: Timeout, *rest: object) -> Awaitable[Any]:
        return self._write(
            self._identify_call("propose", _caller()), lambda: real(log, data, timeout, *rest), log, timeout
        )

    def _propose_many(
        self, real: _Method, log: Log, items: list[Data], seconds: float | None, *rest: object
    ) -> Awaitable[Any]:
        traced = self._identify_call("propose_many", _caller())

        async def propose() -> Any:
            try:
                return await self._write(traced, lambda: real(log, items, seconds, *rest), log, seconds)
            except OutcomeUnknownError as error:  # each item has its own outcome
                return [error] * len(items)

        return propose()

    def _query(self, real: _Method, log: ObjectLog, call: Call, *rest: object) -> Awaitable[Any]:
        traced = None if call[1].startswith("_") else self._identify_call(_name_of(call), _caller())
        return self._run_traced(traced, lambda: real(log, call, *rest))

    def _claim(self, real: _Method, *arguments: object) -> Awaitable[Claim]:
        async def acquire() -> Claim:
            claim: Claim = await real(*arguments)
            self.faults.record_claim(claim)
            return claim

        return self._run_traced(
            self._identify_call("for a lock", _caller()), acquire
        )  # its name may have a value in it

    def _take_job(self, real: _Method, consumer: Consumer, worker: object, job: HeldJob) -> Awaitable[Any]:
        self.faults.record_job(job, consumer.job_fetcher.lease_s)
        return real(consumer, worker, job)

    async def _handle(self, real: _Method, call: HandlerCall, *rest: object) -> object:
        process = self._context.processes.get(self._scheduler.current.pid)
        task = asyncio.current_task(self._scheduler.current)
        if process is None or task is None:
            return await real(call, *rest)
        call_site = self._origins[task] = call_site_of_function(call._handler.function)
        traced = TracedCall(process, "the handler", call_site)
        error = await self._run_traced(traced, lambda: real(call, *rest))
        if error is None:
            await self.faults.after_handler(traced)
        return error

    def _create_task(self, real: Callable[..., asyncio.Task[Any]], *arguments: object, **options: object) -> object:
        task = real(*arguments, **options)
        if is_called_by_application(caller := _caller()):
            self._origins[task] = call_site_of_stack(caller)
        return task


def _caller() -> FrameType:
    """Return the frame beyond the wrapper, and beyond that of `on_this_thread`."""
    return sys._getframe(3)


def _name_of(request: Request) -> str:
    if isinstance(request, PlainCommand):
        return "propose"
    return f"{type(request[0]).__name__}.{request[1]}" if isinstance(request, tuple) else request.what
