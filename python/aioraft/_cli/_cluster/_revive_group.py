"""`aioraft revive`: continues a group that has lost its majority for good."""

from __future__ import annotations

import argparse
from typing import Any

from aioraft._binding._errors import name_nodes

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_node_arguments, call_cluster, parse_group
from .._output import write_result


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("group", metavar="KIND/NAME", type=parse_group, help="the group")
    parser.add_argument("--yes", action="store_true", help="proceed; without this option, only report what may be lost")
    add_node_arguments(parser, timeout=30)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    group, is_confirmed = arguments.group, arguments.yes
    revival = call_cluster(
        arguments,
        lambda client, timeout: client.recover_group_quorum(group, is_confirmed, timeout),
        changes=is_confirmed,
    )
    lines = _describe("/".join(group), revival, is_done=is_confirmed)
    write_result(arguments, {"revived": is_confirmed, **revival}, *lines)
    if not is_confirmed:
        raise CommandError("nothing was changed: if those nodes are permanently lost, add --yes", ExitStatus.REFUSED)
    return ExitStatus.OK


def _describe(group: str, revival: dict[str, Any], *, is_done: bool) -> list[str]:
    lost = name_nodes(revival["lost"])
    last, doubtful = revival["last_index"], revival["last_index"] - revival["commit"]
    lines = [
        f"Group {group!r} {'continues' if is_done else 'would continue'} from the replica on node {revival['node']}.",
        f"- Writes after its entry {last}, which only {lost} had, are lost, even if they were acknowledged.",
        "- A lock granted by such an entry can be granted again, with a higher fencing token.",
        f"- The cluster removes {lost}. Never start a removed node with its data directory again.",
    ]
    if doubtful:
        lines.append(
            f"- Entries after {revival['commit']} take effect, although their callers may have seen a timeout."
        )
    return lines


_REVIVE = Subcommand(
    name="revive",
    summary="recover a group that has lost its quorum from a surviving replica",
    description="""\
Recovers one group from the most up-to-date replica on a running member, while the cluster and its other groups keep
running. Writes that only the missing replicas had are lost, and the members that host those replicas are removed from
the cluster.

If those members can still be started, do that instead: it loses nothing. Replicas that are merely partitioned continue
to acknowledge writes, which are also lost.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_REVIVE,)
