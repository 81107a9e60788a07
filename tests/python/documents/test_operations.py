"""Running and recovering a cluster, as an operator would: the commands of these pages are run."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
import select
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from aioraft import _core
from tests import ROOT
from tests.support.documents import text_of
from tests.support.processes import reserved_addresses

PAGES = ("docs/operations/running.md", "docs/operations/recovery.md", "docs/advanced/changing-code.md")
TEXT = "\n".join(map(text_of, PAGES))
DEADLINE = 60.0


class Walk:
    """Acts as the operator: runs the page's commands, with free ports in place of the page's."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        self.nodes: dict[int, subprocess.Popen[str]] = {}
        self.ports: dict[str, int] = {}
        self.reserved = contextlib.ExitStack()
        self.environment = {**os.environ, "PYTHONUNBUFFERED": "1"}

    def with_free_ports(self, line: str) -> str:
        return re.sub(r"127\.0\.0\.1:(74\d\d)", lambda found: f"127.0.0.1:{self.port(found[1])}", line)

    def port(self, name: str) -> int:
        if name not in self.ports:
            self.ports[name] = int(self.reserved.enter_context(reserved_addresses(1))[1].rpartition(":")[2])
        return self.ports[name]

    def do(self, line: str) -> None:
        if found := re.fullmatch(r"python (examples/\w+\.py) (\d+) (.*)", line):
            self.start(int(found[2]), [str(ROOT / found[1]), found[2], *found[3].split()])
        elif found := re.fullmatch(r"(kill -9|Ctrl-C) node (\d+)", line):
            self.end(int(found[2]), signal.SIGKILL if found[1] == "kill -9" else signal.SIGINT)
        elif line.startswith("export "):
            self.environment |= dict(variable.split("=", 1) for variable in line.split()[1:])
        elif found := re.fullmatch(r"rm -r (\w+)", line):
            shutil.rmtree(self.path / found[1])
        else:
            assert line.startswith("aioraft "), line
            self.command(line.split()[1:])

    def run_all(self, chapter: list[str]) -> None:
        for line in chapter:
            self.do(self.with_free_ports(line))

    def start(self, number: int, arguments: list[str]) -> None:
        self.nodes[number] = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.path,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=self.environment,
        )
        assert self.said(number) == f"node {number} runs\n"

    def end(self, number: int, how: signal.Signals) -> None:
        node = self.nodes.pop(number)
        node.send_signal(how)
        node.communicate(timeout=DEADLINE)

    def try_command(self, arguments: list[str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "aioraft", *arguments],
            cwd=self.path,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )

    def command(self, arguments: list[str]) -> None:
        """Run an `aioraft` command. If it needs a leader, retry until there is one."""
        until = time.monotonic() + DEADLINE
        while True:
            done = self.try_command(arguments)
            if done.returncode == 0:
                return
            no_leader = arguments[0] == "status" and done.returncode in (1, 4)
            assert no_leader, (arguments, done)
            assert time.monotonic() < until, (arguments, done)

    def said(self, number: int) -> str:
        stdout = self.nodes[number].stdout
        assert stdout is not None
        assert select.select([stdout], [], [], DEADLINE)[0], f"node {number} says nothing"
        return stdout.readline()

    def add(self, number: int, amount: int | str) -> int:
        node = self.nodes[number]
        assert node.stdin is not None
        node.stdin.write(f"{amount}\n")
        node.stdin.flush()
        said = self.said(number)
        assert said.startswith("sum "), said
        return int(said.split()[1])


@pytest.fixture
def walk(tmp_path: pathlib.Path) -> Iterator[Walk]:
    walk = Walk(tmp_path)
    with walk.reserved:
        yield walk
        for node in walk.nodes.values():
            node.kill()
            node.communicate()


def chapters(title: str) -> list[list[str]]:
    """Return the commands below a heading, block by block."""
    _, _, section = f"\n{TEXT}".partition(f"\n{title}\n")
    section = re.split(r"^#{2,3} ", section, flags=re.MULTILINE)[0]
    blocks = re.findall(r"(?:^    .+\n)+", section, re.MULTILINE)
    return [[line.strip() for line in block.splitlines()] for block in blocks]


def for_node(number: int, chapter: list[str]) -> list[str]:
    """Rewrite the commands that the page shows for one node, so that they apply to node `number`."""
    lines = [re.sub(r"(\.py|node|promote) \d", rf"\1 {number}", line) for line in chapter]
    return [re.sub(r"add (\S+)\d --id \d", rf"add \g<1>{number} --id {number}", line) for line in lines]


@pytest.fixture
def three(walk: Walk) -> Walk:
    """Start the three nodes that the page begins with."""
    variables, start = chapters("# Running a cluster")
    walk.run_all(variables + start)
    return walk


@pytest.mark.slow
def test_a_node_is_replaced(three: Walk) -> None:
    (replace,) = chapters("### Membership changes")
    three.run_all(replace)
    assert [three.add(number, 1) for number in (1, 2, 4)] == [1, 2, 3]
    assert three.nodes[3].wait(DEADLINE) == 0
    assert "was removed" in (three.nodes[3].stdout or sys.stdin).read()


