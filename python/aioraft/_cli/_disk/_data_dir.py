"""`aioraft inspect` shows a data directory.

With `--json`, later versions may print more keys; existing ones keep their names and meaning.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterator
from typing import Final, Literal, TypedDict, cast

from aioraft import _core
from aioraft._binding._errors import RaftError, format_bytes

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument
from .._logged_sql import LoggedSQL, describe_sql, has_sqlite, sql_in
from .._output import columns, plural, sections, write_result
from .._parser import did_you_mean
from .._temp_files_and_progress import signals_as_exceptions
from ._database_check import DatabaseCheck


def _inspect_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("data_dir", metavar="DATA_DIR", help="the node's data directory (its data_dir)")
    parser.add_argument(
        "--json", action="store_true", help="print one JSON object, whose keys are in docs/reference/cli.md#json-output"
    )
    add_group_argument(parser)


def read_report(data_dir: str, group: tuple[str, str] | None) -> Report:
    """Raises CommandError if the directory cannot be read, or has no such group."""
    try:
        contents = _core.inspect(data_dir, group)
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.UNREADABLE) from error
    suspect_command = contents.pop("suspect_command")  # it contains the application's data
    report = cast("Report", contents)
    report["unchecked"] = []
    _add_sql_to_stops(report, suspect_command)
    if group is not None and report["group"] is None:
        raise CommandError(_unknown_group_message("/".join(group), report), ExitStatus.REFUSED)
    return report


def _add_sql_to_stops(report: Report, suspect_command: bytes | None) -> None:
    """Add the redacted SQL of `suspect_command` to the main log's stop. A group cannot have a `Database`."""
    sql = None
    if suspect_command is not None and has_sqlite():
        sql = sql_in(suspect_command)
    for replay in report["replays"]:
        if (stop := replay["stop"]) is not None:
            stop["sql"] = sql if replay["group"] is None else None


def _run_inspect(arguments: argparse.Namespace) -> ExitStatus:
    report = read_report(arguments.data_dir, arguments.group)
    database = check_stopped_database(report, has_peers=True)
    if database.damage is not None:
        report["damage"].append(database.damage)
    if database.unchecked is not None:
        report["unchecked"].append(database.unchecked)
    _drop_finished_stall(report)
    write_result(arguments, report, *sections(_report_sections(report)), indent=2)
    if database.is_unreadable:
        raise CommandError(report["unchecked"][0], ExitStatus.UNREADABLE)
    return ExitStatus.PROBLEM_FOUND if report["damage"] else ExitStatus.OK


def _drop_finished_stall(report: Report) -> None:
    """Remove the record of a stall whose entry the database has applied.

    A slow write can finish during a shutdown, when the node can no longer remove that record.
    """
    for replay in report["replays"]:
        stop = replay["stop"]
        if replay["group"] is not None or stop is None:
            continue
        if stop["is_stall"] and stop["is_exact"] and database_has_applied(report, stop["index"]):
            replay["stop"] = None


def database_has_applied(report: Report, index: int) -> bool:
    """Whether this is a stopped node whose SQLite database has reached that entry of the main log."""
    if report["locked"] or not report["sqlite"] or not has_sqlite():
        return False
    from ._database_damage import applied_index  # it loads asyncio and sqlite3

    return applied_index(report["data_dir"]) >= index


def check_stopped_database(report: Report, *, has_peers: bool) -> DatabaseCheck:
    """Check the SQLite database of a stopped node. `read_report` does not, because `replay --from` is the remedy."""
    data_dir = report["data_dir"]
    may_have_database = report["sqlite"] or os.path.isdir(os.path.join(data_dir, "state-machine"))
    if report["locked"] or not may_have_database or not has_sqlite():
        return DatabaseCheck()
    from ._database_damage import check_database  # it loads asyncio and sqlite3

    if report["group"] is not None:
        report = read_report(data_dir, None)
    required_index = report["bookmark"] or 0
    if has_peers and any(replay["group"] is None and replay["source"] for replay in report["replays"]):
        required_index = 0
    with signals_as_exceptions():  # the check may have a temporary copy to delete
        database = check_database(data_dir, is_sqlite=report["sqlite"], required_index=required_index)
    if database != DatabaseCheck() and read_report(data_dir, None)["locked"]:
        return DatabaseCheck()  # a node has started, and may have changed the file during the check
    return database


