"""`LockBodies`: notices a task that waits for a lock which it holds itself, since locks are not reentrant."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from .._runtime._cancel_scope import CancelScope
from .._usage_warnings import application_line

_WARNING_S: Final = 1.0
"""The warning is delayed, because another task may be about to release the lock on behalf of the one that waits."""

_log: Final = logging.getLogger("aioraft.locks")


class LockBodies:
    """The running bodies of `async with lock` in one log, by the lock's description, such as "the lock 'a'"."""

    def __init__(self) -> None:
        self._bodies: dict[str, dict[CancelScope, None]] = {}

    def add(self, what: str, body: CancelScope) -> None:
        """Record that a body has begun."""
        self._bodies.setdefault(what, {})[body] = None

    def remove(self, what: str, body: CancelScope) -> None:
        """Record that a body has ended."""
        del self._bodies[what][body]
        if not self._bodies[what]:
            del self._bodies[what]

    def schedule_warning(self, what: str, permits: int) -> asyncio.TimerHandle | None:
        """If the current task holds all permits of a lock, return a timer that warns. Cancel it when the wait ends."""
        bodies = self._bodies.get(what)
        if bodies is None or len(bodies) < permits or not all(body.is_current_task for body in bodies):
            return None
        return asyncio.get_running_loop().call_later(_WARNING_S, _warn, what, application_line(), [*bodies])


def _warn(what: str, line: str, bodies: list[CancelScope]) -> None:
    """Log that the code at `line` waits for itself, unless one of its earlier `bodies` has ended."""
    if not any(body.has_ended for body in bodies):
        _log.warning(
            "the code at %s is waiting for %s, which it already holds. Locks are not reentrant, so it waits until its "
            "timeout, or for ever: acquire it once, and pass the grant to the inner function",
            line,
            what,
        )
