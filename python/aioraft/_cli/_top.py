"""`aioraft top`: shows a cluster live in the terminal."""

from __future__ import annotations

import argparse
import collections
import contextlib
import dataclasses
import os
import select
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Literal, TypeAlias, cast

from aioraft._admin import AdminError
from aioraft._core import AdminClient

from ._command import CommandError, ExitStatus, Subcommand, add_node_arguments, columns, connecting, need, printable
from ._members import role_of

if TYPE_CHECKING:
    from rich.console import Group
    from rich.text import Text

    from ._members import Member, Members, NodeStatus

__all__ = ["COMMANDS"]


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    add_node_arguments(parser, timeout=5, json=False)
    parser.add_argument("--once", action="store_true", help="print it once, as is done where there is no terminal")


def _run(arguments: argparse.Namespace) -> ExitStatus:
    need("rich")
    return show(Watches(connecting(arguments), arguments.nodes, timeout_s=arguments.timeout), once=arguments.once)


_TOP = Subcommand(
    name="top",
    summary="watch a cluster in the terminal",
    description="""\
Shows each node of a cluster, refreshed every second: its role, the entries that it has committed and applied, how many
it lacks, how long fsyncs take, and what is wrong. One node is enough to find the others; those that refuse commands
from this machine are shown as the others see them. q ends it.

Printed once, it ends with status 1 if there is no leader.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_TOP,)


# Polling all nodes, and combining their answers

INTERVAL_S: Final = 1.0
_TURNED_AWAY_PAUSE_S: Final = 30.0
"""The pause after a node has refused commands from this machine. It is long, because the node logs each attempt."""


@dataclasses.dataclass(frozen=True, slots=True)
class NodeAnswer:
    """An answer of a node."""

    at: float
    """When the node was asked, in seconds of `time.monotonic`."""
    status: NodeStatus
    members: Members


@dataclasses.dataclass(frozen=True, slots=True)
class Watched:
    """What is known of a node by now."""

    address: str
    """The address at which it is asked."""
    answers: tuple[NodeAnswer, ...] = ()
    """Its last two answers, if it was not restarted between them. Rates are computed from both."""
    trouble: str | None = None
    """Why it did not answer the last time: one sentence."""
    is_turned_away: bool = False
    """Whether it runs, but refuses commands from this machine."""


class Watches:
    """Polls the nodes that the user has named, and the other members that these nodes report."""

    def __init__(self, connect: Callable[[str], AdminClient], addresses: Iterable[str], *, timeout_s: float) -> None:
        """`connect` returns a client for the node at an address."""
        self._connect = connect
        self._timeout_s = timeout_s
        self._found: dict[str, Watched] = {}
        self._news = threading.Event()
        self._add(addresses)

    def found(self) -> list[Watched]:
        """Return what is known of all nodes. Members that they name are polled from now on."""
        found = list(self._found.values())
        answering = {node.answers[-1].status["id"] for node in found if node.answers and node.trouble is None}
        for node in found:
            if node.answers:
                members = node.answers[-1].members["members"]
                self._add(it["address"] for it in members if it["id"] not in answering and it["address"])
        return list(self._found.values())

    def wait(self, *, all_twice: bool) -> None:
        """Wait until one node has answered. With `all_twice`, wait until all have answered twice, which gives rates.

        Unreachable nodes do not count.
        """
        wanted = 2 if all_twice else 1
        while True:
            self._news.clear()
            answered = [len(node.answers) >= wanted for node in self.found() if node.trouble is None]
            if not answered or (all if all_twice else any)(answered):
                return
            self._news.wait()

    def _add(self, addresses: Iterable[str]) -> None:
        for address in addresses:
            if address not in self._found:
                self._found[address] = Watched(address)
                threading.Thread(target=self._watch, args=(address,), name="aioraft-top", daemon=True).start()

    def _watch(self, address: str) -> None:
        client = self._connect(address)
        while True:
            node = self._found[address] = self._poll(client, self._found[address])
            self._news.set()
            time.sleep(_TURNED_AWAY_PAUSE_S if node.is_turned_away else INTERVAL_S)

    def _poll(self, client: AdminClient, before: Watched) -> Watched:
        at = time.monotonic()
        try:
            status = cast("NodeStatus", client.status(self._timeout_s))
            members = cast("Members", client.members(self._timeout_s))
        except AdminError as error:
            return dataclasses.replace(before, trouble=str(error), is_turned_away=error.kind == "turned-away")
        earlier = tuple(answer for answer in before.answers[-1:] if answer.status["boot"] == status["boot"])
        return Watched(before.address, (*earlier, NodeAnswer(at, status, members)))


Mood: TypeAlias = Literal["good", "fair", "bad"]

_SILENT_S: Final = 3.0
"""A node whose last answer is older than this counts as silent, even while a call to it is in progress."""
_BEHIND: Final = 1000
"""How many entries a node may lack before it is shown as behind: under load, the newest ones are still on their way."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One node. None means that a value is not known."""

    id: int | None
    """None until a node has reported the id of the node at this address."""
    address: str
    runs: bool = True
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
    mood: Mood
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
    """How many groups there are beside the cluster's own log."""
    groups_leaderless: int = 0
    groups_failed: dict[int, int] = dataclasses.field(default_factory=dict[int, int])
    """For each node's id, the number of groups whose state has failed on that node."""
    rows: tuple[Row, ...]


class History:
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


def overview(found: Sequence[Watched], now: float) -> Overview:
    """Combine the answers that the nodes have given until `now`."""
    alive = {node.answers[-1].status["id"]: node for node in found if _is_alive(node, now)}
    if not alive:
        return Overview(trouble="no node answers", rows=tuple(_silent(node, now) for node in found))
    best = max(alive.values(), key=_authority)
    members = {it["id"]: it for it in best.answers[-1].members["members"]}
    rows = [_row(it, alive.get(number), found, best.answers[-1], now) for number, it in members.items()]
    known = {it["address"] for it in members.values()} | {node.address for node in alive.values()}
    rows += [_silent(node, now) for node in found if node.address not in known and not node.answers]
    voters = {number for number, it in members.items() if it["votes"]}
    running = sum(row.runs for row in rows if row.id in voters)
    status = best.answers[-1].status
    return Overview(
        name=status["cluster"],
        leader=status["leader"],
        term=status["term"],
        voters=len(voters),
        running=running,
        commits_per_s=_commits_per_s(best.answers),
        trouble=_trouble(status, running, len(voters)),
        groups=status["groups"]["known"] if status["groups"] else 0,
        groups_leaderless=status["groups"]["leaderless"] if status["groups"] else 0,
        groups_failed={number: failed for number, node in alive.items() if (failed := _failed_groups(node))},
        rows=tuple(rows),
    )


def _is_alive(node: Watched, now: float) -> bool:
    return bool(node.answers) and node.trouble is None and now - node.answers[-1].at < _SILENT_S


def _failed_groups(node: Watched) -> int:
    counts = node.answers[-1].status["groups"]  # None from an older version
    return counts["failed"] if counts else 0


def _authority(node: Watched) -> tuple[int, bool, int]:
    """Return a sort key that is greatest for the most current node: the leader of the newest term."""
    status = node.answers[-1].status
    return status["term"], status["role"] == "leader", status["commit"]


def _commits_per_s(answers: Sequence[NodeAnswer]) -> float | None:
    if len(answers) < 2:
        return None
    earlier, later = answers
    return (later.status["commit"] - earlier.status["commit"]) / (later.at - earlier.at)


def _trouble(status: NodeStatus, running: int, voters: int) -> str | None:
    if status["leader"] is not None:
        return None
    needed = voters // 2 + 1
    if running < needed:
        runs = "runs" if running == 1 else "run"
        return f"the quorum is lost: {running} of {voters} voters {runs}, and nothing is decided until {needed} do"
    return f"there is no leader: {status['trouble'] or 'one is being elected'}"


def _row(member: Member, node: Watched | None, found: Sequence[Watched], best: NodeAnswer, now: float) -> Row:
    if node is None:
        return _silent_member(member, found, best, now)
    status = node.answers[-1].status
    # The nodes are asked at different moments, so an index of one cannot be compared with an index of another.
    lag = max(_missing(status["id"], best.status) or 0, status["commit"] - status["python_applied"])
    health: str = "ok"
    mood: Mood = "good"
    if status["leader"] is None:
        health, mood = "no leader", "bad"
    elif lag > _BEHIND:
        health, mood = "behind", "fair"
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
        mood=mood,
    )