def _unknown_group_message(wanted: str, report: Report) -> str:
    groups, data_dir = report["groups"], report["data_dir"]
    if not groups:
        return f"{data_dir} has no group {wanted!r}, nor any other group"
    hint = (
        did_you_mean(wanted, [_group_name(it) for it in groups]) or f": `aioraft inspect --json {data_dir}` lists all"
    )
    unnamed = sum(it["name"] is None for it in groups)
    damaged = f" (damage hides the names of {unnamed})" if unnamed else ""
    return f"{data_dir} has no group {wanted!r}{damaged}{hint}"


def _group_name(group: StoredGroup) -> str:
    return f"number {group['id']}" if group["name"] is None else f"{group['kind']}/{group['name']}"


def describe_log(report: Report, group: int | None) -> str:
    """Name the log of the group with this number, or the main log."""
    names = (f"group {_group_name(it)}" for it in report["groups"] if it["id"] == group)
    return next(names, "the main log")


FINDING_THE_ENTRY: Final = (
    "to find the exact entry, start the node again, which applies that batch one entry at a time. Wait until it stops "
    "or reports a stall, then run `aioraft inspect`"
)


def _replay_lines(report: Report) -> Iterator[str]:
    for it in report["replays"][:_LISTED_MAX]:
        log, stop = describe_log(report, it["group"]), it["stop"]
        if stop is not None:
            event = "stalled" if stop["is_stall"] else "stopped"
            yield f"{event} at entry {stop['index']} of {log}: {stop['reason']}"
            if stop["sql"] is not None:
                yield from (f"  {line}" for line in describe_sql(stop["sql"]))
            if not stop["is_exact"]:
                yield FINDING_THE_ENTRY
        if it["skips"]:
            yield f"skips entry {', '.join(map(str, it['skips']))} of {log}"
        if it["source"] is not None:
            yield f"takes the state of node {it['source']} for {log}"
    if more := len(report["replays"][_LISTED_MAX:]):
        yield f"and {more} more groups: --json lists all"
    if any(it["stop"] for it in report["replays"]):
        yield "if the node stops or stalls there again, see `aioraft replay --help`"


def _replica_remark(group: StoredGroup) -> str:
    if group["last_index"] is None:
        return "no local replica"
    return "an obsolete replica: the group has moved to other nodes" if group["former"] else ""


def _entry_count(group: StoredGroup) -> int:
    return 0 if group["last_index"] is None else group["last_index"] - (group["first_index"] or 0) + 1


_LISTED_MAX: Final = 20
"""If there are more groups than this, the report counts them by kind, and does not list them."""


def _group_rows(groups: list[StoredGroup]) -> Iterator[tuple[object, ...]]:
    if len(groups) <= _LISTED_MAX:
        yield ("group", "entries", "committed", "snapshot", "")
        for it in groups:
            figures = (it["commit"], it["snapshot_index"])
            yield (
                _group_name(it),
                _entry_count(it),
                *("-" if figure is None else figure for figure in figures),
                _replica_remark(it),
            )
        return
    yield ("kind", "groups", "copies here", "entries")
    kinds: dict[str, list[StoredGroup]] = {}
    for it in groups:
        kinds.setdefault("not known" if it["kind"] is None else it["kind"], []).append(it)
    for kind, of_kind in sorted(kinds.items()):
        yield (kind, len(of_kind), sum(not _replica_remark(it) for it in of_kind), sum(map(_entry_count, of_kind)))


