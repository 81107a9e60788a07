"""Hashes a range of rows, a short slice at a time, as of the moment at which the scan began (rule E24).

Rows are hashed as MessagePack, which keeps each value's type and bits. SQLite's own text for a number depends on its
release. The constants and the encoding decide what peers compare: see `REPORT_PART`.

A *pass* covers the whole database, in *ranges* that each end when a budget of bytes is used up. A *scan* hashes one
range. It is a generator that yields after each *slice* of time, so that the event loop can run.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import logging
import pathlib
import sqlite3
import zlib
from collections.abc import Generator, Sequence
from typing import Final, TypeAlias

from msgspec import msgpack

from .._binding._embedded_database import UNREADABLE, Position, RangeDigests
from .._binding._errors import exception_for_log
from .._binding._runtime import runtime
from ._compared_tables import OrderedTable, Tables
from ._connections import Reader
from ._integrity import primary_code
from ._readers import Readers, decode_text

_ROW_OVERHEAD_BYTES: Final = 64
_TABLE_OVERHEAD_BYTES: Final = 16 << 10
"""What a row and a table count against the budget, besides their data."""

_CORRUPTION_CODES: Final = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_IOERR})

_raw_text: Final = functools.partial(msgpack.Ext, 0)
"""Keeps text apart from blobs, without decoding it: SQLite accepts invalid UTF-8."""

_Key: TypeAlias = Sequence[object]
_Slices: TypeAlias = Generator[None, None, tuple[RangeDigests, Position | None]]

_log: Final = logging.getLogger("aioraft.sqlite")


class RowScanner:
    """Runs one scan at a time, on a separate connection. It implements `RowScanner` of `_embedded_database`."""

    def __init__(self, path: pathlib.Path, readers: Readers) -> None:
        self.spellings: dict[str, str] = {}
        self._path = path
        self._readers = readers
        self._opened = contextlib.ExitStack()
        self._slices: _Slices | None = None
        self._slice_end_s = 0.0
        self._logged_problems: set[str] = set()

    @functools.cached_property
    def _db(self) -> Reader:
        """The scanner's own connection, opened at the first scan, with a small cache and a short wait for locks."""
        reader = self._readers.open_unlimited(self._path)
        with contextlib.ExitStack() as opened:
            opened.callback(reader.force_close)
            reader.set_trace_callback(None)
            # With mmap, a read error would kill the process.
            reader.plain_cursor().executescript(
                "PRAGMA cache_size = 100; PRAGMA mmap_size = 0; PRAGMA busy_timeout = 5"
            )
            self._opened = opened.pop_all()
        return reader

    def begin(self, start: Position, budget_bytes: int) -> None:
        """Pin the current state, for a scan of the range that begins at `start`."""
        self._slices = self._scan(start, budget_bytes)
        next(self._slices)

    def proceed(self, until_s: float) -> tuple[RangeDigests, Position | None] | None:
        """Run one slice. After the last one, return the digests, and the start of the next range if there is one."""
        self._slice_end_s = until_s
        try:
            return None if self._slices is None else next(self._slices)
        except StopIteration as end:
            result: tuple[RangeDigests, Position | None] = end.value
            return result

    def cancel(self) -> None:
        """Abandon the running scan, if any, which ends its read transaction."""
        if self._slices is not None:
            self._slices.close()

    def close(self) -> None:
        self.cancel()
        self._opened.close()

    def _scan(self, start: Position, budget_bytes: int) -> _Slices:
        """Hash one range in a single read transaction. The first slice only pins the state."""
        with contextlib.ExitStack() as transaction:
            try:
                transaction.callback(self._db.end_reads)
                cursor = transaction.enter_context(contextlib.closing(self._db.plain_cursor()))
                cursor.execute("PRAGMA shrink_memory")  # a cached page would hide a change on the disk
                cursor.execute("BEGIN")
                tables = Tables(cursor)  # the first read pins the state
                self.spellings = tables.spellings
            except sqlite3.Error as error:
                # `UNREADABLE` means that the schema itself is corrupt, which must show up as a difference.
                if self._digest_for_error(error, "sqlite_master") != UNREADABLE:
                    raise
                yield
                return RangeDigests({}, None), None  # every table counts as missing
            yield
            return (yield from self._hash_tables(cursor, tables, start, budget_bytes))

    def _hash_tables(self, cursor: sqlite3.Cursor, tables: Tables, start: Position, budget_bytes: int) -> _Slices:
        """Hash one table after the other, until they have used the budget.

        Each table may use the whole budget. If it got only the remainder, a missing row in one table would move the
        end of the range in the next table, which would then seem to differ too.
        """
        digests: dict[str, int | None] = {}
        used_bytes = 0
        for name in tables.names:
            if name < start.table:
                continue
            after = start.after if name == start.table else None
            try:
                hashed = yield from self._hash_rows(cursor, tables.ordered(name), after, budget_bytes)
                digests[name], table_bytes, continuation = hashed
            except (sqlite3.Error, MemoryError) as error:
                digests[name] = self._digest_for_error(error, name)
                table_bytes = 0
                continuation = None
            if continuation is not None:
                return RangeDigests(digests, name), Position(name, continuation)
            used_bytes += table_bytes + _TABLE_OVERHEAD_BYTES
            if used_bytes >= budget_bytes:
                end = Position.after_table(name)
                return RangeDigests(digests, end.table), end
            if runtime.monotonic() >= self._slice_end_s:
                yield
        return RangeDigests(digests, None), None

    def _hash_rows(
        self, cursor: sqlite3.Cursor, table: OrderedTable, after: str | None, budget_bytes: int
    ) -> Generator[None, None, tuple[int, int, str | None]]:
        """Return the digest, the bytes used, and the `Position.after` of the next range if that is in this table."""
        key, final_key = _decode_keys(after, table)
        placeholders, values = _as_parameters(key)
        encode = msgpack.Encoder().encode
        crc32 = zlib.crc32
        now = runtime.monotonic
        digest = 0
        used_bytes = 0
        self._db.text_factory = _raw_text
        try:
            for statement, value_count in table.statements(placeholders):
                for row in cursor.execute(statement, values[:value_count]):
                    encoded = encode(row)
                    digest = crc32(encoded, digest)
                    used_bytes += len(encoded) + _ROW_OVERHEAD_BYTES
                    if used_bytes >= budget_bytes:
                        continuation = _continuation(cursor, table, row[: len(table.key)], final_key)
                        # This covers the final key, so a peer's extra row after it differs too.
                        return crc32(encode(continuation), digest), used_bytes, continuation
                    # Any row may be huge, or wait for the disk or the GIL.
                    if now() >= self._slice_end_s:
                        yield
        finally:
            self._db.text_factory = decode_text
        return digest, used_bytes, None

    def _digest_for_error(self, error: Exception, table: str) -> int | None:
        """Return what stands in for the digest of a table that could not be read, and log that once."""
        is_corrupt = primary_code(error) in _CORRUPTION_CODES
        problem = f"table {table!r} in {self._path} cannot be read ({exception_for_log(error)})"
        if problem not in self._logged_problems:
            self._logged_problems.add(problem)
            if is_corrupt:
                _log.error("%s: check this disk, and run `aioraft repair --from NODE` with another node", problem)
            else:
                _log.warning("%s, so the consistency check skips it", problem)
        return UNREADABLE if is_corrupt else None