def _silent_member(member: Member, found: Sequence[Watched], best: NodeAnswer, now: float) -> Row:
    """Return the row of a member that does not answer, from what the other nodes report about it."""
    asked = next((node for node in found if _is_of(member, node)), None)
    if not member["connected"] or (asked is not None and asked.answers):  # a suspended process stays connected
        silent = Watched(member["address"]) if asked is None else asked
        return dataclasses.replace(_silent(silent, now), id=member["id"])
    return Row(
        id=member["id"],
        address=member["address"],
        role=role_of(member, best.members),
        lag=_missing(member["id"], best.status),
        health="connected",
        mood="fair",
        trouble=None if asked is None else asked.trouble,
    )


def _silent(node: Watched, now: float) -> Row:
    if not node.answers:
        health = "no answer yet" if node.trouble is None else "no answer"
        return Row(id=None, address=node.address, runs=False, health=health, mood="bad", trouble=node.trouble)
    last = node.answers[-1]
    return Row(
        id=last.status["id"],
        address=node.address,
        runs=False,
        health=f"gone {now - last.at:.0f} s",
        mood="bad",
        trouble=node.trouble or f"{node.address} does not answer: is its process stopped, or its machine gone?",
    )


def _is_of(member: Member, node: Watched) -> bool:
    return node.answers[-1].status["id"] == member["id"] if node.answers else node.address == member["address"]


