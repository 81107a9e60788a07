"""`Readers`: a read-only connection for each thread, and a pool for the queries that run in threads.

`sqlite3` crashes the process if one thread closes a cursor or a connection that another is using. So a thread does
nothing to another thread's connection but interrupt it, and leaves it to its thread or to the garbage collector.
"""

from __future__ import annotations

import contextlib
import functools
import pathlib
import sqlite3
import threading
import weakref
from collections.abc import Callable, Generator
from typing import Final

from .._binding._database import UNFINISHED
from .._binding._runtime._fork_gate import fork_gate
from .._binding._shortages import run_repeatable
from ._connections import Reader, closed_on_error, connect

decode_text: Final = functools.partial(bytes.decode, errors="replace")

_QUERY_OPCODES_PER_PAUSE: Final = 100_000
_MAINTENANCE_OPCODES_PER_PAUSE: Final = 1_000_000
"""How often a statement checks for a fork. Each check waits for the GIL."""


class _ThreadEnd:
    """Kept in a thread-local, it calls a function when its thread ends."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function, self._thread_id = function, threading.get_ident()

    def __del__(self) -> None:
        if threading.get_ident() == self._thread_id:
            self._function()


class _OfThread(threading.local):
    reader: Reader | None = None
    end: _ThreadEnd | None = None
    lent: sqlite3.Connection | None = None
    """Replaces `reader` for a while: the writer in a command, or the connection of a `PinnedRead`."""


class Readers:
    def __init__(self, path: pathlib.Path, configure: Callable[[Reader], None]) -> None:
        self.of_thread = _OfThread()
        self.why_unavailable: str | None = None
        self._path, self._configure = path, configure
        self._lock = threading.Lock()
        """Protects the following collections, and keeps a connection open while it is being interrupted."""
        self._of_other_threads = weakref.WeakSet[Reader]()
        self._pinned = weakref.WeakKeyDictionary[PinnedRead, Reader]()
        self._idle: list[Reader] = []
        self._is_closed = False

    def current(self) -> sqlite3.Connection:
        """Return what `SQLiteStateMachine.db` is in this thread."""
        if self.why_unavailable is not None:
            raise sqlite3.ProgrammingError(self.why_unavailable)
        of_thread = self.of_thread
        if (found := of_thread.lent or of_thread.reader) is not None:
            return found
        reader = of_thread.reader = self._open(self._path)
        with self._lock:
            self._of_other_threads.add(reader)
        of_thread.end = _ThreadEnd(functools.partial(self._close_unless_used, reader))
        return reader

    def _opened_by_current_thread(self) -> sqlite3.Connection | None:
        return self.of_thread.lent or self.of_thread.reader

    def _close_unless_used(self, reader: Reader) -> None:
        """A connection is part of a reference cycle. With a thread for each request, its files would pile up."""
        if not reader.has_cursors:
            with self._lock:
                self._of_other_threads.discard(reader)
                reader.close_for_good()

    def of_node(self) -> Reader:
        """Return the reader of the thread that applies the entries. Each entry closes its cursors, so `sqlite3` must
        reject their use in any other thread.
        """
        reader = self.of_thread.reader
        if reader is None or not reader.is_confined:
            reader = self.of_thread.reader = self._open(self._path, is_confined=True)
        return reader

    def open_unlimited(self, path: pathlib.Path, *, is_read_only: bool = True) -> Reader:
        """Open the database or a copy with the application's functions and collations, but without its limits."""
        reader = self._open(path, is_read_only=is_read_only)
        reader.set_progress_handler(None, 0)
        reader.set_authorizer(None)
        reader.text_factory = decode_text
        return reader

    @contextlib.contextmanager
    def for_maintenance(self, path: pathlib.Path, *, is_read_only: bool = True) -> Generator[sqlite3.Cursor]:
        reader = self.open_unlimited(path, is_read_only=is_read_only)
        if fork_gate.is_inside():  # in the main thread, a progress handler would swallow a KeyboardInterrupt
            reader.pause_for_forks(_MAINTENANCE_OPCODES_PER_PAUSE)
        try:
            with contextlib.closing(sqlite3.Cursor(reader)) as cursor:
                yield cursor
        finally:
            reader.close_for_good()

    def _open(self, path: pathlib.Path, *, is_confined: bool = False, is_read_only: bool = True) -> Reader:
        reader = connect(path, Reader, is_read_only=is_read_only, is_confined=is_confined)
        reader.is_confined, reader.of_current_thread = is_confined, self.current
        reader.opened_by_current_thread = self._opened_by_current_thread
        with closed_on_error(reader), self.lending(reader):
            self._configure(reader)
        return reader

    @contextlib.contextmanager
    def lending(self, reader: Reader) -> Generator[None]:
        of_thread, reader.thread_id = self.of_thread, threading.get_ident()
        before, of_thread.lent = of_thread.lent, reader
        try:
            yield
        finally:
            of_thread.lent = before

    # Queries in threads

    def pin(self, query: Callable[[bytes], object]) -> PinnedRead:
        reader = self._idle.pop() if self._idle else self._open(self._path)
        reader.thread_id = None
        with closed_on_error(reader):
            read = PinnedRead(self, reader, query)
        with self._lock:
            self._pinned[read] = reader
        return read

    def release(self, read: PinnedRead) -> bool:
        """Return the connection of `read` to the pool, and return whether it was interrupted."""
        with self._lock:
            reader = self._pinned.pop(read)
            is_aborted, reader.thread_id = reader.is_aborted, None
            reader.end_reads()
            if self._is_closed:
                reader.close_for_good()
            else:
                self._idle.append(reader)
        return is_aborted

    def interrupt(self, read: PinnedRead) -> None:
        with self._lock:
            if (reader := self._pinned.get(read)) is not None:
                reader.abort()

    def interrupt_all(self, *, is_for_wal: bool = False) -> None:
        """Interrupt the reads of all threads but the node's."""
        with self._lock:
            for read, reader in self._pinned.items():
                read.has_outgrown_wal = is_for_wal
                reader.abort()
            for reader in self._of_other_threads:
                reader.interrupt()

    def close(self) -> None:
        self.why_unavailable = "the database is open only while its node runs"
        self.interrupt_all()
        own, self.of_thread = self.of_thread.reader, _OfThread()
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().close_for_good()
        if own is not None and own.is_confined:
            own.close_for_good()


class PinnedRead:
    """See the protocol of the same name in `_binding._database`."""

    def __init__(self, readers: Readers, reader: Reader, query: Callable[[bytes], object]) -> None:
        self.has_outgrown_wal = False
        self._readers, self._reader, self._query = readers, reader, query
        self._pin = reader.pin_state()

    def run(self, question: bytes) -> object:
        with fork_gate.inside(self.interrupt):
            return self._run(question)

    def _run(self, question: bytes) -> object:
        try:
            with self._readers.lending(self._reader):
                if fork_gate.has_interrupted:  # frequent forks would keep a long query from ever finishing
                    self._reader.pause_for_forks(_QUERY_OPCODES_PER_PAUSE)
                answer = run_repeatable(functools.partial(self._query, question))
        except Exception:
            if not self._reader.is_aborted:
                raise
            answer = UNFINISHED
        finally:
            is_aborted = self.release()
        return UNFINISHED if is_aborted else answer

    def release(self) -> bool:
        """Return whether the read was interrupted."""
        self._pin.close()
        return self._readers.release(self)

    def interrupt(self) -> None:
        self._readers.interrupt(self)
