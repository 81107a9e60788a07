"""`Database`, the state machine whose commands and queries are the SQL requests that a `Connection` encodes."""

from __future__ import annotations

import functools
import sqlite3
from collections.abc import Mapping
from typing import Any, ClassVar, Final, NoReturn, final

from ... import ConfigError, Entry
from ..._binding._embedded_database import ClockNeeded
from ..._binding._runtime import runtime
from ..._binding._wire._status import MigrationStatus
from .._connections import NO_LIMIT, Reader, Writer, why_forbidden
from .._machine import SQLiteStateMachine
from .._transactions import Isolation
from ._customization import AdapterRegistered, reject_adapters, tuning_only
from ._errors import ConstraintViolation, SQLError
from ._execution import Writes, run_reads
from ._foreign_keys import run_and_check_keys
from ._format import (
    BACKOFF_TABLE,
    ISOLATION_OFFSET,
    MARKED_PREFIX,
    MIGRATION_TABLE,
    SCHEMA,
    SQLITE_LIMITS,
    Request,
    Table,
    decode_request,
    encode_answer,
    isolation_of,
)
from ._fts3_indexes import IndexSizeMonitor
from ._migration_status import MigrationTracker
from ._read_memory_guard import guarding_memory
from ._slow_log import SLOW_S, SlowLog
from ._statement_analysis import ALLOW_RECURSION
from ._virtual_table_state import VirtualTableState

MODULES: Final = frozenset({"fts3", "fts4", "fts4aux", "fts5", "fts5vocab", "geopoly", "rtree", "rtree_i32"})
"""The supported modules of virtual tables. Others read files, or the state of one node."""

_QUICK_COMMAND_BYTES_MAX: Final = 1 << 20
"""Decoding a command cannot be interrupted, and takes up to about 50 ms at this size."""

_WITHOUT_FOREIGN_KEYS: Final = Isolation.WITHOUT_FOREIGN_KEYS.value

_RECORD_MIGRATION: Final = "INSERT INTO aioraft_migration VALUES (?, ?, ?) -- by Database"
"""The authorizer recognizes this text, and lets it write to the table of migrations."""

_MEMORY_ADVICE: Final = (
    "Look for a json_group_array() or json_group_object() that exceeds 16 MiB. SQLite also reports a lack of memory "
    "for a NULL argument of snippet() in a view, a trigger or CREATE TABLE AS"
)


class Database(
    SQLiteStateMachine[bytes], raises=ConstraintViolation, faults=AdapterRegistered, keeps_results=True, query_threads=4
):
    """A replicated SQLite database whose log holds SQL statements. Use it through `connect`.

    ```python
    node = aioraft.Node.from_env(state_machine=aioraft.sqlite.Database)
    db = aioraft.sqlite.connect(node, migrations="migrations")
    ```

    The nodes run none of the application's code for a write, so different builds cannot make them diverge. A subclass
    may set `query_threads=`, and tuning pragmas such as `cache_size` in `configure`.
    """

    schema: ClassVar[Mapping[int, str]] = {1: SCHEMA}

    _aioraft_isolation_of = staticmethod(isolation_of)

    __writer: Writer
    __writes: Writes
    __index_sizes: IndexSizeMonitor
    __virtual_tables: VirtualTableState
    __slow_reads: SlowLog
    __slow_writes: SlowLog
    __migrations: MigrationTracker

    def __init_subclass__(cls, **options: Any) -> None:
        # With the application's code in a write, different builds could make the replicas diverge.
        for name in ("schema", "apply", "query"):
            if getattr(cls, name) is not getattr(Database, name):
                raise ConfigError(
                    f"{cls.__name__} overrides {name} of Database: pass migrations= to connect(), or derive the class "
                    "from SQLiteStateMachine"
                )
        super().__init_subclass__(**options)

    def _aioraft_configure(self, db: sqlite3.Connection) -> None:
        """Run the subclass's `configure` on a new connection, and then impose the settings that all nodes must share.

        On the writer, `configure` may only set tuning pragmas, and the process may have no `sqlite3` adapter for a
        basic type. Either could make this node store other values than its peers.
        """
        if isinstance(db, Writer):
            reject_adapters()
            with tuning_only(db):
                super()._aioraft_configure(db)
        else:
            if isinstance(db, Reader):
                db.clock.define(db)
            super()._aioraft_configure(db)
        db.row_factory = None
        db.text_factory = str
        for category, limit in SQLITE_LIMITS.items():
            db.setlimit(category, limit)
        for argument_count in (1, 2):
            db.create_function("fts3_tokenizer", argument_count, _reject_pointer)
        if isinstance(db, Writer):  # last, because a cursor keeps the `row_factory` with which it was created
            self.__use_writer(db)

    def __use_writer(self, writer: Writer) -> None:
        """Give a configured writer the rules of a `Database`, and create the parts that run or observe its writes."""
        writer.why_forbidden = functools.partial(_why_forbidden, writer)
        self.__writer = writer
        self.__writes = Writes(writer)
        self.__index_sizes = IndexSizeMonitor(writer)
        self.__virtual_tables = VirtualTableState(writer)
        self.__slow_reads = SlowLog("read")
        self.__slow_writes = SlowLog("write")
        self.__migrations = MigrationTracker()

    def _aioraft_migration_status(self, applied_index: int) -> MigrationStatus:
        """Report the migrations. The node calls this with each heartbeat, even while a thread runs `apply`."""
        return self.__migrations.status(lambda: self.db, applied_index)

    @final
    def apply(self, entry: Entry) -> bytes:
        """Run the statements of a write or a migration."""
        # An adapter that this process has registered with `sqlite3` would change the parameters on this node only.
        reject_adapters()
        writer = self.__writer
        if self.db is not writer:  # the change would be in no transaction, and on this node only
            raise sqlite3.ProgrammingError("only the node may call apply() of a Database: send SQL through connect()")
        command = entry.data
        if len(command) > _QUICK_COMMAND_BYTES_MAX:
            # On the event loop this raises, and the entry runs again in a thread.
            writer.require_thread()
        request = decode_request(command)
        self.__writes.clock.begin_entry(entry)
        now = runtime.monotonic
        times_s = [now()]
        self.__index_sizes.check_if_due()
        if command.startswith(MARKED_PREFIX):
            self.__virtual_tables.prepare(request.steps)
        writer.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, SQLITE_LIMITS[sqlite3.SQLITE_LIMIT_LENGTH])
        try:
            if request.migration is None:
                return encode_answer(_write(self.__writes, request, command, times_s))
            _migrate(self.__writes, request, entry, times_s, self.__migrations, *request.migration)
            return encode_answer([])
        except MemoryError as error:
            error.add_note(_MEMORY_ADVICE)
            raise
        finally:
            # The next savepoint or commit writes the FTS3 and FTS4 indexes, which the limit would corrupt.
            writer.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, NO_LIMIT)
            # An entry that is about to run again in a thread is reported after that run.
            if now() - times_s[0] > SLOW_S and not writer.is_leaving_loop():
                self.__slow_writes.report(request, times_s, entry.index)

    @final
    def query(self, question: bytes) -> bytes:
        """Run the statements of a read."""
        reader = self.db
        assert isinstance(reader, Reader)  # noqa: S101 - only `apply` gets the writer, and it runs no query
        request = decode_request(question)
        now = runtime.monotonic
        times_s = [now()]
        try:
            # Only the reader of the event loop is confined to its thread.
            if reader.is_confined:
                return encode_answer(run_reads(reader, request.steps, times_s))
            # This interrupts a JSON aggregate that is about to exhaust the process's memory.
            with guarding_memory(reader, request.steps):
                return encode_answer(run_reads(reader, request.steps, times_s))
        except MemoryError as error:
            failure = sqlite3.DataError(f"the query needs more memory than the node has. {_MEMORY_ADVICE}")
            raise SQLError.of(failure) from error
        except SQLError:
            if reader.clock.was_missed:
                reader.clock.was_missed = False
                raise ClockNeeded(is_stale=question.startswith(MARKED_PREFIX)) from None
            raise
        finally:
            if now() - times_s[0] > SLOW_S:
                self.__slow_reads.report(request, times_s)


