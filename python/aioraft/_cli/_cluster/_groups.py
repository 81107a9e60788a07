"""`aioraft groups`: lists the groups of a cluster, or removes one."""

from __future__ import annotations

import argparse
import dataclasses
from collections.abc import Callable, Iterator, Sequence

from aioraft import _core
from aioraft._binding._errors import format_bytes
from aioraft._binding._wire._status import ORDERS, GroupInfo, GroupRow, group_info_from_driver

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_node_arguments, call_cluster, parse_group
from .._output import columns, printable, write_result
from .._parser import count
from ._members import Members, NodeStatus, status_and_members
from ._peer_status import query_peers


def _groups_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kind", default="", help="list only groups of this kind")
    parser.add_argument("--name", metavar="TEXT", default="", help="list only groups whose name contains this string")
    parser.add_argument("--sort", choices=ORDERS, default="name", help="sort order: the largest or busiest come first")
    parser.add_argument("--limit", metavar="COUNT", type=count, help="maximum number of groups to list")
    parser.add_argument("--remove", metavar="KIND/NAME", type=parse_group, help="remove this group and all its state")
    parser.add_argument("--force", action="store_true", help="remove the group even if it has no quorum")
    add_node_arguments(parser, timeout=10)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.remove is None:
        if arguments.force:
            raise CommandError("--force requires --remove KIND/NAME", ExitStatus.USAGE)
        return _show_groups(arguments)
    if arguments.kind or arguments.name:
        raise CommandError("--remove takes one group: omit --kind and --name", ExitStatus.USAGE)
    return _remove_group(arguments)


def _remove_group(arguments: argparse.Namespace) -> ExitStatus:
    group = arguments.remove
    try:
        call_cluster(
            arguments, lambda client, timeout: client.remove_group(group, arguments.force, timeout), changes=True
        )
    except CommandError as error:
        if error.status is not ExitStatus.UNKNOWN or arguments.force:
            raise
        advice = "Removal requires a quorum of the group's replicas. If the quorum is permanently lost, add --force"
        raise CommandError(f"{error}. {advice}", error.status) from error
    path = "/".join(group)
    write_result(arguments, {"removed": path}, f"group {path!r} is removed")
    return ExitStatus.OK


def _show_groups(arguments: argparse.Namespace) -> ExitStatus:
    def query(client: _core.AdminClient, timeout: float) -> list[GroupRow]:
        return client.groups(arguments.kind, arguments.name, timeout)

    def query_first_node(client: _core.AdminClient, timeout: float) -> tuple[list[GroupRow], NodeStatus, Members]:
        return query(client, timeout), *status_and_members(client, timeout)

    rows, status, members = call_cluster(arguments, query_first_node, changes=False)
    others = dict[int, list[GroupRow]]()
    errors = list[str]()
    if any(replica is None for *_, replica in rows) or ((health := status.get("group_health")) and health["failed"]):
        others, errors = query_peers(arguments, members, status["id"], query, "did not report its groups")
    groups = sorted(_merge_groups(status["id"], rows, others), key=_SORT_KEYS[arguments.sort])
    shown = groups[: arguments.limit]
    none = "there is no such group" if arguments.kind or arguments.name else "there are no groups"
    lines = columns(_table_of_groups(shown)) if shown else [none]
    lines += [f"and {len(groups) - len(shown)} more"] if len(shown) < len(groups) else []
    result = {"groups": [dataclasses.asdict(it) for it in shown], "found": len(groups), "troubles": errors}
    write_result(arguments, result, *lines, *map(printable, errors), indent=2)
    return ExitStatus.OK


def _merge_groups(asked: int, rows: list[GroupRow], others: dict[int, list[GroupRow]]) -> list[GroupInfo]:
    """Return the groups of the node `asked`. Each has the figures of a failed replica, or else of the first one."""
    groups_by_id = {row[0]: group_info_from_driver(row, asked) for row in rows}
    for node, its_rows in others.items():
        for row in its_rows:
            known = groups_by_id.get(row[0])
            other = group_info_from_driver(row, node)
            if known is not None and (known.node is None or (other.has_failed and not known.has_failed)):
                groups_by_id[row[0]] = other
    return list(groups_by_id.values())


_SORT_KEYS: dict[str, Callable[[GroupInfo], tuple[object, ...]]] = {
    "name": lambda it: (it.kind, it.name),
    "size": lambda it: (-(it.size_bytes or 0), it.kind, it.name),
    "rate": lambda it: (-(it.commands_per_s or 0), it.kind, it.name),
}


def _table_of_groups(groups: Sequence[GroupInfo]) -> Iterator[tuple[object, ...]]:
    has_failures = any(it.has_failed for it in groups)
    yield ("kind", "name", "leader", "members", "size", "commands/s", *(("state",) if has_failures else ()))
    for it in groups:
        leader = "-" if it.leader is None else str(it.leader)
        members = ",".join(map(str, it.members))
        size = "-" if it.size_bytes is None else format_bytes(it.size_bytes)
        rate = "-" if it.commands_per_s is None else f"{it.commands_per_s:.1f}"
        state = f"has failed on node {it.node}: see its log" if it.has_failed else ""
        yield (it.kind, it.name, leader, members, size, rate, *((state,) if has_failures else ()))


_GROUPS = Subcommand(
    name="groups",
    summary="list the groups with their leaders, sizes and rates, or remove one",
    description="""\
Lists the groups of a cluster: their leaders, their members, the size of their logs and snapshots on the queried node,
and how many commands per second that node recently applied to each.

A node has this information for the groups that it hosts a replica of. For other groups, the other nodes are queried as
well. "-" marks an unknown value, such as the leader of a leaderless group.

--remove permanently removes a group from all nodes. --force is safe only if the missing replicas never run again:
replicas that are merely partitioned continue to acknowledge writes, and those writes are lost.
""",
    add_arguments=_groups_arguments,
    run=_run,
)


COMMANDS = (_GROUPS,)
