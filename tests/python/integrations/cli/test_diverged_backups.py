"""Rule H7: `aioraft backup` and `aioraft export` save the state of the majority that agrees."""

import asyncio
import json

import pytest

import aioraft
from aioraft import _cli
from aioraft.objects import Dict, Objects
from aioraft.testing import Cluster
from tests.support.deployments import builds
from tests.support.machines import Kept
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]


def till(factor):
    class Till(Kept):
        def apply(self, entry):
            self.total += int(entry.data) * factor

        def state_digest(self):
            return self.total

    return Till


@pytest.fixture
def run(capsys):
    async def run_at(node, *arguments):
        capsys.readouterr()
        typed = [*arguments, "--node", node.address, "--cluster", "aioraft.testing"]
        assert await asyncio.to_thread(_cli.main, typed) == 0
        return capsys.readouterr()

    return run_at


async def compare(logs, nodes, *words):
    logs[0]._copy("a test").copies.request()
    for node, word in zip(nodes, words, strict=True):
        await until(lambda node=node, word=word: word in (node.status().difference or ""), word)


def total_in(file):
    list(aioraft.replay_backup(file, machine := Kept()))
    return machine.total


async def test_a_backup_has_the_majoritys_state_unless_it_is_stale(run, tmp_path):
    file = tmp_path / "nightly.backup"
    async with Cluster(3, builds(till(100), till(1)), check_replicas=False) as cluster:
        await cluster.nodes[0].propose(b"5")
        await compare(cluster.nodes, cluster.nodes, "which agree", "from a majority", "from a majority")
        for node in cluster.nodes:
            assert not (await run(node, "backup", str(file))).err
            assert total_in(file) == 5
        assert "no majority" in (await run(cluster.nodes[0], "backup", str(file), "--stale")).err
    assert [total_in(it) for it in sorted(tmp_path.iterdir())] == [500, 5]


async def test_without_a_majority_a_backup_says_so_and_keeps_the_old_file(run, tmp_path):
    file = tmp_path / "nightly.backup"
    async with Cluster(3, builds(till(1), till(2), till(3)), check_replicas=False) as cluster:
        await run(cluster.nodes[0], "backup", str(file))
        await cluster.nodes[0].propose(b"5")
        await compare(cluster.nodes, cluster.nodes, *["no majority"] * 3)
        said = (await run(cluster.nodes[1], "backup", str(file))).err
    assert "no majority" in said
    assert "nightly.backup.kept-1" in said
    assert [total_in(it) for it in sorted(tmp_path.iterdir())] == [10, 0]


async def test_an_export_takes_each_log_from_its_own_majority(run):
    async with Cluster(3, lambda: Objects({"it": Dict[int]()}), check_replicas=False) as cluster:
        groups = [await node.groups("shops", Dict[int]).open("ann") for node in cluster.nodes]
        await cluster.nodes[0].objects["it"].put("a", 1)
        await groups[0].state.put("b", 2)
        await asyncio.gather(*(calls.read_barrier() for calls in (*cluster.nodes, *groups)))
        lose_rows(cluster.nodes[0].objects["it"])
        lose_rows(groups[1].state)
        await compare(cluster.nodes, cluster.nodes[:1], "which agree")
        await compare(groups, cluster.nodes[1:2], "'shops/ann', this node")
        printed = await run(cluster.nodes[0], "export")
    assert [json.loads(line).get("value") for line in printed.out.splitlines() if '"value"' in line] == [1, 2]
    assert not printed.err


def lose_rows(target):
    """Empty one replica of a `Dict`, as a defect would."""
    target._items._rows = type(target._items._rows)()
