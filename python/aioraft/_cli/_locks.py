"""Commands for locks: `aioraft lock` and `elect` run a command under one; `locks` and `clients` show who holds what,
and release locks.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import functools
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypedDict, cast

from aioraft._admin import AdminError
from aioraft._config import Config
from aioraft._errors import LockLostError, LockTimeoutError, RaftError
from aioraft.coordination._holders import (
    DEFAULT_TTL,
    LockHolder,
    check_name,
    check_note,
    check_ttl,
    default_note,
    holder_from_core,
)
from aioraft.coordination._lock import Lock

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    add_group_argument,
    add_node_arguments,
    admin_client_factory,
    call_cluster,
    check_argument,
    client_addresses,
    columns,
    connect_client,
    printable,
    require_modules,
    seconds,
    tls_from_arguments,
)
from ._locked_command import LockedCommand, forward_signals

if TYPE_CHECKING:
    from aioraft import _core

    from ._members import Member, Members

__all__ = ["COMMANDS"]

_NOTE_MAX = 200
"""The maximum number of characters in the default note, which contains the path of a program."""

_GRACE_TTL_FRACTION = 0.08
"""How long a command may take to end when its lock is lost, as a fraction of the lock's `ttl`. Then the command is
killed. The client treats the lock as lost `ttl / 10` seconds before another machine can get it."""


def _add_lock_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", type=_parse_name, help="the name of the lock, or of the election")
    parser.add_argument("argv", metavar="COMMAND", nargs="+", help="what to run, after --, with its arguments")
    add_cluster_arguments(parser, role="client", addresses=client_addresses)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=lambda text: 0.0 if text == "0" else seconds(text),
        help="give up if the lock was not free in this time; 0 takes it only if it is free (default: wait for ever)",
    )
    parser.add_argument(
        "--note", metavar="TEXT", type=_parse_note, help="who requests the lock and why (default: host and command)"
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=lambda text: check_argument(lambda: check_ttl(seconds(text))),
        default=DEFAULT_TTL,
        help="the lock is free this long after the last contact with this machine (default: %(default)g)",
    )


def _parse_name(text: str) -> str:
    if "\0" in text:
        raise argparse.ArgumentTypeError("NAME contains a zero byte")
    return check_argument(lambda: check_name(text))


def _parse_note(text: str) -> str:
    return check_argument(lambda: check_note(text))


def _default_note(program: str) -> str:
    # A path need not be UTF-8.
    return f"{default_note()}: {program.encode(errors='replace').decode()}"[:_NOTE_MAX]


def _run_locked(kind: str, arguments: argparse.Namespace) -> int:
    typed: list[str] = list(arguments.parser.typed)
    if "--" in typed and len(arguments.argv) > len(typed[typed.index("--") + 1 :]):
        # In `lock x rm -- -rf`, the `--` may or may not be meant for the command.
        raise CommandError(f"put -- in front of the command, {arguments.argv[0]}", ExitStatus.USAGE)
    require_modules("msgspec")
    config = Config(
        tls=tls_from_arguments(arguments), release_locks_on_exit=False
    )  # the command can outlive this process
    # This forks, so there must be no other threads yet.
    child = LockedCommand(arguments.argv, arguments.ttl * _GRACE_TTL_FRACTION)
    try:
        return asyncio.run(_run_with_signals(kind, arguments, config, child))
    finally:
        child.close()


async def _run_with_signals(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    with forward_signals(child) as early_signal:
        work_task = asyncio.create_task(_acquire_and_run(kind, arguments, config, child))
        await asyncio.wait([work_task, early_signal], return_when=asyncio.FIRST_COMPLETED)
        if not work_task.done():
            work_task.cancel()
            await asyncio.wait([work_task])
    if work_task.cancelled():
        return 128 + early_signal.result()
    try:
        return work_task.result()
    except LockTimeoutError as error:
        raise CommandError(str(error), ExitStatus.TIMED_OUT) from error
    except LockLostError as error:
        raise CommandError(
            f"{kind} {arguments.name!r} was lost, so the command was ended", ExitStatus.UNKNOWN
        ) from error
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.REFUSED) from error


async def _acquire_and_run(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    async with connect_client(arguments, config) as client:
        # `Lock` serves for elections, too: an election is a lock of another kind, whose holder others can watch.
        lock = Lock(
            client._claims,
            kind,
            arguments.name,
            permits=1,
            ttl=arguments.ttl,
            timeout=arguments.timeout,
            note=_default_note(arguments.argv[0]) if arguments.note is None else arguments.note,
        )
        async with lock as grant:
            child.begin({"AIORAFT_LOCK": arguments.name, "AIORAFT_TOKEN": str(grant.token)})
            try:
                status = await child.wait()
                await child.end_remaining_processes(arguments.ttl)
            except asyncio.CancelledError:
                await child.end()
                raise
            return status


_DESCRIPTION_END = """
The exit status is that of the command, or 128 plus the number of the signal that has ended it. If the lock is lost, the
command gets SIGTERM, then SIGKILL. The signals TERM, INT, QUIT, HUP, USR1 and USR2 are passed on to it. If standard
input is not a terminal, then after TERM, INT or QUIT, processes that the command leaves behind have --ttl seconds to
end under the lock, and are then killed. AIORAFT_TOKEN in its environment is the fencing token, which grows from one
holder to the next: let the system that it writes to refuse smaller ones.
"""


def _lock_subcommand(name: str, kind: str, summary: str, description: str) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description + _DESCRIPTION_END,
        add_arguments=_add_lock_arguments,
        run=functools.partial(_run_locked, kind),
    )


HOLDERS_MAX = 5000
"""How many holders to ask a node for. This is more than one answer can hold, so the node sends as many as fit."""

_KINDS = ("lock", "semaphore", "election", "every", "cron")


def _listing_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("text", metavar="TEXT", nargs="?", default="", help="list only locks with this in their names")
    add_node_arguments(parser, timeout=5)
    parser.add_argument("--release", metavar="NAME", help="release this lock, which its holder then loses")
    add_group_argument(parser)
    parser.add_argument(
        "--kind",
        choices=_KINDS,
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
        if arguments.text:
            raise CommandError(f"--release takes one name, and {arguments.text!r} is another", ExitStatus.USAGE)
        return _release(arguments)
    held, is_truncated = _fetch_matching(arguments, arguments.text)
    if arguments.json:
        lines = [json.dumps({"locks": [dataclasses.asdict(it) for it in held], "more": is_truncated}, indent=2)]
    else:
        none = f"no lock with {arguments.text!r} in its name is held" if arguments.text else "no lock is held"
        lines = columns(_table_of_locks(held)) if held else [none]
        lines += ["and more: the list is truncated"] if is_truncated else []
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _fetch_matching(arguments: argparse.Namespace, text: str) -> tuple[list[LockHolder], bool]:
    """Return the holders of the locks with `text` in their names, and whether some may be missing."""
    held, is_truncated = fetch_holders(arguments, "")
    held = [it for it in held if text in it.name]
    if text and is_truncated:  # a node finds a whole name even beyond the end of its list
        exact = [it for kind in _KINDS for it in fetch_holders(arguments, f"{kind}:{text}")[0]]
        held = exact + [it for it in held if it.name != text]
    return held, is_truncated


def fetch_holders(arguments: argparse.Namespace, name: str) -> tuple[list[LockHolder], bool]:
    """Return the holders of the lock `name`, or of all locks if `name` is empty, and whether some are missing."""
    group: tuple[str, str] | None = arguments.group
    rows, is_truncated = call_cluster(
        arguments, lambda client, timeout: client.locks(HOLDERS_MAX, name, timeout, group), changes=False
    )
    return [holder_from_core(row) for row in rows], is_truncated


def _release(arguments: argparse.Namespace) -> ExitStatus:
    what, name = f"{arguments.kind} {arguments.release!r}", f"{arguments.kind}:{arguments.release}"
    held, _ = fetch_holders(arguments, name)
    matching = [it for it in held if arguments.token in (None, it.token)]
    token_hints = "; ".join(f"--token {it.token} for {it}" for it in held)
    if not held:
        raise CommandError(f"{what}: no node or client holds it", ExitStatus.REFUSED)
    if not matching:
        raise CommandError(f"{what}: no holder has the token {arguments.token}; give {token_hints}", ExitStatus.REFUSED)
    if len(matching) > 1 and arguments.token is None:
        raise CommandError(
            f"{what} has {len(matching)} holders: say which one loses it, {token_hints}", ExitStatus.REFUSED
        )
    holder = matching[0]  # several can match: a semaphore's holders share a token if one entry granted it to them
    call_cluster(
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

With --release the holder loses a lock, and the next waiter gets it. The holder's work is cancelled, but the next
holder may already have begun: so what the lock protects has to check the fencing token.
A lock that was taken less than its time to live ago is not released yet: the error says when to try again.
""",
    add_arguments=_listing_arguments,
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


COMMANDS = (
    _lock_subcommand(
        "lock",
        "lock",
        "run a command while no other machine does",
        """\
Runs a command under a lock of the cluster: `aioraft lock backup --node node-1:7400 --timeout 0 -- backup.sh`. The
same lock as that of `Node.lock` and `Client.lock`.
""",
    ),
    _lock_subcommand(
        "elect",
        "election",
        "run a command on the machine that is elected",
        """\
Stands for election, and runs a command when it is elected, as `Node.election` does: others see who leads.
""",
    ),
    _LOCKS,
    _CLIENTS,
)
