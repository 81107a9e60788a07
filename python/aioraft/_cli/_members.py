"""Commands for a running cluster: `aioraft status`, `members` and `groups` show it; `add`, `remove`, `snapshot` and
others act on it.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeAlias, TypedDict, cast

from aioraft._admin import AdminError
from aioraft._status import ORDERS, GroupInfo, GroupRow, failures_tolerated, group_info_from_core

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_group_argument,
    add_node_arguments,
    ask,
    columns,
    connecting,
    count,
    ids_of,
    member,
    node_address,
    node_id,
    of_bytes,
    printable,
    sections,
    status_of_admin,
    utf8_text,
)

if TYPE_CHECKING:
    from aioraft import _core

__all__ = ["COMMANDS", "CountedGroups", "Member", "Members", "NodeStatus", "Peer", "StatusAnswer", "role_of"]


def _arguments(parser: argparse.ArgumentParser) -> None:
    add_node_arguments(parser, timeout=5)


def _show_status(arguments: argparse.Namespace) -> ExitStatus:
    figures = ask(arguments, _look, changes=False)
    text = json.dumps(figures, indent=2) + "\n" if arguments.json else sections(_parts(figures))
    sys.stdout.write(text)
    return ExitStatus.PROBLEM_FOUND if figures["leader"] is None else ExitStatus.OK


def _look(client: _core.AdminClient, timeout: float) -> StatusAnswer:
    status, found = cast("NodeStatus", client.status(timeout)), cast("Members", client.members(timeout))
    voters = [it for it in found["members"] if it["votes"]]
    connected = sum(it["connected"] for it in voters)
    return {
        **status,
        "voters": len(voters),
        "voters_connected": connected,
        "failures_tolerated": failures_tolerated(len(voters), connected),
    }


_STATUS = Subcommand(
    name="status",
    summary="show the status of a running node",
    description="""\
Shows the status of a running node: who leads, how far its log is committed and applied, its snapshot, its disk, and its
connections to the others. Of several nodes it asks the first that can be reached.

Ends with status 1 if the node knows of no leader.
""",
    add_arguments=_arguments,
    run=_show_status,
)


def _parts(figures: StatusAnswer) -> Iterator[tuple[str, list[str]]]:
    starts = f"started {figures['boot']} time{'s' if figures['boot'] != 1 else ''}"
    yield "node", [f"{figures['id']} of cluster {figures['cluster']!r} at {figures['address']}, {starts}"]
    yield "version", [f"aioraft {figures['version']}"]
    yield "role", [f"{figures['role']} in term {figures['term']}{_leads(figures)}"]
    if figures["trouble"] is not None:
        yield "trouble", [figures["trouble"]]
    yield "voters", [_voters(figures)]
    if figures["difference"] is not None:
        yield "difference", [f"the copies of the state differ: {figures['difference']}"]
    yield "log", list(_log(figures))
    snapshot = f"of entry {figures['snapshot_index']}, {of_bytes(figures['snapshot_bytes'])}"
    yield "snapshot", [snapshot if figures["snapshot_index"] else "none yet"]
    yield "proposals", [f"{figures['pending_proposals']} of this node under way, {figures['reproposals']} sent again"]
    took = f"the last took {_ms(figures['fsync_last_ns'])}, the longest {_ms(figures['fsync_max_ns'])}"
    yield "fsyncs", [f"{figures['fsyncs']}; {took}" if figures["fsyncs"] else "none yet"]
    if figures["groups"] is not None and figures["groups"]["known"]:
        yield "groups", [_groups(figures["groups"])]
    if figures["peers"]:
        yield "peers", columns(_peers(figures))


def _voters(figures: StatusAnswer) -> str:
    voters, connected, spare = (figures[key] for key in ("voters", "voters_connected", "failures_tolerated"))
    if connected <= voters // 2:
        return (
            f"{connected} of {voters} are connected: no majority, so nothing can be changed. Start the others again; "
            "if their disks are lost, see `aioraft recover`"
        )
    return f"{connected} of {voters} are connected; failures tolerated: {spare}"


def _groups(counts: CountedGroups) -> str:
    text = f"{counts['known']}; this node leads {counts['led']}"
    if counts["leaderless"]:
        text += f"; {counts['leaderless']} without a leader"
    if counts["failed"]:
        text += f"; the state of {counts['failed']} has failed on this node: see its log, and restart it"
    return text


def _leads(figures: StatusAnswer) -> str:
    leader = figures["leader"]
    return "" if leader == figures["id"] else "; no leader is known" if leader is None else f"; node {leader} leads"


def _peers(figures: StatusAnswer) -> Iterator[tuple[object, ...]]:
    # Only the leader knows how far the others are.
    leads = figures["leader"] == figures["id"]
    yield ("node", "address", *(("holds", "sent as") if leads else ()), "connection")
    for peer in figures["peers"]:
        holds = "" if peer["matched"] is None else peer["matched"]
        connection = "up" if peer["connected"] else peer["trouble"] or "down"
        yield (peer["id"], peer["address"], *((holds, peer["state"] or "") if leads else ()), connection)


def _log(figures: StatusAnswer) -> Iterator[str]:
    if figures["last_index"] < figures["first_index"]:
        yield f"no entries, begins at {figures['first_index']}"
    else:
        yield f"entries {figures['first_index']} to {figures['last_index']}, {of_bytes(figures['log_bytes'])} on disk"
    behind = figures["applied"] - figures["python_applied"]
    yield f"committed through {figures['commit']}, applied through {figures['python_applied']}" + (
        f" ({behind} wait for the application)" if behind > 0 else ""
    )


def _ms(nanoseconds: int) -> str:
    return f"{nanoseconds / 1e6:.1f} ms"


def _show_members(arguments: argparse.Namespace) -> ExitStatus:
    found = cast("Members", ask(arguments, lambda client, timeout: client.members(timeout), changes=False))
    lines = [json.dumps(found, indent=2)] if arguments.json else columns(_table_of_members(found))
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


_MEMBERS = Subcommand(
    name="members",
    summary="show who belongs to a running cluster",
    description="""\
