"""Helpers for sharing an event loop: `paced_call` pauses calls that keep failing, `JobQueue` spreads many jobs over
turns of the loop, `Body` cancels the body of an `async with`, and `Deadline` is a timeout that several calls share.

Programs often retry at once, whatever the error: `while True: try: ... except Exception: pass`. A stopped node refuses
calls without waiting, so such a loop would never return control to the event loop. Therefore, once the calls of a task
have failed several times within one *turn* (one iteration of the event loop), each further call pauses before it raises
(`paced_call` and similar functions).
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import itertools
import logging
import sys
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, Final, ParamSpec, TypeVar, cast
from weakref import WeakKeyDictionary

from ._process import runtime

UNREACHABLE_INDEX: Final = 2**64 - 1
"""An index that no log reaches. So a wait for it ends only when the node ends, with the node's error."""

_log: Final = logging.getLogger("aioraft.locks")


_acting: ContextVar[tuple[object, Collection[object]]] = ContextVar("aioraft: acting for", default=(None, ()))


def act_for(tasks: Collection[object], loop: asyncio.AbstractEventLoop | None = None) -> None:
    """Let the current task stand for `tasks`, which hold locks on its behalf. If it closes their node, that must not
    wait for them.
    """
    _acting.set((weakref.ref(cast("object", asyncio.current_task(loop))), tasks))


def acted_for() -> Collection[object]:
    """Return the current task, and those for which it stands."""
    current, (actor, tasks) = asyncio.current_task(), _acting.get()
    return (current, *tasks) if callable(actor) and actor() is current else (current,)


_bodies: ContextVar[tuple[weakref.ref[Body], ...]] = ContextVar("aioraft: bodies", default=())
"""Those in which this task runs, or was started."""

_GRACE_S: Final = 1.0
_TOO_LATE: Final = "the time to clean up is over"


def _running_bodies() -> list[Body]:
    return [body for it in _bodies.get() if (body := it()) is not None and not body.has_ended]


class Body:
    """The body of an `async with`. `cancel` interrupts it in the same way as `asyncio.timeout` does.

    The `async with` catches such a cancellation: see `leave`. A cancellation from elsewhere passes through.

    A call that fails in a `finally` replaces the cancellation by its error, which the body may catch and go on. Or it
    goes on cleaning up. So it has some time; then it is cancelled again, and calls raise that in place of their errors.
    """

    def __init__(
        self, what: str, own_grace_s: float | None = None, loop: asyncio.AbstractEventLoop | None = None
    ) -> None:
        """Begin in the current task. `what` names the body in errors: "a lock can only be entered inside a task".

        With `own_grace_s`, the bodies around it do not count: its supervisor passes their cancellations on.
        Giving the running `loop` saves a system call.
        """
        task = asyncio.current_task(loop)
        if task is None:
            raise RuntimeError(f"{what} can only be entered inside a task")
        self._what = what
        self.task: asyncio.Task[Any] = task
        self._cancelling = task.cancelling()
        self.is_cancelled = False
        """Whether `cancel` has cancelled the body. May be read from any thread."""
        self.has_ended = self._insists = False
        self._erring: tuple[asyncio.Task[Any], ...] = ()
        self._grace_s, outer = (_GRACE_S, _running_bodies()) if own_grace_s is None else (own_grace_s, [])
        _bodies.set((*map(weakref.ref, outer), weakref.ref(self)))

    @property
    def is_current_task(self) -> bool:
        return self.task in acted_for()

    def cancel(self, reason: str) -> None:
        """Cancel the body in the next turn of the event loop, unless it has ended by then. The body may call this."""
        # Not at once: a task that cancels itself is cancelled at its next await, which may come after the body.
        self.task.get_loop().call_soon(self._cancel, reason)

    def _cancel(self, reason: str) -> None:
        """Cancel the task. The event loop calls this while the body is suspended, so the body gets the cancellation."""
        if self.has_ended or self.is_cancelled:
            return
        if self.task.done():
            _log.error(
                "the body under %s keeps running, because another task has entered it, such as one of asyncio.gather "
                "or wait_for: enter it in the task that does the work",
                self._what,
            )
            return
        awaited = _awaited_in_wait_for(self.task)
        if awaited is not None and awaited.done():  # the task gets its result next
            return self.cancel(reason)
        self.is_cancelled = True
        self.task.cancel(reason)
        if awaited is not None:
            self.task.get_loop().call_soon(self._cancel_again, awaited, reason)

    def _cancel_again(self, awaited: asyncio.Future[Any], reason: str) -> None:
        """Called after the task has run: cancel it again if `wait_for` has lost the cancellation."""
        if awaited.done() and not awaited.cancelled() and not self.has_ended:
            self.is_cancelled = False
            self.task.uncancel()
            self._cancel(reason)

    def keep_cancelled(self, task: asyncio.Task[Any]) -> None:
        """A call is about to raise in a cancelled task: that of the body, or one that the body has started."""
        if self._insists:
            raise asyncio.CancelledError(_TOO_LATE)
        if self.is_cancelled and task not in self._erring and task.get_loop() is self.task.get_loop():
            self._erring += (task,)
            task.get_loop().call_later(self._grace_s, self.insist)

    def insist(self) -> None:
        """A task group would not pass a second cancellation on, so the tasks that have had errors get their own."""
        self._insists = True
        for task in () if self.has_ended else dict.fromkeys((*self._erring, self.task)):
            if task.cancel(_TOO_LATE) and task.cancelling() > 1:
                task.uncancel()  # it is the same cancellation, which `leave` catches

    def leave(self, kind: type[BaseException] | None) -> bool:
        """Mark the body as ended; return whether the cancellation by `cancel`, and no other one, has ended it."""
        self.has_ended = True
        if not self.is_cancelled:
            return False
        is_only_ours = self.task.uncancel() <= self._cancelling
        return is_only_ours and kind is not None and issubclass(kind, asyncio.CancelledError)