def _missing(number: int, leader: NodeStatus) -> int | None:
    """Return how many entries of the leader's log are not known to be on the disk of a node."""
    matched = next((peer["matched"] for peer in leader["peers"] if peer["id"] == number), None)
    return None if matched is None else max(0, leader["last_index"] - matched)


# The screen: it fits into a terminal of any width, and is shown until the user quits

_STYLES: Final[dict[Mood, str]] = {"good": "", "fair": "yellow", "bad": "bold red"}
_BARS: Final = "▁▂▃▄▅▆▇█"
_TITLES: Final = ("node", "role", "term", "commit", "applied", "lag", "fsync", "health")
_LEFT_OUT_FIRST: Final = ("fsync", "commit", "term", "applied", "lag")
"""Columns that are left out, in this order, if there is no room for all."""
_ENDS: Final = ("q", "\x1b", "\x03", "")
"""Keys that end the program. Ctrl-C is one, so that the terminal is restored. "" is read when the terminal is gone."""


def show(watches: Watches, *, once: bool) -> ExitStatus:
    """Show the nodes until the user quits. With `once`, or without a terminal, print them once.

    Raises CommandError if no node answers at the start.
    """
    from rich.console import Console  # comes with an extra
    from rich.live import Live

    console = Console(highlight=False)
    once = once or not console.is_terminal or console.is_dumb_terminal or not sys.stdin.isatty()
    watches.wait(all_twice=once)  # twice for rates, or once to show something soon
    history = History()
    cluster = _look(watches, history)
    if not cluster.voters:
        raise CommandError("; ".join(map(_why, cluster.rows)), ExitStatus.UNREACHABLE)
    if once:
        width = console.width if console.is_terminal else sys.maxsize
        console.print(screen(cluster, history, width), soft_wrap=not console.is_terminal)
        return ExitStatus.OK if cluster.trouble is None else ExitStatus.PROBLEM_FOUND
    with _single_keys(), Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            live.update(screen(cluster, history, console.width), refresh=True)
            if select.select([sys.stdin], [], [], INTERVAL_S)[0] and _read_key() in _ENDS:
                return ExitStatus.OK
            cluster = _look(watches, history)


def _look(watches: Watches, history: History) -> Overview:
    cluster = overview(watches.found(), time.monotonic())
    history.add(cluster)
    return cluster