Shows who belongs to a running cluster, as far as the node that is asked knows: ids, addresses, who votes, who leads. Of
several nodes it asks the first that can be reached.
""",
    add_arguments=_arguments,
    run=_show_members,
)


def _table_of_members(found: Members) -> Iterator[tuple[object, ...]]:
    has_metadata = any(it["metadata"] for it in found["members"])
    yield ("node", "address", "role", "connection", "identity", *(("metadata",) if has_metadata else ()))
    for it in found["members"]:
        metadata = ", ".join(f"{key}={value}" for key, value in it["metadata"].items())
        identity = it["identity"] or "not met yet"
        connection = "up" if it["connected"] else "down"
        where = it["address"] or "not known"
        yield (it["id"], where, role_of(it, found), connection, identity, *((metadata,) if has_metadata else ()))


def role_of(member: Member, found: Members) -> str:
    return "leader" if member["id"] == found["leader"] else "voter" if member["votes"] else "learner"


class Peer(TypedDict):
    """What the node knows of another one: fields of `aioraft.PeerStatus`."""

    id: int
    address: str
    connected: bool
    trouble: str | None
    matched: int | None
    state: str | None


class CountedGroups(TypedDict):
    """How many groups there are: fields of `aioraft.GroupCounts`."""

    known: int
    copies: int
    led: int
    leaderless: int
    failed: int


class NodeStatus(TypedDict):
    """The status of a node. Keys without a description are the fields of `aioraft.Status` with the same names."""

    cluster: str
    """The name of the cluster."""
    id: int
    address: str
    version: str
    """The version of aioraft."""
    role: str
    term: int
    leader: int | None
    trouble: str | None
    """One sentence that says why there is no leader, or which other nodes cannot be reached, and why."""
    difference: str | None
    commit: int
    applied: int
    python_applied: int
    first_index: int
    last_index: int
    snapshot_index: int
    snapshot_bytes: int
    timestamp_ns: int
    boot: int
    pending_proposals: int
    reproposals: int
    duplicates_skipped: int
    fsyncs: int
    fsync_last_ns: int
    fsync_max_ns: int
    log_bytes: int
    groups: CountedGroups | None
    """None from a node of an older version."""
    peers: list[Peer]


class StatusAnswer(NodeStatus):
    """`NodeStatus`, and figures about the members that the node knows."""

    voters: int
    """The number of members that vote."""
    voters_connected: int
    """How many of them this node is connected to, itself included."""
    failures_tolerated: int
    """How many connected voters may fail before no majority is left."""


class Member(TypedDict):
    """A member of a cluster."""

    id: int
    address: str
    votes: bool
    """Whether it votes; otherwise it is a learner."""
    connected: bool
    """Whether the node that was asked is connected to this member. True for that node itself."""
    identity: str | None
    """The identity of its data directory: 32 hexadecimal digits; None until it has connected."""
    metadata: dict[str, str]


class Members(TypedDict):
    """Who belongs to a cluster, as far as the node that was asked knows."""

    leader: int | None
    incarnation: int
    """Counts removals of members, and recoveries of the cluster."""
    members: list[Member]


# Commands that change the members


_Change: TypeAlias = tuple[str, int, str, dict[str, str] | None]
"""A change as `AdminClient.change` takes it: what to do, the member's id (0: the cluster chooses one), its address, and
its metadata."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("address", metavar="HOST:PORT", type=node_address, help="where the other nodes will reach it")
    parser.add_argument("--id", metavar="ID", type=node_id, default=0, help="its id; the cluster chooses one otherwise")
    parser.add_argument(
        "--metadata",
        metavar="KEY=VALUE",
        type=_pair,
        action="append",
        default=[],
        help="a fact about the node, which all nodes can read; repeat the option for several",
    )
    add_node_arguments(parser, timeout=30)