def _awaited_in_wait_for(task: asyncio.Task[Any]) -> asyncio.Future[Any] | None:
    """Return the future for which a task waits in `asyncio.wait_for`, if that can lose the task's cancellation.

    In Python 3.11, `wait_for` returns the result and drops the cancellation if the future is done when the task runs.
    Then work under a lost lock would go on. A `wait_for` inside an async generator cannot be found.
    """
    if sys.version_info >= (3, 12):
        return None
    coroutine: Any = task.get_coro()
    while inspect.iscoroutine(coroutine):
        if coroutine.cr_code is asyncio.wait_for.__code__ and coroutine.cr_frame is not None:
            awaited = coroutine.cr_frame.f_locals["fut"]
            if asyncio.isfuture(awaited):  # without a timeout, `wait_for` does not wrap a coroutine in a task
                return awaited
        coroutine = coroutine.cr_await
    return None


P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., object])
A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])

# The pause before an error. With it, a loop that retries for ever uses only a few percent of a processor.
_PAUSE_S: Final = 0.001

# A task whose calls fail more often than this within one turn of the event loop is assumed to retry for ever.
_FAILURES_PER_TURN_MAX: Final = 10
# Calls that are not coroutines cannot pause. After this many failures within one turn, such a call returns an iterator
# or a coroutine that pauses and then raises.
_SYNC_FAILURES_PER_TURN_MAX: Final = 100


