"""`WriterThread`: owns the write connection of a database for one checkpoint or slow write (rules C10, C12).

`sqlite3` takes the GIL again after each statement and row, and for each date function. Beside a busy event loop, a
thread waits milliseconds for it each time, which makes such a write hundreds of times slower. So a busy loop regularly
sleeps for as long as the thread has not run, up to half of its time.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import queue
from collections.abc import Callable
from typing import Final

from .._runtime import runtime
from .._system.thread_clock import ThreadClock

_TICK_S: Final = 0.01
"""How often the loop checks whether it should sleep, to let the thread run."""

_YIELD_MIN_S: Final = 0.001
_YIELD_MAX_S: Final = 0.05


class WriterThread:
    """Runs one piece of work in a thread, and makes a busy event loop yield the GIL to it.

    Both callbacks run on the event loop: `on_tick` regularly, and `on_end` once the thread has ended. The work may not
    have run by then, so it must record its own success.
    """

    def __init__(self, on_end: Callable[[], None], on_tick: Callable[[], None] = lambda: None) -> None:
        self.has_ended = False
        self._on_end = on_end
        self._on_tick = on_tick
        self._loop = asyncio.get_running_loop()
        self._calls = queue.SimpleQueue[Callable[[], None]]()
        """The functions that the thread has sent to the loop, which also runs them while it sleeps in `wait`."""
        self._is_alive: Callable[[], bool] = lambda: True
        self._clock: ThreadClock | None = None

    def start(self, name: str, work: Callable[[], None]) -> None:
        """Run `work` in a new thread with this name, and begin the ticks. Raises `ThreadShortage`."""
        self._schedule_tick()  # first, because the caller takes an error to mean that the work will not run
        try:
            thread = runtime.start_thread(name, contextvars.copy_context().run, self._run, work)
        except RuntimeError:
            self._timer.cancel()
            raise
        if thread is not None:
            self._is_alive = thread.is_alive

    # In the thread

    def _run(self, work: Callable[[], None]) -> None:
        """The body of the thread: do the work, and then report its end to the loop."""
        try:
            self._clock = ThreadClock()
            work()
        finally:
            self._send(self._end)

    def call_on_loop(self, function: Callable[[], None]) -> None:
        """From the thread: have the event loop call `function`."""
        if runtime.has_threads:
            self._send(function)
        else:  # a simulated thread runs on the loop, and cannot wait for it
            function()

    def _send(self, function: Callable[[], None]) -> None:
        """Queue `function` for the event loop, and wake that loop."""
        self._calls.put(function)
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self.wait, _YIELD_MIN_S)

    # On the event loop

    def wait(self, seconds: float) -> None:
        """Sleep until the thread has ended, for `seconds` at most, and run the calls that it sends."""
        until_s = runtime.monotonic() + seconds
        while not self.has_ended:
            try:
                function = self._calls.get(block=runtime.has_threads, timeout=max(0, until_s - runtime.monotonic()))
            except queue.Empty:
                return
            function()

    def _end(self) -> None:
        """On the loop, after the thread has ended: stop the ticks, and call `on_end`."""
        self.has_ended = True
        self._timer.cancel()
        self._on_end()

    def _schedule_tick(self) -> None:
        """Schedule the next `_tick`, with the current time and the CPU times of the loop and the thread."""
        clocks = runtime.monotonic(), runtime.work_time(), self._thread_cpu_s()
        self._timer = self._loop.call_later(_TICK_S, self._tick, *clocks)

    def _tick(self, since_s: float, earlier_loop_cpu_s: float, earlier_thread_cpu_s: float) -> None:
        """Call `on_tick`, yield to the thread, and notice if it has died without reporting its end.

        The arguments are the clocks at the last tick.
        """
        try:
            self._on_tick()
            has_died = not self._is_alive()
            # Even without a sleep, this runs the calls for which the thread has failed to wake the loop.
            self.wait(self._yield_s(since_s, earlier_loop_cpu_s, earlier_thread_cpu_s))
            if has_died and not self.has_ended:
                self._end()
        finally:  # after a KeyboardInterrupt, the node still needs `on_tick` to close
            if not self.has_ended:
                self._schedule_tick()

    def _yield_s(self, since_s: float, earlier_loop_cpu_s: float, earlier_thread_cpu_s: float) -> float:
        """Return for how long the loop may have kept the thread from running since these clocks were read."""
        # `work_time` is the CPU time of the calling thread, here that of the event loop.
        loop_busy_s = runtime.work_time() - earlier_loop_cpu_s
        thread_busy_s = self._thread_cpu_s() - earlier_thread_cpu_s
        thread_idle_s = runtime.monotonic() - since_s - thread_busy_s
        yield_s = min(loop_busy_s, thread_idle_s, _YIELD_MAX_S)
        return yield_s if yield_s >= _YIELD_MIN_S else 0.0

    def _thread_cpu_s(self) -> float:
        """Return the CPU time that the thread has used, in seconds; 0 before it runs."""
        return 0.0 if self._clock is None else self._clock.read()
