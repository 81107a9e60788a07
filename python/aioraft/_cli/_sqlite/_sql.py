"""`aioraft sql` runs a statement or a script against a cluster."""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import sqlite3
import sys
from collections.abc import Iterator
from typing import Any, Final, TypedDict

from aioraft._binding._errors import AppliedWithoutResultError, ConfigError, RaftError
from aioraft.objects._codec._json import to_json
from aioraft.sqlite import Result, Statement, connect
from aioraft.sqlite._database._migration_history import record_imported
from aioraft.sqlite._database._migrations import Plan, decode_script, load_migrations
from aioraft.sqlite._database._requests import RequestBuilder, Script
from aioraft.sqlite._database._values import Row

from .._client import add_client_arguments, client_config, connect_client, exit_status_of
from .._command import CommandError, ExitStatus, Subcommand
from .._output import columns, plural, printable, write_lines, write_result
from .._temp_files_and_progress import PIPE, display_name

_CELL_CHARS_MAX: Final = 1000


class StatementResult(TypedDict):
    """The result of one statement of `aioraft sql`."""

    rows: list[dict[str, Any]]
    """A blob is `{"$bytes": BASE64}`, and infinity is `{"$float": "inf"}`."""
    rowcount: int
    """The number of rows that it has returned or changed."""
    lastrowid: int | None
    """The rowid of the last row that it has inserted."""


class RecordedMigrations(TypedDict):
    """The result of `aioraft sql --record-migrations`."""

    recorded: list[str]
    """The names of the migrations, which will not run."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sql", metavar="SQL", nargs="?", help="one statement or several")
    parser.add_argument("--file", metavar="FILE", help="read the SQL from this file; - for standard input")
    parser.add_argument(
        "--record-migrations",
        metavar="DIR",
        help="instead of running SQL, record the migrations of this directory that another tool has run",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--write", action="store_true", help="allow statements that change the database")
    mode.add_argument("--stale", action="store_true", help="stale read from one node's replica; needs no quorum")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    add_client_arguments(parser, timeout=30)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.record_migrations is not None:
        return _record_migrations(arguments)
    try:
        script = Script.parse(_read_sql(arguments))
        if not script.statements:
            raise CommandError("the script has no statement", ExitStatus.REFUSED)
        write = None if script.is_read else script.as_write()
        if write is not None and not arguments.write:
            raise CommandError("this SQL changes the database: add --write", ExitStatus.REFUSED)
        results = asyncio.run(_send(arguments, script, write))
    except sqlite3.Error as error:
        raise CommandError(", ".join([str(error), *getattr(error, "__notes__", ())]), ExitStatus.REFUSED) from error
    except RaftError as error:
        status = ExitStatus.UNKNOWN if isinstance(error, AppliedWithoutResultError) else exit_status_of(error)
        raise CommandError(str(error), status) from error
    if arguments.json:
        write_result(arguments, {"results": list(map(_as_json, results))})
    else:
        write_lines(_as_text(script, results))
    return ExitStatus.OK


def _record_migrations(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.sql is not None or arguments.file is not None:
        raise CommandError("--record-migrations takes no SQL", ExitStatus.USAGE)
    if not arguments.write:
        raise CommandError("--record-migrations changes the database: add --write", ExitStatus.REFUSED)

    async def record(plan: Plan) -> list[str]:
        async with connect_client(arguments, client_config(arguments), arguments.timeout, is_stale=False) as client:
            async with asyncio.timeout(arguments.timeout):
                return await record_imported(client, plan)

    try:
        names = asyncio.run(record(load_migrations(arguments.record_migrations)))
    except (ConfigError, sqlite3.Error) as error:
        raise CommandError(str(error), ExitStatus.REFUSED) from error
    except RaftError as error:
        raise CommandError(str(error), exit_status_of(error)) from error
    except TimeoutError as error:
        raise CommandError("the command has timed out: run it again", ExitStatus.UNKNOWN) from error
    summary = f"recorded {plural(len(names), 'migration')} that another tool has run"
    write_result(arguments, RecordedMigrations(recorded=names), summary, *map(printable, names))
    return ExitStatus.OK


def _read_sql(arguments: argparse.Namespace) -> str:
    if (arguments.sql is None) == (arguments.file is None):
        raise CommandError("give either the SQL, or --file", ExitStatus.USAGE)
    if arguments.file is None:
        return str(arguments.sql)
    try:
        is_piped = arguments.file == PIPE
        return decode_script(sys.stdin.buffer.read() if is_piped else pathlib.Path(arguments.file).read_bytes())
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise CommandError(f"{display_name(arguments.file)} cannot be read: {reason}", ExitStatus.UNREADABLE) from error


async def _send(arguments: argparse.Namespace, script: Script, write: RequestBuilder | None) -> list[Result[Row]]:
    config = client_config(arguments)
    async with connect_client(arguments, config, arguments.timeout, is_stale=arguments.stale) as client:
        if write is None:
            queries = [Statement(statement.sql) for statement in script.statements]
            return await connect(client).fetch_batch(*queries, stale=arguments.stale)
        return await connect(client)._write(write, key=None, fingerprint=None, holding=None, timeout=arguments.timeout)


def _as_json(result: Result[Row]) -> StatementResult:
    rows = [{column: to_json(value) for column, value in row.items()} for row in result.rows]
    return StatementResult(rows=rows, rowcount=result.rowcount, lastrowid=result.lastrowid)


def _as_text(script: Script, results: list[Result[Row]]) -> Iterator[str]:
    changed = 0
    for statement, result in zip(script.statements, results, strict=True):
        if result.rows:
            yield from columns([list(result.rows[0]), *([*map(_cell, row.values())] for row in result.rows)])
        if statement.is_read:
            yield f"({plural(result.rowcount, 'row')})"
        else:
            changed += result.rowcount
    if not script.is_read:
        yield f"committed: {plural(changed, 'row')} changed"


def _cell(value: object) -> object:
    """Return a value for the table, shortened if it is long.

    Each cell is padded to the widest of its column, so one long value would multiply the output.
    """
    if isinstance(value, bytes):
        value = f"X'{value[:_CELL_CHARS_MAX].hex()}'"
    if isinstance(value, str) and len(value) > _CELL_CHARS_MAX:
        return f"{value[:_CELL_CHARS_MAX]}... (--json shows all)"
    return "NULL" if value is None else value


COMMANDS = (
    Subcommand(
        name="sql",
        summary="run SQL against a cluster",
        description="""\
Runs a statement or a script against a cluster whose state machine is aioraft.sqlite.Database, and prints the rows.
Reads are linearizable unless you give --stale.

It changes the database only with --write. A script is then one log entry: all its statements take effect, or none.

After `aioraft import-sqlite`, --record-migrations marks the migrations in another tool's history table as run.
""",
        add_arguments=_add_arguments,
        run=_run,
    ),
)
