"""The connection classes behind `SQLiteStateMachine.db`: the `Writer` in `apply`, and a `Reader` everywhere else.

Nodes put different commands into one transaction, and restart at different entries. So a command must neither end its
transaction, nor leave anything in the connection that a later one could see.

The writer *checks* the statements of commands and migrations against those rules. *Internal* statements are the ones
that aioraft itself runs around them, such as BEGIN, and are not checked.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import gc
import os
import pathlib
import sqlite3
import sys
import threading
import weakref
from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn, Self, TypeVar, cast

from .._binding._runtime._sqlite_fork_gate import fork_gate
from ._added_constraints import AddedConstraint
from ._blob_error_recording import RecordingBlob
from ._callback_exceptions import RecordingConnection
from ._cluster_time import ReadClock
from ._deterministic_functions import DeterministicFunctions
from ._refused_sql import TEMPORARY, is_plain, why_refused
from ._rowid_limit import ROWID_MAX, last_rowid_error
from ._sql_normalization import changes_schema
from ._sql_tokenizer import split_script

C = TypeVar("C", bound=sqlite3.Connection)

LOCK_WAIT_S: Final = 5.0
"""How long to wait for another program that holds the write lock."""

RESERVED_PREFIX: Final = "aioraft_"
"""Begins the names of the tables that only `SQLiteStateMachine` writes, and of its savepoints."""

_UNCHECKED_MARK: Final = "\n-- unchecked"
"""Ends each statement that the authorizer has not checked. It does not see a cached one again, so no statement of a
command may have the same text."""

_LAST_ROWID: Final = "SELECT last_insert_rowid()" + _UNCHECKED_MARK

new_cursor: Final = sqlite3.Connection.cursor
"""Returns a cursor that our connection classes neither track nor check. `sqlite3.Cursor(connection)` would leak: it
leaves a weak reference in the connection, and only this method removes the dead ones."""
_execute: Final = sqlite3.Cursor.execute

NO_LIMIT: Final = 2**31 - 1
"""`setlimit` reduces this to the maximum with which SQLite was compiled."""

_TRANSACTION: Final = (
    "a command is a part of its node's transaction, which it must not begin or end: leave out BEGIN, COMMIT, ROLLBACK "
    "and `with self.db`. Raise to undo the command, or use a SAVEPOINT"
)

DESCRIBING_PRAGMAS: Final = frozenset(
    {"table_info", "table_xinfo", "index_list", "index_info", "index_xinfo", "foreign_key_list"}
    | {"foreign_key_check", "quick_check", "integrity_check"}  # ALTER TABLE runs one of these for a new constraint
)
"""These pragmas only describe or check the schema and the rows, so a command may run them."""
_MODULE_PRAGMAS: Final = frozenset({"data_version", "page_size"})
"""Full-text and spatial indexes read these."""
_LOCAL_TABLES: Final = frozenset({"dbstat", "sqlite_dbpage", "sqlite_stmt"})
"""These virtual tables describe one node's file or connection."""

# The authorizer's actions that create a schema object, and those that change the table named by one of its arguments.
_CREATES: Final = frozenset(
    getattr(sqlite3, f"SQLITE_CREATE_{temporary}{kind}")
    for kind in ("TABLE", "INDEX", "TRIGGER", "VIEW")
    for temporary in ("", "TEMP_")
) | {sqlite3.SQLITE_CREATE_VTABLE}
_CHANGES_FIRST_ARGUMENT: Final = frozenset(
    {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE, sqlite3.SQLITE_DROP_TABLE}
)
_CHANGES_SECOND_ARGUMENT: Final = frozenset({sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_TRIGGER})


_inherited: Final[list[sqlite3.Connection]] = []
"""A forked child keeps its parent's connections open: a thread that it lacks may have held one of SQLite's mutexes."""


class InterruptedWrite(OSError):
    """The application's progress handler has interrupted a command or a migration."""

    def __init__(self) -> None:
        super().__init__(
            errno.EINTR,
            "the progress handler has interrupted a write. It cannot limit writes, because step counts and times "
            "differ between nodes: set it in configure() only if `PRAGMA query_only` returns 1",
        )


