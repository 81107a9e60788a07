"""`aioraft drain`: has a node hand its votes over before it is stopped."""

from __future__ import annotations

import argparse
import json
import sys
import time
from typing import Final

from ._command import CommandError, ExitStatus, Subcommand
from ._connect import add_node_arguments, call_cluster
from ._output import printable

__all__ = ["COMMANDS"]

_POLL_S: Final = 0.25


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--leave", action="store_true", help="have the cluster remove the node once it has stopped")
    add_node_arguments(parser, timeout=3600)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    if len(arguments.nodes) > 1:
        raise CommandError("--node must name only the node to drain", ExitStatus.USAGE)
    deadline = time.monotonic() + arguments.timeout
    while True:
        state = call_cluster(arguments, lambda client, timeout: client.drain(arguments.leave, timeout), changes=False)
        node, detail = state["node"], printable(state["detail"])
        if state["finished"]:
            break
        if state["failed"] or time.monotonic() >= deadline:
            status = ExitStatus.REFUSED if state["failed"] else ExitStatus.TIMED_OUT
            raise CommandError(f"node {node} is not drained, so keep its data directory: {detail}", status)
        time.sleep(_POLL_S)
    if arguments.json:
        line = json.dumps({"drained": node, "keeps_votes": bool(detail)})
    elif detail:
        line = f"node {node} has handed over what it can, and must come back with its data directory: {detail}"
    else:
        line = f"node {node} is drained: nothing needs its vote"
    sys.stdout.write(f"{line}\n")
    return ExitStatus.OK


_DRAIN = Subcommand(
    name="drain",
    summary="have a node hand its votes over, before it is stopped",
    description="""\
Has the node at --node hand its votes to other members, also those in groups, and waits while that makes progress. The
node goes on serving calls, and gets no vote until it is started again. Use it in a preStop hook.

The exit status is 0 once the drain has finished. If the command ends before that, the node goes on handing over: repeat
it to wait again. Without --leave, a node keeps a vote that no other member can take.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_DRAIN,)
