"""`run_in_thread`: work in a thread that no task owns, so that a program which cancels all tasks does not lose it."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import Callable

from ._os_abstraction import runtime


def run_in_thread(name: str, function: Callable[[], object]) -> asyncio.Future[object]:
    """Call `function` in a new daemon thread. The future gets its outcome, unless it is done by then.

    An exception that is never retrieved is not logged: the node may have ended meanwhile. Raises `ThreadShortage`.
    """
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[object] = loop.create_future()

    def end(result: object, error: BaseException | None) -> None:
        """On the loop: resolve the future, and mark its exception as retrieved."""
        if ended.done():
            return
        if error is None:
            ended.set_result(result)
        elif isinstance(error, StopIteration):  # a future rejects this class
            wrapper = RuntimeError("the function raised StopIteration")
            wrapper.__cause__ = error
            ended.set_exception(wrapper)
        else:
            ended.set_exception(error)
        ended.exception()

    def run() -> None:
        """The body of the thread: call the function, and send its outcome to the loop."""
        outcome: tuple[object, BaseException | None]
        try:
            outcome = function(), None
        except BaseException as error:
            outcome = None, error
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(end, *outcome)

    runtime.start_thread(name, contextvars.copy_context().run, run)
    return ended
