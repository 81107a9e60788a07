"""`aioraft groups`: lists the groups of a cluster. Also the option `--group` of commands for one group."""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, cast

from aioraft._admin import AdminError
from aioraft._status import ORDERS, GroupInfo, GroupRow, group_info_from_core

from ._command import (
    ExitStatus,
    Subcommand,
    add_node_arguments,
    ask,
    columns,
    connecting,
    count,
    of_bytes,
    printable,
    utf8_text,
)

if TYPE_CHECKING:
    from aioraft import _core

    from ._members import Member, Members

__all__ = ["COMMANDS"]


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kind", type=utf8_text, default="", help="list only groups of this kind")
    parser.add_argument(
        "--name", metavar="TEXT", type=utf8_text, default="", help="list only groups with this text in their names"
    )
    parser.add_argument(
        "--sort", choices=ORDERS, default="name", help="what to sort by: the largest or busiest come first"
    )
    parser.add_argument("--limit", metavar="COUNT", type=count, help="list no more groups than this")
    add_node_arguments(parser, timeout=10)


class _Answer(NamedTuple):
    """What one node knows."""

    node: int
    rows: list[GroupRow]
    trouble: str | None = None
    """Why it did not answer."""


def _run(arguments: argparse.Namespace) -> ExitStatus:
    def look(client: _core.AdminClient, timeout: float) -> tuple[_Answer, Members]:
        rows = client.groups(arguments.kind, arguments.name, timeout)
        return _Answer(cast("int", client.status(timeout)["id"]), rows), cast("Members", client.members(timeout))

    first, members = ask(arguments, look, changes=False)
    answers = [first]
    if any(copy is None for *_, copy in first.rows):
        others = [it for it in members["members"] if it["connected"] and it["id"] != first.node]
        answers += _ask_others(others, connecting(arguments), arguments)
    groups = sorted(_merged(answers), key=_KEYS[arguments.sort])
    shown = groups[: arguments.limit]
    troubles = [f"node {one.node} does not list its groups: {one.trouble}" for one in answers if one.trouble]
    if arguments.json:
        found = {"groups": [dataclasses.asdict(it) for it in shown], "found": len(groups), "troubles": troubles}
        lines = [json.dumps(found, indent=2)]
    else:
        lines = (
            columns(_table(shown))
            if shown
            else ["there is no such group" if arguments.kind or arguments.name else "there are no groups"]
        )
        lines += [f"and {len(groups) - len(shown)} more"] if len(shown) < len(groups) else []
        lines += [printable(trouble) for trouble in troubles]
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _ask_others(
    members: Sequence[Member], connect: Callable[[str], _core.AdminClient], arguments: argparse.Namespace
) -> Iterator[_Answer]:
    """Ask all nodes at once, so that the timeouts of those that do not answer do not add up."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def ask_one(member: Member) -> _Answer:
        try:
            client = connect(member["address"])
            return _Answer(member["id"], client.groups(arguments.kind, arguments.name, arguments.timeout))
        except AdminError as error:
            return _Answer(member["id"], [], str(error))

    with ThreadPoolExecutor(max(1, len(members))) as threads:
        yield from threads.map(ask_one, members)


def _merged(answers: Sequence[_Answer]) -> list[GroupInfo]:
    """Return the groups that the first node knows, each with what the first node with a copy says of it."""
    found = {row[0]: group_info_from_core(row, answers[0].node) for row in answers[0].rows}
    for answer in answers[1:]:
        for row in answer.rows:
            known = found.get(row[0])
            if known is not None and known.node is None:
                found[row[0]] = group_info_from_core(row, answer.node)
    return list(found.values())


_KEYS: dict[str, Callable[[GroupInfo], tuple[object, ...]]] = {
    "name": lambda it: (it.kind, it.name),
    "size": lambda it: (-(it.size_bytes or 0), it.kind, it.name),
    "rate": lambda it: (-(it.commands_per_s or 0), it.kind, it.name),
}


def _table(groups: Sequence[GroupInfo]) -> Iterator[tuple[object, ...]]:
    has_failures = any(it.has_failed for it in groups)
    yield ("kind", "name", "leader", "members", "size", "commands/s", *(("state",) if has_failures else ()))
    for it in groups:
        leader = "-" if it.leader is None else str(it.leader)
        members = ",".join(map(str, it.members))
        size = "-" if it.size_bytes is None else of_bytes(it.size_bytes)
        rate = "-" if it.commands_per_s is None else f"{it.commands_per_s:.1f}"
        state = f"has failed on node {it.node}: see its log, and restart it" if it.has_failed else ""
        yield (it.kind, it.name, leader, members, size, rate, *((state,) if has_failures else ()))


_GROUPS = Subcommand(
    name="groups",
    summary="list the groups of a cluster, with their leaders, sizes and rates",
    description="""\
Lists the groups of a cluster: their leaders, their members, what each takes in the log and in snapshots of the node
that is asked, and how many commands a second that node has applied to it lately.

A node knows this of the groups of which it has a copy. For other groups, the other nodes are asked as well. "-" stands
for what is not known, such as the leader of a group that has none.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_GROUPS,)
