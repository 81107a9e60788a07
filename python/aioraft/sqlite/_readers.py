"""`Readers`: a read-only connection for each thread, and a pool for the queries that run in threads.

`sqlite3` crashes the process if one thread closes a cursor or a connection that another is using. So a thread does
nothing to another thread's connection but interrupt it, and leaves it to its thread or to the garbage collector.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import pathlib
import sqlite3
import threading
import weakref
from collections.abc import Callable, Generator
from typing import Final

from .._binding._embedded_database import UNFINISHED
from .._binding._runtime._sqlite_fork_gate import fork_gate
from .._binding._shortages import run_retryable
from ._connections import Reader, Writer, closed_on_error, connect

decode_text: Final = functools.partial(bytes.decode, errors="replace")

_QUERY_OPCODES_PER_PAUSE: Final = 100_000
_MAINTENANCE_OPCODES_PER_PAUSE: Final = 1_000_000
"""How often a statement checks for a fork. Each check waits for the GIL."""


class _ThreadEnd:
    """Kept in a thread-local, it calls a function when its thread ends."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function
        self._thread_id = threading.get_ident()

    def __del__(self) -> None:
        if threading.get_ident() == self._thread_id:
            self._function()


class _ThreadState(threading.local):
    """The connections of one thread."""

    reader: Reader | None = None
    end: _ThreadEnd | None = None
    """Closes `reader` when the thread ends."""
    lent: sqlite3.Connection | None = None
    """Replaces `reader` for a while: the writer in a command, or the connection of a `PinnedRead`."""


class Readers:
    """Opens and tracks the read-only connections to one database, and decides which one a thread gets as `db`."""

    def __init__(self, path: pathlib.Path, writer: Writer, configure: Callable[[Reader], None]) -> None:
        self.thread_state = _ThreadState()
        self.why_unavailable: str | None = None
        """If this is set, `current` raises it as an error: the database is closed, or is being restored."""
        self._path = path
        self._writer = writer
        self._configure = configure
        self._lock = threading.Lock()
        """Protects the following collections, and keeps a connection open while it is being interrupted."""
        self._thread_readers = weakref.WeakSet[Reader]()
        """The readers of all threads but the node's."""
        self._pinned = weakref.WeakKeyDictionary[PinnedRead, Reader]()
        self._idle: list[Reader] = []
        """The pool from which each `PinnedRead` gets its connection."""
        self._is_closed = False

    def current(self) -> sqlite3.Connection:
        """Return what `SQLiteStateMachine.db` is in this thread. A reader has the current schema."""
        if self.why_unavailable is not None:
            raise sqlite3.ProgrammingError(self.why_unavailable)
        thread_state = self.thread_state
        if thread_state.lent is not None:
            return thread_state.lent
        reader = thread_state.reader
        if reader is not None:
            schema_epoch = self._writer.schema_epoch
            if reader.schema_epoch != schema_epoch:
                reader.reload_schema(schema_epoch)
            return reader
        reader = thread_state.reader = self._open(self._path)
        with self._lock:
            self._thread_readers.add(reader)
        thread_state.end = _ThreadEnd(functools.partial(self._close_unless_used, reader))
        return reader

    def _opened_by_current_thread(self) -> sqlite3.Connection | None:
        """Like `current`, but never open a connection or raise."""
        return self.thread_state.lent or self.thread_state.reader

    def _close_unless_used(self, reader: Reader) -> None:
        """Close the reader of a thread that has ended, unless another thread may still have one of its cursors.

        A connection is part of a reference cycle. With a thread for each request, its files would otherwise pile up.
        """
        if not reader.has_cursors:
            with self._lock:
                self._thread_readers.discard(reader)
                reader.force_close()

    def node_reader(self) -> Reader:
        """Return the reader of the thread that applies the entries, which must be the calling one.

        Each entry closes this reader's cursors, so `sqlite3` must reject their use in any other thread.
        """
        reader = self.thread_state.reader
        if reader is None or not reader.is_confined:
            reader = self.thread_state.reader = self._open(self._path, is_confined=True)
        return reader

    def open_unlimited(self, path: pathlib.Path, *, is_read_only: bool = True) -> Reader:
        """Open the database or a copy, with the application's functions and collations, but without its limits."""
        reader = self._open(path, is_read_only=is_read_only)
        reader.set_progress_handler(None, 0)
        reader.set_authorizer(None)
        reader.text_factory = decode_text
        return reader

    @contextlib.contextmanager
    def for_maintenance(self, path: pathlib.Path, *, is_read_only: bool = True) -> Generator[sqlite3.Cursor]:
        """Yield a cursor on a new connection of `open_unlimited`, and close both afterwards."""
        reader = self.open_unlimited(path, is_read_only=is_read_only)
        if fork_gate.is_inside():  # in the main thread, a progress handler would swallow a KeyboardInterrupt
            # This worker thread must pause while the process forks, or the child could inherit a lock of SQLite.
            reader.pause_for_forks(_MAINTENANCE_OPCODES_PER_PAUSE)
        try:
            with contextlib.closing(reader.plain_cursor()) as cursor:
                yield cursor
        finally:
            reader.force_close()

    def _open(self, path: pathlib.Path, *, is_confined: bool = False, is_read_only: bool = True) -> Reader:
        """Open a reader for the calling thread, and run the application's `configure` on it.

        With `is_confined`, `sqlite3` rejects its use in other threads.
        """
        reader = connect(path, Reader, is_read_only=is_read_only, is_confined=is_confined)
        reader.is_confined = is_confined
        reader.schema_epoch = self._writer.schema_epoch  # it has loaded no schema yet
        # Through these, a reader that is called from another thread finds that thread's own connection.
        reader.current_connection = self.current
        reader.opened_by_current_thread = self._opened_by_current_thread
        with closed_on_error(reader), self.lending(reader):
            self._configure(reader)
        return reader

    @contextlib.contextmanager
    def lending(self, reader: Reader) -> Generator[None]:
        """Make `reader` the calling thread's `db` for the body."""
        thread_state = self.thread_state
        reader.thread_id = threading.get_ident()
        before = thread_state.lent
        thread_state.lent = reader
        try:
            yield
        finally:
            thread_state.lent = before

    # Queries in threads

    def pin(self, query: Callable[[bytes], object], now_s: float | None) -> PinnedRead:
        """Pin the current state and its cluster time on a connection from the pool, for a thread to run `query`."""
        reader = self._idle.pop() if self._idle else self._open(self._path)
        reader.thread_id = None
        reader.clock.now_s = now_s
        with closed_on_error(reader):
            read = PinnedRead(self, reader, query, self._writer.schema_epoch)
        with self._lock:
            self._pinned[read] = reader
        return read

    def release(self, read: PinnedRead) -> bool:
        """Return the connection of `read` to the pool, and return whether it was interrupted."""
        with self._lock:
            reader = self._pinned.pop(read)
            is_aborted = reader.is_aborted
            reader.thread_id = None
            reader.end_reads()
            if self._is_closed:
                reader.force_close()
            else:
                self._idle.append(reader)
        return is_aborted

    def interrupt(self, read: PinnedRead) -> None:
        """Abort the query of `read`, unless it was released: its connection may then serve another query."""
        with self._lock:
            if (reader := self._pinned.get(read)) is not None:
                reader.abort()

    def interrupt_all(self, *, is_for_wal: bool = False) -> None:
        """Interrupt the reads of all threads but the node's.

        `is_for_wal` tells each pinned read that it was interrupted because the WAL had reached its limit.
        """
        with self._lock:
            for read, reader in self._pinned.items():
                read.has_outgrown_wal = is_for_wal
                reader.abort()
            for reader in self._thread_readers:
                reader.interrupt()

    def close(self) -> None:
        """Interrupt all reads, and close the idle connections and the node's own. The others close after use."""
        self.why_unavailable = "the database is open only while its node runs"
        self.interrupt_all()
        reader = self.thread_state.reader
        self.thread_state = _ThreadState()
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().force_close()
        if reader is not None and reader.is_confined:
            reader.force_close()
        # Another thread's reader is part of a reference cycle. While it exists, no forked child can run the node.
        if self._thread_readers:
            gc.collect()


