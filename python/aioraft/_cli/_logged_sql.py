"""The redacted SQL of a log entry, for `aioraft log` and `aioraft inspect`."""

from __future__ import annotations

import importlib.util
from collections.abc import Iterator
from typing import Final, TypedDict

_STATEMENTS_SHOWN: Final = 10


class LoggedSQL(TypedDict):
    """A write to an `aioraft.sqlite.Database`."""

    migration: str | None
    """The name of the migration, if the write is one."""
    statements: list[str]
    """Each statement is shortened, and has no parameters, literals, comments or double-quoted strings."""


def has_sqlite() -> bool:
    """Whether the sqlite3 module is available. Python can be built without it."""
    return importlib.util.find_spec("_sqlite3") is not None


def sql_in(command: bytes) -> LoggedSQL | None:
    """Return None unless this release can decode the command as a write to a `Database`. Needs `has_sqlite()`."""
    import sqlite3

    from aioraft.sqlite._database._format import decode_request
    from aioraft.sqlite._database._redaction import redact

    try:
        request = decode_request(command)
    except sqlite3.InterfaceError:
        return None
    migration = None if request.migration is None else request.migration[0]
    return LoggedSQL(migration=migration, statements=[redact(step.sql) for step in request.steps])


def describe_sql(sql: LoggedSQL) -> Iterator[str]:
    """Yield the migration's name, and the first distinct statements."""
    if sql["migration"] is not None:
        yield f"migration {sql['migration']!r}"
    shown = list(dict.fromkeys(sql["statements"]))[:_STATEMENTS_SHOWN]
    yield from shown
    if omitted_count := len(sql["statements"]) - len(shown):
        yield f"and {omitted_count} more: --json lists all"
