"""`HandlerCall`: the one way in which a loop runs the application's handler (rule L7).

The handler gets a task and a context of its own, so nothing that it does to them reaches its loop. The loop's task
keeps the lock or lease until the handler has ended, and passes its own cancellations on.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import inspect
import logging
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, cast

from .._config import Duration, as_seconds
from .._errors import ConfigError, describe_type, is_fence_refusal, safe_repr
from .._hook_detection import takes_arguments
from .._runtime import runtime
from .._runtime._cancel_scope import CancelScope, act_for
from .._runtime._coalesced_timeouts import Timeouts
from .._runtime._tasks import start_task
from .._runtime._tracing import Delivery, tracing
from ._django_connections import has_databases, own_connections

_GRACE_S: Final = 1.0
"""The time from the first cancellation of a handler whose lease is lost to the second. Meanwhile it may run beside its
successor.
"""

_CLEAN_GRACE_S: Final = 5.0
"""The time between those cancellations while this process still has the lock or lease."""

_REPEAT_S: Final = 0.1
"""The time between all further cancellations."""

_log: Final = logging.getLogger("aioraft.tasks")


class HandlerError(ConfigError):
    """No call of this handler can do its work. That ends its loop, and uses up no attempt."""


def refuse_unrun(result: object) -> None:
    """Raise `HandlerError` if a handler has returned work instead of doing it."""
    if inspect.iscoroutine(result):
        result.close()
        raise HandlerError("aioraft.sync requires a synchronous function: define it without `async` and `await`")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise HandlerError("the handler returned a generator, whose body does not run: define it without `yield`")


def warn_if_sigterm_kills(remedy: str, thread: int | None = None) -> None:
    """Warn if SIGTERM would kill this process in the middle of a handler. `remedy` names the call that prevents that.

    This applies only if `thread`, by default the current one, is the main thread. Others may run in a server that
    handles signals where Python cannot see it.
    """
    is_main = (thread or threading.get_ident()) == threading.main_thread().ident
    if (
        is_main
        and runtime.has_threads
        and sys.platform != "win32"
        and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    ):
        _log.warning(
            "SIGTERM would terminate this process in the middle of a handler, and its job would run again. To let it "
            "finish, call %s first",
            remedy,
        )


class Handler:
    """A function of the application, with its limits in seconds."""

    def __init__(
        self,
        function: Callable[[Any], object],
        takes: str,
        time_limit: Duration | None,
        hangs_after: float | None = None,
    ) -> None:
        """Check the function and its time limit. Raises `ConfigError`, whose message describes the argument as `takes`.

        Without a `time_limit`, a call is reported as hung, but not cancelled, once it has run for `hangs_after`.
        """
        if not takes_arguments(function, 1):
            raise ConfigError(f"handler = {describe_type(function)}: it must be a function that takes {takes}")
        time_limit = as_seconds(time_limit)
        if time_limit is not None and not (type(time_limit) in (int, float) and time_limit > 0):
            raise ConfigError(f"time_limit = {safe_repr(time_limit)}: it must be a number of seconds above 0, or None")
        self.function = function
        self.time_limit = time_limit
        self.hangs_after = time_limit or hangs_after
        self.is_on_thread = hasattr(function, "runs_on_thread")
        """Whether `aioraft.sync` runs the function in a thread, which a cancellation cannot interrupt."""


@dataclasses.dataclass
class HandlerCounts:
    """What the handlers of a node or client have done wrong."""

    failures: int = 0
    hangs: int = 0
    lost: dict[HandlerCall, str] = dataclasses.field(default_factory=dict["HandlerCall", str])
    """The calls that go on although their lock or lease has ended, with the names of their loops."""


class HandlerCall:
    """One call of a handler, in a task of its own. Enforces its time limit, and logs and counts its failures."""

    def __init__(
        self, counts: HandlerCounts, timeouts: Timeouts, what: str, handler: Handler, is_lost: Callable[[], bool]
    ) -> None:
        """`what` names the loop in logs. `is_lost` says whether another process may have the work by now."""
        self._counts = counts
        self._what = what
        self._handler = handler
        self._is_lost = is_lost
        self._timeouts = timeouts
        self._loop = timeouts.loop
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._body: CancelScope | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._stopped_at: float | None = None
        """The loop time at which the handler was first told to stop; None until then."""
        self._repeats = 0
        """How often `_insist` has cancelled the handler again."""
        # These say whether the call was counted as hung, has reached its `time_limit`, and was stopped by `interrupt`.
        self._hangs = self._is_late = self._is_interrupted = False
        self.error: BaseException | None = None
        """What the handler has raised."""
        self.result: object = None
        self.delivery: Delivery | None = None
        """The job, for its span."""

    async def run(self, argument: object) -> bool:
        """Call the handler with `argument`, wait until it has ended, and return whether it returned normally.

        A failure is logged and counted. If this call is cancelled, so is the handler. Should that return all the same,
        its work counts as done.
        """
        guarded = self._guard(argument, asyncio.current_task(self._loop))
        task = start_task(guarded, loop=self._loop, name=f"handler of {self._what}")
        task.add_done_callback(self._on_end)
        if self._handler.hangs_after is not None:
            self._timeouts.start(self._handler.hangs_after, self._on_overdue)
        cancelled: asyncio.CancelledError | None = None
        try:
            while not task.done():
                try:
                    # The task may outlast `_guard`, if a task factory has wrapped that.
                    await (asyncio.wait([task]) if self._ended.done() else self._ended)
                except asyncio.CancelledError as error:
                    cancelled = error
                    # One without a reason is not aioraft's. An ending event loop cancels the handler itself.
                    self._stop(str(error), is_cancelled=not error.args and task.cancelling() > 0)
        finally:
            self._timeouts.cancel(self._on_overdue)
            if self._timer is not None:
                self._timer.cancel()
            self._counts.lost.pop(self, None)
        self.error = asyncio.CancelledError() if task.cancelled() or task.exception() else task.result()
        return self.error is None or self._fail(self.error, cancelled)

    def interrupt(self, reason: str) -> None:
        """Cancel the handler, but not `run`. That is no failure."""
        self._is_interrupted = True
        self._stop(reason)

    async def _guard(self, argument: object, supervisor: asyncio.Task[Any] | None) -> BaseException | None:
        """The handler's task: call the handler, and return what it has raised, or None. `supervisor` is the loop's
        task.

        Exceptions are returned because a SystemExit that left this task would end the event loop.
        """
        if self._stopped_at is not None:
            return asyncio.CancelledError()
        # If the handler closes its own node, the close must not wait for the loop's task, which waits for the handler.
        act_for([supervisor], self._loop)
        self._body = CancelScope("a handler", _CLEAN_GRACE_S, self._loop)
        try:
            span = tracing.tracer.handler(self._what, self.delivery, is_endless=self._handler.hangs_after is None)
            # Under Django, each call gets database connections of its own, as a request does.
            with span, own_connections() if has_databases() else contextlib.nullcontext():
                result = self._handler.function(argument)
                if inspect.isawaitable(result):
                    result = await result
                while inspect.iscoroutine(result):  # an `await` is missing after `return`
                    result = await result
            if result is not None:
                refuse_unrun(result)
            self.result = result
        except BaseException as error:
            if _ends_the_process(error):
                raise
            # No caller gets this exception, so a simulation learns of it through this hook, and can fail its test.
            runtime.note_failure(f"the handler of {self._what}", error)
            return error
        finally:
            self._body.leave(None)
        self._body.task.remove_done_callback(self._on_end)  # it would take another turn of the event loop
        self._on_end()
        return None

    def _on_end(self, _: object = None) -> None:
        """Wake `run`, because the handler has ended. Also serves as the done callback of its task."""
        if not self._ended.done():
            self._ended.set_result(None)

    def _fail(self, error: BaseException, cancelled: asyncio.CancelledError | None) -> bool:
        """Log and count the handler's `error`, unless it is a cancellation that we caused, or a write that was refused
        because the work is lost. Return False, for `run`.

        A `HandlerError` is raised instead, to end the loop. `cancelled`, a cancellation of `run` itself, is raised
        last.
        """
        if isinstance(error, HandlerError):
            raise error
        was_stopped = isinstance(error, asyncio.CancelledError) and (cancelled or self._is_interrupted)
        if not was_stopped and not (is_fence_refusal(error) and self._is_lost()):
            self._counts.failures += 1
            self._report(logging.ERROR, "has failed", error)
        if cancelled is not None:
            raise cancelled
        return False

    def _on_overdue(self) -> None:
        """Report a handler that has run for `hangs_after`, and cancel it if that is its `time_limit`."""
        if self._handler.time_limit is None:
            self._count_hang(f"has run for {self._handler.hangs_after:g} s: if it may hang, give it a time_limit")
        else:
            self._is_late = True
            self._count_hang(f"has reached its time_limit of {self._handler.time_limit:g} s, and is cancelled")
            self._stop("the handler has reached its time_limit")

    def _stop(self, reason: str, *, is_cancelled: bool = False) -> None:
        """Cancel the handler, once, and schedule `_insist` in case it does not exit. If it has not begun, it never
        will.

        `is_cancelled` says that something else has already cancelled its task.
        """
        if self._stopped_at is None:
            self._stopped_at = self._loop.time()
            self._timeouts.cancel(self._on_overdue)
            if self._body is not None:
                if not is_cancelled:
                    self._body.cancel(reason)
                self._timer = self._loop.call_later(_GRACE_S, self._insist, self._body, self._stopped_at)

    def _insist(self, body: CancelScope, stopped_at: float) -> None:
        """Keep cancelling a handler that has not exited after its grace period, and report it if it outlives its lease.

        It may have caught its cancellation, or an error may have replaced it.
        """
        if body.task.done():
            return
        self._timer = self._loop.call_later(_REPEAT_S, self._insist, body, stopped_at)
        is_lost = self._is_lost()
        if not (is_lost or self._is_late) and self._loop.time() < stopped_at + _CLEAN_GRACE_S:
            return
        if not self._repeats:
            self._count_hang("did not exit after its cancellation, and is cancelled again")
        elif is_lost and self not in self._counts.lost:
            self._counts.lost[self] = self._what
            self._report(
                logging.ERROR,
                "is still running, and another process may have taken over its work: restart this process",
            )
        self._repeats += 1
        body.insist()

    def _count_hang(self, problem: str) -> None:
        """Log `problem` as a warning, and count this call as hung, unless it was counted before."""
        self._counts.hangs += not self._hangs
        self._hangs = True
        self._report(logging.WARNING, problem)

    def _report(self, level: int, problem: str, error: BaseException | None = None) -> None:
        """Log `problem` as a sentence about this loop's handler, with the traceback of `error` if there is one."""
        fields = {"aioraft": {"task": self._what}}
        _log.log(level, "the handler of %s %s", self._what, problem, exc_info=error, extra=fields)


def _ends_the_process(error: BaseException) -> bool:
    """Return whether `error` is meant to end the process, and so must propagate instead of counting as a failure.

    That holds for KeyboardInterrupt and GeneratorExit. It holds for a SystemExit only if a signal handler raised it,
    which happens in whatever code is running.
    """
    if not isinstance(error, SystemExit):
        return isinstance(error, KeyboardInterrupt | GeneratorExit)
    installed = [signal.getsignal(number) for number in signal.valid_signals()]
    codes = {getattr(getattr(handler, "func", handler), "__code__", None) for handler in installed}
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    return any(frame.f_code in codes or _got_a_frame(frame) for frame in frames)


def _got_a_frame(call: FrameType) -> bool:
    """Whether a call has a frame among its arguments. That identifies a signal handler that has uninstalled itself."""
    names, rest_name, _, values = inspect.getargvalues(call)
    rest = values.get(rest_name or "")
    arguments = [*map(values.get, names), *(cast("tuple[object, ...]", rest) if type(rest) is tuple else ())]
    return any(isinstance(argument, FrameType) for argument in arguments)
