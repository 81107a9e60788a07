"""`Store`: the open database of a `SQLiteStateMachine`. It is the node's `EmbeddedDatabase`.

It owns the writer, the readers and the WAL, and serializes the threads that use the writer. A *step* is one transaction
of entries on the event loop, which is kept short so that other tasks can run.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import pathlib
import sqlite3
import threading
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import Any, Final

from .. import ConfigError, Entry, FatalError, StateMachine
from .._binding._runtime import runtime
from .._binding._runtime._sqlite_fork_gate import fork_gate
from .._binding._shortages import DescriptorShortage, run_retryable
from ._clock_indexes import clock_indexes
from ._compared_tables import comparable_content
from ._configuration import Configuration, provide_temporary_directory
from ._connections import Writer, connect
from ._file_copies import FileCopies, replace_content
from ._query_watchdog import Watchdog
from ._readers import PinnedRead, Readers, decode_text
from ._row_scans import RowScanner
from ._simulated_clock import SimulatedClock
from ._slow_write_offload import LoopWrites, SlowWrite
from ._sql_normalization import normalised
from ._transactions import Isolation, Transactions
from ._virtual_tables import rtree_warnings
from ._wal import Wal

STEP_S: Final = 0.007
"""A step begins no further command after this time. Its commit and its callers take the rest of about 10 ms."""

_QUERY_BUDGET_S: Final = 0.003
"""With threads, a query may run on the event loop for once or twice this time."""
_DEADLINE_TICK_S: Final = 0.02
"""Without query threads, the watchdog checks a query at this interval."""

_DUMPED_VIRTUAL_TABLE: Final = (
    ". A dump does that for a virtual table: use its CREATE VIRTUAL TABLE statement instead, leave out its shadow "
    "tables, and insert its rows"
)

_log: Final = logging.getLogger("aioraft.sqlite")


class UnusedDatabase(Exception):
    """A file that has never had an entry has another `schema[1]` than this build, as after a rollback."""


class Store:
    """Combines the connections and helpers of one open database file, for its state machine and its node."""

    release = sqlite3.sqlite_version

    def __init__(
        self,
        path: pathlib.Path,
        machine: StateMachine[Any],
        schema: Mapping[int, str],
        configure: Callable[[sqlite3.Connection], None],
        query_threads: int,
        isolation_of: Callable[[bytes], Isolation] | None,
    ) -> None:
        """Open the database, or create it. Raises `ConfigError` if the schema or the configuration is wrong."""
        self.query_threads = query_threads
        # Only a `Database` has `isolation_of`. Any other `query` is the user's code, and SQLite rejects some calls
        # during a read.
        self.can_share_reads = isolation_of is not None
        self._path = path
        self._machine = machine
        self._schema = schema
        self._configuration = Configuration(configure)
        self._watchdog = Watchdog(_QUERY_BUDGET_S if query_threads else _DEADLINE_TICK_S)
        self._writer_lock = threading.RLock()
        """A node does not call its state machine while a thread has the writer, but the application may."""
        self._slow_write: SlowWrite | None = None
        self._examined_epoch: int | None = None
        """The schema's epoch at the last `_warn_of_rtrees`."""
        self._rtree_warnings: set[str] = set()
        provide_temporary_directory(path.parent)
        with contextlib.ExitStack() as opened:
            set_up_reader = self._configuration.set_up_reader
            if not runtime.has_real_clock:
                clock = SimulatedClock(set_up_reader)
                opened.callback(clock.close)
                set_up_reader = clock.set_up_reader
            writer = self._writer = connect(path, Writer)
            opened.callback(writer.force_close)
            self.readers = Readers(path, writer, set_up_reader)
            self.file_copies = FileCopies(path, self.readers)
            self.scanner = RowScanner(path, self.readers)
            opened.callback(self.readers.close)
            opened.callback(self.scanner.close)
            self._configuration.set_up_writer(writer)
            self._transactions = Transactions(machine, path, writer, self.readers, isolation_of)
            # Only a `Database` has `isolation_of`. Any other `apply` is the user's code, and may not be thread-safe.
            self._loop_writes = None if isolation_of is None else LoopWrites(writer, self._transactions)
            self._create_or_check()
            self._warn_of_clock_indexes()
            self._enable_auto_vacuum()
            self.wal = Wal(path, writer, functools.partial(self.readers.interrupt_all, is_for_wal=True))
            opened.callback(self.wal.close)
            self.wal.start()
            self.readers.node_reader()
            self._watchdog.start()
            self._opened = opened.pop_all()

    def close(self) -> None:
        """Abort any slow write, wait for its thread to release the writer, and close all connections and files."""
        self._watchdog.close()
        if self._slow_write is not None:
            self._slow_write.interrupt()
            self._slow_write = None
        with self._writer_lock:
            self._opened.close()

    def abandon(self) -> None:
        """In a forked child: make `db` raise. A connection has no locks here, so it could read inconsistent data."""
        self.readers.why_unavailable = "a forked child cannot use its parent's database: read it with query()"

    def _create_or_check(self) -> None:
        """Run `schema[1]` in a new database, and check the stored SQL. Raises `ConfigError` or `UnusedDatabase`."""
        if not self._writer.internal_cursor.execute(
            "SELECT 1 FROM sqlite_master WHERE name = 'aioraft_schema'"
        ).fetchall():
            self._create()
        try:
            self._check_stored_schema(self._writer)
        except ConfigError:
            # The file can be created again. The node checks whether the cluster is bound to the old SQL (rule E23).
            if self.position() is None:
                raise UnusedDatabase from None
            raise

    def _create(self) -> None:
        """Run `schema[1]` in an empty database. Raises `ConfigError` if that SQL is wrong."""
        name = type(self._machine).__name__
        if self._writer.internal_cursor.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall():
            raise FatalError(
                f"{self._path} has tables that do not come from {name}.schema: create them there, not in configure() "
                "or by hand, and move that file away"
            )
        try:
            self._transactions.create(self._schema[1])
        except sqlite3.Error as error:
            # A fault of this host, such as a full disk, says nothing about the SQL.
            if self._machine.is_fault(error, self._path.parent):
                raise
            advice = _DUMPED_VIRTUAL_TABLE if "sqlite_master may not be modified" in str(error) else ""
            raise ConfigError(f"{name}.schema[1] cannot be run: {error}{advice}") from error

    def _check_stored_schema(self, db: sqlite3.Connection) -> None:
        """Raise `ConfigError` if the SQL of a version differs from what `db` has run.

        With edited SQL, a new node would get other tables than the nodes that have run the old text.
        """
        as_bytes = "SELECT version, CAST(sql AS BLOB) FROM aioraft_schema"  # `configure` may set a `text_factory`
        name = type(self._machine).__name__
        for version, sql in sqlite3.Cursor(db).execute(as_bytes).fetchall():
            # A version that this build lacks is refused by its node.
            if version in self._schema and normalised(sql.decode()) != normalised(self._schema[version]):
                raise ConfigError(
                    f"{name}.schema[{version}] is not the SQL that this database has run: restore that SQL (it is in "
                    "the table aioraft_schema), and make your change in a new version. If the other members have run "
                    "this build's SQL, move the directory state-machine away, and restart this node"
                )

    def _warn_of_clock_indexes(self) -> None:
        """Log each index that would read the clock. A database that already has one must keep working (rule E31)."""
        if self.position() is None:  # a later version may drop the index
            return
        for index in clock_indexes(self._writer.internal_cursor):
            _log.warning("%s", index.describe())

    def _warn_of_rtrees(self) -> None:
        """Log each of the `rtree_warnings` once. A schema change may have added the first R-tree."""
        self._examined_epoch = self._writer.schema_epoch
        # The write that follows meets any fault itself, and knows how to handle it.
        with contextlib.suppress(sqlite3.Error):
            for warning in rtree_warnings(self._writer.internal_cursor, are_reset=self._loop_writes is not None):
                if warning not in self._rtree_warnings:
                    self._rtree_warnings.add(warning)
                    _log.warning("%s", warning)

    def _enable_auto_vacuum(self) -> None:
        """Set the `auto_vacuum` mode that `configure` has requested.

        A file that was created without one, here or on the sender of a snapshot, has to be rebuilt.
        """
        writer = self._writer
        wanted = self._configuration.auto_vacuum
        if not wanted:
            return
        if writer.pragma("auto_vacuum"):
            writer.pragma(f"auto_vacuum = {wanted}")
            return
        _log.info("rebuilding %s to enable auto_vacuum", self._path)
        try:
            self.file_copies.require_space_to_rebuild()
            with self.file_copies.rebuilt(self._path, writer.pragma("page_size"), wanted) as rebuilt:
                replace_content(writer, rebuilt)
        except sqlite3.Error as error:
            if self._machine.is_fault(error):
                raise
            _log.warning("auto_vacuum stays off until the next start, because the rebuild failed: %s", error)

    # Writes

    def apply_step(self, entries: Sequence[Entry]) -> list[object]:
        """Apply the first entries, and return their outcomes. There are none if the first needs `begin_slow_write`."""
        with self._writer_lock:
            self._prepare_write()
            if self._loop_writes is not None:
                return self._loop_writes.apply(entries, STEP_S)
            return self._transactions.apply(entries, runtime.monotonic() + STEP_S)

    def begin_slow_write(self, entry: Entry) -> SlowWrite:
        """Return the write with which a thread applies `entry`. Call `finish_slow_write` once that has ended."""
        self._slow_write = SlowWrite(entry, self._writer, self._writer_lock, self._transactions)
        return self._slow_write

    def finish_slow_write(self) -> object:
        """Return the outcome of the slow write, whose thread has finished it."""
        write = self._slow_write
        if write is None or self._loop_writes is None:
            raise sqlite3.ProgrammingError("the database was closed during a write")
        self._slow_write = None
        self._loop_writes.expects_slow_write = write.was_slow
        # A read that began during the write would keep seeing the old state, and may have loaded the old schema.
        reader = self.readers.node_reader()
        reader.end_reads()
        reader.schema_epoch = None
        return write.outcome()

    def apply_all(self, entries: Sequence[Entry]) -> list[Any]:
        """Apply all entries and wait for checkpoints, for a caller without an event loop, such as a backup's replay."""
        outcomes: list[Any] = []
        with self._writer_lock:
            while len(outcomes) < len(entries):
                self._prepare_write()
                outcomes += self._transactions.apply(entries[len(outcomes) :])
                if self.wal.needs_checkpoint():
                    self.wal.checkpoint()
        return outcomes

    def migrate(self, version: int, entry: Entry) -> None:
        """Run the SQL of `version` for its upgrade entry. It is retried if it may only have lacked file descriptors."""
        with self._writer_lock:
            self._prepare_write()
            run_retryable(functools.partial(self._transactions.migrate, version, self._schema[version], entry))

    def _prepare_write(self) -> None:
        """Raise if a checkpoint or sync has failed. End the node's reads, which would keep seeing the old state."""
        self.wal.raise_failure()
        self.readers.node_reader().end_reads()
        if self._examined_epoch != self._writer.schema_epoch:
            self._warn_of_rtrees()

    def needs_checkpoint(self) -> bool:
        """Whether the node should call `checkpoint`: the WAL has grown enough, or the file can shrink."""
        with self._writer_lock:
            return self.wal.needs_checkpoint()

    def prepare_checkpoint(self) -> bool:
        """Begin the part of a checkpoint that writes need not wait for. Return whether the rest should run now."""
        with self._writer_lock:
            return self.wal.prepare_checkpoint()

    def is_checkpoint_urgent(self) -> bool:
        """Whether the checkpoint that is due cannot wait for the end of a consistency check's scan."""
        with self._writer_lock:
            return self.wal.is_checkpoint_urgent()

    def call_before_commits(self, record: Callable[[Sequence[Entry], Sequence[object]], object]) -> None:
        """See `EmbeddedDatabase`."""
        self._transactions.record_outcomes = record

    def checkpoint(self) -> None:
        """Copy the WAL into the database file. `Wal` remembers a failure, and raises it at the next write."""
        try:
            with self._writer_lock, fork_gate.inside():
                self.wal.checkpoint()
        except Exception as error:
            _log.error("a checkpoint of %s failed, so the next entry stops the node: %s", self._path, error)

    def begin_restore(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Return the function that replaces the content of the database. Call it again after a `DescriptorShortage`."""
        self.readers.node_reader().end_reads()
        self.readers.interrupt_all()
        self.readers.why_unavailable = "the database is being restored from a snapshot: read it with query()"
        scratch = contextlib.ExitStack()

        # Each of these steps must succeed only once: the first consumes the chunks, and the second deletes their file.
        @functools.cache
        def receive() -> pathlib.Path:
            """Write the snapshot to a scratch file. That does not use SQLite, so the process may fork meanwhile."""
            with fork_gate.outside():
                return scratch.enter_context(self.file_copies.received(chunks))

        @functools.cache
        def replace() -> None:
            """Overwrite the database with the received file, and delete that file."""
            self._replace_content(receive())
            scratch.close()

        def restore() -> None:
            """In a thread: replace the content, and allow reads again. After a shortage, the received file is kept."""
            with self._writer_lock, fork_gate.inside():
                try:
                    run_retryable(replace)
                except BaseException as error:
                    if not isinstance(error, DescriptorShortage):
                        scratch.close()
                    raise
                run_retryable(self._enable_auto_vacuum)
                self.wal.checkpoint()
                self.readers.why_unavailable = None

        return restore

    def _replace_content(self, source: pathlib.Path) -> None:
        """Check the snapshot file `source`, and copy it into the database, converted to our page size if necessary."""
        # The page size of a database in WAL mode is fixed.
        page_bytes = self._writer.pragma("page_size")
        if self._check_snapshot(source) == page_bytes:
            replace_content(self._writer, source)
        else:
            with self.file_copies.rebuilt(source, page_bytes) as rebuilt:
                replace_content(self._writer, rebuilt)
        # The snapshot may have another schema, so all that was cached for the old one is outdated.
        self._writer.schema_epoch += 1

    def _check_snapshot(self, path: pathlib.Path) -> int:
        """Check that the snapshot is from a state machine with this schema, and return its page size."""
        with contextlib.closing(sqlite3.connect(path)) as source:
            try:
                self._check_stored_schema(source)
            except sqlite3.Error as error:
                if getattr(error, "sqlite_errorcode", None) not in (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR):
                    raise
                raise ValueError("this snapshot is not from a SQLiteStateMachine: use its own class") from error
            page_bytes: int = source.execute("PRAGMA page_size").fetchall()[0][0]
            return page_bytes

    # Reads

    def query_until(self, question: bytes, must_stop: Callable[[], bool], now_s: float | None = None) -> object:
        """Run a query on the event loop. Return its result, or `UNFINISHED` if `must_stop` has interrupted it."""
        reader = self.readers.node_reader()
        if now_s is None:
            return self._watchdog.run(reader, self._machine.query, question, must_stop)
        reader.clock.now_s = now_s
        try:
            return self._watchdog.run(reader, self._machine.query, question, must_stop)
        finally:
            reader.clock.now_s = None

    def share_read(self) -> None:
        """Let the following queries share one read transaction, until `end_shared_read` or the next write."""
        self.readers.node_reader().begin_shared_read()

    def end_shared_read(self) -> None:
        """End the read transaction of `share_read`, without opening a reader if the database was closed meanwhile."""
        if (reader := self.readers.thread_state.reader) is not None:
            reader.end_shared_read()

    def pin(self, now_s: float | None = None) -> PinnedRead:
        """Begin a read transaction on the current state, for a query that will run in a thread."""
        return self.readers.pin(self._machine.query, now_s)

    def position(self) -> tuple[int, int] | None:
        """Return the index and term of the last entry that the database holds; None if it has none."""
        with self._committed_state() as cursor:
            rows = cursor.execute("SELECT entry_index, entry_term FROM aioraft_position").fetchall()
        if not rows:
            return None
        index, term = rows[0]
        return index, term

    def size_bytes(self) -> int:
        """Return the size of the database, including the pages that are only in the WAL so far."""
        with self._writer_lock:
            return int(self._writer.pragma("page_count") * self._writer.pragma("page_size"))

    def snapshot_trouble(self) -> str | None:
        """Return how much disk space the last snapshot lacked, as text, while that is not free; otherwise None."""
        return self.file_copies.space.trouble()

    def content(self) -> bytes:
        """Return the schema and all rows as text, by which tests compare replicas."""
        with self._committed_state() as cursor:
            return comparable_content(cursor)

    @contextlib.contextmanager
    def _committed_state(self) -> Generator[sqlite3.Cursor]:
        """Yield a cursor that reads the last committed state, and returns text as `str`."""
        if self._slow_write is not None:  # it holds the writer's lock, and waits for the event loop before its commit
            with self.readers.for_maintenance(self._path) as cursor:
                yield cursor.execute("BEGIN")
            return
        writer = self._writer
        with self._writer_lock:
            text_factory = writer.text_factory
            writer.text_factory = decode_text
            try:
                yield writer.internal_cursor
            finally:
                writer.text_factory = text_factory
