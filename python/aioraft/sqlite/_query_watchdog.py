"""`Watchdog`: interrupts a query that is blocking the event loop.

A progress handler could not do this. SQLite does not call it within one long step, such as `count(*)` of a table, each
call needs the GIL, and the application may have a handler of its own.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from .._binding._embedded_database import UNFINISHED
from .._binding._runtime import runtime
from ._connections import Reader

_IDLE_TICKS: Final = 10
"""After this many ticks without a query, the thread sleeps until the next one."""


class Watchdog:
    """A thread that checks the running query once per tick, so that a quick query needs no system call."""

    def __init__(self, tick_s: float) -> None:
        self._tick_s = tick_s
        self._lock = threading.Lock()
        """Keeps an interrupt from reaching a statement after its query has ended."""
        self._running: tuple[Reader, Callable[[], bool]] | None = None
        """The connection and the `must_stop` of the running query."""
        self._query_count = 0
        self._is_ticking = False
        self._is_closed = False
        self._woken = threading.Semaphore(0)

    def start(self) -> None:
        """Start the thread. Call this before the first query, which could not wait for a thread."""
        if runtime.has_threads:
            runtime.start_thread("aioraft-watchdog", self._watch)

    def run(
        self, reader: Reader, query: Callable[[bytes], object], question: bytes, must_stop: Callable[[], bool]
    ) -> object:
        """Return `query(question)`, or `UNFINISHED` if it was interrupted.

        Once the query has run for a whole tick, the thread polls `must_stop`, and interrupts `reader` if it is true.
        """
        try:
            with self._lock:
                self._running = reader, must_stop
                self._query_count += 1
                if not self._is_ticking:
                    self._wake()
            answer = query(question)
        except Exception:
            if not reader.is_aborted:
                raise
            answer = UNFINISHED
        finally:
            with self._lock:
                self._running = None
            if reader.is_aborted:
                # An aborted reader rejects all statements until this call.
                reader.end_reads()
                answer = UNFINISHED  # `query` may have caught the error, and returned a partial result
        return answer

    def close(self) -> None:
        """Let the thread end, once it is idle."""
        self._is_closed = True
        self._woken.release()

    def _wake(self) -> None:
        """Make the sleeping thread tick again. The caller holds `_lock`."""
        self._woken.release()
        self._is_ticking = True

    def _watch(self) -> None:
        """The body of the thread: sleep until a query begins, and tick for as long as queries keep coming."""
        while self._woken.acquire() and not self._is_closed:
            self._tick_until_idle()

    def _tick_until_idle(self) -> None:
        """At each tick, interrupt a query that has run since the previous tick and must stop. Return once none come."""
        idle_ticks = 0
        while True:
            count = self._query_count
            runtime.pause_thread(self._tick_s)
            with self._lock:
                if count != self._query_count:
                    idle_ticks = 0
                elif self._running is not None:
                    reader, must_stop = self._running
                    if reader.is_aborted or must_stop():
                        reader.abort()  # at each tick, because SQLite ignores an interrupt between two statements
                else:
                    idle_ticks += 1
                    if idle_ticks == _IDLE_TICKS:
                        self._is_ticking = False
                        return