def _report_sections(report: Report) -> Iterator[tuple[str, list[str]]]:
    format_ = "nothing was written there yet" if report["format"] is None else f"format {report['format']}"
    if report["format"] is None and report["damage"]:
        format_ = "its format cannot be read"
    in_use = "; a running node has it open" if report["locked"] else ""
    yield "directory", [f"{report['data_dir']}: {format_}{in_use}"]
    yield "damage", report["damage"] or ["none was found"]
    yield "unchecked", report["unchecked"]
    yield "replay", list(_replay_lines(report))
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
        yield "groups", columns(_group_rows(report["groups"]))
    if (group := report["group"]) is not None:
        remark = _replica_remark(group)
        yield "group", [f"{_group_name(group)}, created by entry {group['id']}{remark and f'; {remark}'}"]
    if (hard_state := report["hard_state"]) is not None:
        vote = "no vote" if hard_state["vote"] is None else f"voted for {hard_state['vote']}"
        yield "hard state", [f"term {hard_state['term']}, {vote}, committed {hard_state['commit']}"]
    yield "log", list(_log_lines(report))
    yield "members", list(_member_lines(report))
    if report["timestamp_ns"] is not None:
        yield "time", [f"{report['timestamp_ns'] / 1e9:.3f} s of replicated time"]
    if report["sessions"]:
        rows = ((it["origin"], it["boot"], it["floor"], it["applied_ahead"]) for it in report["sessions"])
        yield "sessions", columns([("node", "start", "floor", "applied ahead"), *rows])
    yield "snapshots", list(_snapshot_lines(report))
    if (guard := report["guard"]) is not None:
        readable = "none can be read" if guard["found_batch"] is None else f"{guard['found_batch']} can be read"
        yield (
            "guard",
            [f"batch {guard['durable_batch']} was durable, and {readable}; written every {guard['period_ms']} ms"],
        )


def _log_lines(report: Report) -> Iterator[str]:
    log = report["log"]
    if log is None:
        return
    if log["last_index"] < log["first_index"]:
        yield f"no entries, begins at {log['first_index']}"
    else:
        kinds = ", ".join(f"{count} {kind.replace('_', '-')}" for kind, count in log["entries"].items() if count)
        yield f"entries {log['first_index']} to {log['last_index']} (term {log['last_term']}): {kinds or 'unreadable'}"
    yield f"{format_bytes(log['bytes'])} in {plural(log['files'], 'file')}"


def _member_lines(report: Report) -> Iterator[str]:
    membership = report["membership"]
    if membership["committed"] is not None:
        yield f"{_format_members(membership['committed'])}, at entry {membership['committed']['index']}"
    if membership["snapshot"] is not None:
        yield f"{_format_members(membership['snapshot'])}, in the snapshot at entry {membership['snapshot']['index']}"

    if membership["members"]:
        # A group does not need the identities of its first members, so a missing one is not shown as "not known yet".
        no_identity = "not known yet" if report["group"] is None else ""
        rows = (
            (
                it["id"],
                it["address"] or "",
                it["identity"] or no_identity,
                " ".join(f"{k}={v}" for k, v in it["metadata"].items()),
            )
            for it in membership["members"]
        )
        yield from columns([("node", "address", "identity", ""), *rows])
    if membership["retired"]:
        ids = ", ".join(f"{first}" if first == last else f"{first} to {last}" for first, last in membership["retired"])
        yield f"removed {ids}"


def _format_members(members: StoredMembers) -> str:
    parts = (
        ("voters", members["voters"]),
        ("learners", members["learners"]),
        ("leaving voters", members["voters_outgoing"]),
        ("next learners", members["learners_next"]),
    )
    return "; ".join(f"{name} {', '.join(map(str, ids))}" for name, ids in parts if ids)


def _snapshot_lines(report: Report) -> Iterator[str]:
    if not report["snapshots"]:
        return
    rows: list[tuple[object, ...]] = [("index", "term", "size", "state", "file")]
    of_groups = [
        snapshot["bytes"]
        for snapshot in report["snapshots"]
        if snapshot["group"] is not None and report["group"] is None
    ]
    for snapshot in report["snapshots"]:
        if snapshot["group"] is not None and report["group"] is None:
            continue
        if snapshot["problem"]:
            state = snapshot["problem"]
        elif snapshot["named"]:
            state = "in use"
        elif snapshot["state"] == "whole":
            state = "left over"
        else:
            state = snapshot["state"]
        rows.append((snapshot["index"], snapshot["term"], format_bytes(snapshot["bytes"]), state, snapshot["file"]))
    yield from columns(rows) if rows[1:] else ()
    if report["bookmark"] is not None:
        yield f"the state is not in the snapshot: the state machine must have it up to entry {report['bookmark']}"
    if of_groups:
        yield f"{format_bytes(sum(of_groups))} in {plural(len(of_groups), 'file')} of groups"