class NeedsThread(Exception):
    """An entry must not run on the event loop. It is rolled back with the earlier ones of its step (rule C12)."""

    def __init__(self, *, was_interrupted: bool = False) -> None:
        super().__init__()
        self.was_interrupted = was_interrupted
        """Whether a statement was stopped half-way."""
        self.position = 0
        """The entry's position in its step."""


class NeedsForeignKeys(Exception):
    """An entry that began with foreign keys off is rolled back, and runs again with them on (rule E32)."""


def internal_statement(sql: str) -> str:
    """Mark SQL that runs unchecked, so that a command cannot get it from the statement cache."""
    return sql + _UNCHECKED_MARK


def connect(path: pathlib.Path, kind: type[C], *, is_read_only: bool = False, is_confined: bool = False) -> C:
    """Return a connection without implicit transactions. Unless it `is_confined`, any thread may use it."""
    return sqlite3.connect(
        f"{path.absolute().as_uri()}?mode={'ro' if is_read_only else 'rwc'}",
        uri=True,
        factory=kind,
        timeout=LOCK_WAIT_S,
        isolation_level=None,
        check_same_thread=is_confined,
    )


@contextlib.contextmanager
def closed_on_error(db: sqlite3.Connection) -> Generator[None]:
    """Close `db` if the body raises. It is part of a reference cycle, so its files would otherwise stay open."""
    try:
        yield
    except BaseException:
        sqlite3.Connection.close(db)
        raise


class _Connection(sqlite3.Connection):
    """Tracks its cursors and blobs so that it can close them: one that is half read keeps its statement running."""

    adapt: Callable[[str], str] | None = None
    """While `configure` runs: returns the statement to run in place of the given one."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        # A `WeakSet` would add two Python calls to each statement.
        self._unfinished: set[weakref.ref[sqlite3.Cursor | sqlite3.Blob]] = set()

    @contextlib.contextmanager
    def being_configured(self, adapt: Callable[[str], str]) -> Generator[None]:
        """Surround the application's `configure`: pass its statements through `adapt`, and close its cursors."""
        self.adapt = adapt
        try:
            yield
        finally:
            self.adapt = None
            self.finish_statements()

    def _track(self, opened: sqlite3.Cursor | sqlite3.Blob) -> None:
        """Remember a cursor or blob for `finish_statements`, without keeping it alive."""
        self._unfinished.add(weakref.ref(opened, self._unfinished.discard))

    def blobopen(self, *arguments: Any, **options: Any) -> sqlite3.Blob:
        """Open a blob, and track it: like a half-read cursor, it keeps a statement running until it is closed."""
        blob = super().blobopen(*arguments, **options)
        self._track(blob)
        return blob

    # In the base class, the following methods do not call `cursor` in every version of Python.

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        cursor: sqlite3.Cursor = self.cursor()
        return cursor.execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
        cursor: sqlite3.Cursor = self.cursor()
        return cursor.executemany(sql, parameters)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        cursor: sqlite3.Cursor = self.cursor()
        return cursor.executescript(script)

    def finish_statements(self) -> None:
        """Close the tracked cursors and blobs that still exist."""
        while self._unfinished:
            reference = self._unfinished.pop()
            opened = reference()
            if opened is not None:
                opened.close()

    def recover_from_interrupt(self) -> None:
        """Keep an interrupted statement from being compiled again at each later use.

        In Python 3.11, a cached statement that fails after its first row counts as in use for ever. `sqlite3` has no
        method to clear that cache, which is an `lru_cache` that only the connection refers to.
        """
        if sys.version_info >= (3, 12):
            return
        for referent in gc.get_referents(self):
            if hasattr(referent, "cache_clear"):
                referent.cache_clear()

    def close(self) -> None:
        raise sqlite3.NotSupportedError("self.db serves all commands and queries: its node closes it")

    def force_close(self) -> None:
        """Close the connection. `close` raises instead, because the application must not do that."""
        super().close()