def _continuation(cursor: sqlite3.Cursor, table: OrderedTable, key: _Key, final_key: _Key) -> str | None:
    """Return the `Position.after` that follows `key`, or None if this pass has finished the table.

    A table can grow faster than it is read. So a pass ends it after the key that was the last one in its first range.
    """
    final_key = final_key or cursor.execute(table.last_key_statement()).fetchall()[0]
    for column, *pair in zip(table.key, key, final_key, strict=True):
        (ours, final), values = _as_parameters(pair)
        comparison = f"SELECT {ours} = {final} {column.collation}, {ours} {column.follows} {final} {column.collation}"
        [(is_equal, is_later)] = cursor.execute(comparison, values * 2).fetchall()
        if is_later:
            return None
        if not is_equal:
            break
    return base64.b64encode(msgpack.encode([key, final_key])).decode()


def _decode_keys(after: str | None, table: OrderedTable) -> tuple[_Key, _Key]:
    """Return the keys of `_continuation`; empty ones at the table's start, or if a migration has changed its key."""
    key, final_key = ((), ()) if after is None else msgpack.decode(base64.b64decode(after))
    return (key, final_key) if len(key) == len(table.key) else ((), ())


def _as_parameters(key: _Key) -> tuple[list[str], list[object]]:
    """Return a placeholder and a parameter for each value of a key. Raw text is bound as a blob, and cast back."""
    # The plus sign removes the affinity of the cast.
    placeholders = ["+CAST(? AS TEXT)" if isinstance(value, msgpack.Ext) else "?" for value in key]
    return placeholders, [value.data if isinstance(value, msgpack.Ext) else value for value in key]
