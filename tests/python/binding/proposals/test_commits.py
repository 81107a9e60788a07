"""aioraft.Commits: an iterator over committed entries. Cancelling a wait for the next entry loses no entry."""

from __future__ import annotations

import asyncio
import gc
import os
import pathlib
import sys

import pytest

import aioraft
from aioraft.testing import Cluster
from tests.support.machines import Adder, Kept
from tests.support.stub_driver import StubCore, log_over, settle

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def test_a_wait_cancelled_before_and_after_the_entry_arrives_loses_nothing() -> None:
    core = StubCore()
    commits = aioraft.Commits(log_over(core.as_core()), 0)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await anext(commits)
    core.apply(b"1")
    core.read_gate = asyncio.get_running_loop().create_future()
    waiting = asyncio.create_task(anext(commits))
    await settle()
    core.read_gate.set_result(None)
    waiting.cancel()  # the read that returns the entry is about to finish
    with pytest.raises(asyncio.CancelledError):
        await waiting
    core.read_gate = None
    assert (await anext(commits)).data == b"1"


def core_with_two_slow_reads(monkeypatch):
    """Return a core with one entry, and the futures of its reads, which the test ends. A third read raises."""
    core, loop = StubCore(), asyncio.get_running_loop()
    reads = [loop.create_future() for _ in range(2)]
    unused = iter(reads)
    monkeypatch.setattr(core, "read_applied", lambda *_: next(unused))
    core.apply(b"1")
    return core, reads


async def test_waits_that_are_cancelled_again_and_again_share_one_read_of_the_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    core, reads = core_with_two_slow_reads(monkeypatch)
    commits = aioraft.Commits(log_over(core.as_core()), 0)

    async def give_up_three_times() -> None:
        for _ in range(3):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(commits), 0.01)

    await give_up_three_times()
    reads[0].set_exception(aioraft.ReadTimeoutError("no caller waits for this one"))
    await give_up_three_times()
    reads[1].set_result((core.log[:], 1))
    assert (await anext(commits)).data == b"1"


async def test_a_reader_whose_waits_all_time_out_still_learns_of_a_compaction(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    core, reads = core_with_two_slow_reads(monkeypatch)
    commits = aioraft.Commits(log_over(core.as_core()), 0)
    for restart, read in enumerate(reads, 1):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(commits), 0.01)
        read.set_exception(aioraft.Compacted("the entries are gone", restart))
        await settle()
        with pytest.raises(aioraft.Compacted) as raised:
            await asyncio.wait_for(anext(commits), 0.01)
        assert raised.value.restart == restart
    assert caplog.messages == []  # with `asyncio.shield`, Python 3.14 would log each failure


async def test_entries_and_batches_share_the_cursor() -> None:
    core = StubCore()
    core.apply(b"1", b"2", b"3")
    commits = aioraft.Commits(log_over(core.as_core()), 0)
    assert (await anext(commits)).data == b"1"
    assert commits.position == 1
    assert [entry.data for entry in await anext(commits.batches())] == [b"2", b"3"]
    assert commits.position == 3
    core.apply(b"4")
    assert (await anext(commits)).data == b"4"
    resumed = aioraft.Commits(log_over(core.as_core()), 2)
    assert [entry.data for entry in await anext(resumed.batches())] == [b"3", b"4"]


async def test_only_one_task_at_a_time_may_iterate() -> None:
    commits = aioraft.Commits(log_over(StubCore().as_core()), 0)
    waiting = asyncio.create_task(anext(commits))
    await settle()
    with pytest.raises(aioraft.ReentrantCallError, match="create one per task"):
        await anext(commits)
    waiting.cancel()


async def test_iteration_ends_when_the_node_closes_and_raises_when_the_node_fails() -> None:
    core = StubCore()
    waiting = asyncio.create_task(_read_all(aioraft.Commits(log_over(core.as_core()), 0)))
    await settle()
    core.end(aioraft.NodeClosedError("closed", False))
    assert await waiting == []

    core = StubCore()
    waiting = asyncio.create_task(_read_all(aioraft.Commits(log_over(core.as_core()), 0)))
    await settle()
    core.end(aioraft.FatalError("the disk failed"))
    with pytest.raises(aioraft.FatalError, match="disk"):
        await waiting


async def _read_all(commits: aioraft.Commits) -> list[bytes]:
    return [entry.data async for entry in commits]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
