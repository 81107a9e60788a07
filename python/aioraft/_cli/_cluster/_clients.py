"""`aioraft clients`: the clients of a cluster, and the locks that they hold."""

from __future__ import annotations

import argparse
import functools
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypedDict

from aioraft import _core
from aioraft._binding._log._claims import holder_from_driver
from aioraft._binding._wire._admin import AdminError

from .._command import ExitStatus, Subcommand
from .._connect import add_node_arguments, call_cluster
from .._output import columns, printable, write_result
from ._locks import HOLDERS_MAX, HeldIn, fetch_group_holders
from ._members import status_and_members
from ._peer_status import query_peers

_FAILURE = "did not report its clients"


class ListedClient(TypedDict):
    """A client of the cluster."""

    id: int
    """The id of its session; 0 in a group in which it has none, because it only reads or is idle."""
    group: str | None
    """The group of this session, as "kind/name"; None for the main log. Each group has its own ids."""
    note: str
    """The `note` of its locks: by default its machine and its process."""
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

    sessions: list[tuple[str | None, tuple[int, int, tuple[str, int, int] | None]]]
    """The clients' sessions, each with its group."""
    is_truncated: bool
    error: str | None = None
    """Why the node did not answer, or did not answer for its groups."""


def _show_clients(arguments: argparse.Namespace) -> ExitStatus:
    def query_all(client: _core.AdminClient, timeout: float) -> tuple[dict[int, _NodeClients], list[HeldIn], bool]:
        status, members = status_and_members(client, timeout)
        rows, is_truncated = client.locks(HOLDERS_MAX, "", timeout)
        query = functools.partial(_clients_of, has_groups=bool(status["groups"] and status["groups"]["known"]))
        answers = {status["id"]: query(client, timeout)} | query_peers(
            arguments, members, status["id"], query, _FAILURE
        )[0]
        return answers, [(None, holder_from_driver(row)) for row in rows], is_truncated

    answers, held, is_truncated = call_cluster(arguments, query_all, changes=False)
    in_groups, has_more, _ = fetch_group_holders(arguments, "")  # a node that does not answer is named below
    clients = _merge_clients(answers, held + in_groups)
    is_truncated = is_truncated or has_more or any(answer.is_truncated for answer in answers.values())
    errors = [f"node {node} {answer.error}" for node, answer in answers.items() if answer.error]
    lines = columns(_table_of_clients(clients)) if clients else ["no known clients"]
    lines += ["and perhaps more: the list is truncated"] if is_truncated else []
    result = {"clients": clients, "more": is_truncated, "troubles": errors}
    write_result(arguments, result, *lines, *map(printable, errors), indent=2)
    return ExitStatus.OK


def _clients_of(client: _core.AdminClient, timeout: float, *, has_groups: bool) -> _NodeClients:
    try:
        rows, is_truncated = client.clients(timeout)
    except AdminError as error:
        return _NodeClients([], is_truncated=False, error=f"{_FAILURE}: {error}")
    own = _NodeClients([(None, row) for row in rows], is_truncated)
    if not has_groups:
        return own
    try:
        in_groups, has_more = client.group_clients(timeout)
    except AdminError as error:
        return own._replace(error=f"{_FAILURE} in groups: {error}")
    return _NodeClients([*own.sessions, *in_groups], is_truncated or has_more)


def _merge_clients(answers: Mapping[int, _NodeClients], held: Sequence[HeldIn]) -> list[ListedClient]:
    clients: dict[tuple[str | None, int], ListedClient] = {}  # each group numbers its sessions by itself
    for node, answer in answers.items():
        for group, (client_id, silent_ns, connection) in answer.sessions:
            key = client_id or -len(clients)  # clients without a session are not the same one
            client = clients.setdefault((group, key), _empty_client(group, client_id))
            client["heard_s"] = min(silent_ns / 1e9, client["heard_s"] or silent_ns / 1e9)
            if connection is not None:
                address, connected_ns, idle_ns = connection
                client["node"], client["address"] = node, address
                client["connected_s"], client["idle_s"] = connected_ns / 1e9, idle_ns / 1e9
    for group, it in held:
        if it.is_client:
            client = clients.setdefault((group, it.holder), _empty_client(group, it.holder))
            client["note"] = it.note
            client["holds"].append(f"{it.kind} {it.name}")
    return sorted(clients.values(), key=lambda it: (it["group"] or "", it["node"] is None, it["node"] or 0, it["id"]))


def _empty_client(group: str | None, client_id: int) -> ListedClient:
    return {
        "id": client_id,
        "group": group,
        "note": "",
        "holds": [],
        "node": None,
        "address": None,
        "connected_s": None,
        "idle_s": None,
        "heard_s": None,
    }


def _table_of_clients(clients: Sequence[ListedClient]) -> Iterator[tuple[object, ...]]:
    has_groups = any(it["group"] for it in clients)
    yield (
        "client",
        *(["group"] if has_groups else []),
        "node",
        "comes from",
        "connected for",
        "idle for",
        "holds",
        "note",
    )
    for it in clients:
        where = ("-" if it["node"] is None else str(it["node"]), it["address"] or "-")
        yield (
            it["id"],
            *([it["group"] or "-"] if has_groups else []),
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
    summary="list the clients of a cluster and the locks they hold",
    description="""\
Shows the clients of the cluster: where each comes from, how long it has been connected, how long ago it sent its last
command or query, and the locks, elections and timers that it holds, with their note. A client has an additional row per
group that it uses, with ID 0 as long as it needs no session in that group. A node that uses a group without hosting a
replica of it is listed in the same way.

Each node tracks only its own clients, so all nodes are queried. "-" means unknown: the client's node is not responding,
or the client is gone.
""",
    add_arguments=lambda parser: add_node_arguments(parser, timeout=5),
    run=_show_clients,
)


COMMANDS = (_CLIENTS,)
