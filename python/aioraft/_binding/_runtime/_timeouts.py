"""Variants of `loop.call_later`. `Timeouts` is much cheaper for timers that are nearly always cancelled."""

from __future__ import annotations

import asyncio
import contextvars
import math
import weakref
from collections.abc import Callable


class Timeouts:
    """The event loop has a timer only for the earliest one. When that is due, the remaining ones get their own."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._earliest = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._new: dict[Callable[[], None], tuple[float, contextvars.Context]] = {}
        self._timers: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def start(self, seconds: float, function: Callable[[], None]) -> None:
        """Always call `cancel` afterwards, also if `function` has run."""
        self._new[function] = (at := self.loop.time() + seconds), contextvars.copy_context()
        if at < self._earliest:
            if self._timer is not None:
                self._timer.cancel()
            self._earliest, self._timer = at, self.loop.call_at(at, self._set_timers, context=contextvars.Context())

    def cancel(self, function: Callable[[], None]) -> None:
        if self._new.pop(function, None) is None and function in self._timers:
            self._timers.pop(function).cancel()

    def _set_timers(self) -> None:
        new, self._new, self._earliest = self._new, {}, math.inf
        for function, (at, context) in new.items():
            self._timers[function] = self.loop.call_at(at, function, context=context)


def call_later_weakly(seconds: float, method: Callable[..., object], *arguments: object) -> asyncio.TimerHandle:
    """Call a bound method later, if its object still exists. So the timer does not keep a dropped node alive."""
    reference = weakref.WeakMethod(method)

    def on_due() -> None:
        if (alive := reference()) is not None:
            alive(*arguments)

    return asyncio.get_running_loop().call_later(seconds, on_due)
