"""Checks the database of a stopped node, without the application's code, and without changing any file.

This process may lack what the schema needs: a collation, a function, a module, or the node's release of SQLite. That is
no damage. The pages are then checked in a temporary copy, whose schema is replaced with one that needs none of these.
"""

from __future__ import annotations

import contextlib
import itertools
import pathlib
import re
import shutil
import sqlite3
import tempfile
from collections.abc import Generator
from typing import Final, NamedTuple

from .._binding._errors import format_bytes
from .._binding._wire._entries import plain_index
from ._file_copies import SCRATCH_NAME
from ._integrity import damaged_pages, is_corruption, primary_code
from ._machine import FILE_NAME
from ._readers import decode_text
from ._sql_tokenizer import tokens_of

# The layout of the files: https://sqlite.org/fileformat.html
_WAL_HEADER_BYTES: Final = 32
_WAL_PAGE_SIZE: Final = slice(8, 12)
_FRAME_HEADER_BYTES: Final = 24
_FILE_HEADER_BYTES: Final = 100
_WRITER_RELEASE: Final = slice(96, 100)

_COPY_STEP_PAGES: Final = 4096

_MALFORMED_SCHEMA: Final = "malformed database schema"

_ABOUT_STRUCTURE: Final = ("invalid rootpage", "orphan index", "no such table")
"""Reasons to reject a schema that do not depend on the release of SQLite."""

_DEPENDS_ON_PROCESS: Final = re.compile(r"(?!near |unrecognized |no such column).*(function|too many|too large)")
"""A reason to reject a schema that the same release can load with the application's functions, or higher limits."""

_STRAY_TOKEN: Final = re.compile(r"""['"`\[\x00-\x1f]""")
"""An unmatched quote, or a control character."""


class Findings(NamedTuple):
    """What `inspect_database` has found out about a database file."""

    applied_index: int | None = 0
    """The last entry in the database; 0 if it has none, or is missing. None if that cannot be read."""
    corruption: str | None = None
    """A description of the damage; None if none was found."""
    unchecked: str | None = None
    """What this process cannot check, why, and what to do; None if the check was complete."""
    can_be_opened: bool = True
    """False if the corruption concerns the whole file, as in its header or schema."""


class _SchemaRow(NamedTuple):
    """A row of `sqlite_master`."""

    rowid: int
    kind: str
    name: str
    sql: str
    """Empty for the index of a UNIQUE or PRIMARY KEY constraint."""


def has_sqlite_layout(folder: pathlib.Path) -> bool:
    """Whether a state machine's directory has the files of a `SQLiteStateMachine`, and no others."""
    names = {path.name for path in folder.glob("*") if not path.name.startswith(FILE_NAME)}
    return names == {SCRATCH_NAME} and not any((folder / SCRATCH_NAME).glob("*"))


def inspect_database(path: pathlib.Path) -> Findings | None:
    """Check the pages of the database, and read its position in the log. Return None if it lacks aioraft's tables.

    Raises `OSError` or `sqlite3.Error` if it is unreadable or locked.
    """
    if _size_bytes(path) == 0:  # SQLite would delete the WAL of an empty file
        return Findings()
    path = path.resolve()
    # This must precede the connection, because closing any descriptor of a file releases the process's locks on it.
    writer_release = _writer_release(path)
    try:
        with _opened_read_only(path) as db:
            db.text_factory = decode_text
            findings = _check(db, writer_release)
    except UnicodeDecodeError:  # SQLite's error message quotes the damaged bytes
        findings = Findings(corruption=_MALFORMED_SCHEMA, can_be_opened=False)
    except sqlite3.Error as error:
        # SQLite has only its generic code for an invalid format number, or a garbled name in aioraft's own table.
        if not is_corruption(error) and primary_code(error) != sqlite3.SQLITE_ERROR:
            raise
        findings = Findings(corruption=str(error), can_be_opened=False)
    if findings is not None and findings.corruption is not None:
        # Damage can hide the position's row, so an empty table does not prove that the database is outdated.
        return findings._replace(applied_index=read_applied_index(path) or None)
    return findings


def read_applied_index(path: pathlib.Path) -> int:
    """Return the last entry in the database, without checking its pages; 0 if that cannot be read."""
    with contextlib.suppress(OSError, sqlite3.Error, UnicodeDecodeError):
        if _size_bytes(path) > 0:
            with _opened_read_only(path.resolve()) as db:
                _ignore_schema_errors(db)
                return _applied_index(db)
    return 0


