"""`aioraft locks` and `aioraft clients`: show who holds what, and release locks."""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypedDict, cast

from aioraft._admin import AdminError
from aioraft.coordination._holders import LockHolder, holder_from_core

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_group_argument,
    add_node_arguments,
    ask,
    columns,
    connecting,
    printable,
)

if TYPE_CHECKING:
    from aioraft import _core

    from ._members import Member, Members

__all__ = ["COMMANDS"]


HOLDERS = 5000
"""How many holders to ask for: more than an answer has room for."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    add_node_arguments(parser, timeout=5)
    parser.add_argument("--release", metavar="NAME", help="release this lock, which its holder then loses")
    add_group_argument(parser)
    parser.add_argument(
        "--kind",
        choices=("lock", "semaphore", "election", "every", "cron"),
        default="lock",
        help="what is to be released (default: %(default)s)",
    )
    parser.add_argument("--token", type=int, help="the fencing token of the holder, where there are several")
    parser.add_argument(
        "--with-others",
        action="store_true",
        help="release it even if its holder is a client, which then loses all its other locks",
    )


def _show_locks(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.release is not None:
        return _release(arguments)
    held, is_cut = holders(arguments, "")
    if arguments.json:
        lines = [json.dumps({"locks": [dataclasses.asdict(it) for it in held], "more": is_cut}, indent=2)]
    else:
        lines = columns(_table_of_locks(held)) if held else ["no lock is held"]
        lines += ["and more, which have no room here"] if is_cut else []
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def holders(arguments: argparse.Namespace, name: str) -> tuple[list[LockHolder], bool]:
    """Return who holds the lock `name`, or all locks if that is empty, and whether there may be more of them."""
    group: tuple[str, str] | None = arguments.group
    rows, is_cut = ask(arguments, lambda client, timeout: client.locks(HOLDERS, name, timeout, group), changes=False)
    return [holder_from_core(row) for row in rows], is_cut


def _release(arguments: argparse.Namespace) -> ExitStatus:
    what, name = f"{arguments.kind} {arguments.release!r}", f"{arguments.kind}:{arguments.release}"
    held, _ = holders(arguments, name)
    found = [it for it in held if arguments.token in (None, it.token)]
    if not found:
        raise CommandError(f"{what}: no node or client holds it", ExitStatus.REFUSED)
    if len(found) > 1 and arguments.token is None:
        each = "; ".join(f"--token {it.token} for {it}" for it in found)
        raise CommandError(f"{what} has {len(found)} holders: say which one loses it, {each}", ExitStatus.REFUSED)
    holder = found[0]  # holders that got it at the same time have the same token
    ask(
        arguments,
        lambda client, timeout: client.release(name, holder.token, arguments.with_others, timeout, arguments.group),
        changes=True,
    )
    released = json.dumps({"released": dataclasses.asdict(holder)}, indent=2)
    sys.stdout.write(f"{released if arguments.json else f'{what} is released; it was held by {holder}'}\n")
    return ExitStatus.OK


def _table_of_locks(held: list[LockHolder]) -> Iterator[tuple[object, ...]]:
    yield ("kind", "name", "holder", "held for", "waiting", "token", "note")
    for it in held:
        since = "not known" if it.held_s is None else f"{it.held_s:.0f} s"
        yield (it.kind, it.name, it.who, since, it.waiting, it.token, it.note)


_LOCKS = Subcommand(
    name="locks",
    summary="show who holds which lock in a running cluster, or release one",
    description="""\
Shows who holds which lock, semaphore, election or timer, as far as the node that is asked knows.

With --release the holder loses a lock, and the next in line gets it. The holder's work is cancelled, but the next
holder may already have begun: so what the lock protects has to check the fencing token.
A lock that was taken less than its time to live ago is not released yet: the error says when to try again.
""",
    add_arguments=_add_arguments,
    run=_show_locks,
)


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
    """How long ago a node last reported this client, by the cluster's time; None from a node of an older version."""


class _FoundClients(NamedTuple):
    """The clients that one node knows."""

    node: int
    clients: list[tuple[int, int, tuple[str, int, int] | None]]
    is_cut: bool
    trouble: str | None = None
    """Why the node did not answer."""