async def pause_after_failures() -> None:
    """Pause before a call raises, if calls of this task have failed too often within this turn of the event loop.

    A single error is raised without a pause, and so is one that comes after the task has waited. A pause would delay
    the calls that are pending when a node closes, and they must fail before its `aclose` returns.

    Every call's error passes here, so this also keeps it from ending a cancellation: see `Body`.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling() and not isinstance(sys.exception(), StopAsyncIteration):
        for body in _running_bodies():
            body.keep_cancelled(task)
    if _count_failure() > _FAILURES_PER_TURN_MAX:
        await asyncio.sleep(_PAUSE_S)


async def _raise_after_pause(error: Exception) -> Any:
    await asyncio.sleep(_PAUSE_S)
    raise error


def raise_paced(error: Exception) -> Coroutine[Any, Any, Any]:
    """Raise `error`, in a call that otherwise returns a coroutine.

    After too many failures within one turn of the event loop, return a coroutine that pauses and then raises it.
    """
    if _count_failure() <= _SYNC_FAILURES_PER_TURN_MAX:
        raise error
    return _raise_after_pause(error)


def paced_call(call: A) -> A:
    """Return `call` with a pause before it raises, if calls fail too often. StopAsyncIteration counts as a failure."""

    @functools.wraps(call)
    async def paced(*args: Any, **kwargs: Any) -> Any:
        try:
            return await call(*args, **kwargs)
        except Exception:
            await pause_after_failures()
            raise

    return cast(A, paces_itself(paced))


def paces_itself(call: F) -> F:
    """Mark a method that pauses by itself: `paced_calls` does not wrap it, which saves a coroutine at each call."""
    call.__dict__["is_paced"] = True
    return call


def paced_calls(cls: C) -> C:
    """Decorate a class: apply `paced_call` to all its public coroutine methods."""
    for name, call in list(vars(cls).items()):
        is_public = not name.startswith("_") or name in ("__aenter__", "__anext__")
        if is_public and inspect.iscoroutinefunction(call) and not hasattr(call, "is_paced"):
            setattr(cls, name, paced_call(call))
    return cls


# For each event loop: the last task whose call failed in this turn, and how many of its calls have.
_failures: WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[object, int]] = WeakKeyDictionary()


def paced_iterator(make: Callable[P, R]) -> Callable[P, R]:
    """Decorate `make`, a method that returns an iterator or raises, so that retrying it cannot block the event loop.

    After too many failures within one turn of the loop, the method does not raise. It returns an iterator that pauses
    and raises at its first step.
    """

    @functools.wraps(make)
    def paced(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return make(*args, **kwargs)
        except Exception as error:
            if _count_failure() <= _SYNC_FAILURES_PER_TURN_MAX:
                raise
            return cast(R, _FailingIterator(error))

    return paced


def _count_failure() -> int:
    """Count a failed call of the current task, and return how many there were in this turn of the event loop."""
    try:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
    except RuntimeError:
        return 0
    if task is None:
        # A state machine's `apply` runs outside of any task, and its failed calls are not counted. The exceptions that
        # it gets must not depend on how many entries share a turn, because that differs between nodes.
        return 0
    last = _failures.get(loop)
    if last is None:
        loop.call_soon(_failures.pop, loop, None)
    count = last[1] + 1 if last is not None and last[0] is task else 1
    _failures[loop] = (task, count)
    return count


class _FailingIterator(AsyncIterator[Any]):
    def __init__(self, error: Exception) -> None:
        self._error = error

    def __aiter__(self) -> _FailingIterator:
        return self

    async def __anext__(self) -> Any:
        return await _raise_after_pause(self._error)


# The minimum number of jobs in each turn of the event loop.
_JOBS_PER_TURN_MIN: Final = 32
# How long the jobs of one turn may take, together with the tasks that they wake, which run in the next turn.
_TURN_BUDGET_S: Final = 0.002


class JobQueue:
    """Runs many small jobs on an event loop, a few in each turn, so that other tasks run in between."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[Iterator[Callable[[], object]]] = deque()
        self._is_running = False
        self._jobs_per_turn = _JOBS_PER_TURN_MIN
        self._worked_s = self._turn_started_at_s = 0.0  # in processor time of this thread

    def add(self, jobs: Iterable[Callable[[], object]]) -> None:
        """Run `jobs` in order, the first ones at once unless earlier jobs wait. Reads the iterator as they run."""
        is_idle = not self._waiting
        self._waiting.append(iter(jobs))
        if is_idle and not self._is_running:
            self._jobs_per_turn = _JOBS_PER_TURN_MIN
            self._run()

    def _run(self) -> None:
        self._is_running = True
        began_s = runtime.work_time()
        # In the next turn, the tasks that the jobs have woken run between `_record_turn_start` and `_run_next_slice`.
        self._loop.call_soon(self._record_turn_start)
        try:
            remaining = self._jobs_per_turn
            while self._waiting and remaining:
                for job in itertools.islice(self._waiting[0], remaining):
                    remaining -= 1
                    job()
                if remaining:
                    self._waiting.popleft()
        finally:
            self._is_running = False
            self._worked_s = runtime.work_time() - began_s
            if self._waiting:
                self._loop.call_soon(self._run_next_slice)

    def _record_turn_start(self) -> None:
        self._turn_started_at_s = runtime.work_time()

    def _run_next_slice(self) -> None:
        took_s = self._worked_s + runtime.work_time() - self._turn_started_at_s
        is_short = took_s < _TURN_BUDGET_S
        self._jobs_per_turn = 2 * self._jobs_per_turn if is_short else max(_JOBS_PER_TURN_MIN, self._jobs_per_turn // 2)
        self._run()


class Deadline:
    """A timeout that several calls share, in seconds."""

    __slots__ = ("_began", "loop", "timeout")

    def __init__(self, timeout: float | None, began: float | None = None) -> None:
        """`began` is a time of the event loop; None means now."""
        self.timeout = timeout
        self.loop = asyncio.get_running_loop()  # in Python 3.11, finding the loop takes a system call
        self._began = self.loop.time() if began is None else began

    def seconds(self) -> float | None:
        """Return how many seconds are left; None without a limit."""
        if self.timeout is None:
            return None
        left_s = self.timeout - (self.loop.time() - self._began)
        return left_s if left_s > 0.0 else 0.0


def failure_of(done: asyncio.Future[Any]) -> BaseException | None:
    """Return the exception of a future; None if it was cancelled. asyncio then no longer logs it as never retrieved."""
    return None if done.cancelled() else done.exception()


def has_succeeded(done: asyncio.Future[Any]) -> bool:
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
