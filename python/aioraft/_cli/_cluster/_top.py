"""`aioraft top`: shows a cluster live in the terminal."""

from __future__ import annotations

import argparse
import collections
import dataclasses
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from aioraft._binding._wire._admin import AdminError
from aioraft._core import AdminClient

from .._command import CommandError, ExitStatus, Subcommand, require_modules
from .._connect import add_node_arguments, admin_client_factory
from .._output import columns, printable
from ._keyboard import read_key, unbuffered_keys
from ._members import role_of, status_and_members

if TYPE_CHECKING:
    from rich.console import Group
    from rich.text import Text

    from ._members import Member, Members, NodeStatus


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    add_node_arguments(parser, timeout=5, json=False)
    parser.add_argument("--once", action="store_true", help="print once and exit (the default without a terminal)")


def _run(arguments: argparse.Namespace) -> ExitStatus:
    require_modules("rich")
    return show(
        Poller(admin_client_factory(arguments), arguments.nodes, timeout_s=arguments.timeout), once=arguments.once
    )


_TOP = Subcommand(
    name="top",
    summary="monitor a cluster in the terminal",
    description="""\
Shows each node of a cluster, refreshed every second: its role, its commit and applied indexes, its replication lag, its
fsync latency, and any problems. One node is enough to discover the others. Nodes that reject commands from this machine
are shown as their peers see them. Press q to quit.

When it prints only once, the command exits with status 1 if there is no leader, if a member is stalled, or if a group
has failed or has no leader.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_TOP,)


# Polling all nodes, and combining their answers

INTERVAL_S: Final = 1.0
_REFUSED_BACKOFF_S: Final = 30.0
"""The backoff after a node has refused commands from this machine. It is long, because the node logs each attempt."""


@dataclasses.dataclass(frozen=True, slots=True)
class NodeAnswer:
    """An answer of a node."""

    at: float
    """When the node was asked, in seconds of `time.monotonic`."""
    status: NodeStatus
    members: Members


@dataclasses.dataclass(frozen=True, slots=True)
class PolledNode:
    """The result of polling one node so far."""

    address: str
    """The address that is polled."""
    answers: tuple[NodeAnswer, ...] = ()
    """Its last two answers, from which rates are computed. Only the last one if the node restarted between them."""
    trouble: str | None = None
    """Why it did not answer the last time: one sentence."""
    refuses_commands: bool = False
    """Whether it runs, but refuses commands from this machine."""


class Poller:
    """Polls the nodes that the user has named, and the other members that these nodes report."""

    def __init__(self, connect: Callable[[str], AdminClient], addresses: Iterable[str], *, timeout_s: float) -> None:
        """`connect` returns a client for the node at an address."""
        self._connect = connect
        self._timeout_s = timeout_s
        self._nodes: dict[str, PolledNode] = {}
        self._updated = threading.Event()
        self._add(addresses)

    def nodes(self) -> list[PolledNode]:
        """Return what is known of all nodes, and start polling any further members that their answers list."""
        nodes = list(self._nodes.values())
        answering = {node.answers[-1].status["id"] for node in nodes if node.answers and node.trouble is None}
        for node in nodes:
            if node.answers:
                members = node.answers[-1].members["members"]
                self._add(it["address"] for it in members if it["id"] not in answering and it["address"])
        return list(self._nodes.values())

    def wait(self, *, all_twice: bool) -> None:
        """Wait until one node has answered. With `all_twice`, wait until all have answered twice, which gives rates.

        Unreachable nodes do not count.
        """
        wanted = 2 if all_twice else 1
        while True:
            self._updated.clear()
            answered = [len(node.answers) >= wanted for node in self.nodes() if node.trouble is None]
            if not answered or (all if all_twice else any)(answered):
                return
            self._updated.wait()

    def _add(self, addresses: Iterable[str]) -> None:
        for address in addresses:
            if address not in self._nodes:
                self._nodes[address] = PolledNode(address)
                threading.Thread(target=self._poll_forever, args=(address,), name="aioraft-top", daemon=True).start()

    def _poll_forever(self, address: str) -> None:
        client = self._connect(address)
        while True:
            node = self._nodes[address] = self._poll(client, self._nodes[address])
            self._updated.set()
            time.sleep(_REFUSED_BACKOFF_S if node.refuses_commands else INTERVAL_S)

    def _poll(self, client: AdminClient, previous: PolledNode) -> PolledNode:
        at = time.monotonic()
        try:
            status, members = status_and_members(client, self._timeout_s)
        except AdminError as error:
            return dataclasses.replace(previous, trouble=str(error), refuses_commands=error.kind == "turned-away")
        earlier = tuple(answer for answer in previous.answers[-1:] if answer.status["boot"] == status["boot"])
        return PolledNode(previous.address, (*earlier, NodeAnswer(at, status, members)))


Severity: TypeAlias = Literal["good", "fair", "bad"]

_SILENT_S: Final = 3.0
"""A node whose last answer is older than this counts as silent, even while a call to it is in progress."""
_LAG_MAX: Final = 1000
"""How many entries a node may lack before it is shown as behind: under load, the newest ones are still in flight."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """The table row of one node. None means that a value is not known."""

    id: int | None
    """None until a node has reported the id of the node at this address."""
    address: str
    is_running: bool = True
    """Whether the node answers. If it has never answered: whether another node is connected to it."""
    role: str = ""
    term: int | None = None
    commit: int | None = None
    applied: int | None = None
    lag: int | None = None
    """How many entries of the leader's log this node lacks on its disk, or has not applied."""
    fsync_ms: float | None = None
    health: str
    """A word or two."""
    severity: Severity
    trouble: str | None = None
    """The reason for `health`: one sentence."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """The whole cluster, as far as the nodes that answer know."""

    name: str = ""
    leader: int | None = None
    term: int = 0
    voters: int = 0
    running: int = 0
    """How many voters run."""
    commits_per_s: float | None = None
    trouble: str | None = None
    """Why nothing can be committed."""
    groups: int = 0
    """How many groups (further Raft logs on the same nodes) there are besides the main log."""
    groups_leaderless: int = 0
    groups_trouble: str | None = None
    """Names the groups that have failed or have no leader."""
    group_commits_per_s: int = 0
    """The groups' part of `commits_per_s`."""
    groups_failed: dict[int, int] = dataclasses.field(default_factory=dict[int, int])
    """For each node's id, the number of groups whose state machine has failed on that node."""
    rows: tuple[Row, ...]


class Samples:
    """The leaders and the commit rate since `aioraft top` was started."""

    def __init__(self) -> None:
        self.leaders: collections.deque[tuple[int, int, str]] = collections.deque(maxlen=4)
        """The id and term of each leader, and the time of day at which it was first seen. The newest is the last."""
        self.rates: collections.deque[float] = collections.deque(maxlen=60)
        """Commits per second, one value for each refresh."""

    def add(self, cluster: Overview) -> None:
        if cluster.commits_per_s is not None:
            self.rates.append(cluster.commits_per_s)
        if cluster.leader is not None:
            leads = (cluster.leader, cluster.term)
            if not self.leaders or self.leaders[-1][:2] != leads:
                self.leaders.append((*leads, time.strftime("%H:%M:%S")))


def overview(nodes: Sequence[PolledNode], now: float) -> Overview:
    """Combine the answers that the nodes have given until `now`."""
    alive = {node.answers[-1].status["id"]: node for node in nodes if _is_alive(node, now)}
    if not alive:
        return Overview(trouble="no node is responding", rows=tuple(_silent_row(node, now) for node in nodes))
    most_current = max(alive.values(), key=_recency)
    members = {it["id"]: it for it in most_current.answers[-1].members["members"]}
    rows = [_row(it, alive.get(number), nodes, most_current.answers[-1], now) for number, it in members.items()]
    rows = [_with_stall(row, most_current.answers[-1].status) for row in rows]
    known = {it["address"] for it in members.values()} | {node.address for node in alive.values()}
    rows += [_silent_row(node, now) for node in nodes if node.address not in known and not node.answers]
    voters = {number for number, it in members.items() if it["votes"]}
    running = sum(row.is_running for row in rows if row.id in voters)
    status = most_current.answers[-1].status
    # The most current node may run an older version, which knows only its own replicas.
    reports = (node.answers[-1].status["group_health"] for node in sorted(alive.values(), key=_recency, reverse=True))
    health = next(filter(None, reports), None)
    counts = health or status["groups"]
    own_rate = _commits_per_s(most_current.answers)
    group_rate = health["commits_per_s"] if health else 0
    return Overview(
        name=status["cluster"],
        leader=status["leader"],
        term=status["term"],
        voters=len(voters),
        running=running,
        commits_per_s=None if own_rate is None else own_rate + group_rate,
        group_commits_per_s=group_rate,
        trouble=_why_no_leader(status, running, len(voters)),
        groups=status["groups"]["known"] if status["groups"] else 0,
        groups_leaderless=counts["leaderless"] if counts else 0,
        groups_trouble=health["trouble"] if health else None,
        groups_failed={number: failed for number, node in alive.items() if (failed := _failed_groups(node))},
        rows=tuple(rows),
    )


def _is_alive(node: PolledNode, now: float) -> bool:
    return bool(node.answers) and node.trouble is None and now - node.answers[-1].at < _SILENT_S


def _failed_groups(node: PolledNode) -> int:
    counts = node.answers[-1].status["groups"]  # None from an older version
    return counts["failed"] if counts else 0


def _recency(node: PolledNode) -> tuple[int, bool, int]:
    """Return a sort key that is greatest for the most current node: the leader of the newest term."""
    status = node.answers[-1].status
    return status["term"], status["role"] == "leader", status["commit"]


def _commits_per_s(answers: Sequence[NodeAnswer]) -> float | None:
    if len(answers) < 2:
        return None
    earlier, later = answers
    return (later.status["commit"] - earlier.status["commit"]) / (later.at - earlier.at)


def _why_no_leader(status: NodeStatus, running: int, voters: int) -> str | None:
    if status["leader"] is not None:
        return None
    needed = voters // 2 + 1
    if running < needed:
        runs = "runs" if running == 1 else "run"
        return f"the quorum is lost: {running} of {voters} voters {runs}, and nothing is committed until {needed} do"
    return f"there is no leader: {status['trouble'] or 'one is being elected'}"


def _row(
    member: Member, node: PolledNode | None, nodes: Sequence[PolledNode], most_current: NodeAnswer, now: float
) -> Row:
    if node is None:
        return _silent_member_row(member, nodes, most_current, now)
    status = node.answers[-1].status
    # The nodes are polled at different times, so their indexes cannot be compared. Each of the two differences
    # therefore comes from one answer: the leader's, or this node's.
    lag = max(_missing_entries(status["id"], most_current.status) or 0, status["commit"] - status["python_applied"])
    health: str = "ok"
    severity: Severity = "good"
    if status["leader"] is None:
        health = "no leader"
        severity = "bad"
    elif lag > _LAG_MAX:
        health = "behind"
        severity = "fair"
    return Row(
        id=status["id"],
        address=status["address"],
        role=status["role"].removeprefix("pre-"),
        term=status["term"],
        commit=status["commit"],
        applied=status["python_applied"],
        lag=lag,
        fsync_ms=status["fsync_last_ns"] / 1e6 if status["fsyncs"] else None,
        health=health,
        severity=severity,
    )


def _with_stall(row: Row, status: NodeStatus) -> Row:
    """Mark the row of a member that `status` reports as stalled."""
    for member in (status, *status["peers"]):
        if member["id"] == row.id and member["stall"] is not None:
            trouble = f"its application is stalled in {member['stall']}"
            return dataclasses.replace(row, health="stalled", severity="bad", trouble=trouble)
    return row


def _silent_member_row(member: Member, nodes: Sequence[PolledNode], most_current: NodeAnswer, now: float) -> Row:
    """Return the row of a member that does not answer, from what the other nodes report about it."""
    polled = next((node for node in nodes if _is_same_node(member, node)), None)
    if not member["connected"] or (polled is not None and polled.answers):  # a suspended process stays connected
        silent = PolledNode(member["address"]) if polled is None else polled
        return dataclasses.replace(_silent_row(silent, now), id=member["id"])
    return Row(
        id=member["id"],
        address=member["address"],
        role=role_of(member, most_current.members),
        lag=_missing_entries(member["id"], most_current.status),
        health="connected",
        severity="fair",
        trouble=None if polled is None else polled.trouble,
    )


def _silent_row(node: PolledNode, now: float) -> Row:
    if not node.answers:
        health = "no response yet" if node.trouble is None else "no answer"
        return Row(id=None, address=node.address, is_running=False, health=health, severity="bad", trouble=node.trouble)
    last = node.answers[-1]
    return Row(
        id=last.status["id"],
        address=node.address,
        is_running=False,
        health=f"gone {now - last.at:.0f} s",
        severity="bad",
        trouble=node.trouble or f"{node.address} is not responding: its process may be suspended, or its machine down",
    )


def _is_same_node(member: Member, node: PolledNode) -> bool:
    return node.answers[-1].status["id"] == member["id"] if node.answers else node.address == member["address"]


def _missing_entries(number: int, leader: NodeStatus) -> int | None:
    """Return how many entries of the leader's log are not known to be on the disk of a node."""
    matched = next((peer["matched"] for peer in leader["peers"] if peer["id"] == number), None)
    return None if matched is None else max(0, leader["last_index"] - matched)


# The screen: it fits into a terminal of any width, and is shown until the user quits

_STYLES: Final[dict[Severity, str]] = {"good": "", "fair": "yellow", "bad": "bold red"}
_BARS: Final = "▁▂▃▄▅▆▇█"
_TITLES: Final = ("node", "role", "term", "commit", "applied", "lag", "fsync", "health")
_LEFT_OUT_FIRST: Final = ("fsync", "commit", "term", "applied", "lag")
"""Columns that are left out, in this order, if not all fit."""
_QUIT_KEYS: Final = ("q", "\x1b", "\x03", "")
"""Keys that end the program. Ctrl-C is read as a key, so that the terminal's mode is restored at the exit. A read
returns "" when the terminal is closed."""


def show(poller: Poller, *, once: bool) -> ExitStatus:
    """Show the nodes until the user quits. With `once`, or without a terminal, print them once.

    Raises CommandError if no node answers at the start.
    """
    from rich.console import Console  # an optional dependency
    from rich.live import Live

    console = Console(highlight=False)
    once = once or not console.is_terminal or console.is_dumb_terminal or not sys.stdin.isatty()
    poller.wait(all_twice=once)  # twice for rates, or once to show something soon
    history = Samples()
    cluster = _refresh(poller, history)
    if not cluster.voters:
        raise CommandError("; ".join(map(_why_silent, cluster.rows)), ExitStatus.UNREACHABLE)
    if once:
        width = console.width if console.is_terminal else sys.maxsize
        console.print(screen(cluster, history, width), soft_wrap=not console.is_terminal)
        has_stall = any(row.health == "stalled" for row in cluster.rows)
        return ExitStatus.PROBLEM_FOUND if cluster.trouble or cluster.groups_trouble or has_stall else ExitStatus.OK
    with unbuffered_keys(), Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            live.update(screen(cluster, history, console.width), refresh=True)
            if read_key(INTERVAL_S) in _QUIT_KEYS:
                return ExitStatus.OK
            cluster = _refresh(poller, history)


def _refresh(poller: Poller, history: Samples) -> Overview:
    cluster = overview(poller.nodes(), time.monotonic())
    history.add(cluster)
    return cluster


def _why_silent(row: Row) -> str:
    """Return why a node does not answer, with its address: a reason that the node itself gave lacks the address."""
    trouble = row.trouble or "it is not responding"
    return trouble if row.address in trouble else f"{row.address}: {trouble}"


def screen(cluster: Overview, history: Samples, width: int) -> Group:
    from rich.console import Group

    return Group(*_lines(cluster, history, width))


def _lines(cluster: Overview, history: Samples, width: int) -> Iterator[Text]:
    from rich.text import Text

    yield Text(_headline(cluster), style="bold")
    if cluster.trouble is not None:
        yield Text(printable(cluster.trouble), style=_STYLES["bad"])
    if cluster.commits_per_s is not None:
        rate = f"{cluster.commits_per_s:.0f} commits/s  "
        yield Text(rate + _sparkline(list(history.rates)[-max(1, width - len(rate)) :]))
    if cluster.groups:
        share = f", with {cluster.group_commits_per_s} commits/s" if cluster.group_commits_per_s else ""
        yield Text(f"groups: {cluster.groups}{share} (`aioraft groups` lists them)")
    if cluster.groups_leaderless:
        yield Text(f"groups without a leader: {cluster.groups_leaderless}", style=_STYLES["bad"])
    for number, failed in cluster.groups_failed.items():
        text = f"groups whose state has failed on node {number}: {failed}; see its log"
        yield Text(text, style=_STYLES["bad"])
    if cluster.groups_trouble is not None:
        yield Text(printable(cluster.groups_trouble), style=_STYLES["bad"])
    yield Text()
    titles, *lines = _table(cluster.rows, width)
    yield Text(titles, style="dim")
    for row, line in zip(cluster.rows, lines, strict=True):
        yield Text(line, style=_STYLES[row.severity])
    yield Text()
    for row in cluster.rows:
        if row.trouble is not None:
            who = row.address if row.id is None else f"node {row.id}"
            yield Text(f"{who}: {printable(row.trouble)}", style=_STYLES[row.severity])
    if len(history.leaders) > 1:  # only after a change: it is not known when the first leader began to lead
        yield Text("leaders: " + ", ".join(f"node {it} from {at}" for it, _, at in reversed(history.leaders)))


def _headline(cluster: Overview) -> str:
    if not cluster.voters:
        return "aioraft top"
    leads = "no leader" if cluster.leader is None else f"node {cluster.leader} leads in term {cluster.term}"
    return f"cluster {printable(cluster.name)}: {leads}; {cluster.running} of {cluster.voters} voters run"


def _table(rows: Sequence[Row], width: int, left_out: int = 0) -> list[str]:
    """Return a line with the titles, and one for each row, with as many columns as fit into `width`."""
    kept = [column for column, title in enumerate(_TITLES) if title not in _LEFT_OUT_FIRST[:left_out]]
    lines = columns([cells[column] for column in kept] for cells in (_TITLES, *map(_cells, rows)))
    if max(map(len, lines)) <= width or left_out == len(_LEFT_OUT_FIRST):
        return lines
    return _table(rows, width, left_out + 1)


def _cells(row: Row) -> tuple[object, ...]:
    numbers = ("" if it is None else it for it in (row.term, row.commit, row.applied, row.lag))
    fsync = "" if row.fsync_ms is None else f"{row.fsync_ms:.1f} ms"
    return ("?" if row.id is None else row.id, row.role, *numbers, fsync, row.health)


def _sparkline(rates: Sequence[float]) -> str:
    max_rate = max(rates, default=0.0)
    return "".join(_BARS[round(rate / max_rate * (len(_BARS) - 1))] if max_rate else _BARS[0] for rate in rates)