def _why(row: Row) -> str:
    """Return why a node does not answer. The node's own messages lack its address."""
    trouble = row.trouble or "it does not answer"
    return trouble if row.address in trouble else f"{row.address}: {trouble}"


@contextlib.contextmanager
def _single_keys() -> Generator[None]:
    """Let the program read each key at once. Restore the terminal at the end, also when a signal ends the process."""
    import termios  # most commands do not need it

    before, changed = termios.tcgetattr(sys.stdin), termios.tcgetattr(sys.stdin)
    changed[3] &= ~(termios.ICANON | termios.ECHO | termios.ISIG)
    numbers = (signal.SIGINT, signal.SIGTERM)
    previous = [signal.signal(it, lambda number, _: sys.exit(128 + number)) for it in numbers]
    try:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, changed)
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
        for number, handler in zip(numbers, previous, strict=True):
            signal.signal(number, handler)


def _read_key() -> str:
    return os.read(sys.stdin.fileno(), 16).decode(errors="replace")


def screen(cluster: Overview, history: History, width: int) -> Group:
    from rich.console import Group

    return Group(*_lines(cluster, history, width))


def _lines(cluster: Overview, history: History, width: int) -> Iterator[Text]:
    from rich.text import Text

    yield Text(_headline(cluster), style="bold")
    if cluster.trouble is not None:
        yield Text(printable(cluster.trouble), style=_STYLES["bad"])
    if cluster.commits_per_s is not None:
        rate = f"{cluster.commits_per_s:.0f} commits/s  "
        yield Text(rate + _bars(list(history.rates)[-max(1, width - len(rate)) :]))
    if cluster.groups:
        yield Text(f"groups: {cluster.groups} (`aioraft groups` lists them)")
    if cluster.groups_leaderless:
        yield Text(f"groups without a leader: {cluster.groups_leaderless}", style=_STYLES["bad"])
    for number, failed in cluster.groups_failed.items():
        text = f"groups whose state has failed on node {number}: {failed}; see its log, and restart it"
        yield Text(text, style=_STYLES["bad"])
    yield Text()
    titles, *lines = _table(cluster.rows, width)
    yield Text(titles, style="dim")
    for row, line in zip(cluster.rows, lines, strict=True):
        yield Text(line, style=_STYLES[row.mood])
    yield Text()
    for row in cluster.rows:
        if row.trouble is not None:
            who = row.address if row.id is None else f"node {row.id}"
            yield Text(f"{who}: {printable(row.trouble)}", style=_STYLES[row.mood])
    if len(history.leaders) > 1:  # it is not known when the first one began to lead
        yield Text("leaders: " + ", ".join(f"node {it} from {at}" for it, _, at in reversed(history.leaders)))


def _headline(cluster: Overview) -> str:
    if not cluster.voters:
        return "aioraft top"
    leads = "no leader" if cluster.leader is None else f"node {cluster.leader} leads in term {cluster.term}"
    return f"cluster {printable(cluster.name)}: {leads}; {cluster.running} of {cluster.voters} voters run"


def _table(rows: Sequence[Row], width: int, left_out: int = 0) -> list[str]:
    """Return a line with the titles, and one for each row, with as many columns as there is room for."""
    kept = [place for place, title in enumerate(_TITLES) if title not in _LEFT_OUT_FIRST[:left_out]]
    lines = columns([cells[place] for place in kept] for cells in (_TITLES, *map(_cells, rows)))
    if max(map(len, lines)) <= width or left_out == len(_LEFT_OUT_FIRST):
        return lines
    return _table(rows, width, left_out + 1)


def _cells(row: Row) -> tuple[object, ...]:
    numbers = ("" if it is None else it for it in (row.term, row.commit, row.applied, row.lag))
    fsync = "" if row.fsync_ms is None else f"{row.fsync_ms:.1f} ms"
    return ("?" if row.id is None else row.id, row.role, *numbers, fsync, row.health)


def _bars(rates: Sequence[float]) -> str:
    most = max(rates, default=0.0)
    return "".join(_BARS[round(rate / most * (len(_BARS) - 1))] if most else _BARS[0] for rate in rates)