def _add(arguments: argparse.Namespace) -> ExitStatus:
    earlier = _earlier(arguments)
    number = arguments.id if earlier is None else earlier["id"]
    (added,) = _change(arguments, [("add", number, arguments.address, dict(arguments.metadata))])
    if not arguments.json:
        sys.stdout.write(f"node {added} {_state(arguments.address, added, earlier)}\n")
    return ExitStatus.OK


def _state(address: str, number: int, earlier: Member | None) -> str:
    if earlier and earlier["votes"]:
        return "is a member already, and votes"
    vote = f"give it a vote with `aioraft promote {number}`"
    if earlier and earlier["identity"]:
        return f"is a member already: {vote}"
    return f"may join, without a vote: start it at {address} with id={number}, and {vote}"


def _earlier(arguments: argparse.Namespace) -> Member | None:
    """Return the member if it was added before. Raises CommandError if another member has its id or its address."""
    found = cast("Members", ask(arguments, lambda client, timeout: client.members(timeout), changes=False))
    for it in found["members"]:
        if it["id"] == arguments.id:
            if it["address"] == arguments.address:
                return it
            raise CommandError(
                f"node {it['id']} is a member already, reached at {it['address']}: leave out --id to have the cluster "
                "choose another one",
                ExitStatus.REFUSED,
            )
    for it in found["members"]:
        if it["address"] == arguments.address:
            # The answer to an earlier `aioraft add` for this node was lost.
            if arguments.id == 0 and not it["votes"]:
                return it
            # A new node may take the address of one that is gone.
            if it["connected"]:
                raise CommandError(
                    f"node {it['id']} runs at {it['address']}: give the new one an address of its own",
                    ExitStatus.REFUSED,
                )
    return None


def _ids_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("ids", metavar="ID", nargs="+", type=member, help="ids or names of nodes, changed together")
    parser.add_argument(
        "--force", action="store_true", help="do it even if no majority of the voters would remain reachable"
    )
    add_node_arguments(parser, timeout=30)


def _promote(arguments: argparse.Namespace) -> ExitStatus:
    return _each(arguments, "promote", "votes now")


def _demote(arguments: argparse.Namespace) -> ExitStatus:
    return _each(arguments, "demote", "is a learner now, and does not vote")


def _remove(arguments: argparse.Namespace) -> ExitStatus:
    return _each(arguments, "remove", "is no longer a member, and its id is never used again")


def _each(arguments: argparse.Namespace, action: str, done: str) -> ExitStatus:
    wanted = ids_of(arguments, arguments.ids)
    ids = _change(arguments, [(action, number, "", {}) for number in wanted], force=arguments.force)
    if not arguments.json:
        sys.stdout.write("".join(f"node {number} {done}\n" for number in ids))
    return ExitStatus.OK


