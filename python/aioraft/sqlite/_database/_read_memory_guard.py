"""Interrupts a read whose JSON aggregate is about to exhaust the process's memory.

SQLite checks the length limit only when such a value is complete, and `sqlite3` cannot measure one connection's memory.
So a thread samples that of the process. A progress handler would make the query wait for the GIL at each sample.

Writes have no such guard, because their outcome must not depend on one node's memory (rule E17).
"""

from __future__ import annotations

import contextlib
import re
import sqlite3
import threading
from collections.abc import Generator, Sequence
from typing import Final

from ..._binding._memory._process_usage import Gauge
from ..._binding._runtime import runtime
from ..._binding._shortages import ThreadShortage
from ._errors import SQLError
from ._format import RESULT_BYTES_MAX, Step

_AGGREGATE: Final = re.compile(r"jsonb?_group_(array|object)", re.IGNORECASE)

_SAMPLE_INTERVAL_S: Final = 0.01

_ALLOWED_GROWTH_BYTES: Final = 2 * RESULT_BYTES_MAX
"""A read may always take this much."""


@contextlib.contextmanager
def guarding_memory(db: sqlite3.Connection, steps: Sequence[Step]) -> Generator[None]:
    """Surround a slow read. Raises MemoryError if it was interrupted."""
    if not (runtime.has_threads and _may_aggregate_json(db, steps)):
        yield
        return
    guard = _MemoryGuard(db)
    with contextlib.suppress(ThreadShortage):  # most likely the read is harmless
        runtime.start_thread("aioraft-memory-guard", guard.watch)
    try:
        yield
    except SQLError as error:
        if guard.has_interrupted:
            raise MemoryError from error
        raise
    finally:
        guard.stop()


def _may_aggregate_json(db: sqlite3.Connection, steps: Sequence[Step]) -> bool:
    """Whether one of the statements, or any view, names a JSON aggregate."""
    if any(_AGGREGATE.search(step.sql) for step in steps):
        return True
    try:
        views = db.execute("SELECT 1 FROM sqlite_master WHERE type = 'view' AND sql LIKE '%json%_group_%' LIMIT 1")
        return bool(views.fetchall())
    except sqlite3.DatabaseError:  # the application's authorizer may deny this
        return False


class _MemoryGuard:
    """Interrupts a connection if the process's memory grows too much between `watch`, in a thread, and `stop`."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.has_interrupted = False
        self._db = db
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        """Keeps an interrupt from reaching the connection's next read."""

    def watch(self) -> None:
        """In a thread: sample the process's memory until `stop`, and interrupt the read if it has grown too much."""
        if self._stopped.wait(_SAMPLE_INTERVAL_S):  # most reads need no measurement
            return
        # A reading has the process's memory usage, and in `spare_bytes` how much more one call may take.
        gauge = Gauge()
        initial_bytes = gauge.read(0).used_bytes
        while not self._stopped.wait(_SAMPLE_INTERVAL_S):
            usage = gauge.read(0)
            growth_bytes = usage.used_bytes - initial_bytes
            # SQLite doubles its buffer, so the next step may take as much again.
            if growth_bytes > max(_ALLOWED_GROWTH_BYTES, usage.spare_bytes):
                self._interrupt()

    def stop(self) -> None:
        """End the sampling. No interrupt reaches the connection after this has returned."""
        with self._lock:
            self._stopped.set()

    def _interrupt(self) -> None:
        """Interrupt the running statement, unless the read has ended meanwhile."""
        with self._lock:
            if not self._stopped.is_set():
                self.has_interrupted = True
                self._db.interrupt()
