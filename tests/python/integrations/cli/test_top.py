"""`aioraft top`: how it interprets the nodes' answers, and what it shows in a terminal."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import io
import os
import pathlib
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from rich.console import Console

from aioraft._cli._cluster._members import CountedGroups, Member, Members, NodeStatus, Peer
from aioraft._cli._cluster._top import NodeAnswer, Overview, PolledNode, Samples, overview, screen
from aioraft._cli._command import ExitStatus as Status
from tests.support.command_line import command
from tests.support.processes import DEADLINE_S
from tests.support.served import Served, hears_hang_ups, three_served

NOW = 1000.0
COLUMNS, LINES = 80, 24


# Interpreting the answers


def node_answer(
    number: int, *, leader: int | None = 1, at: float = NOW, applied: int = 500, term: int = 5, **more: Any
) -> NodeAnswer:
    """Return the answer of node `number` of three. The leader has 500 entries."""
    peers = [
        Peer(id=it, address=f"n{it}:1", connected=True, trouble=None, matched=matched, state="replicate", stall=None)
        for it, matched in ((1, 500), (2, 490), (3, 0))
        if it != number
    ]
    status = NodeStatus(
        cluster="shop",
        id=number,
        address=f"n{number}:1",
        version="0",
        role="leader" if number == leader else "follower",
        term=term,
        leader=leader,
        trouble=None,
        stall=None,
        difference=None,
        gate_held_by=[],
        unswitched_logs=0,
        memory=None,
        memory_trouble=None,
        commit=500,
        applied=applied,
        python_applied=applied,
        first_index=1,
        last_index=500,
        snapshot_index=0,
        snapshot_bytes=0,
        timestamp_ns=0,
        boot=1,
        pending_proposals=0,
        reproposals=0,
        duplicates_skipped=0,
        fsyncs=7,
        fsync_last_ns=1_500_000,
        fsync_max_ns=2_000_000,
        log_bytes=0,
        groups=None,
        group_health=None,
        peers=peers,
    )
    status.update(more)  # the test's overrides
    return NodeAnswer(at, status, Members(leader=leader, incarnation=0, members=[member(it) for it in (1, 2, 3)]))


def member(number: int, *, connected: bool = True, votes: bool = True) -> Member:
    return Member(id=number, address=f"n{number}:1", votes=votes, connected=connected, identity=None, metadata={})


def polled_node(number: int, *answers: NodeAnswer, trouble: str | None = None) -> PolledNode:
    return PolledNode(f"n{number}:1", answers, trouble)


def shown(cluster: Overview, history: Samples | None = None, width: int = COLUMNS) -> str:
    output = io.StringIO()
    if history is None:
        history = Samples()
        history.add(cluster)
    Console(file=output, width=width).print(screen(cluster, history, width))
    return output.getvalue()


def test_stalled_members_are_named_even_if_they_cannot_be_asked() -> None:
    leader = node_answer(1, stall="entry 7")
    leader.status["peers"][1]["stall"] = "a query"
    cluster = overview([polled_node(1, leader), polled_node(2, node_answer(2))], NOW)
    assert [row.health for row in cluster.rows] == ["stalled", "ok", "stalled"]
    assert "node 3: its application is stalled in a query" in shown(cluster)


def test_three_healthy_nodes() -> None:
    earlier = node_answer(1, at=NOW - 2, applied=100, commit=100)
    cluster = overview(
        [
            polled_node(1, earlier, node_answer(1)),
            polled_node(2, node_answer(2, applied=499)),
            polled_node(3, node_answer(3)),
        ],
        NOW,
    )
    assert (cluster.name, cluster.leader, cluster.term, cluster.voters, cluster.running) == ("shop", 1, 5, 3, 3)
    assert (cluster.commits_per_s, cluster.trouble) == (200, None)
    assert [(row.id, row.role, row.lag, row.health) for row in cluster.rows] == [
        (1, "leader", 0, "ok"),
        (2, "follower", 10, "ok"),  # its log lacks 10 entries
        (3, "follower", 500, "ok"),
    ]
    text = shown(cluster)
    assert text.startswith("cluster shop: node 1 leads in term 5")
    assert "3 of 3 voters run" in text
    assert re.search(r"^ *1 +leader +5 +500 +500 +0 +1\.5 ms +ok *$", text, re.MULTILINE)


def test_leaderless_and_failed_groups_are_counted() -> None:
    def counts(**more: int) -> CountedGroups:
        return CountedGroups(**{"known": 7, "copies": 7, "led": 2, "leaderless": 0, "failed": 0, **more})

    def three(*groups: CountedGroups | None) -> str:
        return shown(
            overview(
                [polled_node(it, node_answer(it, groups=of)) for it, of in zip((1, 2, 3), groups, strict=True)], NOW
            )
        )

    assert "groups" not in three(None, None, None)  # older versions do not count them
    text = three(counts(), counts(), None)
    assert "groups: 7 (" in text
    assert "without a leader" not in text
    text = three(counts(leaderless=2), counts(failed=1), None)
    assert "groups without a leader: 2\n" in text
    assert "groups whose state has failed on node 2: 1; see its log" in text


def test_a_narrow_terminal_keeps_the_most_important_columns() -> None:
    cluster = overview(
        [polled_node(1, node_answer(1)), polled_node(2, node_answer(2)), polled_node(3, node_answer(3))], NOW
    )
    for width in (60, 40, 20):
        text = shown(cluster, width=width)
        assert max(map(len, text.splitlines())) <= width
        assert re.search(r"^ *1 +leader .*ok *$", text, re.MULTILINE), text
    assert ("fsync" in shown(cluster, width=50), "lag" in shown(cluster, width=40)) == (False, True)


def test_a_node_that_is_gone_is_shown_with_the_reason() -> None:
    best = node_answer(1)
    best.members["members"][2]["connected"] = False
    gone = polled_node(3, node_answer(3, at=NOW - 20), trouble="connecting to n3:1 failed: Connection refused")
    cluster = overview([polled_node(1, best), polled_node(2, node_answer(2)), gone], NOW)
    assert (cluster.running, cluster.trouble, cluster.rows[2].health) == (2, None, "gone 20 s")
    assert "node 3: connecting to n3:1 failed: Connection refused" in shown(cluster)


def test_a_process_that_is_stopped_is_gone_though_it_is_connected() -> None:
    stopped = polled_node(3, node_answer(3, at=NOW - 20))
    cluster = overview([polled_node(1, node_answer(1)), polled_node(2, node_answer(2)), stopped], NOW)
    assert (cluster.running, cluster.rows[2].health) == (2, "gone 20 s")
    assert "node 3: n3:1 is not responding" in shown(cluster)


def test_a_lost_quorum_is_shown_first() -> None:
    alone = node_answer(2, leader=None)
    for it in (0, 2):
        alone.members["members"][it]["connected"] = False
    gone = [polled_node(it, node_answer(it, at=NOW - 20), trouble="it is gone") for it in (1, 3)]
    cluster = overview([gone[0], polled_node(2, alone), gone[1]], NOW)
    assert cluster.trouble == "the quorum is lost: 1 of 3 voters runs, and nothing is committed until 2 do"
    assert shown(cluster).splitlines()[1] == cluster.trouble
    assert [row.health for row in cluster.rows] == ["gone 20 s", "no leader", "gone 20 s"]


def test_an_election_in_progress_is_shown() -> None:
    cluster = overview([polled_node(it, node_answer(it, leader=None)) for it in (1, 2, 3)], NOW)
    assert cluster.trouble == "there is no leader: one is being elected"


def test_a_node_that_refuses_commands_is_shown_with_data_from_its_peers() -> None:
    away = PolledNode("n2:1", trouble="node 2 takes commands only from its own machine", refuses_commands=True)
    cluster = overview([polled_node(1, node_answer(1)), away, polled_node(3, node_answer(3))], NOW)
    row = cluster.rows[1]
    assert (row.role, row.lag, row.term, row.health) == ("voter", 10, None, "connected")
    assert "only from its own machine" in shown(cluster)


def test_an_address_that_has_never_answered_has_its_own_row() -> None:
    unreachable = PolledNode("elsewhere:1", trouble="connecting to elsewhere:1 failed")
    cluster = overview([polled_node(1, node_answer(1)), unreachable], NOW)
    assert (cluster.rows[-1].id, cluster.rows[-1].health) == (None, "no answer")
    assert "elsewhere:1: connecting" in shown(cluster)


def test_the_history_lists_past_leaders() -> None:
    history = Samples()
    for leader, term in ((1, 5), (1, 5), (None, 5), (2, 6)):
        history.add(overview([polled_node(2, node_answer(2, leader=leader, term=term))], NOW))
    assert [leader[:2] for leader in history.leaders] == [(1, 5), (2, 6)]
    text = shown(overview([polled_node(2, node_answer(2, leader=2, term=6))], NOW), history)
    assert re.search(r"leaders: node 2 from [\d:]+, node 1 from [\d:]+", text)


def test_escape_sequences_from_a_node_do_not_reach_the_terminal() -> None:
    cluster = overview(
        [polled_node(1, node_answer(1, cluster="\x1b[2J", leader=None, trouble="\x1b]0;a\x07[red]b"))], NOW
    )
    assert "\x1b" not in shown(cluster)
    assert "[red]b" in shown(cluster)


# In a terminal


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Served]]:
    with three_served(tmp_path_factory.mktemp("top")) as served:
        yield served


class Terminal:
    """A pseudo-terminal with `aioraft top` in it."""

    def __init__(self, *arguments: str) -> None:
        self.master, self.slave = pty.openpty()
        fcntl.ioctl(self.slave, termios.TIOCSWINSZ, struct.pack("HHHH", LINES, COLUMNS, 0, 0))
        self.before = termios.tcgetattr(self.slave)
        self.output = ""
        with hears_hang_ups():
            self.process = subprocess.Popen(
                [sys.executable, "-m", "aioraft", "top", *arguments],
                preexec_fn=functools.partial(os.login_tty, os.dup(self.slave)),
                env=os.environ | {"TERM": "xterm"},
            )

    def until(self, pattern: str) -> None:
        """Read until the output since the last call matches `pattern`."""
        until = time.monotonic() + DEADLINE_S
        while (found := re.search(pattern, self.output)) is None:
            left = until - time.monotonic()
            assert left > 0, f"no {pattern!r} in {self.output[-3000:]!r}"
            if select.select([self.master], [], [], left)[0]:
                self.output += os.read(self.master, 65536).decode(errors="replace")
        self.output = self.output[found.end() :]

    def press(self, key: str) -> None:
        os.write(self.master, key.encode())


@contextlib.contextmanager
def terminal(*arguments: str) -> Iterator[Terminal]:
    it = Terminal(*arguments)
    try:
        yield it
    finally:
        it.process.kill()
        it.process.wait()
        os.close(it.master)
        os.close(it.slave)


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize(
    ("end", "status"),
    [
        (lambda it: it.press("q"), 0),
        (lambda it: it.press("\x03"), 0),
        (lambda it: it.process.send_signal(signal.SIGTERM), 128 + signal.SIGTERM),
    ],
    ids=["q", "ctrl-c", "sigterm"],
)
def test_top_refreshes_until_it_is_ended_and_restores_the_terminal(
    served: list[Served], end: Callable[[Terminal], None], status: int
) -> None:
    with terminal("--node", served[0].address) as it:
        it.until(r"3 of 3 voters run")
        it.press("x")
        it.until(r"3 of 3 voters run")
        end(it)
        it.until(r"\x1b\[\?1049l")  # back from the alternate screen
        assert it.process.wait(DEADLINE_S) == status
        assert termios.tcgetattr(it.slave) == it.before


@pytest.mark.slow
def test_top_ends_with_its_terminal(served: list[Served]) -> None:
    with terminal("--node", served[0].address) as it:
        it.until(r"3 of 3 voters run")
        os.close(it.master)
        it.master = os.open(os.devnull, os.O_RDONLY)
        assert it.process.wait(DEADLINE_S) == -signal.SIGHUP


@pytest.mark.slow
def test_top_shows_a_killed_node_and_a_lost_quorum(served: list[Served]) -> None:
    first, second, third = served
    with terminal("--node", first.address) as it:
        it.until(r"3 of 3 voters run")
        second.end(signal.SIGKILL)
        it.until(r"2 of 3 voters run")
        it.until(r"node 2: .*Connection refused")
        third.end(signal.SIGKILL)
        it.until("the quorum is lost: 1 of 3 voters runs")
        done = command("top", "--once", "--node", first.address)
        assert (done.returncode, done.stderr) == (Status.PROBLEM_FOUND, "")
        assert "the quorum is lost" in done.stdout
        for one in (second, third):
            one.start()
        it.until(r"3 of 3 voters run")


@pytest.mark.slow
def test_without_a_terminal_top_prints_once(served: list[Served]) -> None:
    done = command("top", "--node", served[0].address)
    assert (done.returncode, done.stderr) == (Status.OK, "")
    assert "\x1b" not in done.stdout
    assert len(re.findall(r"^ *[123] .* ok *$", done.stdout, re.MULTILINE)) == 3


@pytest.mark.slow
def test_an_unreachable_cluster_is_reported_in_one_line(tmp_path: pathlib.Path) -> None:
    done = command("top", "--node", "127.0.0.1:1")
    assert (done.returncode, done.stdout) == (Status.UNREACHABLE, "")
    assert re.fullmatch(r"aioraft top: .*127\.0\.0\.1:1.*refused.*\n", done.stderr)