class Reader(_Connection):
    """A read-only connection. It has SQLite's built-in functions, and belongs to one thread at a time.

    A call from another thread, such as `to_thread(db.backup, target)`, is redirected to that thread's own connection.
    """

    # Each query reads these. Python reads a slot much faster than the dict of a built-in type's subclass.
    __slots__ = ("clock", "is_aborted", "is_confined", "schema_epoch")

    thread_id: int | None = None
    """The thread to which it belongs; None if it is closed, or is waiting to serve a `PinnedRead`."""
    current_connection: Callable[[], sqlite3.Connection]
    """Returns the calling thread's own connection. Raises while the database is closed or being restored."""
    opened_by_current_thread: Callable[[], sqlite3.Connection | None]
    """Returns that connection if it exists, even then: a transaction that stays open keeps its thread's reads stale."""

    _progress: tuple[Callable[[], int | None] | None, int] = None, 0
    """The arguments of the last `set_progress_handler`."""
    _pauses_for_forks = False
    _shared_read: sqlite3.Cursor | None = None
    """The cursor that pins the state from `begin_shared_read` on."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._pid = os.getpid()  # noqa: TID251 - a simulated process does not fork
        self.clock = ReadClock()
        """What `cluster_time()` reads, if this is the reader of a `Database`."""
        self.is_confined = False
        """Whether `sqlite3` rejects its use in other threads."""
        self.is_aborted = False
        """Whether all statements fail until `end_reads`."""
        self.schema_epoch: int | None = None
        """The writer's epoch at the last `reload_schema`, if that is known."""
        super().__init__(*arguments, **options)
        new_cursor(self).execute("PRAGMA query_only = ON")  # a temporary table could hide one of the state

    def __del__(self) -> None:
        """Close the connection, except in a forked child, where that could deadlock: see `_inherited`."""
        if self._pid != os.getpid():  # noqa: TID251
            _inherited.append(self)
            return
        try:
            self.force_close()
        except sqlite3.ProgrammingError:  # it is confined to another thread, or was never opened
            getattr(super(), "__del__", lambda: None)()

    def force_close(self) -> None:
        """Close the connection. Later calls on it are redirected to the calling thread's own connection."""
        self.thread_id = None
        self.end_shared_read()  # while a cursor has a statement, SQLite defers the close
        super().force_close()

    def cursor(self, factory: Any = None) -> Any:
        """Return a tracked cursor; in another thread than the owner, one on that thread's own connection."""
        if self.thread_id != threading.get_ident():
            redirected: sqlite3.Cursor = self.current_connection().cursor(factory)
            if self.row_factory is not None and isinstance(redirected.connection, Reader):
                redirected.row_factory = self.row_factory
            return redirected
        cursor = new_cursor(self, factory or _ReadCursor)
        self._track(cursor)
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Run a statement on a new tracked cursor. The usual case inlines `cursor` and `_ReadCursor.execute`."""
        if self.is_aborted or self.adapt is not None or self.thread_id != threading.get_ident():
            return super().execute(sql, parameters)
        # Each Python call would add several percent to a point read.
        cursor: sqlite3.Cursor = new_cursor(self, _ReadCursor)
        self._unfinished.add(weakref.ref(cursor, self._unfinished.discard))
        return _execute(cursor, sql, parameters)

    def set_progress_handler(self, progress_handler: Callable[[], int | None] | None, n: int) -> None:
        """Set the handler, and remember it, so that `pin_state` can restore it and `pause_for_forks` can wrap it."""
        super().set_progress_handler(progress_handler, n)
        self._progress = progress_handler, n
        self._pauses_for_forks = False

    def pause_for_forks(self, opcodes: int) -> None:
        """Have statements pause while the process forks. The application's progress handler keeps its interval."""
        if self._pauses_for_forks:
            return
        # A child that is forked while this thread holds one of SQLite's locks would deadlock. No lock is held in a
        # progress handler, so the statement waits there. SQLite calls that every `opcodes` instructions.
        handler, handler_opcodes = self._progress

        if handler is None or handler_opcodes < 1:
            self.set_progress_handler(fork_gate.pause_if_forking, opcodes)
        else:

            def pause_and_call_handler() -> int | None:
                fork_gate.pause_if_forking()
                return handler()

            self.set_progress_handler(pause_and_call_handler, handler_opcodes)
        self._pauses_for_forks = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: Any) -> Literal[False]:
        """Commit or roll back the calling thread's read transaction, but never the transaction of a command."""
        reader = self._local_reader()
        if reader is not None:
            sqlite3.Connection.__exit__(reader, *exception)
        return False

    def commit(self) -> None:
        """End the calling thread's read transaction, but never the transaction of a command."""
        reader = self._local_reader()
        if reader is not None:
            sqlite3.Connection.commit(reader)

    def rollback(self) -> None:
        """End the calling thread's read transaction, but never the transaction of a command."""
        reader = self._local_reader()
        if reader is not None:
            sqlite3.Connection.rollback(reader)

    @property
    def in_transaction(self) -> bool:
        """Whether the calling thread's own reader, which may be another one than this, has a transaction open."""
        reader = self._local_reader()
        return reader is not None and super(Reader, reader).in_transaction

    def _local_reader(self) -> Reader | None:
        """Return the reader that has the calling thread's transaction. A command's transaction must not be ended."""
        if self.thread_id == threading.get_ident():
            return self
        db = self.opened_by_current_thread()
        return db if isinstance(db, Reader) else None

    @property
    def has_cursors(self) -> bool:
        return bool(self._unfinished)

    def plain_cursor(self) -> sqlite3.Cursor:
        """Return an untracked cursor for our own statements, without the application's `row_factory`."""
        cursor = new_cursor(self)
        cursor.row_factory = None
        return cursor

    def pin_state(self) -> sqlite3.Cursor:
        """Keep the current state until the cursor is closed. Unlike BEGIN, this outlasts the application's COMMIT.

        While a statement is unfinished, an interrupt also holds for all later ones.
        """
        super().set_progress_handler(None, 0)  # it may still have the deadline of an earlier query
        try:
            return self.plain_cursor().execute("SELECT 1 FROM sqlite_master")
        finally:
            super().set_progress_handler(*self._progress)

    def begin_shared_read(self) -> None:
        """Save the following statements the system calls that lock and unlock the WAL. `end_reads` ends this too."""
        if self._shared_read is None:
            # The application's authorizer may deny this. After any error, each statement takes its own locks.
            with contextlib.suppress(sqlite3.Error):
                self._shared_read = self.pin_state()

    def end_shared_read(self) -> None:
        """Release the state that `begin_shared_read` has pinned, if any."""
        if self._shared_read is not None:
            self._shared_read.close()
            self._shared_read = None

    def reload_schema(self, epoch: int) -> None:
        """Make the following statements use the current schema, and record that the writer had this `epoch` before.

        SQLite notices another connection's schema change only when a statement reads a table. Until then, it compiles
        against the old schema. Even afterwards, it keeps cached statements that read no table.
        """
        try:
            self.pin_state().close()
            # An unfinished read keeps the connection at an older state, and expiring its statement would abort it.
            if self.has_cursors or super().in_transaction:
                return
            self._expire_statements()
        except sqlite3.DatabaseError as error:
            # The application's authorizer may deny these statements.
            if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_AUTH:
                raise
        self.schema_epoch = epoch

    def _expire_statements(self) -> None:
        """Have all cached statements compiled again. Setting any flag does that, even to the value that it has."""
        cursor = self.plain_cursor()
        super().set_progress_handler(None, 0)
        try:
            for (is_on,) in cursor.execute("PRAGMA query_only").fetchall():
                cursor.execute(f"PRAGMA query_only = {is_on}")
        finally:
            super().set_progress_handler(*self._progress)

    def abort(self) -> None:
        """Interrupt the running statement from another thread, and fail all later ones until `end_reads`."""
        self.is_aborted = True
        self.interrupt()

    def end_reads(self) -> None:
        """Close all cursors, end the transaction, and accept statements again after an `abort`.

        Call this before each change. As long as one read goes on, all others on this connection see its older state.
        """
        self.finish_statements()
        self.end_shared_read()
        if self.is_aborted:
            self.recover_from_interrupt()
        self.is_aborted = False
        if super().in_transaction:
            super().rollback()


