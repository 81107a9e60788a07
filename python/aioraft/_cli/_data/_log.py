"""`aioraft log`: lists the entries of a log between two times, without their values."""

from __future__ import annotations

import argparse
import asyncio
import functools
import json
import math
from collections.abc import Iterator
from typing import Literal, TypedDict, cast

from aioraft import _core
from aioraft._binding._wire._admin import AdminError
from aioraft._binding._wire._inventory_rows import ListedObject

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument, add_node_arguments, admin_client_factory, call_cluster, exit_status_of_admin
from .._logged_sql import LoggedSQL, describe_sql, has_sqlite, sql_in
from .._output import exact_time, printable, write_lines, write_notice
from .._parser import wall_time_or_age_ns
from ._logged_commands import CommandReader, LoggedCommand
from ._objects import list_contents

Kind = Literal[
    "proposal", "command", "transaction", "registry", "members", "locks", "note", "sessions", "groups", "rise"
]

_KEYS_SHOWN = 10
"""A line for people has this many keys of a command at most. With --json it has all."""


class LoggedEntry(TypedDict):
    """One line of `aioraft log --json`."""

    index: int
    time: str
    """When the leader took the entry, by its clock."""
    node: int
    """The node that has proposed it; 0 if the leader has written it by itself."""
    client: int | None
    """The session of the client for which that node has proposed it, as `aioraft clients` shows it."""
    kind: Kind
    """"proposal" is for a state machine, and "command" and "transaction" for objects. A "rise" is a version
    upgrade of the state machine. The others are aioraft's own."""
    is_skipped: bool
    """Whether the nodes have skipped it, as they skip a duplicate. A transaction that has conflicted is not marked."""
    commands: list[LoggedCommand]
    sql: LoggedSQL | None
    """None without `--sql`, and for an entry that is not a write to a `Database`."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--since",
        metavar="TIME",
        type=wall_time_or_age_ns,
        help="start time, as an age or with a time zone: 5min, 2026-03-14T14:05+01:00 (default: the oldest entry)",
    )
    parser.add_argument(
        "--until", metavar="TIME", type=wall_time_or_age_ns, help="end time, in the same format (default: now)"
    )
    parser.add_argument("--sql", action="store_true", help="show the SQL of each write to a Database, without values")
    add_node_arguments(parser, timeout=30, json=False)
    parser.add_argument("--json", action="store_true", help="print one line of JSON per entry")
    add_group_argument(parser)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    # A printed time is rounded up to a microsecond, and its entry is meant too.
    since_ns: int = 0 if arguments.since is None else max(0, arguments.since - 999)
    until_ns: float = math.inf if arguments.until is None else arguments.until
    if since_ns > until_ns:
        raise CommandError("--since is later than --until", ExitStatus.USAGE)
    if arguments.sql and not has_sqlite():
        raise CommandError("--sql needs the sqlite3 module: use a Python that was built with it", ExitStatus.USAGE)

    @functools.cache
    def command_reader() -> CommandReader:
        """Create the reader on first use: a stalled node serves its log, but cannot list its objects."""
        return CommandReader(_objects_by_name(arguments))

    def find(client: _core.AdminClient, timeout: float) -> tuple[int | None, tuple[str, int, int, int | None]]:
        group = None if arguments.group is None else _id_of_group(client, arguments.group, timeout)
        return group, client.find_entries(group, since_ns, timeout)

    group, (address, after, end, oldest_ns) = call_cluster(arguments, find, changes=False)
    if oldest_ns is not None and arguments.since is not None:
        write_notice("aioraft log", f"the log only reaches back to {exact_time(oldest_ns)}: see Config.log_retention")
    # A node serves entries only to an admin, who can also read all data through a backup.
    client = admin_client_factory(arguments)(address)
    while after < end:
        try:
            after, rows = client.entries(group, after, end, arguments.timeout)
        except AdminError as error:
            raise CommandError(f"the list ends with entry {after}: {error}", exit_status_of_admin(error)) from error
        entries: list[LoggedEntry] = []
        for index, wall_ns, node, session, kind, is_skipped, payload in rows:
            if wall_ns > until_ns:  # `aioraft backup --at` cuts here too, even if a later entry has an earlier time
                end = after
                break
            commands: list[LoggedCommand] = []
            sql = None
            if payload is not None and kind == "command":
                kind, commands = command_reader().read(payload)
            elif payload is not None and arguments.sql:
                sql = sql_in(payload)
            entries.append(
                LoggedEntry(
                    index=index,
                    time=exact_time(wall_ns),
                    node=node,
                    client=session,
                    kind=cast("Kind", kind),
                    is_skipped=is_skipped,
                    commands=commands,
                    sql=sql,
                )
            )
        write_lines(map(json.dumps if arguments.json else _describe_entry, entries))
    return ExitStatus.OK


def _id_of_group(client: _core.AdminClient, group: tuple[str, str], timeout: float) -> int:
    for group_id, kind, name, _, _ in client.groups(*group, timeout):
        if (kind, name) == group:
            return group_id
    raise CommandError(f"there is no group {'/'.join(group)!r}: `aioraft groups` lists all", ExitStatus.REFUSED)


def _objects_by_name(arguments: argparse.Namespace) -> dict[str, ListedObject]:
    """Fetch the log's objects from the nodes.

    An entry does not say of which class its object is, and so which of its arguments are keys.
    """
    group = arguments.group and "/".join(arguments.group)
    try:
        listing = asyncio.run(list_contents(arguments, ""))
    except CommandError as error:
        write_notice("aioraft log", f"keys are omitted because the objects cannot be listed: {error}")
        return {}
    return {found["name"]: found for found in listing["objects"] if found["group"] == group}


def _describe_entry(entry: LoggedEntry) -> str:
    sender = f"node {entry['node']}" if entry["node"] else "the leader"
    if entry["client"] is not None:
        sender += f" for client {entry['client']}"
    what = "; ".join(" ".join(_describe_command(command)) for command in entry["commands"])
    if entry["sql"] is not None:
        what = "; ".join(describe_sql(entry["sql"]))
    if entry["kind"] != "command":
        what = f"{entry['kind']}: {what}" if what else f"({entry['kind']})"
    skipped = "  (had no effect)" if entry["is_skipped"] else ""
    return printable(f"{entry['index']}  {entry['time']}  {sender}  {what}{skipped}")


def _describe_command(command: LoggedCommand) -> Iterator[str]:
    yield f"{command['object']}.{command['command']}"
    keys = command["keys"]
    yield from (json.dumps(key, ensure_ascii=False) for key in keys[:_KEYS_SHOWN])
    if len(keys) > _KEYS_SHOWN:
        yield f"and {len(keys) - _KEYS_SHOWN} more"


COMMANDS = (
    Subcommand(
        name="log",
        summary="list the log entries in a time range",
        description="""\
Lists the committed entries in a time range, to help you find when a mistake happened. It shows each entry's index, time
and sender, and for objects the name, the command and its keys. It shows no values, and no elements of a Set.

With --sql, it shows each write to a Database, without parameters, literals, comments and double-quoted strings.

Entries are listed regardless of their outcome, including commands that raised and transactions that conflicted. Without
Config.log_retention, the log only retains entries since about the last snapshot.
""",
        add_arguments=_add_arguments,
        run=_run,
    ),
)
