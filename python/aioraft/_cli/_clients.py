"""`aioraft clients`: the clients of a cluster, and the locks that they hold."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypedDict, cast

from aioraft._admin import AdminError
from aioraft.coordination._holders import (
    LockHolder,
    holder_from_core,
)

from ._command import ExitStatus, Subcommand
from ._connect import (
    add_node_arguments,
    admin_client_factory,
    call_cluster,
)
from ._locks import HOLDERS_MAX
from ._output import columns, printable

if TYPE_CHECKING:
    from aioraft import _core

    from ._members import Member, Members

__all__ = [
    "COMMANDS",
]


class ListedClient(TypedDict):
    """A client of the cluster."""

    id: int
    note: str
    """The note of its locks: by default its machine and its process."""
    holds: list[str]
    """The kind and name of each lock, election or timer."""
    node: int | None
    """The node that it is connected to; None if that is not known, or it is not connected."""
    address: str | None
    """Its address, as that node sees it: "10.0.0.5:41234", or "process 4711" of the node's machine."""
    connected_s: float | None
    """How long it has been connected to that node."""
    idle_s: float | None
    """How long ago it sent its last command or query. Renewals of its locks do not count."""
    heard_s: float | None
    """How long ago the client's session was last renewed, by the leaders' timestamps in the log (replicated time).
    None from a node of an older version."""


class _NodeClients(NamedTuple):
    """The clients that one node knows."""

    node: int
    clients: list[tuple[int, int, tuple[str, int, int] | None]]
    is_truncated: bool
    error: str | None = None
    """Why the node did not answer."""


def _show_clients(arguments: argparse.Namespace) -> ExitStatus:
    first, members, (rows, is_truncated) = call_cluster(arguments, _query_first_node, changes=False)
    others = [it for it in members["members"] if it["connected"] and it["id"] != first.node]
    answers = [first, *_ask_others(others, admin_client_factory(arguments), arguments.timeout)]
    clients = _merge_clients(answers, [holder_from_core(row) for row in rows])
    is_truncated = is_truncated or any(answer.is_truncated for answer in answers)
    errors = [
        f"node {answer.node} does not say which clients it has: {answer.error}" for answer in answers if answer.error
    ]
    if arguments.json:
        lines = [json.dumps({"clients": clients, "more": is_truncated, "troubles": errors}, indent=2)]
    else:
        lines = columns(_table_of_clients(clients)) if clients else ["no client is known"]
        lines += ["and perhaps more: the list is truncated"] if is_truncated else []
        lines += [printable(error) for error in errors]
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _query_first_node(
    client: _core.AdminClient, timeout: float
) -> tuple[_NodeClients, Members, tuple[list[tuple[str, int, int, int | None, int, str]], bool]]:
    node_id = cast("int", client.status(timeout)["id"])
    held = client.locks(HOLDERS_MAX, "", timeout)
    return _clients_of(node_id, client, timeout), cast("Members", client.members(timeout)), held


def _clients_of(node_id: int, client: _core.AdminClient, timeout: float) -> _NodeClients:
    try:
        return _NodeClients(node_id, *client.clients(timeout))
    except AdminError as error:
        return _NodeClients(node_id, [], is_truncated=False, error=str(error))


def _ask_others(
    members: Sequence[Member], connect: Callable[[str], _core.AdminClient], timeout: float
) -> Iterator[_NodeClients]:
    """Ask all nodes at once, so that the timeouts of those that do not answer do not add up."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def ask_one(member: Member) -> _NodeClients:
        return _clients_of(member["id"], connect(member["address"]), timeout)

    with ThreadPoolExecutor(max(1, len(members))) as threads:
        yield from threads.map(ask_one, members)


def _merge_clients(answers: Sequence[_NodeClients], held: Sequence[LockHolder]) -> list[ListedClient]:
    clients: dict[int, ListedClient] = {}
    for answer in answers:
        for client_id, silent_ns, connection in answer.clients:
            client = clients.setdefault(client_id, _empty_client(client_id))
            client["heard_s"] = min(silent_ns / 1e9, client["heard_s"] or silent_ns / 1e9)
            if connection is not None:
                address, connected_ns, idle_ns = connection
                client["node"], client["address"] = answer.node, address
                client["connected_s"], client["idle_s"] = connected_ns / 1e9, idle_ns / 1e9
    for it in held:
        if it.is_client:
            client = clients.setdefault(it.holder, _empty_client(it.holder))
            client["note"] = it.note
            client["holds"].append(f"{it.kind} {it.name}")
    return sorted(clients.values(), key=lambda client: (client["node"] is None, client["node"] or 0, client["id"]))


def _empty_client(client_id: int) -> ListedClient:
    return {
        "id": client_id,
        "note": "",
        "holds": [],
        "node": None,
        "address": None,
        "connected_s": None,
        "idle_s": None,
        "heard_s": None,
    }


def _table_of_clients(clients: Sequence[ListedClient]) -> Iterator[tuple[object, ...]]:
    yield ("client", "node", "comes from", "connected for", "idle for", "holds", "note")
    for it in clients:
        where = ("-" if it["node"] is None else str(it["node"]), it["address"] or "-")
        yield (
            it["id"],
            *where,
            _format_seconds(it["connected_s"]),
            _format_seconds(it["idle_s"]),
            ", ".join(it["holds"]),
            it["note"],
        )


def _format_seconds(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds:.0f} s"


_CLIENTS = Subcommand(
    name="clients",
    summary="show the clients of a cluster, and what they hold",
    description="""\
Shows the clients of the cluster: where each comes from, how long it has been connected, how long ago it sent its last
command or query, and the locks, elections and timers that it holds, with their note.

Each node knows this of its own clients, so all nodes are asked. "-" means not known: the client's node does not answer,
or the client is gone.
""",
    add_arguments=lambda parser: add_node_arguments(parser, timeout=5),
    run=_show_clients,
)


COMMANDS = (_CLIENTS,)