@pytest.mark.slow
def test_a_lost_quorum_is_recovered(three: Walk) -> None:
    assert three.add(3, 5) == 5
    (recover,) = chapters("## Quorum loss")
    three.run_all(recover)
    assert three.add(3, 1) == 6
    (replace,) = chapters("### Membership changes")
    three.run_all([line.replace("1=127.0.0.1:7401 2=127.0.0.1:7402", "3=127.0.0.1:7403") for line in replace[:-1]])
    assert three.add(4, 1) == 7


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_everything_is_lost_and_restored(three: Walk) -> None:
    (backup, *lose), restore, grow = chapters("### Restoring a cluster")
    assert three.add(1, 5) == 5
    three.run_all([backup])
    assert three.add(3, 6) == 11
    three.run_all(lose)
    three.run_all(restore)
    assert three.add(1, 0) == 5  # writes after the backup are lost
    three.run_all(grow)
    three.run_all(for_node(3, grow))
    assert [three.add(number, 1) for number in (1, 2, 3)] == [6, 7, 8]
    three.run_all(["kill -9 node 1"])
    assert three.add(2, 1) == 9


@pytest.mark.slow
def test_all_nodes_pass_over_a_command_that_stops_them(walk: Walk) -> None:
    start, way_out = chapters("## A command stops every node")
    walk.run_all(start)
    assert [walk.add(number, amount) for number, amount in ((1, 5), (2, 0), (3, 0))] == [5, 5, 5]
    print(10**15, file=walk.nodes[1].stdin, flush=True)
    assert walk.nodes[1].wait(DEADLINE) != 0
    stops = _core.inspect(str(walk.path / "data/1"))["replays"]
    for number in (1, 2, 3):
        walk.end(number, signal.SIGINT)
    # A node that stopped before it learned of the commit needs --force, as the page says.
    walk.run_all([line.replace("--skip 7", f"--skip {stops[0]['stop']['index']} --force") for line in way_out])
    walk.run_all(start)
    assert [walk.add(number, 1) for number in (1, 2, 3)] == [6, 7, 8]


@pytest.mark.slow
def test_a_cluster_recovers_from_a_command_that_hangs(walk: Walk) -> None:
    variables, _ = chapters("# Running a cluster")
    start, (status,), (dump,), (*kill, inspect), (skip,) = chapters("## A command hangs")
    walk.run_all(variables + start)
    assert [walk.add(number, amount) for number, amount in ((1, 5), (2, 0), (3, 0))] == [5, 5, 5]
    print(-1, file=walk.nodes[1].stdin, flush=True)

    until, entries = time.monotonic() + DEADLINE, []
    while len(entries) < 3:
        assert time.monotonic() < until
        shown = walk.try_command(status.split()[1:])
        entries = re.findall(r"is stalled in entry (\d+)", shown.stdout)
    (index,) = set(entries)
    assert (shown.returncode, "failures tolerated: 0" in shown.stdout) == (1, True)
    if shutil.which("py-spy"):
        dump = dump.replace("PID", str(walk.nodes[1].pid))
        stacks = subprocess.run(dump.split(), capture_output=True, text=True, check=False)
        assert "apply (endless.py" in stacks.stdout or "ermission" in stacks.stderr

    while f"stalled at entry {index} " not in walk.try_command(inspect.split()[1:]).stdout:
        assert time.monotonic() < until  # the stall record may not be on disk yet
    walk.run_all(kill)
    assert f"stalled at entry {index} " in walk.try_command(inspect.split()[1:]).stdout
    skip = skip.replace("--skip 7", f"--skip {index}")
    assert "--force" in walk.try_command(skip.removesuffix(" --force").split()[1:]).stderr
    walk.run_all([skip, *start, status])
    assert [walk.add(number, 1) for number in (1, 2, 3)] == [6, 7, 8]


def test_the_crontab_line_makes_a_backup(walk: Walk) -> None:
    (line,) = re.findall(r"^(?:\S+ ){5}(aioraft backup .*)$", TEXT, re.MULTILINE)
    _, (start, *_) = chapters("# Running a cluster")
    alone = start.removesuffix(" 2=127.0.0.1:7402 3=127.0.0.1:7403")
    assert alone != start
    walk.run_all([alone])
    line = line.replace("/var/backups", str(walk.path)).replace("127.0.0.1:7400", "127.0.0.1:7401")
    line = line.replace("--cluster shop", "--cluster demo").replace("\\%", "%")  # cron removes this backslash
    assert walk.add(1, 5) == 5
    for _ in range(2):
        script = f'aioraft() {{ "{sys.executable}" -m aioraft "$@"; }}; {walk.with_free_ports(line)}'
        done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, timeout=DEADLINE, check=False)
        assert (done.returncode, done.stderr) == (0, "")
    (file,) = walk.path.glob("shop-*")
    assert re.fullmatch(r"shop-[1-7]", file.name)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_rolling_upgrade_and_a_rollback(three: Walk) -> None:
    ((_variables, backup, *upgrade),) = chapters("## Changing a state machine")
    back = [line.replace("upgraded", "operated") for line in upgrade]
    assert back != upgrade
    three.run_all([backup])
    total = 0
    for chapter in (upgrade, back, upgrade):
        for restarted in (1, 2, 3):
            three.run_all(for_node(restarted, chapter))
            total += 1
            assert three.add(restarted, 1) == total, chapter
    assert [three.add(number, "*2") for number in (1, 2, 3)] == [2 * total, 4 * total, 8 * total]