def _show_clients(arguments: argparse.Namespace) -> ExitStatus:
    first, members, (rows, is_cut) = ask(arguments, _look, changes=False)
    others = [it for it in members["members"] if it["connected"] and it["id"] != first.node]
    found = [first, *_ask_others(others, connecting(arguments), arguments.timeout)]
    clients = _put_together(found, [holder_from_core(row) for row in rows])
    is_cut = is_cut or any(one.is_cut for one in found)
    troubles = [f"node {one.node} does not say which clients it has: {one.trouble}" for one in found if one.trouble]
    if arguments.json:
        lines = [json.dumps({"clients": clients, "more": is_cut, "troubles": troubles}, indent=2)]
    else:
        lines = columns(_table_of_clients(clients)) if clients else ["no client is known"]
        lines += ["and perhaps more, which have no room here"] if is_cut else []
        lines += [printable(trouble) for trouble in troubles]
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _look(
    client: _core.AdminClient, timeout: float
) -> tuple[_FoundClients, Members, tuple[list[tuple[str, int, int, int | None, int, str]], bool]]:
    number = cast("int", client.status(timeout)["id"])
    held = client.locks(HOLDERS, "", timeout)
    return _clients_of(number, client, timeout), cast("Members", client.members(timeout)), held


def _clients_of(number: int, client: _core.AdminClient, timeout: float) -> _FoundClients:
    try:
        return _FoundClients(number, *client.clients(timeout))
    except AdminError as error:
        return _FoundClients(number, [], is_cut=False, trouble=str(error))


def _ask_others(
    members: Sequence[Member], connect: Callable[[str], _core.AdminClient], timeout: float
) -> Iterator[_FoundClients]:
    """Ask all nodes at once, so that the timeouts of those that do not answer do not add up."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def ask_one(member: Member) -> _FoundClients:
        return _clients_of(member["id"], connect(member["address"]), timeout)

    with ThreadPoolExecutor(max(1, len(members))) as threads:
        yield from threads.map(ask_one, members)


def _put_together(found: Sequence[_FoundClients], held: Sequence[LockHolder]) -> list[ListedClient]:
    clients: dict[int, ListedClient] = {}
    for one in found:
        for number, silent_ns, connection in one.clients:
            client = clients.setdefault(number, _unknown(number))
            client["heard_s"] = min(silent_ns / 1e9, client["heard_s"] or silent_ns / 1e9)
            if connection is not None:
                address, connected_ns, idle_ns = connection
                client["node"], client["address"] = one.node, address
                client["connected_s"], client["idle_s"] = connected_ns / 1e9, idle_ns / 1e9
    for it in held:
        if it.is_client:
            client = clients.setdefault(it.holder, _unknown(it.holder))
            client["note"] = it.note
            client["holds"].append(f"{it.kind} {it.name}")
    return sorted(clients.values(), key=lambda client: (client["node"] is None, client["node"] or 0, client["id"]))


def _unknown(number: int) -> ListedClient:
    return {
        "id": number,
        "note": "",
        "holds": [],
        "node": None,
        "address": None,
        "connected_s": None,
        "idle_s": None,
        "heard_s": None,
    }


def _table_of_clients(found: Sequence[ListedClient]) -> Iterator[tuple[object, ...]]:
    yield ("client", "node", "comes from", "connected for", "idle for", "holds", "note")
    for it in found:
        where = ("-" if it["node"] is None else str(it["node"]), it["address"] or "-")
        yield (it["id"], *where, _ago(it["connected_s"]), _ago(it["idle_s"]), ", ".join(it["holds"]), it["note"])


def _ago(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds:.0f} s"


_CLIENTS = Subcommand(
    name="clients",
    summary="show the clients of a cluster, and what they hold",
    description="""\
Shows the clients of the cluster: where each comes from, for how long it is connected, how long ago it sent its last
command or query, and the locks, elections and timers that it holds, with their note.

Each node knows this of its own clients, so all nodes are asked. "-" means not known: the client's node does not answer,
or the client is gone.
""",
    add_arguments=lambda parser: add_node_arguments(parser, timeout=5),
    run=_show_clients,
)

COMMANDS = (_LOCKS, _CLIENTS)