_REDIRECTED_METHODS: Final = (
    "backup",
    "blobopen",
    "create_aggregate",
    "create_collation",
    "create_function",
    "create_window_function",
    "enable_load_extension",
    "getconfig",
    "getlimit",
    "load_extension",
    "serialize",
    "set_authorizer",
    "set_progress_handler",
    "set_trace_callback",
    "setconfig",
    "setlimit",
)
"""Not every build of Python has all of them. The methods that run statements are redirected by `Reader.cursor`."""


def _redirected(method: Callable[..., object]) -> Callable[..., object]:
    """Wrap a method of `Reader`, so that a call from another thread goes to that thread's own connection."""

    @functools.wraps(method)
    def call(reader: Reader, /, *arguments: object, **options: object) -> object:
        if reader.thread_id == threading.get_ident():
            return method(reader, *arguments, **options)
        return getattr(reader.current_connection(), method.__name__)(*arguments, **options)

    return call


for _name in _REDIRECTED_METHODS:
    if hasattr(Reader, _name):
        setattr(Reader, _name, _redirected(getattr(Reader, _name)))


class _ReadCursor(sqlite3.Cursor):
    """A cursor of a `Reader`. It fails after an `abort`, and adapts the statements of `configure`."""

    __slots__ = ()

    if TYPE_CHECKING:

        @property
        def connection(self) -> Reader: ...

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        reader = self.connection
        if reader.is_aborted:
            raise sqlite3.OperationalError("interrupted")
        _execute(self, sql if reader.adapt is None else reader.adapt(sql), parameters)
        return self

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """Run a script. During `configure`, each of its statements is adapted first."""
        reader = self.connection
        if reader.adapt is not None:
            script = "\n;".join(map(reader.adapt, split_script(script)))
        return super().executescript(script)


