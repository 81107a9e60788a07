"""Writes leave the event loop responsive, and the WAL stays bounded (rule C10)."""

import asyncio
import collections
import contextlib
import itertools
import sqlite3
import statistics
import time
from unittest import mock

import pytest

import aioraft
from aioraft._binding._embedded_database import UNFINISHED
from aioraft.testing import Cluster
from tests.support.databases import Statements, configured, fill, run, sql, with_versions
from tests.support.waiting import until
from tests.support.warehouses import Deployment

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]

COUNT = b"SELECT count(*) FROM shelf"
Frequent = configured("PRAGMA wal_autocheckpoint = 50")


@contextlib.contextmanager
def hanging_checkpoints(node):
    """Those of `node` end with this block."""

    def end_later(*arguments):
        ended.add_done_callback(lambda _: end(*arguments))

    applier = node._log.route.applier
    end = applier._end_checkpoint
    ended = asyncio.get_running_loop().create_future()
    with mock.patch.object(applier, "_end_checkpoint", end_later):
        try:
            yield
        finally:
            ended.set_result(None)


@pytest.mark.virtual(always=True)
@pytest.mark.parametrize(("command_s", "per_turn"), [(0.002, 4), (0.05, 1)])
async def test_a_burst_is_applied_in_short_turns(command_s, per_turn):
    class Slow(Statements):
        def apply(self, entry):
            applied_in[turn] += 1
            time.sleep(command_s)
            asyncio.get_running_loop().call_soon(end_turn)
            return int(entry.data)

    def end_turn():
        nonlocal turn
        turn += 1

    turn, applied_in = 0, collections.Counter()
    async with Cluster(1, Slow) as cluster:
        assert await cluster.nodes[0].propose_many([b"%d" % it for it in range(60)]) == list(range(60))
    assert statistics.median(applied_in.values()) == per_turn


@pytest.mark.virtual(always=True)
async def test_entries_and_snapshots_wait_for_a_checkpoint_and_reads_do_not():
    """In real time, a renewal of the client's session may follow the write, and a read would have to wait for it."""
    async with Cluster(1, Frequent) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        with hanging_checkpoints(node):
            await node.propose(sql(fill(300)))
            assert await node.query(COUNT) == [(300,)]
            assert await anext(client.watch(COUNT)) == [[300]]
            waiting = [asyncio.ensure_future(it) for it in (node.snapshot(), node.propose(sql(fill(1))))]
            assert not (await asyncio.wait(waiting, timeout=0.2))[0]
            assert await client.query(COUNT, stale=True) == [[300]]
            with pytest.raises(aioraft.ReadTimeoutError):
                await node.query(COUNT, timeout=0.2)
        await asyncio.gather(*waiting)


async def test_a_node_that_closes_during_a_checkpoint_still_answers_its_proposals():
    async with Cluster(1, Frequent) as cluster:
        [node] = cluster.nodes
        with hanging_checkpoints(node):
            await node.propose(sql(fill(300)))
            waiting = [asyncio.ensure_future(it) for it in (node.propose(sql("SELECT 1")), node.aclose())]
            assert not (await asyncio.wait(waiting, timeout=0.2))[0]
        assert await asyncio.gather(*waiting) == [[(1,)], None]


async def test_transfers_and_membership_changes_end_during_a_checkpoint():
    """A graceful shutdown waits for these. A write that lacks file descriptors waits as for a checkpoint."""
    async with Cluster(3, Frequent) as cluster:
        leader = await cluster.leader()
        with hanging_checkpoints(leader):
            await leader.propose(sql(fill(300)))
            async with asyncio.timeout(8):
                assert await leader.transfer_leader() != leader.id
                with pytest.raises(aioraft.TransferError):
                    await leader.transfer_leader(99)
                await leader.demote(leader.id)
                with pytest.raises(aioraft.RaftError, match="99"):
                    await leader.demote(99)


async def test_a_hanging_checkpoint_is_a_stall_and_its_node_sees_that_it_no_longer_leads():
    async with Cluster(3, Frequent) as cluster:
        leader = await cluster.leader()
        with hanging_checkpoints(leader):
            await leader.propose(sql(fill(300)))
            async with asyncio.timeout(30):
                async for change in leader.leadership():
                    if change.leader != leader.id:
                        break
            assert "checkpoint" in leader.status().stall
        await until(lambda: leader.status().stall is None, "the end of the stall")