class PinnedRead:
    """One query on the state as it was when this was created. Any thread can run it, or interrupt it.

    This implements the protocol of the same name in `_embedded_database`.
    """

    def __init__(self, readers: Readers, reader: Reader, query: Callable[[bytes], object], schema_epoch: int) -> None:
        self.has_outgrown_wal = False
        self._readers = readers
        self._reader = reader
        self._query = query
        self._schema_epoch = schema_epoch
        """That of the pinned state. The writer's may be a later one when the query runs."""
        self._pin = reader.pin_state()

    def run(self, question: bytes) -> object:
        """Return the query's result, or `UNFINISHED` if it was interrupted. Either way, release the state."""
        # A fork waits until this thread is out of SQLite, and interrupts the query if that takes too long.
        with fork_gate.inside(self.interrupt):
            return self._run(question)

    def _run(self, question: bytes) -> object:
        """Run the query with the pinned connection as `db`, and release it. Return `UNFINISHED` if interrupted."""
        try:
            with self._readers.lending(self._reader):
                if fork_gate.has_interrupted:  # frequent forks would keep a long query from ever finishing
                    self._reader.pause_for_forks(_QUERY_OPCODES_PER_PAUSE)
                if self._reader.schema_epoch != self._schema_epoch:
                    self._reader.reload_schema(self._schema_epoch)
                # This retries the query if it may have failed only for lack of file descriptors.
                answer = run_retryable(functools.partial(self._query, question))
        except Exception:
            if not self._reader.is_aborted:
                raise
            answer = UNFINISHED
        finally:
            is_aborted = self.release()
        return UNFINISHED if is_aborted else answer

    def release(self) -> bool:
        """Release the state and the connection, and return whether the read was interrupted."""
        self._pin.close()
        return self._readers.release(self)

    def interrupt(self) -> None:
        self._readers.interrupt(self)