def _change(arguments: argparse.Namespace, changes: list[_Change], *, force: bool = False) -> list[int]:
    """Make the changes together, and return the ids of the members."""
    try:
        index, ids = ask(arguments, lambda client, timeout: client.change(changes, timeout, force), changes=True)
    except CommandError as error:
        # The leader's message names the Python argument `force`; here the option is `--force`.
        raise CommandError(str(error).replace("; force makes", "; --force makes"), error.status) from error
    if arguments.json:
        sys.stdout.write(json.dumps({"ids": ids, "index": index}) + "\n")
    return ids


def _pair(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise argparse.ArgumentTypeError(f"{text!r} is not KEY=VALUE")
    return key, value


def _transfer_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("to", metavar="ID", nargs="?", type=member, help="id or name of the node that is to lead")
    add_group_argument(parser)
    add_node_arguments(parser, timeout=10)


def _transfer(arguments: argparse.Namespace) -> ExitStatus:
    to = None if arguments.to is None else ids_of(arguments, [arguments.to])[0]
    leader = ask(arguments, lambda client, timeout: client.transfer_leader(to, timeout, arguments.group), changes=True)
    if to is not None and leader != to:
        raise CommandError(f"node {leader} leads, not node {to}: another hand-over came first", ExitStatus.REFUSED)
    what = "" if arguments.group is None else " group {1!r} of {0!r}".format(*arguments.group)
    sys.stdout.write(json.dumps({"leader": leader}) + "\n" if arguments.json else f"node {leader} leads{what}\n")
    return ExitStatus.OK


def _snapshot_arguments(parser: argparse.ArgumentParser) -> None:
    add_group_argument(parser)
    add_node_arguments(parser, timeout=60)


def _take_snapshot(arguments: argparse.Namespace) -> ExitStatus:
    def take(client: _core.AdminClient, timeout: float) -> tuple[int, int, list[tuple[str, AdminError]]]:
        index = client.snapshot(timeout, arguments.group)
        groups = [] if arguments.group else _copies_on(client, timeout)
        failures = list(filter(None, _of_groups(client, groups, timeout)))
        return index, len(groups) - len(failures), failures

    index, groups, failures = ask(arguments, take, changes=True)
    text = f"a snapshot of entry {index} is on the node's disk"
    text += f", and those of {groups} group{'s' if groups > 1 else ''}" if groups else ""
    if failures:
        more = f", and of {len(failures) - 1} others" if len(failures) > 1 else ""
        name, error = failures[0]
        raise CommandError(f"{text}; there is none of the group {name}: {error}{more}", status_of_admin(error))
    if arguments.json:
        text = json.dumps({"index": index} | ({"groups": groups} if groups else {}))
    sys.stdout.write(f"{text}\n")
    return ExitStatus.OK


def _copies_on(client: _core.AdminClient, timeout: float) -> list[tuple[str, str]]:
    """Return the groups of which the node has a copy."""
    try:
        return [(kind, name) for _, kind, name, _, copy in client.groups("", "", timeout) if copy is not None]
    except AdminError as error:
        if error.kind == "unsupported":  # an earlier version, which has no groups
            return []
        raise


def _of_groups(
    client: _core.AdminClient, groups: list[tuple[str, str]], timeout: float
) -> Iterator[tuple[str, AdminError] | None]:
    """Have the node take a snapshot of each group. Yield None for a success, else the group's name and the error."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def take(group: tuple[str, str]) -> tuple[str, AdminError] | None:
        try:
            client.snapshot(timeout, group)
        except AdminError as error:
            return "/".join(group), error
        return None

    with ThreadPoolExecutor(_SNAPSHOTS_AT_ONCE) as threads:  # the node writes them to its disk together
        yield from threads.map(take, groups)


_SNAPSHOTS_AT_ONCE = 16


def _groups_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kind", type=utf8_text, default="", help="list only groups of this kind")
    parser.add_argument(
        "--name", metavar="TEXT", type=utf8_text, default="", help="list only groups with this text in their names"
    )
    parser.add_argument(
        "--sort", choices=ORDERS, default="name", help="what to sort by: the largest or busiest come first"
    )
    parser.add_argument("--limit", metavar="COUNT", type=count, help="list no more groups than this")
    add_node_arguments(parser, timeout=10)


class _FoundGroups(NamedTuple):
    """The groups that one node knows."""

    node: int
    rows: list[GroupRow]
    trouble: str | None = None
    """Why it did not answer."""


def _show_groups(arguments: argparse.Namespace) -> ExitStatus:
    def look(client: _core.AdminClient, timeout: float) -> tuple[_FoundGroups, Members]:
        rows = client.groups(arguments.kind, arguments.name, timeout)
        return _FoundGroups(cast("int", client.status(timeout)["id"]), rows), cast("Members", client.members(timeout))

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
            columns(_table_of_groups(shown))
            if shown
            else ["there is no such group" if arguments.kind or arguments.name else "there are no groups"]
        )
        lines += [f"and {len(groups) - len(shown)} more"] if len(shown) < len(groups) else []
        lines += [printable(trouble) for trouble in troubles]
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _ask_others(
    members: Sequence[Member], connect: Callable[[str], _core.AdminClient], arguments: argparse.Namespace
) -> Iterator[_FoundGroups]:
    """Ask all nodes at once, so that the timeouts of those that do not answer do not add up."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def ask_one(member: Member) -> _FoundGroups:
        try:
            client = connect(member["address"])
            return _FoundGroups(member["id"], client.groups(arguments.kind, arguments.name, arguments.timeout))
        except AdminError as error:
            return _FoundGroups(member["id"], [], str(error))

    with ThreadPoolExecutor(max(1, len(members))) as threads:
        yield from threads.map(ask_one, members)


def _merged(answers: Sequence[_FoundGroups]) -> list[GroupInfo]:
    """Return the groups of the first answer. Each has the figures from the first node that has a copy of it."""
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


def _table_of_groups(groups: Sequence[GroupInfo]) -> Iterator[tuple[object, ...]]:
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
Lists the groups of a cluster: their leaders, their members, the size of their logs and snapshots on the node that is
asked, and how many commands a second that node has applied to each lately.

A node knows this of the groups of which it has a copy. For other groups, the other nodes are asked as well. "-" stands
for what is not known, such as the leader of a group that has none.
""",
    add_arguments=_groups_arguments,
    run=_show_groups,
)


COMMANDS = (
    _STATUS,
    _MEMBERS,
    Subcommand(
        name="add",
        summary="let a new node join a running cluster",
        description="""\
Lets a new node join a running cluster, without a vote: it is sent the log and follows it. Start it afterwards, with its
id, its address, and the existing members. Ids of removed nodes are never used again.
""",
        add_arguments=_add_arguments,
        run=_add,
    ),
    Subcommand(
        name="promote",
        summary="give learners a vote",
        description="""\
Gives learners a vote when they have caught up. Those that have not caught up in time stay learners.
""",
        add_arguments=_ids_arguments,
        run=_promote,
    ),
    Subcommand(
        name="demote",
        summary="make voters learners",
        description="""\
Makes voters learners: they follow the log and do not vote. A leader first transfers leadership.
""",
        add_arguments=_ids_arguments,
        run=_demote,
    ),
    Subcommand(
        name="remove",
        summary="remove members from a running cluster for good",
        description="""\
Removes members from a running cluster for good, whether they run or not: their ids are never used again, and a node
that was removed stops. A leader first transfers leadership. A removal that would leave the leader without a connected
majority of the voters is refused, because nothing could be changed after it.
""",
        add_arguments=_ids_arguments,
        run=_remove,
    ),
    Subcommand(
        name="transfer",
        summary="transfer leadership to another node",
        description="""\
Transfers leadership to the named node, or else to the voter with the longest log. Any node may be asked: if it does
not lead, the command asks the leader. Proposals continue meanwhile.

The nodes spread the leaders of groups by themselves: with --group, another node may lead again after ten seconds.
""",
        add_arguments=_transfer_arguments,
        run=_transfer,
    ),
    Subcommand(
        name="snapshot",
        summary="have a node take a snapshot",
        description="""\
Has a node take a snapshot of its state machine and of its groups, and waits until they are on that node's disk; the log
is then compacted. Only one node takes a snapshot: of several nodes, the first that can be reached.
""",
        add_arguments=_snapshot_arguments,
        run=_take_snapshot,
    ),
    _GROUPS,
)