async def test_a_client_takes_a_deferred_query_away_from_a_stalled_node():
    always_slow = mock.patch("aioraft.sqlite._store.Store.query_until", return_value=UNFINISHED)
    async with Cluster(3, configured("PRAGMA wal_autocheckpoint = 50", query_threads=1)) as cluster:
        host = await cluster.leader()
        async with cluster.connect(host.address) as client:
            await host.propose(sql())
            await asyncio.sleep(2)  # the entries of its comparison would reveal the hang earlier
            with always_slow, hanging_checkpoints(host):
                await host.propose(sql(fill(300)))
                assert await client.query(COUNT, timeout=60) == [[300]]
                assert host.status().stall


async def test_each_large_migration_is_followed_by_a_checkpoint(tmp_path):
    newer = type("Newer", (Frequent,), {"schema": with_versions(*[fill(300)] * 4).schema})
    async with Deployment(3, Frequent, tmp_path) as cluster:
        await cluster.nodes[0].propose(sql())
        await cluster.deploy(newer)
        await cluster.nodes[0].upgrade_to(5)
        for node in cluster.nodes:
            assert await node.query(COUNT) == [(1200,)]
            assert (tmp_path / f"node-{node.id}/state-machine/state.sqlite3-wal").stat().st_size < 500_000


async def test_a_checkpoint_that_cannot_begin_is_no_failure_of_its_migration(tmp_path):
    async with Deployment(1, Statements, tmp_path) as cluster:
        await cluster.nodes[0].propose(sql())
        await cluster.deploy(with_versions(fill(5000)))
        no_thread = mock.patch("aioraft._binding._replica._writer_thread.WriterThread.start", side_effect=RuntimeError)
        with no_thread, pytest.raises(aioraft.FatalError, match="checkpoint could not begin"):
            await cluster.nodes[0].upgrade_to(2)
        assert await (await cluster.restart(1)).query(COUNT, needs=2) == [(5000,)]


async def test_an_error_after_a_commit_does_not_offer_to_skip_the_entry(tmp_path):
    async with Deployment(1, Statements, tmp_path) as cluster:
        failing = mock.patch("aioraft.sqlite._wal.Wal.needs_checkpoint", side_effect=OSError)
        with failing, pytest.raises(aioraft.FatalError, match="is applied") as raised:
            await cluster.nodes[0].propose(sql(fill(1)))
        assert "skip" not in str(raised.value)
        assert await (await cluster.restart(1)).query(COUNT) == [(1,)]


@pytest.mark.virtual(always=True)
async def test_writes_continue_while_the_wal_is_synced_for_a_checkpoint_but_not_for_ever(tmp_path):
    sizes = []
    with mock.patch("aioraft.sqlite._wal.Wal._sync_early") as endless_sync:
        async with Cluster(1, Frequent, data_dir=tmp_path) as cluster:
            node = await cluster.leader()
            [wal] = tmp_path.rglob("state.sqlite3-wal")
            for _ in range(60):
                await node.propose(sql(fill(1)))
                sizes.append(wal.stat().st_size / (50 * 4096))
    assert endless_sync.called
    assert 1.15 < max(sizes) < 1.4


async def test_a_failed_sync_before_a_checkpoint_stops_the_node():
    async with Cluster(1, Frequent) as cluster:
        node = await cluster.leader()

        async def write():
            for _ in range(200):
                await node.propose(sql(fill(1)))

        with mock.patch("aioraft.sqlite._wal.sync_file", side_effect=OSError("lost")), pytest.raises(aioraft.RaftError):
            await write()
        with pytest.raises(aioraft.FatalError, match="sync has failed"):
            await node.wait_stopped()


async def test_a_failed_sync_is_not_repeated(opened):
    machine = opened()
    with mock.patch("aioraft.sqlite._wal.sync_file", side_effect=OSError("lost")), pytest.raises(OSError, match="lost"):
        machine.make_durable()()
    for later in machine.make_durable(), lambda: run(machine):
        with pytest.raises(OSError, match=r"earlier checkpoint or sync has failed: lost"):
            later()


async def test_a_reader_of_another_program_is_logged_and_the_wal_shrinks_after_it(opened, tmp_path, caplog):
    with mock.patch.multiple("aioraft.sqlite._wal", PATIENT_BYTES=1 << 19, BYTES_MAX=1 << 20, _INTERRUPTED_WAIT_MS=1):
        machine, sizes = opened(Frequent, tmp_path), []
        with contextlib.closing(sqlite3.connect(tmp_path / "state.sqlite3")) as other:
            for statement in itertools.chain(["BEGIN"], [COUNT.decode()] * 5, ["COMMIT"]):
                other.execute(statement).fetchall()
                run(machine, fill(300))
                sizes.append((tmp_path / "state.sqlite3-wal").stat().st_size)
    assert sizes[-2] > 1 << 20
    assert sizes[0] == sizes[-1] == 50 * 4096
    assert caplog.text.count("grows until a long read transaction ends") == 1
    assert "another program has written" not in caplog.text
