"""`IdleCheck`: asks for a comparison of the copies when no command has caused the one that was due."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from typing import Final

_PAUSE_S: Final = 2.0
"""How long a comparison is overdue when the leader asks. A follower asks only after the next pause."""

_PAUSE_MAX_S: Final = 60.0


class IdleCheck:
    """The first command of each period is compared, so the last commands before a silence never would be."""

    __slots__ = ("_ask", "_pause_s", "_timer")

    def __init__(self, ask: Callable[[bool], None]) -> None:
        """`ask` is a method, and gets whether this is its first call. The timer does not keep its object alive."""
        self._ask = weakref.WeakMethod(ask)
        self._pause_s = _PAUSE_S
        self._timer: asyncio.TimerHandle | None = None

    def expect(self, seconds: float) -> None:
        """A comparison is due in `seconds`. From then on, ask for it until the next `expect` or `rest`."""
        self.rest()
        self._pause_s = _PAUSE_S
        self._timer = asyncio.get_running_loop().call_later(seconds + _PAUSE_S, self._fire, True)

    def rest(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _fire(self, is_first: bool) -> None:
        if (ask := self._ask()) is not None:
            self._timer = asyncio.get_running_loop().call_later(self._pause_s, self._fire, False)
            self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)
            ask(is_first)