class Founder(TypedDict):
    """An initial member of the cluster."""

    id: int
    identity: str
    """The identity of its data directory: 32 hexadecimal digits."""


class StoredPeer(TypedDict):
    """What the node remembers of a peer, to detect that the peer's data directory was rolled back or copied."""

    id: int
    identity: str
    boot: int
    """How many times the peer had been started, as of its last connection that this node has accepted."""
    term: int
    """The highest term in the peer's messages."""
    voted_term: int
    """The last term in which the peer voted for this node."""
    index: int
    """The peer's disk contains everything that was committed up to this index."""


class StoredNode(TypedDict):
    """The node that the directory belongs to."""

    id: int
    cluster: str
    identity: str
    """The identity of the directory, chosen at random when it was created: 32 hexadecimal digits."""
    boot: int
    """How many times the node has been started."""
    stage: Literal["unformed", "prepared", "formed"]
    """How far the cluster is formed. "prepared": this node has stored the identities of all initial members. "formed":
    it knows that every initial member has stored them.
    """
    founders: list[Founder]
    """The initial members."""
    peers: list[StoredPeer]


class StoredGroup(TypedDict):
    """A group, which has a log of its own."""

    id: int
    """Its number: the index of the entry of the main log that created it."""
    kind: str | None
    """None if the directory is so damaged that the name cannot be known."""
    name: str | None
    former: bool
    """Whether this node's replica of the group is outdated, because the group has moved to other nodes."""
    first_index: int | None
    """The index of its first entry, or of the next one if its log is empty; None if the node has no replica of it."""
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
    """Commands about locks, timers and clients' sessions, and those that advance replicated time (the log's clock)."""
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
    """In a joint configuration: the old voters, of which a majority is needed, too. Otherwise empty."""
    learners_next: list[int]
    """Voters that become learners when the change is complete."""
    auto_leave: bool
    """Whether the leader completes the change by itself."""


class StoredMember(TypedDict):
    """The identity, address and metadata of a member."""

    id: int
    identity: str | None
    """The identity of its data directory; None until it has connected."""
    address: str | None
    """Where other nodes connect to it; None if the log lacks it, as for the initial members of a new cluster."""
    metadata: dict[str, str]


class Membership(TypedDict):
    """The members of the cluster."""

    snapshot: StoredMembers | None
    """The voters and learners as of the snapshot that is in use: the one that the log refers to."""
    committed: StoredMembers | None
    """The voters and learners as of the last entry that is known here to be committed; None if a node could not start
    from this log."""
    members: list[StoredMember] | None
    """All members as of the same entry."""
    retired: list[tuple[int, int]] | None
    """Ranges of ids that were removed, and are never used again: the first and the last id of each."""
    incarnation: int | None
    """Counts recoveries (`aioraft recover`, `restore`) in its upper 32 bits, and removals of members in the rest."""


class SessionRow(TypedDict):
    """Which commands of the node `origin` were applied, so that a command that it sends again is skipped."""

    origin: int
    boot: int
    """The boot number of the node's run that sent these commands. It grows each time that the node is started."""
    floor: int
    """Commands with a lower sequence number are skipped."""
    applied_ahead: int
    """How many commands were applied from `floor` on."""


class Snapshot(TypedDict):
    """The file of a snapshot."""

    file: str
    """Its name in the directory `snapshots`."""
    group: int | None
    """The number of the group that it belongs to; None for the main log."""
    state: Literal["whole", "receiving", "writing"]
    index: int
    term: int
    bytes: int
    """The present size of the file."""
    named: bool
    """Whether the log refers to it: then this snapshot is in use. A starting node removes most other files."""
    problem: str | None
    """What is wrong with it; None if it is complete and every checksum is right."""


