"""`Transactions`: runs commands and migrations, and separates their results from local failures (rule E17).

An exception that every replica gets, such as a constraint violation, is the *outcome* of its command, which is undone
through a savepoint. A *local failure* or *fault*, such as a full disk, affects only this node. As an outcome it would
make the replicas diverge, so it is raised instead, and the whole transaction is rolled back.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import functools
import logging
import math
import pathlib
import sqlite3
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Final

from .. import Entry, StateMachine
from .._binding._errors import FailedAfterCommit
from .._binding._runtime import runtime
from .._binding._shortages import retry_or_raise, run_retryable
from .._binding._state_machine import fault_check
from .._binding._wire._entries import RELEASE_LEVEL
from .._core import TrackedEntries, copy_result_in_batch
from ._connections import InterruptedWrite, NeedsForeignKeys, NeedsThread, Writer, internal_statement
from ._integrity import primary_code
from ._readers import Readers
from ._sql_normalization import drops_table

INTERNAL_TABLES: Final = {
    "aioraft_position": "CREATE TABLE aioraft_position (entry_index INTEGER NOT NULL, entry_term INTEGER NOT NULL)",
    "aioraft_schema": "CREATE TABLE aioraft_schema (version INTEGER PRIMARY KEY, sql TEXT NOT NULL)",
}

# It also gives `last_insert_rowid()` and `changes()` the same values on all nodes, whatever has run there before.
_STORE_POSITION: Final = internal_statement(
    "INSERT OR REPLACE INTO aioraft_position (rowid, entry_index, entry_term) VALUES (0, ?, ?)"
)
_SAVEPOINT: Final = internal_statement("SAVEPOINT aioraft_command")
_RELEASE: Final = internal_statement("RELEASE aioraft_command")
_BEGIN: Final = internal_statement("BEGIN IMMEDIATE")
_COMMIT: Final = internal_statement("COMMIT")
_DATA_VERSION: Final = internal_statement("PRAGMA data_version")

_LOCAL_CODES: Final = frozenset(
    {sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_INTERRUPT, sqlite3.SQLITE_PERM, sqlite3.SQLITE_PROTOCOL}
)
"""These add to those of `StateMachine.is_fault`: no statement that the writer accepts can cause them on every node."""

_LOCAL_ERRORS: Final = (MemoryError, InterruptedWrite, NeedsThread, NeedsForeignKeys)

_log: Final = logging.getLogger("aioraft.sqlite")


class Isolation(enum.IntEnum):
    """How a command runs. `Database` stores these numbers in the log."""

    BATCHED = 0
    """The command may share its transaction with others."""
    ALONE = 1
    """The command has its own transaction. Virtual tables keep settings and statements in the connection, which a
    restarted node lacks. A command that can outdate those begins and ends without them."""
    WITHOUT_FOREIGN_KEYS = 2
    """Like `ALONE`, with foreign keys off until `require_foreign_keys`. The command must check them itself."""


class _Full(Exception):
    """The application's SQL has raised SQLITE_FULL, upon which SQLite may roll back the whole transaction.

    Either a volume is full, or an AUTOINCREMENT counter is exhausted. The rollback may have removed the evidence.
    """

    def __init__(self, error: Exception) -> None:
        self.error = error


class _Transaction:
    """A reusable context manager for a write transaction. In its body, `SQLiteStateMachine.db` is the writer."""

    def __init__(self, path: pathlib.Path, writer: Writer, readers: Readers) -> None:
        self._path = path
        self._writer = writer
        self._readers = readers
        self._data_version = writer.run_internal(_DATA_VERSION).fetchall()
        """It changes whenever another connection has committed."""

    def __enter__(self) -> None:
        """Begin, warn if another program has written to the file, and make the writer this thread's `db`."""
        self._writer.run_internal(_BEGIN)
        data_version = self._writer.run_internal(_DATA_VERSION).fetchall()
        if data_version != self._data_version:
            self._data_version = data_version
            _log.warning(
                "another program has written to %s, or has reset its WAL. If it changed data, this replica has "
                "diverged: adopt another node's state with `aioraft repair`",
                self._path,
            )
        self._readers.thread_state.lent = self._writer

    def __exit__(self, raised: object, *_: object) -> None:
        """Commit unless the body has raised. Roll back if it has, or if the commit fails."""
        writer = self._writer
        self._readers.thread_state.lent = None
        try:
            if raised is None:
                if writer.before_commit is not None:
                    writer.before_commit()
                writer.run_internal(_COMMIT)
            else:
                writer.errors.clear()  # the entry may run again
        finally:
            if writer.has_changed_schema:
                # The new epoch makes the readers and caches reload the schema.
                writer.schema_epoch += 1
            if writer.in_transaction:
                writer.internal_cursor.execute("ROLLBACK")


