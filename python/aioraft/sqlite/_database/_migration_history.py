"""Reads a database's past: the migrations that aioraft or another tool has run, and whether it has rows (rule E28).

An imported file may have the history table of another tool. The migrations that it lists must not run again. They are
not recorded automatically, because a program may have begun a new series of migrations with the same numbers.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ..._binding._cluster._calls import Calls
from ..._binding._errors import ConfigError, RaftError, RemoteError
from .._sql_tokenizer import folded, quoted
from .._virtual_tables import SHADOW_SUFFIXES
from ._errors import sql_error_in
from ._format import Request, Step, decode_answer, decode_request, encode_request
from ._migrations import TOOLS, Plan, RejectedMigrationsError
from ._requests import RequestBuilder

_LIST_APPLIED: Final = "SELECT name, digest FROM aioraft_migration"
_LIST_COLUMNS: Final = f"""
    SELECT history.name, lower(info.name) FROM sqlite_master AS history, pragma_table_info(history.name) AS info
    WHERE history.type = 'table' AND history.name IN ({", ".join(f"'{tool.table}'" for tool in TOOLS.values())})
"""  # noqa: S608
_LIST_TABLES: Final = """
    SELECT name, NOT rootpage FROM sqlite_master
    WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'aioraft_*'
"""


class _Listed(NamedTuple):
    """A pending migration that the history table of another tool lists."""

    name: str
    tool: str


async def read_applied(node: Calls[Any], *, stale: bool = False) -> dict[str, str]:
    """Return the digests of the migrations that have run, by name.

    This is called even without migrations, because it keeps SQL out of the log of another state machine.
    """
    try:
        return dict(await _fetch(node, _LIST_APPLIED, stale=stale))
    except Exception as error:
        # An error of the cluster, such as a closed node, passes. Any other comes from a foreign state machine.
        if isinstance(error, RaftError) and not isinstance(error, RemoteError | ConfigError):
            raise
        raise ConfigError(
            "the nodes do not accept SQL: start them with state_machine=aioraft.sqlite.Database"
        ) from error


async def has_rows(node: Calls[Any]) -> bool:
    """Whether any of the application's tables has a row. One that cannot be read counts as having some."""
    tables = dict(await _fetch(node, _LIST_TABLES))
    # Even an empty virtual table has rows in its shadow tables.
    shadows = {folded(name) + suffix for name, is_virtual in tables.items() if is_virtual for suffix in SHADOW_SUFFIXES}
    request = RequestBuilder(is_write=False)
    for name in tables:
        if folded(name) not in shadows:
            request.add(f"SELECT 1 FROM {quoted(name)} LIMIT 1", [()])  # noqa: S608
    try:
        return any(table.rows for table in decode_answer(await node.query(request.encode(), timeout=None)))
    except Exception as error:
        if sql_error_in(error) is None:
            raise
        return True


async def reject_imported(node: Calls[Any], plan: Plan, applied: Mapping[str, str]) -> None:
    """Raise `RejectedMigrationsError` if the history table of another tool lists a pending migration."""
    listed = await _read_listed(node, plan, applied)
    if not listed:
        return
    first = listed[0]
    others = f" and {len(listed) - 1} more" if listed[1:] else ""
    raise RejectedMigrationsError(
        f"no pending migration has run, because {first.tool} has already run {first.name!r}{others}: record that with "
        "`aioraft sql --write --record-migrations DIRECTORY`. If these are new migrations that only share a version "
        f"with old ones, drop the table {TOOLS[first.tool].table} instead",
        first.name,
    )


async def record_imported(node: Calls[Any], plan: Plan) -> list[str]:
    """Record the pending migrations that another tool has run, without running them, and return their names."""
    listed = {found.name for found in await _read_listed(node, plan, await read_applied(node))}
    recorded: list[str] = []
    for migration in plan.migrations:
        if migration.name in listed:
            request = decode_request(migration.former_command or migration.command)
            # A step without bindings does not run, but its SQL is recorded.
            steps = [Step(step.sql, []) for step in request.steps]
            await node.propose(encode_request(Request(steps, request.migration)), timeout=None)
            recorded.append(migration.name)
    return recorded


async def _read_listed(node: Calls[Any], plan: Plan, applied: Mapping[str, str]) -> list[_Listed]:
    """Return the pending migrations that other tools have run. Raises `MigrationError` for an unfinished one."""
    columns: dict[str, set[str]] = {}
    for table, column in await _fetch(node, _LIST_COLUMNS):
        columns.setdefault(table, set()).add(column)
    listed: dict[str, _Listed] = {}
    for tool_name, tool in TOOLS.items():
        if not tool.columns <= columns.get(tool.table, set()):
            continue
        del columns[tool.table]
        states = {str(identifier): state for identifier, state in await _fetch(node, tool.query)}
        history = {identifier: bool(state) for identifier, state in states.items() if state is not None}
        for name, is_finished in tool.match(history, plan.migrations).items():
            if name in applied:
                continue
            if not is_finished:
                raise RejectedMigrationsError(
                    f"no pending migration has run, because {tool_name} has left {name!r} unfinished: complete or "
                    f"undo its changes, and correct its row in the table {tool.table}",
                    name,
                )
            listed[name] = _Listed(name, tool_name)
    return list(listed.values())


async def _fetch(node: Calls[Any], sql: str, *, stale: bool = False) -> list[Any]:
    query = RequestBuilder(is_write=False).add(sql, [()]).encode()
    [table] = decode_answer(await node.query(query, stale=stale, timeout=None))
    return list(table.rows)