def _check(db: sqlite3.Connection, writer_release: tuple[int, int, int]) -> Findings | None:
    """Do the work of `inspect_database`. SQLite may also report damage by raising."""
    unchecked: list[str] = []
    schema_error = _schema_error(db)
    if schema_error is not None:
        if _proves_damage(schema_error, writer_release):
            return Findings(corruption=schema_error, can_be_opened=False)
        unchecked.append(_describe_unloadable_schema(schema_error, writer_release))
        _ignore_schema_errors(db)
        if _schema_error(db) is not None:  # a build of SQLite in defensive mode ignores that setting
            return Findings(applied_index=None, unchecked=f"{unchecked[0]}. Its pages were not checked either")
        for row in _schema_rows(db):
            if _is_garbled(row):
                return Findings(corruption=f"{_MALFORMED_SCHEMA} ({row.name})", can_be_opened=False)

    try:
        corruption = _damaged_pages(db, is_schema_loaded=schema_error is None)
    except _CopyError as error:
        unchecked.append(f"its pages can be checked only in a copy in TMPDIR, which failed: {error}")
    else:
        if corruption is not None:
            return Findings(corruption=corruption)
    if not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'aioraft_position'").fetchall():
        return None
    return Findings(applied_index=_applied_index(db), unchecked="; ".join(unchecked) or None)


def _applied_index(db: sqlite3.Connection) -> int:
    """Return the index of the last entry that the database has applied, without its epoch; 0 if there is none."""
    [(index,)] = db.execute("SELECT max(CAST(entry_index AS INTEGER)) FROM aioraft_position").fetchall()
    return plain_index(max(0, index or 0))


# The schema


def _schema_error(db: sqlite3.Connection) -> str | None:
    """Load the schema. Return SQLite's message if it rejects a definition, which it reports as corruption."""
    try:
        db.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()
    except UnicodeDecodeError as error:  # the message quotes bytes that are not UTF-8
        return error.object.decode(errors="replace")
    except sqlite3.Error as error:
        if not str(error).startswith(_MALFORMED_SCHEMA):
            raise
        return str(error)
    return None


def _proves_damage(schema_error: str, writer_release: tuple[int, int, int]) -> bool:
    """Whether the process that wrote the file could not load this schema either."""
    # SQLite gives no reason if a row of `sqlite_master` contradicts its own SQL.
    _, _, reason = schema_error.partition(") - ")
    if not reason or reason.startswith(_ABOUT_STRUCTURE):
        return True
    if writer_release > sqlite3.sqlite_version_info:
        return False
    return _DEPENDS_ON_PROCESS.match(reason) is None


def _ignore_schema_errors(db: sqlite3.Connection) -> None:
    """Let SQLite skip the definitions that it rejects. A read-only connection stays read-only."""
    db.execute("PRAGMA writable_schema = ON")


def _describe_unloadable_schema(error: str, writer_release: tuple[int, int, int]) -> str:
    # "malformed database schema (NAME) - REASON" would suggest damage.
    reason = re.sub(rf"^{_MALFORMED_SCHEMA} \((.*?)\) - ", r"\1: ", error)
    problem = f"SQLite {sqlite3.sqlite_version} cannot load its schema ({reason})"
    if writer_release <= sqlite3.sqlite_version_info:
        return f"{problem} without the application's functions or limits"
    release = ".".join(map(str, writer_release))
    return f"{problem}, which SQLite {release} has written: use that release for a full check, and to run the node"


def _schema_rows(db: sqlite3.Connection) -> list[_SchemaRow]:
    as_text = ", ".join(f"CAST(ifnull({column}, '') AS TEXT)" for column in ("type", "name", "sql"))
    return [_SchemaRow(*row) for row in db.execute(f"SELECT rowid, {as_text} FROM sqlite_master")]  # noqa: S608


def _is_garbled(row: _SchemaRow) -> bool:
    """Whether no release of SQLite could have written this definition, whatever syntax it has added."""
    if not row.sql:
        return row.kind != "index"
    words = [token.upper() for token in tokens_of(row.sql)]
    if words[:1] != ["CREATE"] or row.kind.upper() not in words[1:3]:
        return True
    return words.count("(") != words.count(")") or any(_STRAY_TOKEN.fullmatch(word) for word in words)


def _writer_release(path: pathlib.Path) -> tuple[int, int, int]:
    """Return the newest release of SQLite that has written the first page, in the file or its WAL.

    Every change of the schema writes that page.
    """
    with path.open("rb") as file:
        number = int.from_bytes(file.read(_FILE_HEADER_BYTES)[_WRITER_RELEASE])
    with contextlib.suppress(FileNotFoundError), open(f"{path}-wal", "rb") as wal:
        page_bytes = int.from_bytes(wal.read(_WAL_HEADER_BYTES)[_WAL_PAGE_SIZE])
        while page_bytes >= _FILE_HEADER_BYTES and (frame_header := wal.read(_FRAME_HEADER_BYTES)):
            end_of_frame = wal.tell() + page_bytes
            if int.from_bytes(frame_header[:4]) == 1:  # the page number
                number = max(number, int.from_bytes(wal.read(_FILE_HEADER_BYTES)[_WRITER_RELEASE]))
            wal.seek(end_of_frame)
    return number // 1_000_000, number // 1000 % 1000, number % 1000


# The pages


class _CopyError(Exception):
    """The temporary copy could not be made or checked, for a reason other than damage."""


