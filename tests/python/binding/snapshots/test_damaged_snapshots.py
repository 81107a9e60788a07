"""A running node replaces a damaged snapshot file with a new one from its state (rule D11).

These tests run in real time, because they need the real files.
"""

import dataclasses
import os

import pytest

from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.command_line import Run
from tests.support.databases import Statements, fill, sql
from tests.support.machines import Kept
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

CONFIG = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)

END_BYTES = 34
"""The length of a file's end, which a node checks whenever it opens the file."""


def flip_a_bit(path):
    with path.open("r+b") as file:
        file.seek(-END_BYTES - 1, os.SEEK_END)
        [byte] = file.read(1)
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 4]))


def truncate(path):
    os.truncate(path, path.stat().st_size // 2)


def damage_all(folder, damage):
    files = list(folder.rglob("*.snapshot"))
    assert files
    for path in files:
        damage(path)


@pytest.mark.parametrize("damage", [flip_a_bit, truncate, os.remove])
async def test_d11_a_follower_catches_up_although_all_snapshots_are_damaged(tmp_path, caplog, damage):
    async with Cluster(3, Kept, groups={"sums": Kept}, config=CONFIG, data_dir=tmp_path) as cluster:
        groups = [await cluster.groups(id, "sums").open("a") for id in (1, 2, 3)]
        await cluster.crash(3)
        survivors = [*cluster.nodes[:2], *groups[:2]]
        for replica in survivors:
            await replica.propose(b"7")
        for replica in survivors:
            await replica.read_barrier()
            await replica.snapshot()
        damage_all(tmp_path, damage)

        node = await cluster.restart(3)
        for replica in node, await cluster.groups(3, "sums").open("a"):
            await replica.read_barrier(timeout=30)
            assert replica.state_machine.total == 14
        await until(lambda: "replaces it with a new snapshot" in caplog.text, "the warning")


@pytest.mark.parametrize("damage", [flip_a_bit, truncate])
async def test_d11_a_graceful_stop_replaces_damaged_snapshots(tmp_path, damage):
    async with Cluster(1, Kept, groups={"sums": Kept}, config=CONFIG, data_dir=tmp_path) as cluster:
        for replica in cluster.nodes[0], await cluster.groups(1, "sums").open("a"):
            await replica.propose(b"7")
            await replica.snapshot()
        damage_all(tmp_path, damage)

        node = await cluster.restart(1)
        for replica in node, await cluster.groups(1, "sums").open("a"):
            await replica.read_barrier()
            assert replica.state_machine.total == 7


async def test_d11_a_graceful_stop_replaces_the_metadata_snapshot_of_a_database(tmp_path):
    async with Cluster(1, Statements, config=CONFIG, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(sql(fill(5)))
        await cluster.nodes[0].snapshot()
        damage_all(tmp_path, flip_a_bit)

        node = await cluster.restart(1)
        assert await node.propose(sql("SELECT count(*) FROM shelf")) == [(5,)]


async def test_d11_a_deleted_snapshot_is_written_again_without_a_call(tmp_path):
    async with Cluster(1, Kept, config=CONFIG, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"7")
        await cluster.nodes[0].snapshot()
        damage_all(tmp_path, os.remove)
        await until(lambda: any(tmp_path.rglob("*.snapshot")), "the new file")
        # This returns once the log names that file.
        await cluster.nodes[0].snapshot()

        await cluster.crash(1)
        assert await (await cluster.restart(1)).propose(b"1") == 8


async def test_d11_the_snapshot_command_replaces_a_damaged_file(tmp_path, capsys):
    async with Cluster(1, Kept, config=CONFIG, data_dir=tmp_path) as cluster:
        [node] = cluster.nodes
        await node.propose(b"7")
        index = await node.snapshot()
        damage_all(tmp_path, flip_a_bit)
        await Run(node.address, capsys).said("snapshot")
        assert node.status().snapshot_index == index

        await cluster.crash(1)
        assert await (await cluster.restart(1)).propose(b"1") == 8


@pytest.mark.parametrize(("machine", "command"), [(Kept, b"7"), (Statements, sql(fill(5)))], ids=["memory", "database"])
async def test_d11_a_backup_does_not_depend_on_an_earlier_file(tmp_path, capsys, machine, command):
    async with Cluster(1, machine, config=CONFIG, data_dir=tmp_path / "data") as cluster:
        [node] = cluster.nodes
        await node.propose(command)
        tool = Run(node.address, capsys)
        await tool.said("backup", str(tmp_path / "first"))
        damage_all(tmp_path / "data", flip_a_bit)
        await tool.said("backup", str(tmp_path / "second"))