@pytest.mark.real_time
async def test_a_stalled_commits_reader_does_not_buffer_entries_in_memory(tmp_path: pathlib.Path) -> None:
    config = aioraft.Config(entry_cache_bytes=64 * 1024, max_unapplied_bytes=64 * 1024)
    count, size = 20_000, 1000

    async def fill(node: aioraft.Node[None]) -> None:
        for _ in range(0, count, 500):
            await node.propose_many([bytes(size)] * 500)

    def resident_bytes() -> int:
        gc.collect()
        return int(pathlib.Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    async with Cluster(1, Forgetful, config=config, data_dir=tmp_path) as cluster:
        (node,) = cluster.nodes
        await fill(node)  # warm up, so that all buffers reach their full size
        readers = [node.commits() for _ in range(100)]
        await node.propose(b"first")
        for reader in readers:
            assert (await anext(reader)).data == b"first"
        before = resident_bytes()
        await fill(node)
        # Some growth is expected: the log's in-memory index takes a twentieth of the data's size. A queue for even one
        # reader would hold all the data.
        assert resident_bytes() - before < count * size / 4
        for reader in readers:
            assert (await anext(reader)).data == bytes(size)


class Forgetful(aioraft.StateMachine[None]):
    def apply(self, entry: aioraft.Entry) -> None: ...


async def test_commits_of_a_cluster() -> None:
    async with Cluster(3, Adder) as cluster:
        first, second, _ = cluster.nodes
        for number in (b"1", b"2"):
            await first.propose(number)
        late = first.commits()
        await second.propose(b"3")
        commits = first.commits(after=0)
        seen = [await anext(commits) for _ in range(3)]
        assert [entry.data for entry in seen] == [b"1", b"2", b"3"]
        assert [entry.index for entry in seen] == sorted({entry.index for entry in seen})
        assert (await anext(late)).data == b"3"
        again = second.commits(after=seen[0].index)
        assert [await anext(again) for _ in range(2)] == seen[1:]
        assert seen[0].timestamp <= seen[1].timestamp <= seen[2].timestamp
        for bad in (-1, 1.5, "0", True):
            with pytest.raises(aioraft.ConfigError, match="after="):
                first.commits(after=bad)


async def test_a_position_of_another_cluster_is_refused_although_this_one_passes_it_before_the_first_read() -> None:
    async with Cluster(3, Adder) as cluster:
        node = await cluster.leader()
        commits = node.commits(after=await node.read_barrier() + 100)
        await node.propose(b"1")
        await node.propose_many([b"1"] * 120)
        for _ in range(2):
            with pytest.raises(aioraft.Compacted, match="another cluster") as raised:
                await anext(commits)
        assert raised.value.restart == 0


@pytest.mark.slow
async def test_a_position_that_a_restarted_node_has_yet_to_replay_needs_no_leader(tmp_path: pathlib.Path) -> None:
    class Unchecked(Adder):
        def durable_applied(self) -> None:
            """A node does not check the replay of a durable state, so its start does not wait for that."""

    config = aioraft.Config(max_unapplied_bytes=1 << 16)
    async with Cluster(3, Unchecked, data_dir=tmp_path, config=config) as cluster:
        await cluster.nodes[0].propose_many([b"1"] * 20_000)
        position = cluster.nodes[0].status().applied - 100
        await cluster.wait_agreement()
        for node in cluster.nodes:
            await node.aclose()
        await cluster.restart(1)
        assert cluster.nodes[0]._core.applied < position
        assert (await anext(cluster.nodes[0].commits(after=position))).index > position


async def test_a_position_ahead_of_a_node_that_is_cut_off_waits_without_a_deadline() -> None:
    async with Cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        follower = cluster.nodes[leader.id % 3]
        await follower.propose(b"1")
        cluster.isolate(follower.id)
        await leader.propose(b"2")
        ahead = follower.commits(after=await leader.read_barrier())
        await leader.propose(b"3")

        assert (await anext(follower.commits(after=0))).data == b"1"  # a position that it has needs no leader
        with pytest.raises(TimeoutError) as raised:
            await asyncio.wait_for(anext(ahead), follower.config.read_timeout + 1)
        assert not isinstance(raised.value, aioraft.RaftError)
        cluster.heal()
        assert (await anext(ahead)).data == b"3"


class Indexed(Kept):
    index = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.index = entry.index
        return super().apply(entry)

    def query(self, question: bytes) -> tuple[int, int]:
        return self.total, self.index


@pytest.mark.real_time
@pytest.mark.parametrize("way", ["node", "from_env", "client"])
@pytest.mark.parametrize("later_entries", [0, 20])
async def test_a_reader_that_does_what_compacted_says_counts_each_command_once(
    way: str, later_entries: int, tmp_path: pathlib.Path
) -> None:
    """With entries after the last command, the log begins behind the index of the state."""
    settings = {"data_dir": tmp_path, "config": aioraft.Config(snapshot_trail=10)}
    if way == "from_env":
        node = aioraft.Node.from_env(state_machine=Indexed, **settings)
    else:
        node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, state_machine=Indexed(), **settings)
    async with node, aioraft.connect(node.address) as client:
        home = client if way == "client" else node
        await home.propose_many([b"1"] * 100)
        for _ in range(later_entries):
            async with home.lock("till"):
                pass
        await node.snapshot()
        with pytest.raises(aioraft.Compacted, match=r"max\(that index, error.restart\)") as raised:
            await anext(home.commits(after=0))
        total, index = await home.query(b"")
        assert (raised.value.restart > index) is (later_entries > 0)
        commits = home.commits(after=max(index, raised.value.restart))
        await home.propose(b"5")
        assert total + int((await anext(commits)).data) == 105