class Writer(_Connection, RecordingConnection):
    """The only connection that writes. It raises `NotSupportedError` for whatever would let the replicas diverge."""

    # These are used for each statement. Python reads a slot much faster than the dict of a built-in type's subclass.
    __slots__ = (
        "_entry_handles",
        "before_commit",
        "callback_errors",
        "current_sql",
        "errors",
        "functions",
        "has_changed_schema",
        "has_release_level",
        "is_checking",
        "must_be_quick",
        "must_commit",
        "refusal",
        "run_internal",
        "schema_epoch",
        "veto",
    )

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._entry_handles: list[sqlite3.Cursor | sqlite3.Blob] = []
        """The cursors and blobs to close after the current entry. The references are strong, because the garbage
        collector must not decide when a statement ends."""
        self.internal_cursor: sqlite3.Cursor = _InternalCursor(self)
        """Runs the statements of `SQLiteStateMachine` itself."""
        self.run_internal: Callable[..., sqlite3.Cursor] = functools.partial(_execute, self.internal_cursor)
        """Like `internal_cursor.execute`, but without a Python call. It takes the result of `internal_statement`."""
        self.is_checking = False
        """Whether a command or a migration is running, whose statements must be checked."""
        self.must_be_quick = False
        """Whether the entry runs on the event loop, and could run in a thread instead."""
        self.must_commit = False
        """Set by an entry after which no other may join its transaction, and cleared when the next batch begins."""
        self.before_commit: Callable[[], None] | None = None
        """Called before each commit of entries. If it raises, the transaction is rolled back."""
        self.errors: list[Exception] = []
        """The errors of the current command's statements, even if the command has caught them."""
        self.refusal: str | None = None
        """Why a function or the authorizer has refused the current statement."""
        self.veto: sqlite3.Error | None = None
        """Set if the command has made a change that must be undone, even if its code catches this error."""
        self.has_changed_schema = False
        """Set by a checked CREATE, ALTER or DROP, and cleared when the next batch of commands begins."""
        self.has_release_level = False
        """Whether the current entry has `RELEASE_LEVEL`, and so follows the rules that 0.6.0 lacks (rule R2)."""
        self.schema_epoch = 0
        """Increases after each transaction or restore that may have changed the schema."""
        self.current_sql = ""
        """The last checked statement, which is the one that the authorizer is called for."""
        self.why_forbidden: Callable[[int, str, str | None, str | None], str | None] = why_forbidden
        """The authorizer's rules. Because of the statement cache, they may depend on no state but `current_sql`."""
        self.functions = DeterministicFunctions(self, self._refuse)
        self.set_authorizer(self._authorize)

    def cursor(self, factory: Any = None) -> Any:
        """Return a cursor that checks its statements, and is closed at the end of the entry."""
        if factory is not None:
            raise sqlite3.NotSupportedError("a cursor of another class would skip the checks of self.db: leave it out")
        cursor = new_cursor(self, _CheckedCursor)
        self._track(cursor)
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Run a statement on a new checked cursor. This inlines `cursor` and `_track`, for speed."""
        cursor: sqlite3.Cursor = new_cursor(self, _CheckedCursor)
        if self.adapt is None:
            self._entry_handles.append(cursor)
        else:
            self._track(cursor)
        return cursor.execute(sql, parameters)

    def lasting_cursor(self) -> sqlite3.Cursor:
        """Return a cursor that outlasts the entry. If it may be half read, pass it to `close_after_entry`."""
        cursor: sqlite3.Cursor = new_cursor(self, _CheckedCursor)
        return cursor

    def close_after_entry(self, cursor: sqlite3.Cursor) -> None:
        """Have `finish_entry` close this cursor."""
        self._entry_handles.append(cursor)

    def _track(self, opened: sqlite3.Cursor | sqlite3.Blob) -> None:
        """Keep a cursor or blob until the end of the entry. During `configure`, keep only a weak reference."""
        if self.adapt is None:
            self._entry_handles.append(opened)
        else:  # as on a plain connection, a pragma ends with its cursor, even if its rows were not fetched
            super()._track(opened)

    def blobopen(self, *arguments: Any, **options: Any) -> sqlite3.Blob:
        """Open a blob. In a command, a wrapper adds its errors to `errors`, even if the command catches them."""
        blob = super().blobopen(*arguments, **options)
        return cast("sqlite3.Blob", RecordingBlob(blob, self.errors.append)) if self.is_checking else blob

    def finish_entry(self) -> None:
        """Close the cursors and blobs of the current entry, the latest first."""
        while self._entry_handles:
            self._entry_handles.pop().close()

    def has_rows(self, sql: str, parameters: tuple[object, ...]) -> bool:
        """Return whether a SELECT of our own finds a row.

        It runs as a part of the entry, so the authorizer and the fault detection apply to it. The other checks of
        `execute` concern only statements that can write.
        """
        self.refusal = None
        self.current_sql = sql
        try:
            return bool(self.run_internal(sql, parameters).fetchall())
        except (sqlite3.Error, MemoryError) as error:
            if self.refusal is not None:
                raise sqlite3.NotSupportedError(self.refusal) from None
            self.errors.append(error)
            raise

    @contextlib.contextmanager
    def unchecked(self) -> Generator[None]:
        """Surround internal statements within an entry. They cannot be interrupted, and their error is recorded."""
        self.is_checking = False
        try:
            yield
        except sqlite3.Error as error:
            self.errors.append(error)
            raise
        finally:
            self.is_checking = True

    def pragma(self, text: str) -> Any:
        """Run a pragma of our own, and return its first value, if any."""
        rows = self.internal_cursor.execute(f"PRAGMA {text}").fetchall()
        return rows[0][0] if rows else None

    def require_thread(self) -> None:
        """Raise `NeedsThread` if the entry is running on the event loop, and could run in a thread instead.

        Call this before work that may be slow and cannot be interrupted.
        """
        if self.must_be_quick:
            error = NeedsThread()
            # The entry's transaction checks this list, so the entry moves to a thread even if the error is caught.
            self.callback_errors.append(error)
            raise error

    def require_foreign_keys(self) -> NoReturn:
        """Raise `NeedsForeignKeys`. Only an entry that runs with foreign keys off may call this."""
        error = NeedsForeignKeys()
        self.callback_errors.append(error)
        raise error

    @contextlib.contextmanager
    def also_authorizing(self, authorize: Callable[[int, str, str], int]) -> Generator[None]:
        """Pass each allowed action and its two arguments to `authorize`. Cached statements are compiled again."""

        def authorize_twice(action: int, first: str | None, second: str | None, *context: str | None) -> int:
            return self._authorize(action, first, second, *context) or authorize(action, first or "", second or "")

        self.set_authorizer(authorize_twice)
        try:
            yield
        finally:
            self.set_authorizer(self._authorize)

    def is_leaving_loop(self) -> bool:
        """Whether the current entry is going to run again in a thread."""
        return any(isinstance(error, NeedsThread) for error in self.callback_errors)

    set_internal_progress_handler = sqlite3.Connection.set_progress_handler
    """Sets a handler that `recording` has wrapped. Only for a `Database`, whose application cannot have a handler."""

    def set_progress_handler(self, progress_handler: Callable[[], object] | None, n: int) -> None:
        """Set the application's handler. If it interrupts a write, the node stops, because its peers may finish it."""
        if progress_handler is None:
            super().set_progress_handler(None, n)
            return

        def stop_node_if_interrupted() -> None:
            """Call the application's handler during a command, and turn its request to interrupt into a local fault."""
            if not self.is_checking:
                return
            try:
                interrupts = bool(progress_handler())
            except Exception as error:
                raise InterruptedWrite from error
            if interrupts:
                raise InterruptedWrite

        super().set_progress_handler(stop_node_if_interrupted, n)

    def commit(self) -> None:
        self._require_configure()
        super().commit()

    def rollback(self) -> None:
        self._require_configure()
        super().rollback()

    def __enter__(self) -> Self:
        self._require_configure()
        return self

    def _require_configure(self) -> None:
        """Raise unless `configure` is running, which is the only code of the application that may end a transaction."""
        if self.adapt is None:
            raise sqlite3.NotSupportedError(_TRANSACTION)

    @property
    def total_changes(self) -> NoReturn:
        raise sqlite3.NotSupportedError("total_changes counts from the start of each node: use the cursor's rowcount")

    changed_rows: int = cast("int", sqlite3.Connection.total_changes)
    """SQLite's `total_changes`, for our own use. It includes the changes of triggers."""

    def force_close(self) -> None:
        """Close the connection, with its cursors and the helper connection of its date functions."""
        self.functions.close()
        # While a cursor has a statement, SQLite defers the close, and keeps the lock of an interrupted transaction.
        self.finish_entry()
        self.internal_cursor.close()
        super().force_close()

    def _refuse(self, reason: str) -> NoReturn:
        """Fail an SQL function, and record the reason, because SQLite replaces the exception with its own error."""
        self.refusal = reason
        raise sqlite3.NotSupportedError(reason)

    def _authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, _trigger: str | None
    ) -> int:
        """The authorizer. SQLite calls it when it compiles a statement, and not again while that is cached."""
        if self.is_checking and (reason := self.why_forbidden(action, first or "", second, database)) is not None:
            self.refusal = reason
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK


