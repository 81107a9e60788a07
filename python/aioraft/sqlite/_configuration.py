"""`Configuration`: runs the application's `configure` on each connection.

Such code is usually written for a single connection that owns its file. Here it also runs on read-only connections, and
at different times on each node. So the statements that would change the file are adapted, skipped or rejected.
"""

from __future__ import annotations

import contextlib
import logging
import pathlib
import sqlite3
from collections.abc import Callable
from typing import Final

from .. import ConfigError
from ._connections import Reader, Writer
from ._sql_normalization import first_word, parse_pragma

_WRITER_SETTINGS: Final = (
    "query_only = OFF",
    # A snapshot and other programs read an older state, without holding up the commands.
    "journal_mode = WAL",
    # No fsync for a batch: if a power failure takes the last ones, the node applies them again from its log.
    "synchronous = NORMAL",
    # On macOS, an fsync alone leaves the data in the drive's cache.
    "fullfsync = ON",
    "foreign_keys = ON",
    # The date functions are Python functions here, which an untrusted schema could not call.
    "trusted_schema = ON",
)

_REJECTED: Final = {
    "journal_mode": ({"delete", "truncate", "persist", "memory", "off"}, "snapshots and queries need WAL mode"),
    "locking_mode": ({"exclusive"}, "queries and snapshots use separate connections"),
}
"""The values that each pragma must not have, and the reason."""

_STORED_IN_FILE: Final = frozenset({"auto_vacuum", "user_version", "application_id", "default_cache_size"})
"""Setting one of these pragmas writes to the file, so a read-only connection skips that."""
_AUTO_VACUUM_MODES: Final = {"1": 1, "full": 1, "2": 2, "incremental": 2}

_SKIPPED: Final = {
    "ANALYZE": "it would change the query plans of this node alone",
    "VACUUM": "it would renumber the rows of this node alone; use PRAGMA auto_vacuum",
}

_log: Final = logging.getLogger("aioraft.sqlite")


class _Rejected(sqlite3.OperationalError):
    """`configure` has set a pragma of `_REJECTED`. Code that tolerates a failing pragma catches this error too."""


class Configuration:
    """Calls `configure` for the writer and for each reader, and rewrites its statements to suit that connection."""

    def __init__(self, configure: Callable[[sqlite3.Connection], None]) -> None:
        self._configure = configure
        self.auto_vacuum = 0
        """The mode that the application has asked for. SQLite ignores that for a file that was created without one."""

    def set_up_writer(self, writer: Writer) -> None:
        """Run `configure`, and then set our own pragmas. Raises `ConfigError` for a setting that cannot work."""
        pages_max = writer.pragma("max_page_count")
        self._run(writer, self._adapt_for_writer)
        if writer.pragma("max_page_count") != pages_max:
            raise ConfigError("configure() sets max_page_count, but the nodes' files differ in size: limit the rows")
        if writer.in_transaction:
            raise ConfigError("configure() leaves a transaction open: remove its BEGIN, or autocommit=False")
        # In UTF-16, this one character would take two bytes.
        if writer.internal_cursor.execute("SELECT length(CAST('a' AS BLOB))").fetchall() != [(1,)]:
            raise ConfigError("configure() sets an encoding other than UTF-8, which is not supported: remove it")
        for setting in _WRITER_SETTINGS:
            writer.pragma(setting)

    def set_up_reader(self, reader: Reader) -> None:
        """Run `configure` on a read-only connection, without the pragmas that would write to the file."""
        self._run(reader, _adapt_for_reader)

    def _run(self, db: Reader | Writer, adapt: Callable[[str], str]) -> None:
        """Call `configure` with each statement passed through `adapt`. A rejected pragma raises `ConfigError`."""
        try:
            with db.being_configured(adapt):
                self._configure(db)
        except _Rejected as error:
            raise ConfigError(f"configure() {error}") from None

    def _adapt_for_writer(self, sql: str) -> str:
        """Like `_adapt`, but also record `auto_vacuum`, log a skipped ANALYZE or VACUUM, and keep `synchronous` on."""
        name, value = parse_pragma(sql)
        if name == "auto_vacuum" and value is not None:
            self.auto_vacuum = _AUTO_VACUUM_MODES.get(value, 0)
        word = first_word(sql)
        if word in _SKIPPED:
            _log.warning("%s in configure() is skipped, because %s", word, _SKIPPED[word])
        if name == "synchronous" and value in ("0", "off", "no", "false"):
            return ""  # the rest of `configure` may write
        return _adapt(sql)


def _adapt_for_reader(sql: str) -> str:
    """Like `_adapt`. This also replaces the pragmas that a read-only connection cannot set."""
    name, value = parse_pragma(sql)
    if (name, value) == ("journal_mode", "wal"):  # a copy of the file may have another mode
        return "SELECT 'wal' AS journal_mode"
    if name in _STORED_IN_FILE and value is not None:
        return ""
    return _adapt(sql)


def _adapt(sql: str) -> str:
    """Return the statement to run in place of `sql`, which may be empty."""
    name, value = parse_pragma(sql)
    if name in _REJECTED:
        rejected_values, reason = _REJECTED[name]
        if value in rejected_values:
            raise _Rejected(f"sets {name} = {value}, but {reason}: remove that pragma")
    # `optimize` runs ANALYZE. The node itself runs checkpoints, with an incremental vacuum.
    if name in ("optimize", "incremental_vacuum") or first_word(sql) in _SKIPPED:
        return ""
    if name == "wal_checkpoint":
        return "SELECT 0 AS busy, 0 AS log, 0 AS checkpointed"
    return sql


def provide_temporary_directory(folder: pathlib.Path) -> None:
    """Let SQLite use `folder` if it cannot write temporary files anywhere else. Larger commands and sorts need them.

    The setting holds for the whole process, so it is left alone while it works.
    """
    if _can_write_temporary_files():
        return
    _log.info("SQLite has no writable directory for temporary files, so this process keeps them in %s", folder)
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        quoted = str(folder.absolute()).replace("'", "''")
        db.execute(f"PRAGMA temp_store_directory = '{quoted}'")


def _can_write_temporary_files() -> bool:
    """Whether SQLite can create a temporary file, tested with a temporary database that outgrows its page cache."""
    with contextlib.closing(sqlite3.connect("")) as temporary:
        try:
            temporary.executescript("PRAGMA cache_size = 1; CREATE TABLE spilled AS SELECT zeroblob(65536)")
        except sqlite3.OperationalError:
            return False
    return True
