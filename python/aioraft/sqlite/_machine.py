"""`SQLiteStateMachine`."""

from __future__ import annotations

import contextlib
import logging
import pathlib
import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final, TypeVar, final

from .. import ConfigError, Entry, FatalError, RaftError, StateMachine
from .._binding._state_machine import fault_check
from .._core import TrackedEntries, inspect
from ._connections import Reader, Writer, connect
from ._copies import Copies, content_of, replace_content
from ._former import UPGRADE_METHODS
from ._statements import drops_table, normalised, sql_digest

R = TypeVar("R")

_FILE_NAME: Final = "state.sqlite3"

_SETTINGS: Final = (
    # A snapshot and other programs read an older state, without holding up the commands.
    "journal_mode = WAL",
    f"journal_size_limit = {64 << 20}",
    # No fsync for a batch: if a power failure takes the last ones, the node applies them again from its log.
    "synchronous = NORMAL",
    # On macOS, an fsync alone leaves the data in the drive's cache.
    "fullfsync = ON",
    "foreign_keys = ON",
)

_OWN_TABLES: Final = (
    "CREATE TABLE aioraft_position (entry_index INTEGER NOT NULL, entry_term INTEGER NOT NULL)",
    "CREATE TABLE aioraft_schema (version INTEGER PRIMARY KEY, sql TEXT NOT NULL)",
)

# It also gives `last_insert_rowid()` and `changes()` the same values on all nodes, whatever has run there before.
_STORE_POSITION: Final = "INSERT OR REPLACE INTO aioraft_position (rowid, entry_index, entry_term) VALUES (0, ?, ?)"

_OWN_METHODS: Final = ("apply_batch", "upgrade", "snapshot", "restore", "durable_applied", "make_durable")

_log: Final = logging.getLogger("aioraft.sqlite")


class _BatchUndone(Exception):
    """A command has found the database full, upon which SQLite may roll back the whole transaction."""

    def __init__(self, error: Exception) -> None:
        self.error = error


class _UnusedDatabase(Exception):
    """A node that never got an entry has another `schema[1]` now, perhaps because the cluster refused the first one."""


