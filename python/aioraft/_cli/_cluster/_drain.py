"""`aioraft drain`: has a node hand its votes over before it is stopped."""

from __future__ import annotations

import argparse
import contextlib
import math
import time
from typing import Any, Final

from aioraft import _core

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_node_arguments, call_cluster, machines_of
from .._output import exact_time, printable, write_notice, write_result

_POLL_S: Final = 0.25
_TAKEOVER_S: Final = 15.0
"""How long a node that has answered may be away, while another worker starts it."""
_NOTICE_AFTER_S: Final = 10.0
"""After this time, the command says once what it is waiting for."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--leave", action="store_true", help="remove the node from the cluster once it has stopped")
    kinds.add_argument(
        "--cancel", action="store_true", help="cancel the drain, so that the node can become a voter again"
    )
    add_node_arguments(parser, timeout=3600)


def _wait(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the node's last answer."""

    def ask(client: _core.AdminClient, timeout: float) -> dict[str, Any]:
        return client.cancel_drain(timeout) if arguments.cancel else client.drain(arguments.leave, timeout)

    deadline = time.monotonic() + arguments.timeout
    state, answered_at = call_cluster(arguments, ask, changes=False, is_for_one_node=True), time.monotonic()
    notice_at = answered_at + _NOTICE_AFTER_S
    while not (state["finished"] or state["failed"] or time.monotonic() >= deadline):
        if time.monotonic() >= notice_at:
            notice_at = math.inf
            write_notice("aioraft drain", f"still waiting for node {state['node']}: {printable(state['detail'])}")
        time.sleep(_POLL_S)
        try:
            state, answered_at = call_cluster(arguments, ask, changes=False, is_for_one_node=True), time.monotonic()
        except CommandError:
            if time.monotonic() >= answered_at + _TAKEOVER_S:
                raise
    return state


def _warn_of_last_history(arguments: argparse.Namespace) -> None:
    """Warn if no other member's retained log goes back as far as this node's.

    A node that replaces this one gets a snapshot, and none of the entries before it.
    """
    with contextlib.suppress(CommandError):  # the drain itself says why the node does not answer
        status = call_cluster(
            arguments, lambda client, timeout: client.status(timeout), changes=False, is_for_one_node=True
        )
        wanted_ns = time.time_ns() - (status["retention_ns"] or 0)
        if status["retained_since_ns"] is not None and (status["sole_history_until_ns"] or 0) > wanted_ns:
            since_ns = max(status["retained_since_ns"], wanted_ns)
            write_notice(
                "aioraft drain",
                f"node {status['id']} is the last member whose retained log is known to go back to "
                f"{exact_time(since_ns)}: that log is lost with its data directory, so first take any point-in-time "
                "backups that you may need",
            )


def _run(arguments: argparse.Namespace) -> ExitStatus:
    if len(arguments.nodes) > 1:
        raise CommandError("--node must name only the node to drain", ExitStatus.USAGE)
    for address in filter(machines_of, arguments.nodes):
        write_notice(
            "aioraft drain",
            f"{address} stands for several machines, and this command acts on the first that answers: "
            "give --node the address of one node",
        )
    if not arguments.cancel:
        _warn_of_last_history(arguments)
    state = _wait(arguments)
    node, detail = state["node"], printable(state["detail"])
    if not state["finished"]:
        what = "may still be drained" if arguments.cancel else "is not drained, so keep its data directory"
        status = ExitStatus.REFUSED if state["failed"] else ExitStatus.TIMED_OUT
        raise CommandError(f"node {node} {what}: {detail}", status)
    if arguments.cancel:
        line = f"node {node} is not drained, and may vote"
    elif detail:
        line = f"node {node} can be stopped, but still votes, and must be restarted with its data directory: {detail}"
    else:
        line = f"node {node} is drained: nothing needs its vote"
    result = {"cancelled": node} if arguments.cancel else {"drained": node, "keeps_votes": bool(detail)}
    write_result(arguments, result, line)
    return ExitStatus.OK


_DRAIN = Subcommand(
    name="drain",
    summary="move a node's votes to other members before stopping it",
    description="""\
Transfers the votes of the node at --node to other members, including its votes in groups, and waits as long as the
transfer makes progress. The node continues to serve calls. It is not promoted again until you run --cancel, or until
all processes that share it have exited. Use this command in a preStop hook.

The exit status is 0 once the drain has finished. If the command exits earlier, the drain continues: run the command
again to resume waiting. Without --leave, a node keeps any vote that no other member can take. The command fails if
stopping the node would then cost the cluster or a group its quorum, but waits for voters that are starting, catching
up or cut off from each other. It warns if no other member's retained log goes back as far.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_DRAIN,)