class Transactions:
    """Applies entries and schema versions through the writer, each together with its position in the log."""

    def __init__(
        self,
        machine: StateMachine[Any],
        path: pathlib.Path,
        writer: Writer,
        readers: Readers,
        isolation_of: Callable[[bytes], Isolation] | None,
    ) -> None:
        self._machine = machine
        self._path = path
        self._writer = writer
        self._isolation_of = isolation_of
        self._transaction = _Transaction(path, writer, readers)
        self.record_outcomes: Callable[[Sequence[Entry], Sequence[object]], object] = lambda _entries, _outcomes: None
        """Called before each commit of commands: see `EmbeddedDatabase.call_before_commits`."""

    # Commands

    def apply(self, entries: Sequence[Entry], until_s: float = math.inf) -> list[object]:
        """Apply the first entries in one transaction, at least one. Return their results or exceptions.

        Raises `DescriptorShortage` and `NeedsThread` after a rollback, even if `apply` has caught the SQL error.
        """
        if self._isolation_of is not None:
            isolation = self._isolation_of(entries[0].data)
            if isolation:
                return self._apply_alone(entries[0], isolation)
        try:
            return self._apply(entries, until_s)
        except Exception as error:
            # This retries only if the error may come from a lack of file descriptors, and raises any other again.
            return retry_or_raise(error, functools.partial(self._apply, entries, until_s))

    def _apply_alone(self, entry: Entry, isolation: Isolation) -> list[object]:
        """Apply an entry in its own transaction, and disconnect the virtual tables before and after it."""
        if self._writer.must_be_quick:  # a schema change, such as DROP TABLE, may call no progress handler
            raise NeedsThread

        def apply_with(foreign_keys: str) -> list[object]:
            """Apply the entry once. The pragma comes first, because SQLite ignores it inside a transaction."""
            self.forget_schema()
            with self._pragma_set("foreign_keys", foreign_keys, afterwards="ON"):
                return self._apply([entry])

        def attempt() -> list[object]:
            if isolation is Isolation.WITHOUT_FOREIGN_KEYS:
                with contextlib.suppress(NeedsForeignKeys):
                    return apply_with("OFF")
            return apply_with("ON")

        outcomes = run_retryable(attempt)
        try:
            self.forget_schema()
        except Exception as error:
            # The entry is committed, so this must stop the node, and must not make the entry run again.
            raise FailedAfterCommit("the schema could not be reloaded", error) from error
        return outcomes

    def forget_schema(self) -> None:
        """Disconnect all virtual tables. `PRAGMA writable_schema = RESET` would need SQLite 3.35."""
        # Rolling back a schema change makes SQLite discard the schema that it has loaded.
        for statement in ("BEGIN IMMEDIATE", "CREATE VIEW aioraft_reset AS SELECT 1", "ROLLBACK"):
            self._writer.internal_cursor.execute(statement)

    def _apply(self, entries: Sequence[Entry], until_s: float = math.inf) -> list[object]:
        """Run `_apply_into`, and handle SQLITE_FULL, which rolls back the whole transaction.

        If that error comes from a later entry, the entries before it are applied again. If it comes from the first,
        that entry runs again in memory. Only if it then fails again is the error its outcome, and not a full disk.
        """
        outcomes: list[object] = []
        try:
            self._apply_into(outcomes, entries, until_s)
            return outcomes
        except NeedsThread as needs_thread:
            needs_thread.position = len(outcomes)
            raise
        except _Full as full:
            error = full.error
        if outcomes:
            return self._apply(entries[: len(outcomes)])
        with contextlib.suppress(_Full), self._without_files(error):
            self._apply_into(outcomes, entries[:1], until_s)
            return outcomes
        with self._transaction:
            self._begin_entry(entries[0])
            self.record_outcomes(entries, [error])
        return [error]

    def _apply_into(self, outcomes: list[object], entries: Sequence[Entry], until_s: float) -> None:
        """Apply entries in one transaction, and append their outcomes.

        This stops at the time `until_s`, after a schema change or `must_commit`, and before an entry that runs alone.
        """
        writer = self._writer
        now = runtime.monotonic
        runs_alone = self._isolation_of
        with self._transaction:
            writer.has_changed_schema = False
            writer.must_commit = False
            # This iterator tells the node which entry is running, so that a stall or a fault is attributed to it.
            tracked = TrackedEntries(entries)
            for entry in tracked:
                if runs_alone is not None and outcomes and runs_alone(entry.data):
                    tracked.stop()
                    break
                outcomes.append(self._apply_one(entry))
                # After a change of the schema, a ROLLBACK TO in this transaction would abort the running statements.
                if writer.has_changed_schema or writer.must_commit or now() >= until_s:
                    tracked.stop()
                    break
            self.record_outcomes(entries, outcomes)

    def _apply_one(self, entry: Entry) -> object:
        """Call the state machine's `apply` within a savepoint, and return its result or exception."""
        writer = self._writer
        self._begin_entry(entry)
        writer.run_internal(_SAVEPOINT)
        # From here on, the writer rejects SQL that could make replicas diverge. It records the reason in `refusal`, and
        # in `veto` the error for a change that must be undone even if `apply` catches that error.
        writer.is_checking = True
        writer.veto = None
        writer.refusal = None
        try:
            outcome = copy_result_in_batch(entry, self._machine.apply(entry))
        except Exception as error:
            # A function may refuse a later row of a SELECT, long after `execute` has returned.
            is_refused = type(error) is sqlite3.OperationalError and writer.refusal is not None
            outcome = sqlite3.NotSupportedError(writer.refusal) if is_refused else error
        finally:
            writer.is_checking = False
        writer.finish_entry()
        if writer.callback_errors:
            self._raise_fault_of_callback()
        if writer.veto is not None and not isinstance(outcome, Exception):
            outcome = writer.veto
        if writer.errors or isinstance(outcome, Exception) or not writer.in_transaction:
            self._handle_errors(outcome if isinstance(outcome, Exception) else None)
        writer.run_internal(_RELEASE)
        return outcome

    def _handle_errors(self, raised: Exception | None) -> None:
        """Undo a command that has raised. A fault ends the transaction, even if `apply` has caught it."""
        writer = self._writer
        errors = writer.errors
        writer.errors = []
        possible_faults = errors if raised is None else [*errors, raised]
        for error in possible_faults:
            if self._machine.is_fault(error, self._path.parent):
                raise error
        _raise_if_local(errors)
        for error in errors:
            if _is_full(error):
                raise _Full(error)
        if raised is not None and _is_full(raised):  # from another connection
            raise _no_space(raised) from raised
        if not writer.in_transaction:  # no other error that a command can cause ends it
            raise sqlite3.OperationalError("SQLite has rolled the transaction back") from raised
        if raised is not None:
            writer.internal_cursor.execute("ROLLBACK TO aioraft_command")

    # The schema

    def create(self, script: str) -> None:
        """Run the first version. A dump lists its tables in any order, so its foreign keys hold only at its end."""
        try:
            self._run_version(1, script, None, checks_keys_at_end=False)
        except sqlite3.Error as error:
            if self._machine.is_fault(error, self._path.parent):
                raise
            self._run_version(1, script, None, checks_keys_at_end=True)

    def migrate(self, version: int, script: str, entry: Entry) -> None:
        """Run the SQL of a later version, at the entry of its version upgrade."""
        # SQLite changes a column by rebuilding its table. Dropping the old one must not delete the rows that refer to
        # it, so the foreign keys are checked at the end instead (https://sqlite.org/lang_altertable.html).
        self._run_version(version, script, entry, checks_keys_at_end=drops_table(script))

    def _run_version(self, version: int, script: str, entry: Entry | None, *, checks_keys_at_end: bool) -> None:
        """Run a version's script and record it, in one transaction. Without an entry, first create our own tables."""

        def run() -> None:
            """Make one attempt at the version's transaction."""
            with self._transaction:
                if entry is None:
                    for statement in INTERNAL_TABLES.values():
                        self._writer.internal_cursor.execute(statement)
                else:
                    self._begin_entry(entry)
                self._run_script(script)
                self._writer.internal_cursor.execute("INSERT INTO aioraft_schema VALUES (?, ?)", (version, script))
                if checks_keys_at_end:
                    self._check_foreign_keys()

        try:
            with self._pragma_set("foreign_keys", "OFF" if checks_keys_at_end else "ON", afterwards="ON"):
                try:
                    run()
                except _Full as full:
                    with self._without_files(full.error):
                        run()
        except _Full as full:
            raise full.error from None
        except sqlite3.Error as error:
            _raise_if_local([error])
            if _is_full(error):
                raise _no_space(error) from error
            raise
        finally:
            self._raise_fault_of_callback()  # the authorizer also runs for the statements around the script

    def _run_script(self, script: str) -> None:
        """Run a version's script under the same checks as a command."""
        writer = self._writer
        writer.is_checking = True
        try:
            writer.executescript(script)
        except sqlite3.Error as error:
            if _is_full(error):
                raise _Full(error) from error
            raise
        finally:
            writer.is_checking = False
            writer.errors.clear()
            writer.finish_entry()
            self._raise_fault_of_callback()

    def _check_foreign_keys(self) -> None:
        """Raise `sqlite3.IntegrityError` if any row has no parent, after a script has run with foreign keys off."""
        violations = self._writer.internal_cursor.execute("SELECT * FROM pragma_foreign_key_check LIMIT 1").fetchall()
        if violations:
            child, _, parent, *_ = violations[0]
            raise sqlite3.IntegrityError(f"a row of {child} would refer to none in {parent}")

    # Local failures

    def _raise_fault_of_callback(self) -> None:
        """End the transaction if SQLite has hidden an exception that only this process may have got."""
        # These are the exceptions of Python functions that SQLite has called, which it turns into plain SQL errors.
        errors = self._writer.callback_errors.copy()
        self._writer.callback_errors.clear()
        is_fault = fault_check(self._machine, str(self._path.parent))
        for error in errors:
            is_local = not isinstance(error, Exception) or isinstance(error, _LOCAL_ERRORS)
            if is_local or (is_fault and is_fault(error)):
                raise error

    @contextlib.contextmanager
    def _without_files(self, full: Exception) -> Generator[None]:
        """Surround the retry of SQL that has raised `full`. Raises `OSError` if no such retry is possible.

        SQLite then writes no file before the commit, so only an AUTOINCREMENT counter can cause that error again.
        """
        cursor = self._writer.internal_cursor
        has_counters = cursor.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'").fetchall()
        # A change of `temp_store` would drop the temporary views and triggers of `configure`.
        if not has_counters or cursor.execute("SELECT 1 FROM sqlite_temp_master").fetchall():
            raise _no_space(full) from full
        _log.warning(
            "SQLite reported %r, so the entry runs again in memory. Unless an AUTOINCREMENT counter is exhausted, "
            "free space in the data directory and in the temporary directory (SQLITE_TMPDIR)",
            str(full),
        )
        with (
            self._pragma_set("temp_store", "MEMORY", afterwards=self._writer.pragma("temp_store")),
            self._pragma_set("cache_spill", "OFF", afterwards=bool(self._writer.pragma("cache_spill"))),
        ):
            yield

    @contextlib.contextmanager
    def _pragma_set(self, name: str, value: str, *, afterwards: object) -> Generator[None]:
        """Set a pragma of the writer to `value` for the body, and to `afterwards` when that has ended."""
        self._writer.pragma(f"{name} = {value}")
        try:
            yield
        finally:
            self._writer.pragma(f"{name} = {afterwards}")

    def _begin_entry(self, entry: Entry) -> None:
        """Store the entry's position in its transaction, and make its time the 'now' of SQL."""
        self._writer.has_release_level = entry._level >= RELEASE_LEVEL
        self._writer.run_internal(_STORE_POSITION, (entry.index, entry.term))
        self._writer.functions.set_date(entry.wall_time or 0.0)


def _is_full(error: Exception) -> bool:
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _no_space(error: Exception) -> OSError:
    """Return the error for a full disk. Unlike an SQL error it stops the node, instead of becoming an outcome."""
    return OSError(errno.ENOSPC, f"SQLite has no room for its files, or its temporary ones (SQLITE_TMPDIR): {error}")


def _raise_if_local(errors: Iterable[Exception]) -> None:
    """Raise `OSError` for the first error whose code is in `_LOCAL_CODES`."""
    for error in errors:
        if primary_code(error) in _LOCAL_CODES:
            raise OSError(errno.EIO, f"SQLite has failed on this node: {error}") from error