def _damaged_pages(db: sqlite3.Connection, *, is_schema_loaded: bool) -> str | None:
    """Describe the damaged pages, if there are any. Raises `_CopyError`."""
    # SQLite would report the pages of a table that it has skipped as leaked.
    if is_schema_loaded:
        try:
            return damaged_pages(db)
        except sqlite3.Error as error:
            if primary_code(error) in (sqlite3.SQLITE_IOERR, sqlite3.SQLITE_BUSY):
                raise
            # The check needs a collation, a function or a module of the application.
    try:
        with _copy_with_plain_schema(db) as copy:
            return damaged_pages(copy)
    except (OSError, sqlite3.Error) as error:
        if is_corruption(error):
            raise
        raise _CopyError(error) from error


@contextlib.contextmanager
def _copy_with_plain_schema(db: sqlite3.Connection) -> Generator[sqlite3.Connection]:
    """Yield a temporary copy with the same tables and indexes on the same pages, but without any expression."""
    db.execute("BEGIN")  # `backup` would wait for ever for a lock that it had to take itself
    rows = _schema_rows(db)
    [(page_bytes,)] = db.execute("PRAGMA page_size").fetchall()
    [(page_count,)] = db.execute("PRAGMA page_count").fetchall()
    size_bytes = page_count * page_bytes
    with tempfile.TemporaryDirectory(prefix="aioraft-inspect-") as folder:
        if shutil.disk_usage(folder).free < 2 * size_bytes:  # other programs need space there too
            raise OSError(f"it needs {format_bytes(2 * size_bytes)} of free space, so set TMPDIR to another directory")
        path = pathlib.Path(folder, FILE_NAME)
        with contextlib.closing(sqlite3.connect(path)) as copy:
            copy.execute("PRAGMA synchronous = OFF")
            db.backup(copy, pages=_COPY_STEP_PAGES, progress=lambda _status, _left, _total: None)  # lets Ctrl-C through
            _simplify_schema(copy, rows)
        with contextlib.closing(sqlite3.connect(path)) as copy:  # a new connection loads the new schema
            copy.text_factory = decode_text
            yield copy


def _simplify_schema(copy: sqlite3.Connection, rows: list[_SchemaRow]) -> None:
    """Redefine each table and index in the simplest way that fits its pages, and remove the objects without pages."""
    _ignore_schema_errors(copy)
    columns_max = copy.getlimit(sqlite3.SQLITE_LIMIT_COLUMN)
    for row in rows:
        copy.execute(
            "UPDATE sqlite_master SET sql = printf(?, name, tbl_name) WHERE rowid = ?",
            [_plain_definition(row, columns_max), row.rowid],
        )
    copy.execute("DELETE FROM sqlite_master WHERE ifnull(rootpage, 0) = 0")
    copy.commit()


def _plain_definition(row: _SchemaRow, columns_max: int) -> str:
    """Return a format for SQLite's `printf`, whose arguments are the names of the object and of its table."""
    if row.kind == "index":
        return 'CREATE INDEX "%w" ON "%w" (c0) WHERE 0'  # a partial index need not have an entry for each row
    words = [token.upper() for token in tokens_of(row.sql)]
    # The check decodes each record up to the table's last column. Surplus columns read as NULL.
    columns = ", ".join(f"c{number}" for number in range(min(words.count(",") + 1, columns_max)))
    if ("WITHOUT", "ROWID") in itertools.pairwise(words[_last_parenthesis(words) :]):
        return f'CREATE TABLE "%w" ({columns}, PRIMARY KEY (c0)) WITHOUT ROWID'
    return f'CREATE TABLE "%w" ({columns})'


def _last_parenthesis(words: list[str]) -> int:
    """Return the position of the last closing parenthesis, after which a table has its options; 0 if there is none."""
    return max((position for position, word in enumerate(words) if word == ")"), default=0)


# The files


@contextlib.contextmanager
def _opened_read_only(path: pathlib.Path) -> Generator[sqlite3.Connection]:
    """Open the database without creating or changing a file in its directory.

    With `mode=ro` alone, SQLite would create a WAL, and create or rewrite its index, the `-shm` file.
    """
    wal = pathlib.Path(f"{path}-wal")
    with contextlib.ExitStack() as stack:
        # An empty WAL can be ignored. Otherwise its index is needed, and if that is missing, SQLite must build one
        # beside a copy of the files.
        if _size_bytes(wal) <= _WAL_HEADER_BYTES:
            uri = f"{path.as_uri()}?mode=ro&immutable=1"
        elif pathlib.Path(f"{path}-shm").exists():
            uri = f"{path.as_uri()}?mode=ro&readonly_shm=1"
        else:
            folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aioraft-inspect-")))
            shutil.copyfile(path, folder / path.name)
            shutil.copyfile(wal, folder / wal.name)
            uri = f"{(folder / path.name).as_uri()}?mode=ro"
        yield stack.enter_context(contextlib.closing(sqlite3.connect(uri, uri=True)))


def _size_bytes(path: pathlib.Path) -> int:
    """Return the size of a file; 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
