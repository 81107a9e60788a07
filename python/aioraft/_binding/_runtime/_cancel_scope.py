"""`CancelScope`: cancels the body of an `async with` when the lock, election or leadership that protects it is lost."""

from __future__ import annotations

import asyncio
import inspect
import logging
import sys
import weakref
from collections.abc import Collection
from contextvars import ContextVar
from typing import Any, Final, cast

_log: Final = logging.getLogger("aioraft.locks")


_acting: ContextVar[tuple[object, Collection[object]]] = ContextVar("aioraft: acting for", default=(None, ()))
"""A weak reference to the task that has called `act_for`, and the tasks that it has named."""


def act_for(tasks: Collection[object], loop: asyncio.AbstractEventLoop | None = None) -> None:
    """Record that `tasks` hold locks on behalf of the current task.

    If the current task closes their node, the close must not wait for them: see `acted_for`.
    """
    _acting.set((weakref.ref(cast("object", asyncio.current_task(loop))), tasks))


def acted_for() -> Collection[object]:
    """Return the current task, and the tasks that it has named in `act_for`. A child task does not inherit those."""
    current = asyncio.current_task()
    (actor, tasks) = _acting.get()
    return (current, *tasks) if callable(actor) and actor() is current else (current,)


_scopes: ContextVar[tuple[weakref.ref[CancelScope], ...]] = ContextVar("aioraft: bodies", default=())
"""The cancel scopes in which this task runs, or was started."""

_GRACE_S: Final = 1.0
_TOO_LATE: Final = "the grace period for cleanup has expired"


def running_scopes() -> list[CancelScope]:
    """Return the cancel scopes around the current task that have not ended, outermost first."""
    return [scope for reference in _scopes.get() if (scope := reference()) is not None and not scope.has_ended]


class CancelScope:
    """The body of an `async with`. `cancel` interrupts it in the same way as `asyncio.timeout` does.

    The `async with` catches such a cancellation: see `leave`. A cancellation from elsewhere passes through.

    A call that fails in a `finally` replaces the cancellation by its error, which the body may catch and then continue.
    That cannot be told from cleaning up, so the body gets a grace period. Then it is cancelled again, and calls raise
    `CancelledError` in place of their errors.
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
        self.has_ended = False
        self._is_grace_over = False
        """Whether the grace period has expired."""
        self._tasks_with_errors: tuple[asyncio.Task[Any], ...] = ()
        """The tasks in which a call has failed since the cancellation."""
        self._grace_s = _GRACE_S if own_grace_s is None else own_grace_s
        outer = running_scopes() if own_grace_s is None else []
        _scopes.set((*map(weakref.ref, outer), weakref.ref(self)))

    @property
    def is_current_task(self) -> bool:
        """Whether the body runs in the current task, or in one that holds a lock on its behalf."""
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
                "the code protected by %s keeps running, because another task entered it, such as a task created by "
                "asyncio.gather or wait_for: enter it in the task that does the work",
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
        """Keep a call's error from swallowing the cancellation of `task`: the body's task, or one that the body has
        started.

        Called before the call raises. It starts the grace period, and after that period raises `CancelledError`.
        """
        if self._is_grace_over:
            raise asyncio.CancelledError(_TOO_LATE)
        if self.is_cancelled and task not in self._tasks_with_errors and task.get_loop() is self.task.get_loop():
            self._tasks_with_errors += (task,)
            task.get_loop().call_later(self._grace_s, self.insist)

    def insist(self) -> None:
        """End the grace period: cancel the body again, and each task in which a call has failed.

        A task group would not pass a second cancellation on, so those tasks get their own.
        """
        self._is_grace_over = True
        if self.has_ended:
            return
        for task in dict.fromkeys((*self._tasks_with_errors, self.task)):
            if task.cancel(_TOO_LATE) and task.cancelling() > 1:
                task.uncancel()  # it is the same cancellation, which `leave` catches

    def leave(self, kind: type[BaseException] | None) -> bool:
        """Mark the body as ended; return whether the cancellation by `cancel`, and no other one, has ended it.

        `kind` is the class of the exception with which the body has ended, as `__aexit__` gets it.
        """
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