def _write(writes: Writes, request: Request, command: bytes, times_s: list[float]) -> list[Table]:
    """Run the steps of a write. If it begins with foreign keys off, check them at its end. Raises `SQLError`."""
    if command[ISOLATION_OFFSET] != _WITHOUT_FOREIGN_KEYS:
        return writes.run(request.steps, times_s)
    return run_and_check_keys(writes, request.steps, times_s)


def _migrate(
    writes: Writes,
    request: Request,
    entry: Entry,
    times_s: list[float],
    tracker: MigrationTracker,
    name: str,
    digest: str,
) -> None:
    """Run a migration in a thread, and record it. Do nothing if one of this name has run already."""
    writer = writes.writer
    if writer.execute("SELECT 1 FROM aioraft_migration WHERE name = ?", [name]).fetchall():
        return
    # The status shows the migration as running from here on. On the event loop, `require_thread` then raises, and the
    # entry runs again in a thread.
    tracker.begin(writer, name, entry.index)
    writer.require_thread()
    began_s = runtime.monotonic()
    try:
        _write(writes, request, entry.data, times_s)
    except SQLError as error:
        # The caller derives from these how long the cluster waits before the next attempt.
        error.began_s = entry.wall_time or 0.0
        error.duration_s = runtime.monotonic() - began_s
        raise
    writer.execute(_RECORD_MIGRATION, [name, digest, "".join(step.sql for step in request.steps)])


def _why_forbidden(writer: Writer, action: int, first: str, second: str | None, database: str | None) -> str | None:
    """The authorizer's rules for a `Database`.

    Beyond those of `why_forbidden`, they restrict recursion and virtual tables. They allow changes to the table of
    backoffs, and recording or renaming a migration.
    """
    if action == sqlite3.SQLITE_RECURSIVE and ALLOW_RECURSION not in writer.current_sql:
        return (
            "an endless recursive write would stall every node. If this one always ends, pass recursive=True; in a "
            f"migration or a script, put {ALLOW_RECURSION} before the statement"
        )
    if action == sqlite3.SQLITE_CREATE_VTABLE and (second or "").lower() not in MODULES:
        return f"the module {second} cannot be replicated: only full-text and spatial virtual tables are supported"
    if first == BACKOFF_TABLE:
        return None
    if first == MIGRATION_TABLE:
        is_rename = action == sqlite3.SQLITE_UPDATE and second == "name"
        if is_rename or writer.current_sql == _RECORD_MIGRATION:
            return None
    return why_forbidden(action, first, second, database)


def _reject_pointer(*_: object) -> NoReturn:
    """Replaces SQLite's `fts3_tokenizer`, which takes a memory address, and would crash the process."""
    raise sqlite3.NotSupportedError