class SQLiteStateMachine(StateMachine[R], folder=True):
    """A state machine whose state is a SQLite database. Give it a `schema`, and write `apply` and `query` on `db`.

    ```python
    class Notes(SQLiteStateMachine[int]):
        schema = {1: "CREATE TABLE note (text TEXT, at TEXT DEFAULT CURRENT_TIMESTAMP)"}

        def apply(self, entry: aioraft.Entry) -> int:
            return self.db.execute("INSERT INTO note (text) VALUES (?)", [entry.data.decode()]).lastrowid
    ```

    A command that raises has changed nothing in the database. Keep all state there: attributes are neither rolled back
    nor restored, and `apply` may run twice for one entry, of which only the second run counts.

    The file is `state-machine/state.sqlite3` in the node's data directory. Other programs may read it. If one holds its
    write lock, the node waits for five seconds, and then stops. docs/reference/sqlite.md lists what SQL may do.
    """

    schema: ClassVar[Mapping[int, str]] = {}
    """The SQL of each version, from 1 on. The last one is the `version` of the class. That of a later version runs at
    its upgrade, in one transaction; if it fails, the version stays. Never edit SQL that has run: add a version."""

    __digested_as__ = UPGRADE_METHODS

    __writer: Writer
    __reader: Reader
    __copies: Copies
    __folder: pathlib.Path
    __changes_by_others: int
    __db: sqlite3.Connection | None = None

    def __init_subclass__(cls, *, version: int | None = None, **options: Any) -> None:
        """Raises `ConfigError` for a wrong `schema`, or a method that this class must have for itself."""
        _check_schema(cls.__name__, cls.schema)
        if version not in (None, len(cls.schema)):
            raise ConfigError(
                f"{cls.__name__} has version={version!r} and a schema up to {len(cls.schema)}: leave version= out, and "
                'give a version without SQL the text ""'
            )
        for name in _OWN_METHODS:
            if getattr(cls, name) is not getattr(SQLiteStateMachine, name):
                raise ConfigError(
                    f"{cls.__name__} overrides {name}(), which must store its changes together with the log's "
                    "position: remove it. The SQL of a new version goes into schema"
                )
        super().__init_subclass__(version=len(cls.schema) or None, **options)

    def __sql_digests__(self) -> Sequence[int]:
        return [sql_digest(self.schema[version]) for version in sorted(self.schema)]

    @property
    def db(self) -> sqlite3.Connection:
        """The database. Only in `apply` can it write; elsewhere its cursors end when the next command comes."""
        if self.__db is None:
            raise sqlite3.ProgrammingError(f"{type(self).__name__}.db is open only while its node runs")
        return self.__db

    def configure(self, db: sqlite3.Connection) -> None:
        """Override to set up each connection: its `row_factory`, its `PRAGMA cache_size`, functions and collations.

        A function that a command or the schema calls must be deterministic, as `apply` must.
        """

    # The file

    def open_folder(self, folder: pathlib.Path) -> None:
        """Open the database, or create it. Raises `ConfigError` if the SQL in `schema` is wrong, or was edited."""
        if not self.schema:
            raise ConfigError(
                f'{type(self).__name__} has no schema: give it one, as schema = {{1: "CREATE TABLE ..."}}'
            )
        path, self.__folder = folder / _FILE_NAME, folder
        self.__copies = Copies(path)
        try:
            try:
                self.__open(path)
            except _UnusedDatabase:
                path.unlink()
                self.__open(path)
        except sqlite3.DatabaseError as error:
            if getattr(error, "sqlite_errorcode", None) not in (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CORRUPT):
                raise
            raise FatalError(
                f"{path} is damaged ({error}): move it away with the other files in its folder, and take another "
                "node's state with `aioraft replay DATA_DIR --from NODE`, or restore a backup"
            ) from error
        _log.info("the state is in %s, with SQLite %s", path, sqlite3.sqlite_version)

    def __open(self, path: pathlib.Path) -> None:
        with contextlib.ExitStack() as on_failure:
            writer = self.__writer = connect(path, Writer)
            on_failure.callback(writer.close_for_good)
            pages_max = writer.own.execute("PRAGMA max_page_count").fetchall()
            self.configure(writer)
            if writer.own.execute("PRAGMA max_page_count").fetchall() != pages_max:
                raise ConfigError(
                    "configure() sets max_page_count, but the nodes' files differ in size: limit the rows"
                )
            for setting in _SETTINGS:
                writer.own.execute(f"PRAGMA {setting}").fetchall()
            self.__changes_by_others = self.__count_changes_by_others()
            if not writer.own.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall():
                self.__create()
            try:
                self.__check_stored_schema(writer)
            except ConfigError:
                if self.durable_applied() is None and _has_empty_log(self.__folder.parent):
                    raise _UnusedDatabase from None
                raise
            reader = self.__reader = connect(path, Reader, is_read_only=True)
            on_failure.callback(reader.close_for_good)
            self.configure(reader)
            on_failure.pop_all()
        self.__db = reader

    def close_folder(self) -> None:
        """Close the database."""
        self.__db = None
        self.__reader.close_for_good()
        self.__writer.close_for_good()

    def __create(self) -> None:
        try:
            with self.__transaction():
                for statement in _OWN_TABLES:
                    self.__writer.own.execute(statement)
                self.__run_schema(1)
        except sqlite3.Error as error:
            if self.is_fault(error, self.__folder):
                raise
            raise ConfigError(f"{type(self).__name__}.schema[1] cannot be run: {error}") from error

    def __check_stored_schema(self, db: sqlite3.Connection) -> None:
        """With edited SQL, a new node would get other tables than the ones that have run the old text."""
        as_bytes = "SELECT version, CAST(sql AS BLOB) FROM aioraft_schema"  # `configure` may set a `text_factory`
        for version, sql in sqlite3.Cursor(db).execute(as_bytes).fetchall():
            # A version that this build lacks is refused by its node.
            if version in self.schema and normalised(sql.decode()) != normalised(self.schema[version]):
                raise ConfigError(
                    f"{type(self).__name__}.schema[{version}] is not the SQL that this database has run: put that back "
                    "(it is in the table aioraft_schema), and make your change in a new version. If the other members "
                    "have run this build's SQL, move the folder state-machine away, and start this node again"
                )

    # Commands

    @final
    def apply_batch(self, entries: Sequence[Entry]) -> list[R | Exception]:
        """Call `apply` for each entry, in one transaction. A command that raises is undone."""
        outcomes: list[R | Exception] = []
        while len(outcomes) < len(entries):
            outcomes += self.__apply_in_one_transaction(entries[len(outcomes) :])
        return outcomes

    def __apply_in_one_transaction(self, entries: Sequence[Entry]) -> list[R | Exception]:
        """Return the outcomes of the first entries, at least one."""
        outcomes: list[R | Exception] = []
        try:
            with self.__transaction():
                self.__writer.has_changed_schema = False
                tracked = TrackedEntries(entries)
                for entry in tracked:
                    outcomes.append(self.__apply_one(entry))
                    # For the rest of this transaction, a ROLLBACK TO would abort the statements that are running.
                    if self.__writer.has_changed_schema:
                        tracked.stop()
                        break
            return outcomes
        except _BatchUndone as undone:
            error = undone.error
        if outcomes:
            return self.__apply_in_one_transaction(entries[: len(outcomes)])
        if self.__is_out_of_room(error):
            raise error
        with self.__transaction():
            self.__begin_entry(entries[0])
        return [error]

    def __apply_one(self, entry: Entry) -> R | Exception:
        writer = self.__writer
        self.__begin_entry(entry)
        writer.own.execute("SAVEPOINT aioraft_command")
        outcome: R | Exception
        writer.is_checking, writer.veto, writer.refusal = True, None, None
        try:
            outcome = self.apply(entry)
        except Exception as error:
            # A function may refuse a later row of a SELECT, long after `execute` has returned.
            is_refused = type(error) is sqlite3.OperationalError and writer.refusal is not None
            outcome = sqlite3.NotSupportedError(writer.refusal) if is_refused else error
        finally:
            writer.is_checking = False
        writer.finish_statements()
        if writer.callback_errors:
            self.__raise_fault_of_callback()
        if writer.veto is not None and not isinstance(outcome, Exception):
            outcome = writer.veto
        if writer.errors or isinstance(outcome, Exception) or not writer.in_transaction:
            self.__handle_errors(outcome if isinstance(outcome, Exception) else None)
        writer.own.execute("RELEASE aioraft_command")
        return outcome

    def __raise_fault_of_callback(self) -> None:
        """Stop the node if SQLite has hidden an exception that only this process may have got."""
        errors = self.__writer.callback_errors.copy()
        self.__writer.callback_errors.clear()
        is_fault = fault_check(self, str(self.__folder))
        for error in errors:
            if not isinstance(error, Exception) or isinstance(error, MemoryError) or (is_fault and is_fault(error)):
                raise error

    def __handle_errors(self, raised: Exception | None) -> None:
        """Undo a command that has raised. A fault stops the node, also if `apply` has caught it."""
        writer = self.__writer
        errors: list[Exception] = [*writer.errors, *([] if raised is None else [raised])]
        writer.errors.clear()
        for error in errors:
            if self.is_fault(error, self.__folder):
                raise error
        if (full := next(filter(_is_full, errors), None)) is not None:
            raise _BatchUndone(full)
        if not writer.in_transaction:  # no other error that a command can cause ends it
            raise sqlite3.OperationalError("SQLite has rolled the transaction back") from raised
        if raised is not None:
            writer.own.execute("ROLLBACK TO aioraft_command")

    def __is_out_of_room(self, error: Exception) -> bool:
        """Only AUTOINCREMENT lets a command cause this error. Without it, the volume of temporary files is full."""
        has_counters = "SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'"
        return _is_full(error) and not self.__writer.own.execute(has_counters).fetchall()

    @final
    def upgrade(self, version: int, entry: Entry) -> None:
        """Run the SQL of this version, in one transaction."""
        try:
            self.__migrate(version, entry)
        finally:
            self.__raise_fault_of_callback()  # the authorizer also runs for the statements around the schema's

    def __migrate(self, version: int, entry: Entry) -> None:
        own = self.__writer.own
        # SQLite changes a column by building its table anew. Dropping the old one must not delete the rows that refer
        # to it, so the foreign keys are checked at the end instead (https://sqlite.org/lang_altertable.html).
        checks_at_end = drops_table(self.schema[version])
        own.execute(f"PRAGMA foreign_keys = {'OFF' if checks_at_end else 'ON'}")
        try:
            with self.__transaction():
                self.__begin_entry(entry)
                self.__run_schema(version)
                if checks_at_end and (
                    broken := own.execute("SELECT * FROM pragma_foreign_key_check LIMIT 1").fetchall()
                ):
                    raise sqlite3.IntegrityError(f"a row of {broken[0][0]} would refer to none in {broken[0][2]}")
        except sqlite3.Error as error:
            if self.__is_out_of_room(error):
                raise OSError(f"SQLite has no room for its files, or its temporary ones: {error}") from error
            raise
        finally:
            own.execute("PRAGMA foreign_keys = ON")

    def __run_schema(self, version: int) -> None:
        writer = self.__writer
        writer.is_checking = True
        try:
            writer.executescript(self.schema[version])
        finally:
            writer.is_checking = False
            writer.errors.clear()
            writer.finish_statements()
            self.__raise_fault_of_callback()
        writer.own.execute("INSERT INTO aioraft_schema VALUES (?, ?)", (version, self.schema[version]))

    def __begin_entry(self, entry: Entry) -> None:
        self.__writer.own.execute(_STORE_POSITION, (entry.index, entry.term))
        self.__writer.functions.date_s = entry.wall_time or 0.0

    @contextlib.contextmanager
    def __transaction(self) -> Generator[None]:
        writer, outside = self.__writer, self.__db
        if outside is not None:
            self.__reader.end_reads()
        writer.own.execute("BEGIN IMMEDIATE")
        self.__db = writer
        try:
            self.__warn_of_other_writers()
            yield
            writer.own.execute("COMMIT")
        finally:
            self.__db = outside
            if writer.in_transaction:
                writer.own.execute("ROLLBACK")

    def __count_changes_by_others(self) -> int:
        count: int = self.__writer.own.execute("PRAGMA data_version").fetchall()[0][0]
        return count

    def __warn_of_other_writers(self) -> None:
        if (count := self.__count_changes_by_others()) != self.__changes_by_others:
            self.__changes_by_others = count
            _log.warning(
                "another program has written to %s, or has reset its WAL. If it has changed data, this copy differs "
                "from the others: take another node's state with `aioraft repair`",
                self.__folder / _FILE_NAME,
            )

    # Durability and snapshots

    @final
    def durable_applied(self) -> tuple[int, int] | None:
        """Return the position that the last batch has stored."""
        rows = self.__writer.own.execute("SELECT entry_index, entry_term FROM aioraft_position").fetchall()
        return (rows[0][0], rows[0][1]) if rows else None

    @final
    def make_durable(self) -> None:
        """Commit once with an fsync, which makes all earlier commits durable too."""
        own = self.__writer.own
        own.execute("PRAGMA synchronous = FULL")
        try:
            # Unlike an UPDATE that changes nothing, this always writes a page.
            own.execute(f"PRAGMA user_version = {own.execute('PRAGMA user_version').fetchall()[0][0]}")
        except sqlite3.Error as error:
            if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_IOERR:
                # A failed fsync may have lost data, and the next one would succeed. So the next entry stops the node.
                self.__writer.close_for_good()
            else:
                own.execute("PRAGMA synchronous = NORMAL")
            raise
        own.execute("PRAGMA synchronous = NORMAL")

    @final
    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        """Copy the database, in a thread. Only another node or a backup needs that."""
        return self.__copies.begin_snapshot()

    @final
    def restore(self, data: bytes | Iterable[bytes]) -> Callable[[], None]:
        """Replace the content of the database, in a thread."""
        self.__reader.end_reads()
        outside, self.__db = self.__db, None

        def replace() -> None:
            with self.__copies.received([data] if isinstance(data, bytes) else data) as source:
                try:
                    self.__check_stored_schema(source)
                except sqlite3.Error as error:
                    if getattr(error, "sqlite_errorcode", None) not in (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR):
                        raise
                    raise ValueError("this snapshot is not from a SQLiteStateMachine: use its own class") from error
                replace_content(self.__writer, source)
            self.__db = outside

        return replace

    def comparable_state(self) -> bytes:
        """Return the schema and all rows, for tests."""
        writer = self.__writer
        text_factory, writer.text_factory = writer.text_factory, str
        try:
            return content_of(writer.own)
        finally:
            writer.text_factory = text_factory


def _has_empty_log(data_dir: pathlib.Path) -> bool:
    try:
        report = inspect(str(data_dir))
    except RaftError:
        return False
    log = None if report["damage"] else report["log"]
    return log is not None and log["last_index"] <= 1  # a log begins after index 1


def _is_full(error: Exception) -> bool:
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL


def _check_schema(name: str, schema: Any) -> None:
    versions = range(1, len(schema) + 1) if issubclass(type(schema), Mapping) else None
    if versions is None or not all(isinstance(schema.get(version), str) for version in versions):
        raise ConfigError(
            f"{name}.schema must be a dict with the SQL of each version, from 1 on and without a gap, such as "
            '{1: "CREATE TABLE ...", 2: "ALTER TABLE ..."}'
        )