def why_forbidden(action: int, first: str, second: str | None, database: str | None) -> str | None:
    """Return why a command must not do what the authorizer is called for; None if it may.

    The meaning of `first` and `second` depends on the action: see https://sqlite.org/c3ref/c_alter_table.html.
    """
    if action == sqlite3.SQLITE_TRANSACTION:
        return _TRANSACTION
    if action == sqlite3.SQLITE_SAVEPOINT and (second or "").lower().startswith(RESERVED_PREFIX):
        return _TRANSACTION
    if action == sqlite3.SQLITE_ATTACH:
        return "an attached database is not replicated: keep all tables in this one"
    if action in _CREATES and database == "temp":
        return TEMPORARY
    if action == sqlite3.SQLITE_ANALYZE:
        return (
            "what ANALYZE leaves in the connection changes the order of rows on one node only: name the index instead"
        )
    if action == sqlite3.SQLITE_PRAGMA and first.lower() not in DESCRIBING_PRAGMAS:
        is_read_by_module = first.lower() in _MODULE_PRAGMAS and second is None
        if is_read_by_module:
            return None
        return f"PRAGMA {first} concerns one node's connection or file: set it in configure()"
    if action == sqlite3.SQLITE_READ and first.lower() in _LOCAL_TABLES:
        return f"{first} describes one node's file: read it in query()"
    changed: str | None = None
    if action in _CHANGES_FIRST_ARGUMENT:
        changed = first
    elif action in _CHANGES_SECOND_ARGUMENT:
        changed = second
    if changed is not None and changed.lower().startswith(RESERVED_PREFIX):
        return f"the tables whose names begin with {RESERVED_PREFIX} are aioraft's own: leave {changed} out"
    return None


