"""Version 1 of the encoding of `Database` (rule E25). Logs and backups hold these commands.

A command is `HEADER`, its `Isolation` in one byte, and a `Request` in MessagePack. A query has the same form. The
answer to either is `HEADER` and a list with one `Table` for each step.

A *marked* command has the same request, whose array begins with a longer header than it needs. Release 0.5.0 decodes
that like any other. Later ones first reset the state of virtual tables (rule E29). A marked query is a
stale read, which a node does not learn otherwise from a client.

The limits here, and the rules in `_statement_analysis`, `_schema_rules` and `_execution`, decide the outcome of a
command, so they are part of the format. A change needs a new version byte, which callers send only with `needs=` for a
new version of `Database`.
"""

from __future__ import annotations

import enum
import sqlite3
from collections.abc import Sequence
from typing import Any, Final, TypeAlias

import msgspec

from .._transactions import Isolation

HEADER: Final = b"SQL\x01"
_ISOLATION_BY_PREFIX: Final = {HEADER + bytes([isolation]): isolation for isolation in Isolation}
ISOLATION_OFFSET: Final = len(HEADER)
_HEADER_BYTES: Final = len(HEADER)
_PREFIX_BYTES: Final = len(HEADER) + 1
_PREFIXES: Final = tuple(_ISOLATION_BY_PREFIX)
_BATCHED: Final = Isolation.BATCHED
"""Python 3.11 is slow to look up the member of an enum."""

_UNMARKED_PREFIX: Final = _PREFIXES[_BATCHED] + b"\x92"
MARKED_PREFIX: Final = _PREFIXES[_BATCHED] + b"\xdc\x00\x02"
"""In MessagePack, both endings begin an array of two items."""

MARKER_LEVEL: Final = 9
"""The level that a release states if it honours the marker."""

MIGRATION_TABLE: Final = "aioraft_migration"
BACKOFF_TABLE: Final = "aioraft_migration_backoff"
TABLES: Final = (
    f"CREATE TABLE {MIGRATION_TABLE} (name TEXT NOT NULL UNIQUE, digest TEXT NOT NULL, sql TEXT NOT NULL)",
    f"CREATE TABLE {BACKOFF_TABLE} (command TEXT NOT NULL UNIQUE, until_s REAL NOT NULL, error TEXT NOT NULL)",
)
SCHEMA: Final = ";\n".join(TABLES)

STATEMENT_BYTES_MAX: Final = 1 << 20
VALUE_BYTES_MAX: Final = 16 << 20
RESULT_BYTES_MAX: Final = 32 << 20
RESULT_ROWS_MAX: Final = 1_000_000

SQLITE_LIMITS: Final = {
    sqlite3.SQLITE_LIMIT_LENGTH: VALUE_BYTES_MAX,
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32766,
    sqlite3.SQLITE_LIMIT_COLUMN: 2000,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,
    sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH: 50000,
    sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH: 1000,
}
"""Distributions compile SQLite with different limits. All but the first are the defaults of SQLite 3.32."""

VALUE_TYPES: Final = frozenset({type(None), int, float, str, bytes})
"""For any other type, `sqlite3` would call the adapter that each node's process has registered."""

Bindings: TypeAlias = list[Any] | dict[str, Any]
"""The parameters for one execution of a statement."""


class Enforcement(enum.Enum):
    """How foreign keys treat the statements of a write with `Isolation.WITHOUT_FOREIGN_KEYS` (rule E32).

    It is `OFF` until a step begins with one of these comments. Entries below `RELEASE_LEVEL` ignore them.
    """

    OFF = "/* aioraft: foreign keys off */"
    DEFERRED = "/* aioraft: foreign keys deferred */"
    """Cascades run, and violations count only at the end of the write."""
    ON = "/* aioraft: foreign keys on */"
    BEFORE_DROP = "/* aioraft: foreign keys off for this table */"
    """For a DELETE that empties a table before it is dropped: `OFF` for that table, and `DEFERRED` for its triggers."""

    @classmethod
    def of(cls, sql: str) -> Enforcement | None:
        """Return the member whose comment begins this SQL, if any."""
        return next((member for member in cls if sql.startswith(member.value)), None)


class Step(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """One statement of a request."""

    sql: str
    bindings: list[Bindings]
    """The statement runs once for each."""
    expect: int | None = None
    """The number of rows that it must change or return, in all executions together."""


class Request(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A write or a read. The steps of a write take effect together, or not at all."""

    steps: list[Step]
    migration: tuple[str, str] | None = None
    """The name and digest to record. The steps do not run if that name is recorded already."""


class Table(msgspec.Struct, array_like=True, gc=False):
    """The result of a step."""

    columns: list[str]
    rows: Any
    """A list of values for each row. A node passes them already encoded."""
    rowcount: int
    lastrowid: int | None


_encode: Final = msgspec.msgpack.encode
_decode_request: Final = msgspec.msgpack.Decoder(Request).decode
_decode_tables: Final = msgspec.msgpack.Decoder(list[Table]).decode


def encode_request(request: Request, isolation: Isolation = Isolation.BATCHED) -> bytes:
    """Return a command or query: the header, the byte for its isolation, and the request."""
    return _PREFIXES[isolation] + _encode(request)


def marked(command: bytes) -> bytes:
    """Return a query or a command with the marker. Send such a command only if all members have `MARKER_LEVEL`.

    A command with its own transaction needs none, because every release disconnects the virtual tables before it.
    """
    if not command.startswith(_UNMARKED_PREFIX):
        return command
    return MARKED_PREFIX + command[_PREFIX_BYTES + 1 :]


def isolation_of(command: bytes) -> Isolation:
    """Return whether a command needs its own transaction, without decoding it. A malformed command does not."""
    return _ISOLATION_BY_PREFIX.get(command[:_PREFIX_BYTES], _BATCHED)


def decode_request(data: bytes) -> Request:
    """Decode a command or a query. Raises `sqlite3.InterfaceError` if it is malformed."""
    try:
        if data[:_PREFIX_BYTES] in _ISOLATION_BY_PREFIX:
            request = _decode_request(data[_PREFIX_BYTES:])
            if _has_plain_values(request):
                return request
    except (msgspec.DecodeError, ValueError, TypeError, RecursionError):
        pass
    raise sqlite3.InterfaceError("this is not a request of aioraft.sqlite.connect(): send SQL through that")


def _has_plain_values(request: Request) -> bool:
    """Whether all parameters have one of the `VALUE_TYPES`."""
    for step in request.steps:
        for bindings in step.bindings:
            values = bindings if isinstance(bindings, list) else bindings.values()
            for value in values:
                if type(value) not in VALUE_TYPES:
                    return False
    return True


def encode_answer(tables: Sequence[Table]) -> bytes:
    return HEADER + _encode(tables)


def decode_answer(answer: object) -> list[Table]:
    """Return the result of each step. Raises ValueError for the answer of another state machine."""
    if not (isinstance(answer, bytes) and answer[:_HEADER_BYTES] == HEADER):
        raise ValueError("the answer is not from a Database")
    return _decode_tables(answer[_HEADER_BYTES:])
