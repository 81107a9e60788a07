"""`aioraft inspect`: shows what a data directory contains.

With `--json`, later versions may print more keys; existing ones keep their names and meaning.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from typing import Final, Literal, TypedDict, cast

from aioraft import _core
from aioraft._errors import RaftError

from ._command import CommandError, ExitStatus, Subcommand, add_group_argument, columns, near, of_bytes, sections

__all__ = ["COMMANDS", "Report"]


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("data_dir", metavar="DATA_DIR", help="the path that the node was started with as data_dir")
    parser.add_argument(
        "--json", action="store_true", help="print one JSON object, whose keys are in docs/reference/json.md"
    )
    add_group_argument(parser)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    try:
        report = cast("Report", _core.inspect(arguments.data_dir, arguments.group))
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.UNREADABLE) from error
    if arguments.group is not None and report["group"] is None:
        raise CommandError(_unknown("/".join(arguments.group), report), ExitStatus.REFUSED)
    text = json.dumps(report, indent=2) + "\n" if arguments.json else sections(_parts(report))
    sys.stdout.write(text)
    return ExitStatus.UNWELL if report["damage"] else ExitStatus.OK


_INSPECT = Subcommand(
    name="inspect",
    summary="show what a data directory holds; changes nothing",
    description="""\
Shows what a data directory holds: whose it is, hard state, log, members, sessions, snapshots, tail guard, and what is
damaged. Every byte of the log and of whole snapshots is read and checked, as by a node that starts there. An end of the
log that was not acknowledged, as a crash leaves it, is no damage.

A directory does not show what was committed but not noted there yet, or whether the other nodes still accept it.

Changes nothing there and holds no lock, so that a node may run, or be started, meanwhile. Of the directory of a running
node it shows some moment of the recent past, or gives up when files change too fast to be read.

The hard state, log, members, sessions and snapshots are the cluster's own, or with --group those of a group. If there
are many groups, they are only counted, by kind: --json lists all.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_INSPECT,)


def _unknown(wanted: str, report: Report) -> str:
    groups, place = report["groups"], report["data_dir"]
    if not groups:
        return f"{place} has no group {wanted!r}, and no other one"
    hint = near(wanted, [_name(it) for it in groups]) or f": `aioraft inspect --json {place}` lists all"
    unnamed = sum(it["name"] is None for it in groups)
    damaged = f" (damage hides the names of {unnamed})" if unnamed else ""
    return f"{place} has no group {wanted!r}{damaged}{hint}"


def _name(group: StoredGroup) -> str:
    return f"number {group['id']}" if group["name"] is None else f"{group['kind']}/{group['name']}"


def _note(group: StoredGroup) -> str:
    if group["last_index"] is None:
        return "no copy here"
    return "a former copy: the group has moved to other nodes" if group["former"] else ""


def _entries(group: StoredGroup) -> int:
    return 0 if group["last_index"] is None else group["last_index"] - (group["first_index"] or 0) + 1


_LISTED_MAX: Final = 20
"""More groups than this are only counted."""


def _groups(groups: list[StoredGroup]) -> Iterator[tuple[object, ...]]:
    if len(groups) <= _LISTED_MAX:
        yield ("group", "entries", "committed", "snapshot", "")
        for it in groups:
            figures = (it["commit"], it["snapshot_index"])
            yield (_name(it), _entries(it), *("-" if figure is None else figure for figure in figures), _note(it))
        return
    yield ("kind", "groups", "copies here", "entries")
    kinds: dict[str, list[StoredGroup]] = {}
    for it in groups:
        kinds.setdefault("not known" if it["kind"] is None else it["kind"], []).append(it)
    for kind, found in sorted(kinds.items()):
        yield (kind, len(found), sum(not _note(it) for it in found), sum(map(_entries, found)))