class _InternalCursor(sqlite3.Cursor):
    """A cursor of the `Writer` that marks each statement as internal."""

    __slots__ = ()

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        _execute(self, internal_statement(sql), parameters)
        return self


def _check_added_constraint(writer: Writer, sql: str) -> None:
    """Raise `sqlite3.NotSupportedError` if the statement adds a constraint on which the nodes could disagree."""
    constraint = AddedConstraint.of(sql)
    if constraint is not None and (reason := constraint.why_refused_for_rows(writer)) is not None:
        raise sqlite3.NotSupportedError(reason)


def _record_fetch_error(cursor: _CheckedCursor, error: Exception) -> None:
    """Add an error to `Writer.errors` that a command's statement has raised at a later row, after `execute`."""
    if cursor.connection.is_checking and cursor.connection.refusal is None:
        cursor.connection.errors.append(error)


def _recording_errors(fetch: Callable[[sqlite3.Cursor], Any]) -> Any:
    """Wrap a fetch method to record its errors. It takes no arguments: forwarding any would slow down each row."""

    def recorded(cursor: _CheckedCursor) -> Any:
        try:
            return fetch(cursor)
        except (sqlite3.Error, MemoryError) as error:
            _record_fetch_error(cursor, error)
            raise

    return recorded


class _CheckedCursor(sqlite3.Cursor):
    """The application's cursor on the `Writer`. It checks each statement of a command, and records its errors."""

    __slots__ = ()

    if TYPE_CHECKING:

        @property
        def connection(self) -> Writer: ...

    fetchone = _recording_errors(sqlite3.Cursor.fetchone)
    fetchall = _recording_errors(sqlite3.Cursor.fetchall)
    __next__ = _recording_errors(sqlite3.Cursor.__next__)

    def fetchmany(self, *arguments: Any, **options: Any) -> list[Any]:
        try:
            return super().fetchmany(*arguments, **options)
        except (sqlite3.Error, MemoryError) as error:
            _record_fetch_error(self, error)
            raise

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        return self.execute(sql, parameters, sqlite3.Cursor.executemany)

    def executescript(self, script: str, /) -> Self:
        """Run the statements one by one. The method of the base class would commit first."""
        for statement in split_script(script):
            self.execute(statement).fetchall()
        return self

    def execute(self, sql: str, parameters: Any = (), method: Callable[[Self, str, Any], object] = _execute, /) -> Self:
        """Run a statement. In a command, reject it if it could make the replicas diverge, and record its errors.

        `method` is the `execute` or the `executemany` of `sqlite3.Cursor`.
        """
        writer = self.connection
        if not writer.is_checking:
            method(self, internal_statement(sql if writer.adapt is None else writer.adapt(sql)), parameters)
            return self
        if not writer.in_transaction:  # this statement would be committed at once, without the entry's position
            raise sqlite3.OperationalError("an earlier error of this command has ended its transaction")
        # `is_plain` is a quick test that spares most statements the rules that have to search their text.
        if not is_plain(sql):
            if (reason := why_refused(sql)) is not None:
                raise sqlite3.NotSupportedError(reason)
            if writer.has_release_level and changes_schema(sql):
                _check_added_constraint(writer, sql)
            writer.has_changed_schema |= changes_schema(sql)
        writer.refusal = None
        writer.current_sql = sql
        try:
            method(self, sql, parameters)
        except (sqlite3.Error, MemoryError) as error:
            if writer.refusal is not None:
                raise sqlite3.NotSupportedError(writer.refusal) from None
            writer.errors.append(error)
            raise
        if method is _execute:
            rowid = self.lastrowid
        else:  # `executemany` leaves `lastrowid` alone
            [(rowid,)] = writer.run_internal(_LAST_ROWID).fetchall()
        # After the highest rowid, SQLite picks new ones at random, and so differently on each node.
        if rowid == ROWID_MAX:
            writer.veto = last_rowid_error()
            raise writer.veto
        return self