class Guard(TypedDict):
    """The tail guard: a file that records how much of the log was synced, to distinguish a torn end from lost data."""

    period_ms: int
    """The interval between updates of the guard while the log grows, if the disk is fast."""
    durable_batch: int
    """The last batch of writes that is known to be durable. Damage after it is treated as an unfinished write."""
    found_batch: int | None
    """The last batch that can be read; None if none can."""


class Stop(TypedDict):
    """Where the application's code has stopped a node, or its replica of a group."""

    index: int
    """The entry that could not be applied, or after which the state was not the expected one."""
    is_check: bool
    """Whether a replay has given another state than the node had. Otherwise a command has raised or stalled."""
    is_exact: bool
    """Whether `index` is the entry at fault. Otherwise it is the first entry of a batch that contains that entry."""
    is_stall: bool
    """Whether the entry was still running when the node ended. It might have finished later."""
    reason: str
    sql: LoggedSQL | None
    """The SQL of the entry at fault, if that is known and is a write to a `Database`."""


class Replay(TypedDict):
    """What is special about the next replay of a log: the entries that a starting node applies again."""

    group: int | None
    """The number of the group; None for the main log."""
    stop: Stop | None
    """None unless the last run has stopped."""
    skips: list[int]
    """The entries that `aioraft replay --skip` has ordered the node to pass over."""
    source: int | None
    """The node whose state `aioraft replay --from` has ordered it to take."""


class Report(TypedDict):
    """The whole report. None means that a value does not exist, or cannot be read."""

    data_dir: str
    format: int | None
    locked: bool
    """Whether a running node has the directory open. Then the report shows a recent state."""
    damage: list[str]
    """The errors that would keep a node from starting with this directory, and damage to its SQLite database."""
    unchecked: list[str]
    """Why the SQLite database cannot be fully checked here, such as a schema that needs a newer SQLite. That is no
    damage."""
    node: StoredNode | None
    group: StoredGroup | None
    """The group that `--group` names. Then `hard_state` and everything after it, except for `guard`, are this group's;
    otherwise they are those of the main log, and `snapshots` has the files of all groups."""
    groups: list[StoredGroup]
    """All groups of the cluster that the directory knows."""
    hard_state: HardState | None
    log: StoredLog | None
    membership: Membership
    sessions: list[SessionRow] | None
    """The sessions as of `membership.committed`."""
    timestamp_ns: int | None
    """Replicated time, the clock that the leaders' timestamps in the log define, as of `membership.committed`."""
    snapshots: list[Snapshot]
    bookmark: int | None
    """If the snapshot in use lacks the state (`StateMachine.make_durable`): the index up to which the state machine
    must have it."""
    sqlite: bool
    """Whether the node last ran with a `SQLiteStateMachine` or a `Database`. Release 0.3.0 does not record that."""
    replays: list[Replay]
    """The logs, of all groups, that have stopped or have an order of `aioraft replay`."""
    guard: Guard | None


_INSPECT = Subcommand(
    name="inspect",
    summary="show the contents of a data directory (read-only)",
    description="""\
Shows the contents of a data directory: node identity, hard state, log, members, sessions, snapshots, tail guard, and
any damage. Every byte of the log and of complete snapshots is read and verified, as at node startup. A torn,
unacknowledged log tail, as after a crash, does not count as damage. If the node is stopped, its SQLite database is
checked too: it must not be corrupt, nor lack entries that the log no longer has. What cannot be checked here, such as
a schema that needs a newer SQLite, is listed as "unchecked", and is not damage. If the schema needs that, or the
application's collations or functions, the pages are checked in a copy in TMPDIR.

If a write to a Database has stalled or stopped the node, its SQL is shown without values, as by `aioraft log --sql`.

More entries may be committed than the directory records. The output also does not show whether the other nodes still
accept this node.

The command changes nothing, and a node may run or start at the same time. For a running node, it shows
a recent state, or gives up if the files change too quickly to be read.

The hard state, log, members, sessions and snapshots refer to the main log, or with --group to a group. If there are
many groups, they are only counted, by kind: --json lists all.
""",
    add_arguments=_inspect_arguments,
    run=_run_inspect,
)


COMMANDS = (_INSPECT,)
