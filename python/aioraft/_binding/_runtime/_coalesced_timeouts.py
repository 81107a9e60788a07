"""Variants of `loop.call_later`. `Timeouts` is much cheaper for timers that are nearly always cancelled."""

from __future__ import annotations

import asyncio
import contextvars
import math
import weakref
from collections.abc import Callable


class Timeouts:
    """Many timeouts that share one timer of the event loop, set for the earliest one.

    Most are cancelled before that timer fires. Only then do the remaining ones get timers of their own.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._earliest = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._new: dict[Callable[[], None], tuple[float, contextvars.Context]] = {}
        """The timeouts without a timer of their own, by their callbacks, each with its time and its context."""
        self._timers: dict[Callable[[], None], asyncio.TimerHandle] = {}

    def start(self, seconds: float, function: Callable[[], None]) -> None:
        """Call `function` after `seconds`. Always call `cancel` afterwards, even if `function` has run."""
        at = self.loop.time() + seconds
        self._new[function] = at, contextvars.copy_context()
        if at < self._earliest:
            if self._timer is not None:
                self._timer.cancel()
            self._earliest, self._timer = at, self.loop.call_at(at, self._set_timers, context=contextvars.Context())

    def cancel(self, function: Callable[[], None]) -> None:
        """Remove the timeout of `function`, whether or not it has fired."""
        if self._new.pop(function, None) is None and function in self._timers:
            self._timers.pop(function).cancel()

    def _set_timers(self) -> None:
        """The shared timer's callback: give each timeout that is still pending a timer of its own."""
        new = self._new
        self._new = {}
        self._earliest = math.inf
        for function, (at, context) in new.items():
            self._timers[function] = self.loop.call_at(at, function, context=context)


def call_later_weakly(seconds: float, method: Callable[..., object], *arguments: object) -> asyncio.TimerHandle:
    """Call a bound method later, if its object still exists. So the timer does not keep a dropped node alive."""
    reference = weakref.WeakMethod(method)

    def on_due() -> None:
        """Call the method, unless its object has been garbage-collected."""
        if (alive := reference()) is not None:
            alive(*arguments)

    return asyncio.get_running_loop().call_later(seconds, on_due)
