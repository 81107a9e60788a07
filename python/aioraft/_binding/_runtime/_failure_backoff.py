"""Backoff for calls that keep failing, so that a retry loop cannot block the event loop.

Programs often retry at once, whatever the error: `while True: try: ... except Exception: pass`. A stopped node refuses
calls without waiting, so such a loop would never return control to the event loop. Therefore, once the calls of a task
have failed several times within one *turn* (one iteration of the event loop), each further call pauses before it raises
(`with_failure_backoff` and similar functions).
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final, NoReturn, ParamSpec, TypeVar, cast
from weakref import WeakKeyDictionary

from ._cancel_scope import running_scopes

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., object])
A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])

# The pause before an error. With it, a loop that retries for ever uses only a few percent of a processor.
_BACKOFF_S: Final = 0.001

# A task whose calls fail more often than this within one turn of the event loop is assumed to retry for ever.
_FAILURES_PER_TURN_MAX: Final = 10
# Calls that are not coroutines cannot pause. After this many failures within one turn, such a call returns an iterator
# or a coroutine that pauses and then raises.
_SYNC_FAILURES_PER_TURN_MAX: Final = 100


async def back_off_after_failures() -> None:
    """Pause before a call raises, if calls of this task have failed too often within this turn of the event loop.

    A single error is raised without a pause, and so is one that comes after the task has waited. A pause would delay
    the calls that are pending when a node closes, and they must fail before its `aclose` returns.

    Every call's error passes here, so this also keeps it from ending a cancellation: see `CancelScope`.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling() and not isinstance(sys.exception(), StopAsyncIteration):
        # A scope is the body of a lock or an election, which is cancelled when that is lost. If the body catches this
        # call's error, it could run on without the lock, so the scope cancels it again after a grace period.
        for scope in running_scopes():
            scope.keep_cancelled(task)
    if _count_failure() > _FAILURES_PER_TURN_MAX:
        await asyncio.sleep(_BACKOFF_S)


async def _sleep_and_raise(error: Exception) -> NoReturn:
    """Let the event loop run for a moment, and then raise `error`."""
    await asyncio.sleep(_BACKOFF_S)
    raise error


def raise_after_backoff(error: Exception) -> Coroutine[Any, Any, Any]:
    """Raise `error`, in a call that otherwise returns a coroutine.

    After too many failures within one turn of the event loop, return a coroutine that pauses and then raises it.
    """
    if _count_failure() <= _SYNC_FAILURES_PER_TURN_MAX:
        raise error
    return _sleep_and_raise(error)


def with_failure_backoff(call: A) -> A:
    """Wrap a coroutine function so that it backs off before it raises, if calls fail too often.

    StopAsyncIteration counts as a failure.
    """

    @functools.wraps(call)
    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        """Await the call, and back off if necessary before passing its exception on."""
        try:
            return await call(*args, **kwargs)
        except Exception:
            await back_off_after_failures()
            raise

    return cast(A, has_own_backoff(wrapper))


def has_own_backoff(call: F) -> F:
    """Mark a method that calls `back_off_after_failures` itself.

    `methods_with_failure_backoff` does not wrap it, which saves a coroutine at each call.
    """
    call.__dict__["is_paced"] = True
    return call


def methods_with_failure_backoff(cls: C) -> C:
    """Decorate a class: apply `with_failure_backoff` to all its public coroutine methods."""
    for name, call in list(vars(cls).items()):
        is_public = not name.startswith("_") or name in ("__aenter__", "__anext__")
        if is_public and inspect.iscoroutinefunction(call) and not hasattr(call, "is_paced"):
            setattr(cls, name, with_failure_backoff(call))
    return cls


# For each event loop: the last task whose call failed in this turn, and how many of its calls have.
_failures: WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[object, int]] = WeakKeyDictionary()


def iterator_with_failure_backoff(make: Callable[P, R]) -> Callable[P, R]:
    """Decorate `make`, a method that returns an iterator or raises, so that retrying it cannot block the event loop.

    After too many failures within one turn of the loop, the method does not raise. It returns an iterator that pauses
    and raises at its first step.
    """

    @functools.wraps(make)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
        """Call `make`. After too many failures, return an iterator that raises the error later."""
        try:
            return make(*args, **kwargs)
        except Exception as error:
            if _count_failure() <= _SYNC_FAILURES_PER_TURN_MAX:
                raise
            return cast(R, _FailingIterator(error))

    return wrapper


def _count_failure() -> int:
    """Count a failed call of the current task, and return how many there were in this turn of the event loop."""
    try:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
    except RuntimeError:
        return 0
    if task is None:
        # A state machine's `apply` runs outside of any task, and its failed calls are not counted. The exceptions that
        # it gets must not depend on how many entries share a turn, because that differs between nodes.
        return 0
    last_task, last_count = _failures.get(loop, (None, 0))
    if last_task is None:  # the first failure of this turn
        loop.call_soon(_failures.pop, loop, None)
    count = last_count + 1 if last_task is task else 1
    _failures[loop] = (task, count)
    return count


class _FailingIterator(AsyncIterator[Any]):
    """An asynchronous iterator that backs off and raises the given error at each step."""

    def __init__(self, error: Exception) -> None:
        self._error = error

    def __aiter__(self) -> _FailingIterator:
        return self

    async def __anext__(self) -> Any:
        return await _sleep_and_raise(self._error)