def _parts(report: Report) -> Iterator[tuple[str, list[str]]]:
    format_ = "nothing was written there yet" if report["format"] is None else f"format {report['format']}"
    if report["format"] is None and report["damage"]:
        format_ = "of no format that can be read"
    use = "; a running node has it open" if report["locked"] else ""
    yield "directory", [f"{report['data_dir']}: {format_}{use}"]
    yield "damage", report["damage"] or ["none was found"]
    if (node := report["node"]) is not None:
        yield "node", [f"{node['id']} of cluster {node['cluster']!r}, {node['stage']}, start {node['boot']}"]
        yield "identity", [node["identity"]]
        if node["founders"]:
            yield "founders", columns([("node", "identity"), *((it["id"], it["identity"]) for it in node["founders"])])
        if node["peers"]:
            yield (
                "remembers",
                columns(
                    [
                        ("node", "start", "term", "voted in", "committed", "identity"),
                        *(
                            (it["id"], it["boot"], it["term"], it["voted_term"], it["index"], it["identity"])
                            for it in node["peers"]
                        ),
                    ]
                ),
            )
    if report["groups"] and report["group"] is None:
        yield "groups", columns(_groups(report["groups"]))
    if (group := report["group"]) is not None:
        note = _note(group)
        yield "group", [f"{_name(group)}, created by entry {group['id']}{note and f'; {note}'}"]
    if (hard := report["hard_state"]) is not None:
        vote = "no vote" if hard["vote"] is None else f"voted for {hard['vote']}"
        yield "hard state", [f"term {hard['term']}, {vote}, committed {hard['commit']}"]
    yield "log", list(_log(report))
    yield "members", list(_members(report))
    if report["timestamp_ns"] is not None:
        yield "time", [f"{report['timestamp_ns'] / 1e9:.3f} s of replicated time"]
    if report["sessions"]:
        rows = ((it["origin"], it["boot"], it["floor"], it["applied_ahead"]) for it in report["sessions"])
        yield "sessions", columns([("node", "start", "floor", "applied ahead"), *rows])
    yield "snapshots", list(_snapshots(report))
    if (guard := report["guard"]) is not None:
        found = "none can be read" if guard["found_batch"] is None else f"{guard['found_batch']} can be read"
        yield (
            "guard",
            [f"batch {guard['durable_batch']} was durable, and {found}; written every {guard['period_ms']} ms"],
        )


def _log(report: Report) -> Iterator[str]:
    log = report["log"]
    if log is None:
        return
    if log["last_index"] < log["first_index"]:
        yield f"no entries, begins at {log['first_index']}"
    else:
        kinds = ", ".join(f"{count} {kind.replace('_', '-')}" for kind, count in log["entries"].items() if count)
        yield f"entries {log['first_index']} to {log['last_index']} (term {log['last_term']}): {kinds or 'unreadable'}"
    yield f"{of_bytes(log['bytes'])} in {log['files']} file{'s' if log['files'] != 1 else ''}"


def _members(report: Report) -> Iterator[str]:
    membership = report["membership"]
    if membership["committed"] is not None:
        yield f"{_said(membership['committed'])}, at entry {membership['committed']['index']}"
    if membership["snapshot"] is not None:
        yield f"{_said(membership['snapshot'])}, in the snapshot at entry {membership['snapshot']['index']}"

    if membership["members"]:
        # A group does not need the identities of the members with which it began.
        unmet = "not met yet" if report["group"] is None else ""
        rows = (
            (
                it["id"],
                it["address"] or "",
                it["identity"] or unmet,
                " ".join(f"{k}={v}" for k, v in it["metadata"].items()),
            )
            for it in membership["members"]
        )
        yield from columns([("node", "address", "identity", ""), *rows])
    if membership["retired"]:
        ids = ", ".join(f"{first}" if first == last else f"{first} to {last}" for first, last in membership["retired"])
        yield f"removed {ids}"


def _said(members: StoredMembers) -> str:
    parts = (
        ("voters", members["voters"]),
        ("learners", members["learners"]),
        ("leaving voters", members["voters_outgoing"]),
        ("next learners", members["learners_next"]),
    )
    return "; ".join(f"{name} {', '.join(map(str, ids))}" for name, ids in parts if ids)


def _snapshots(report: Report) -> Iterator[str]:
    if not report["snapshots"]:
        return
    rows: list[tuple[object, ...]] = [("index", "term", "size", "state", "file")]
    of_groups = [it["bytes"] for it in report["snapshots"] if it["group"] is not None and report["group"] is None]
    for it in report["snapshots"]:
        if it["group"] is not None and report["group"] is None:
            continue
        state = it["problem"] or ("in use" if it["named"] else "left over" if it["state"] == "whole" else it["state"])
        rows.append((it["index"], it["term"], of_bytes(it["bytes"]), state, it["file"]))
    yield from columns(rows) if rows[1:] else ()
    if of_groups:
        yield f"{of_bytes(sum(of_groups))} in {len(of_groups)} file{'s' if len(of_groups) != 1 else ''} of groups"


__all__ += ["Session", "Snapshot", "StoredGroup"]


class Founder(TypedDict):
    """A founding member of the cluster."""

    id: int
    identity: str
    """The identity of its data directory: 32 hexadecimal digits."""


class StoredPeer(TypedDict):
    """What the node remembers of another one, to detect that the other's data directory was rolled back or copied."""

    id: int
    identity: str
    boot: int
    """The number of its last start that this node has admitted."""
    term: int
    """The highest term in its messages."""
    voted_term: int
    """The last term in which it voted for this node."""
    index: int
    """Its disk contains everything that was committed up to this index."""


class StoredNode(TypedDict):
    """The node that the directory belongs to."""

    id: int
    cluster: str
    identity: str
    """The identity of the directory, drawn when it was created: 32 hexadecimal digits."""
    boot: int
    """How many times the node has been started."""
    stage: Literal["unformed", "prepared", "formed"]
    """How far the cluster is formed, as far as the node knows."""
    founders: list[Founder]
    peers: list[StoredPeer]


