"""`IdleCheck`: requests a comparison of the replicas when one is due, but no command has come to trigger it."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from typing import Final

_BACKOFF_FIRST_S: Final = 2.0
"""How long a comparison is overdue at the first request, which only the leader sends. Also the first backoff."""

_BACKOFF_MAX_S: Final = 60.0


class IdleCheck:
    """A timer that fires, with a growing backoff, for as long as a comparison is overdue.

    Replicas compare their states at the first command of each period. Without this, the last commands before the log
    goes idle would never be compared.
    """

    __slots__ = ("_backoff_s", "_request", "_timer")

    def __init__(self, request: Callable[[bool], None]) -> None:
        """`request` is the bound method that requests a comparison. It gets True at its first call after `expect`.

        The timer does not keep that method's object alive.
        """
        self._request = weakref.WeakMethod(request)
        self._backoff_s = _BACKOFF_FIRST_S
        self._timer: asyncio.TimerHandle | None = None

    def expect(self, seconds: float) -> None:
        """Restart the timer for a comparison that is due in `seconds`. It fires until the next `expect` or `cancel`."""
        self.cancel()
        self._backoff_s = _BACKOFF_FIRST_S
        self._timer = asyncio.get_running_loop().call_later(seconds + _BACKOFF_FIRST_S, self._fire, True)

    def cancel(self) -> None:
        """Stop the timer, until the next `expect`."""
        if self._timer is not None:
            self._timer.cancel()

    def _fire(self, is_first: bool) -> None:
        """Request a comparison, and schedule the next request with twice the backoff."""
        if (request := self._request()) is not None:
            self._timer = asyncio.get_running_loop().call_later(self._backoff_s, self._fire, False)
            self._backoff_s = min(2 * self._backoff_s, _BACKOFF_MAX_S)
            request(is_first)
