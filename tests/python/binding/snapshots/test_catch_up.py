"""A member that returns gets the entries that it has missed, if that is cheaper or keeps its history (rules P6, A5)."""

import dataclasses

import pytest

import aioraft
from aioraft._binding._memory import _process_usage
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.databases import Statements, fill, sql
from tests.support.machines import Kept
from tests.support.moments import RETAINING
from tests.support.waiting import until

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

TRAIL = aioraft.Config().snapshot_trail
MISSED = TRAIL + 2500


@pytest.mark.parametrize(
    ("kilobytes", "trail", "lacks_memory", "snapshots"),
    [(2000, TRAIL, False, 0), (1, TRAIL, False, 1), (2000, 100, False, 1), (2000, TRAIL, True, 1)],
)
@pytest.mark.asyncio
async def test_p6_missed_entries_are_weighed_against_the_database(
    tmp_path, monkeypatch, kilobytes, trail, lacks_memory, snapshots
):
    if lacks_memory:
        monkeypatch.setattr(_process_usage, "_ENTRY_INDEX_BYTES", 2**40)
    config = dataclasses.replace(TEST_CONFIG, snapshot_entries=1000, snapshot_trail=trail)
    async with Cluster(3, Statements, config=config, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(sql(fill(kilobytes)))
        await cluster.wait_agreement()
        await cluster.crash(3)
        leader = await cluster.leader()
        for _ in range(MISSED // 500):
            await leader.propose_many([sql("SELECT 1")] * 500)
        await until(lambda: leader.status().snapshot_index > TRAIL + 1000, "a snapshot that may compact the log")
        returned = await cluster.restart(3)
        await cluster.wait_agreement()
        assert returned.metrics().snapshots.installed == snapshots
        await until(lambda: all(node.status().first_index > 1000 for node in cluster.nodes), "the logs are compacted")


@pytest.mark.asyncio
async def test_a5_a_rolling_restart_keeps_the_history_of_every_node(tmp_path):
    async with Cluster(3, Kept, config=RETAINING, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"7")
        for id in 1, 2, 3:
            await cluster.wait_agreement()
            await cluster.crash(id)
            await (await cluster.leader()).propose_many([b"1"] * 50)
            for survivor in (node for node in cluster.nodes if node.id != id):
                await survivor.read_barrier()
                await survivor.snapshot()
            await cluster.restart(id)
        await cluster.wait_agreement()
        for node in cluster.nodes:
            assert (await anext(node.commits(after=0))).data == b"7"


@pytest.mark.asyncio
async def test_a5_a_group_that_was_created_in_this_run_keeps_its_history(tmp_path):
    async with Cluster(3, groups={"sums": Kept}, config=RETAINING, data_dir=tmp_path) as cluster:
        *survivors, absent = [await cluster.groups(id, "sums").open("a") for id in (1, 2, 3)]
        await absent.propose(b"7")
        await cluster.crash(3)
        for survivor in survivors:
            await survivor.propose_many([b"1"] * 50)
            await survivor.snapshot()
        await cluster.restart(3)
        returned = await cluster.groups(3, "sums").open("a")
        await returned.read_barrier()
        assert (await anext(returned.commits(after=0))).data == b"7"


@pytest.mark.asyncio
@pytest.mark.real_time
async def test_a5_a_damaged_retained_entry_causes_a_warning_and_a_snapshot(tmp_path, caplog):
    async with Cluster(3, Kept, config=RETAINING, data_dir=tmp_path) as cluster:
        await cluster.nodes[2].propose(b"1")
        await cluster.crash(3)
        for survivor in cluster.nodes[:2]:
            await survivor.propose(b"123456789")
            await survivor.snapshot()
        for path in tmp_path.rglob("*.raftlog"):
            with path.open("r+b") as file:
                if (offset := file.read().find(b"123456789")) >= 0:
                    file.seek(offset)
                    file.write(b"9")
        returned = await cluster.restart(3)
        await returned.read_barrier()
        assert returned.state_machine.total == 1 + 2 * 123456789
        await until(lambda: "retained log entries cannot be read" in caplog.text, "the warning")