class StoredGroup(TypedDict):
    """A group, which has a log of its own."""

    id: int
    """Its number: the index of the entry of the cluster's own log that created it."""
    kind: str | None
    """None if the directory is so damaged that the name cannot be known."""
    name: str | None
    former: bool
    """Whether this is an old copy: the group has moved to other nodes."""
    first_index: int | None
    """The index of its first entry, or of the next one if its log is empty; None if the node has no copy of it."""
    last_index: int | None
    """The index of its last entry; one less than `first_index` if its log is empty."""
    commit: int | None
    """The highest index that this node had recorded as committed."""
    snapshot_index: int | None
    """The index of the last entry in its snapshot; None if there is none."""


class HardState(TypedDict):
    """Raft's hard state."""

    term: int
    vote: int | None
    """The node that got this node's vote in `term`."""
    commit: int
    """The highest index that this node had recorded as committed. Later entries may be committed, too."""


class Entries(TypedDict):
    """How many entries of each kind the log holds."""

    application: int
    no_op: int
    """The first entries of new leaders, which are empty."""
    membership: int
    coordination: int
    """Commands about locks, timers, clients' sessions and the replicated time."""
    unknown: int
    """Entries of a kind that this version does not know."""


class StoredLog(TypedDict):
    """The log of the node."""

    first_index: int
    """The index of the first entry, or of the next one if the log is empty."""
    last_index: int
    """The index of the last entry; one less than `first_index` if the log is empty."""
    truncated_term: int
    """The term of the entry before the first one."""
    last_term: int
    files: int
    bytes: int
    entries: Entries


class StoredMembers(TypedDict):
    """The voters and learners as of an index."""

    index: int
    voters: list[int]
    learners: list[int]
    voters_outgoing: list[int]
    """The former voters during a change of members, when a majority of these is needed, too. Otherwise empty."""
    learners_next: list[int]
    """Voters that become learners when the change is complete."""
    auto_leave: bool
    """Whether the leader completes the change by itself."""


class StoredMember(TypedDict):
    """What is known of a member besides its vote."""

    id: int
    identity: str | None
    """The identity of its data directory; None until it has connected."""
    address: str | None
    """Where other nodes connect to it; None if it is not in the log, as for founders at first."""
    metadata: dict[str, str]


class Membership(TypedDict):
    """The members of the cluster."""

    snapshot: StoredMembers | None
    """The voters and learners as of the snapshot that the log names."""
    committed: StoredMembers | None
    """The same as of the last entry that is known here to be committed; None if a node could not continue from the
    log."""
    members: list[StoredMember] | None
    """All members as of the same entry."""
    retired: list[tuple[int, int]] | None
    """Ranges of ids that were removed, and are never used again: the first and the last id of each."""
    incarnation: int | None
    """Counts recoveries in its upper 32 bits, and removals of members in the lower ones."""


class Session(TypedDict):
    """Which commands of a node were applied."""

    origin: int
    boot: int
    """The number of the node's start whose commands are applied."""
    floor: int
    """The lowest sequence number that is not skipped."""
    applied_ahead: int
    """How many commands were applied from `floor` on."""


class Snapshot(TypedDict):
    """The file of a snapshot."""

    file: str
    """Its name in the directory `snapshots`."""
    group: int | None
    """The number of the group that it belongs to; None for the cluster's own log."""
    state: Literal["whole", "receiving", "writing"]
    index: int
    term: int
    bytes: int
    """The present size of the file."""
    named: bool
    """Whether the log names it: then this snapshot is in use. The next start removes most others."""
    problem: str | None
    """What is wrong with it; None if it is whole and every checksum is right."""


class Guard(TypedDict):
    """The tail guard: a file that says how much must be found when the log is opened."""

    period_ms: int
    """How often it is written while the log is written to, if the disk is fast."""
    durable_batch: int
    """The last batch of writes that is known to be durable. Damage after it is taken for an unfinished write."""
    found_batch: int | None
    """The last batch that can be read; None if none can."""


class Report(TypedDict):
    """The whole report. None stands for what does not exist, or cannot be read."""

    data_dir: str
    format: int | None
    locked: bool
    """Whether a running node has it open. Then the report shows some moment of the recent past."""
    damage: list[str]
    """Why a node would not continue from the directory, in the words of its errors. It would report the first one."""
    node: StoredNode | None
    group: StoredGroup | None
    """The group that `--group` names. Then `hard_state` and everything after it, except for `guard`, are this group's;
    otherwise they are those of the cluster's own log, and `snapshots` has the files of all groups."""
    groups: list[StoredGroup]
    """All groups of the cluster that the directory knows."""
    hard_state: HardState | None
    log: StoredLog | None
    membership: Membership
    sessions: list[Session] | None
    """The sessions as of `membership.committed`."""
    timestamp_ns: int | None
    """Replicated time as of `membership.committed`."""
    snapshots: list[Snapshot]
    guard: Guard | None
