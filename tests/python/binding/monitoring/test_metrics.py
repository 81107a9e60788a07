"""Node.metrics and Client.metrics: each metric changes when the event that it counts occurs."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
import socket
import time
from typing import Any

import pytest

import aioraft
from aioraft import Histogram
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.driver_help import DEADLINE
from tests.support.leaders import STEADY
from tests.support.machines import Adder, Kept
from tests.support.waiting import until

APPLY_S = 0.02


class Slow(Adder):
    def apply(self, entry: aioraft.Entry) -> int:
        time.sleep(APPLY_S)
        return super().apply(entry)


def config(**settings: Any) -> aioraft.Config:
    return aioraft.Config(
        election_timeout=TEST_CONFIG.election_timeout, heartbeat_interval=TEST_CONFIG.heartbeat_interval, **settings
    )


def test_a_histogram_gives_quantiles_and_the_difference_to_an_earlier_reading() -> None:
    before = Histogram(bounds_s=(0.001, 0.01, 0.1), counts=(1, 0, 0, 0), sum_s=0.001)
    now = Histogram(bounds_s=(0.001, 0.01, 0.1), counts=(1, 50, 49, 1), sum_s=3.0)
    added = now.since(before)
    assert (added.counts, added.count, round(added.sum_s, 6)) == ((0, 50, 49, 1), 100, 2.999)
    assert added.quantile(0.25) == pytest.approx(0.0055)
    assert added.quantile(0.5) == pytest.approx(0.01)
    assert added.quantile(1) == 0.1  # values above the last bound are reported as that bound
    assert Histogram().quantile(0.5) is None
    assert now.since(Histogram()) == now  # an empty histogram is the baseline of the first reading


@pytest.mark.asyncio
async def test_proposals_are_counted_by_outcome() -> None:
    async with Cluster(1, Slow, config=config(max_entry_bytes=2000, max_pending_proposals=2)) as cluster:
        (node,) = cluster.nodes
        await node.ready()
        assert await node.propose_many([b"1", b"2"]) == [1, 3]
        with pytest.raises(aioraft.ApplyError):
            await node.propose(b"fail")
        with pytest.raises(aioraft.ProposalTooLargeError):
            await node.propose(b"1" * 2001)
        with pytest.raises(aioraft.ProposalTimeoutError):
            await node.propose(b"1", timeout=0)
        metrics = node.metrics()
        proposals = metrics.proposals
        assert (proposals.applied, proposals.failed, proposals.refused, proposals.unknown) == (2, 1, 2, 0)
        assert proposals.latency.count == 3
        assert 3 * APPLY_S <= proposals.latency.sum_s < DEADLINE
        assert (proposals.latency.quantile(1) or 0) >= APPLY_S
        assert metrics.limits["max_entry_bytes"] == 1
        assert metrics.drain.sum_s >= 3 * APPLY_S
        calls = [asyncio.create_task(node.propose(b"1")) for _ in range(4)]
        await asyncio.sleep(0)  # all four calls have begun, and none has its result
        proposals = node.metrics().proposals
        assert (proposals.pending, proposals.pending_bytes, proposals.waiting) == (2, 2, 2)
        await asyncio.gather(*calls)
        metrics = node.metrics()
        assert (metrics.proposals.pending, metrics.proposals.waiting, metrics.proposals.applied) == (0, 0, 6)
        assert metrics.limits["max_pending_proposals"] == 2


@pytest.mark.asyncio
async def test_reads_and_proposals_that_time_out_are_counted() -> None:
    # `STEADY` has a long election timeout, so the isolated leader does not step down. It appends the proposal, whose
    # outcome is then unknown.
    async with Cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        await leader.read_barrier()
        before = leader.metrics()
        assert before.reads.answered == before.reads.latency.count >= 1
        cluster.isolate(leader.id)
        with pytest.raises(aioraft.ReadTimeoutError):
            await leader.read_barrier(timeout=0.05)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await leader.propose(b"1", timeout=0.05)
        now = leader.metrics()
        assert now.reads.failed == before.reads.failed + 1
        assert now.proposals.unknown == before.proposals.unknown + 1
        assert now.reads.latency == before.reads.latency


@pytest.mark.asyncio
async def test_fsyncs_and_unapplied_entries_are_counted(tmp_path: pathlib.Path) -> None:
    async with Cluster(1, Slow, data_dir=tmp_path) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"1")
        fsync = node.metrics().fsync
        assert 0 < fsync.count <= node.status().fsyncs
        assert 0 < fsync.sum_s < DEADLINE
        await node.propose(b"1")
        assert node.metrics().fsync.since(fsync).count > 0
        many = asyncio.create_task(node.propose_many([b"1"] * 20))
        await until(lambda: node.metrics().queues.unapplied_entries > 1, "entries to wait for apply")
        assert node.metrics().queues.unapplied_bytes > 0
        await many
        await node.ready()
        await until(
            lambda: (node.metrics().queues.unapplied_entries, node.metrics().queues.unapplied_bytes) == (0, 0),
            "everything to be applied",
        )


@pytest.mark.asyncio
async def test_elections_leaders_and_peers() -> None:
    async with Cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"1")
        await cluster.wait_agreement()
        peers = leader.metrics().peers
        assert [peer.id for peer in peers] == sorted({1, 2, 3} - {leader.id})
        await until(lambda: all(peer.lag_entries == 0 for peer in leader.metrics().peers), "the peers to have it all")
        for peer in leader.metrics().peers:
            assert peer.connected
            assert peer.connections == 1
            assert min(peer.sent_bytes, peer.received_bytes) > 100
        await leader.propose(b"1" * 4000)
        # The commit needs only a majority, so one peer may get the entry later.
        await until(
            lambda: all(
                peer.sent_bytes > before.sent_bytes + 4000
                for peer, before in zip(leader.metrics().peers, peers, strict=True)
            ),
            "both peers to be sent it",
        )
        assert leader.metrics().elections >= 1
        assert leader.metrics().leader_changes >= 1
        others = [node for node in cluster.nodes if node is not leader]
        changes = {node.id: node.metrics().leader_changes for node in others}
        assert others[0].metrics().peers[0].lag_entries is None  # only a leader knows
        await leader.aclose()
        follower = await cluster.leader()
        await until(lambda: follower.metrics().elections >= 1, "the new leader's election to be counted")
        for node in others:
            await until(lambda node=node: node.metrics().leader_changes > changes[node.id], "the change to be counted")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_snapshots_taken_sent_and_installed(tmp_path: pathlib.Path) -> None:
    settings = dataclasses.replace(STEADY, snapshot_trail=0, snapshot_entries=None, snapshot_rate=4096)
    async with Cluster(3, Large, data_dir=tmp_path, config=settings) as cluster:
        leader = await cluster.leader()
        behind = next(node for node in cluster.nodes if node is not leader)
        await leader.propose(b"1")
        cluster.isolate(behind.id)
        await leader.propose_many([b"1"] * 50)
        await leader.snapshot()
        assert leader.metrics().snapshots.taken == 1
        cluster.heal()

        def sending() -> aioraft.SnapshotProgress | None:
            return next(peer.sending for peer in leader.metrics().peers if peer.id == behind.id)

        def receiving() -> aioraft.SnapshotProgress | None:
            return next(peer.receiving for peer in behind.metrics().peers if peer.id == leader.id)

        await until(lambda: (sending() or NOTHING).done_bytes > 0, "a part of the snapshot to be there")
        await until(lambda: receiving() is not None or behind.metrics().snapshots.installed > 0, "it to be received")
        progress = sending()
        if progress is not None:
            assert progress.index >= 50
            assert LARGE <= progress.total_bytes < 2 * LARGE
            assert progress.done_bytes <= progress.total_bytes
        await until(lambda: behind.metrics().snapshots.installed == 1, "the snapshot to be installed")
        await until(lambda: leader.metrics().snapshots.sent == 1, "the leader to hear so")
        await until(lambda: (sending(), receiving()) == (None, None), "nothing to be on its way")


LARGE = 8_000
NOTHING = aioraft.SnapshotProgress(index=0, done_bytes=0, total_bytes=0)


class Large(Kept):
    def snapshot(self) -> bytes:
        return super().snapshot().rjust(LARGE, b"0")


@pytest.mark.asyncio
async def test_a_snapshot_that_fails_is_counted() -> None:
    class Broken(Kept):
        def snapshot(self) -> bytes:
            raise LookupError("nothing to see")

    async with Cluster(1, Broken) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(aioraft.SnapshotError):
            await node.snapshot()
        await until(lambda: node.metrics().snapshots.failed == 1, "the failure to be counted")


@pytest.mark.asyncio
async def test_locks_and_who_holds_them() -> None:
    async with Cluster(3, Adder) as cluster:
        one, other, third = cluster.nodes
        assert await one.locks() == []
        async with one.lock("invoices") as grant, one.election("seller"):
            waiting = asyncio.create_task(enter(other.lock("invoices")))
            await until(lambda: other.metrics().locks.waiting == 1, "the other node to stand in line")
            assert one.metrics().locks == aioraft.LockMetrics(held=2, waiting=0, lost=0)
            await third.read_barrier()
            held = await third.locks()
            assert [(lock.kind, lock.name, lock.holder, lock.waiting) for lock in held] == [
                ("election", "seller", one.id, 0),
                ("lock", "invoices", one.id, 1),
            ]
            assert held[1].token == grant.token
            assert 0 <= (held[1].held_s or 0) < DEADLINE
            assert [lock.name for lock in await third.locks(limit=1)] == ["seller"]
        await waiting
        assert one.metrics().locks == aioraft.LockMetrics()
        with pytest.raises(aioraft.ConfigError, match="limit = 0"):
            await one.locks(limit=0)


async def enter(lock: aioraft.coordination.Lock) -> None:
    async with lock:
        pass


@pytest.mark.asyncio
async def test_a_lost_lock_is_counted_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    async with Cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(
            aioraft.LockLostError, match=r"finished: the event loop did not run for .*asyncio.to_thread"
        ):
            async with node.lock("invoices", ttl=0.2):
                time.sleep(0.3)  # the loop is blocked for longer than the lease lasts
        assert node.metrics().locks.lost == 1
        (record,) = [record for record in caplog.records if record.name == "aioraft.locks"]
        said = (
            "the lock 'invoices' is lost, and the code that it protects is cancelled: the event loop did not run for "
        )
        assert record.getMessage().startswith(said)
        assert vars(record)["aioraft"] == {"node": 1, "lock": "the lock 'invoices'"}


@pytest.mark.asyncio
async def test_a_node_counts_its_clients_and_a_client_has_its_own_metrics() -> None:
    async with Cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with cluster.connect() as client, cluster.connect():
            await client.propose(b"1")
            await client.read_barrier()
            await until(
                lambda: (node.metrics().clients.connected, node.metrics().clients.sessions) == (2, 2),
                "two clients to be counted",
            )
            async with node.lock("invoices"):
                waiting = asyncio.create_task(enter(client.lock("invoices")))
                await until(lambda: client.metrics().locks.waiting == 1, "the client to wait")
                await until(lambda: node.metrics().clients.calls >= 1, "its node to know of that")
            await waiting
            own = client.metrics()
            assert (own.proposals.applied, own.reads.answered, own.leader_changes, own.peers) == (1, 1, 1, ())
            assert own.proposals.latency.count == 1
            assert own.drain.count > 0
            assert (own.fsync.count, own.clients) == (0, aioraft.ClientMetrics())
        await until(lambda: node.metrics().clients == aioraft.ClientMetrics(), "the clients to be gone")
        with pytest.raises(aioraft.NodeClosedError):
            await client.propose(b"1")
        assert client.metrics().proposals.applied == 1


@pytest.mark.asyncio
async def test_handshake_timeouts_and_refused_clients_are_counted() -> None:
    settings = config(handshake_timeout=0.1, max_clients=2, max_clients_per_address=1)
    async with Cluster(1, Adder, config=settings) as cluster:
        (node,) = cluster.nodes
        await node.ready()
        assert set(node.metrics().limits.values()) == {0}
        host, port = node.address.rsplit(":", 1)
        with socket.create_connection((host, int(port))):
            await until(lambda: node.metrics().limits["handshake_timeout"] == 1, "the silent stranger to be dropped")
        async with cluster.connect():
            connecting = asyncio.create_task(cluster.connect().start())
            await until(lambda: node.metrics().limits["max_clients_per_address"] >= 1, "the second one to be refused")
            assert not connecting.done()
            connecting.cancel()
            await asyncio.wait([connecting])


@pytest.mark.slow
@pytest.mark.asyncio
async def test_any_thread_can_read_metrics_even_after_the_node_has_closed() -> None:
    async with Cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"1")
        thread = await asyncio.to_thread(lambda: (node.status(), node.metrics()))
        assert thread[0].role == "leader"
        assert thread[1].proposals.applied == 1
        proposing = asyncio.create_task(node.propose_many([b"1"] * 5000))
        looks = await asyncio.to_thread(lambda: [node.metrics().proposals.applied for _ in range(1000)])
        assert looks == sorted(looks)
        await proposing
    assert node.status().role == "closed"
    assert (await asyncio.to_thread(node.metrics)).proposals.applied == 5001
    unstarted = aioraft.Node(id=1, members={1: "127.0.0.1:7400"}, data_dir=None, state_machine=Adder())
    with pytest.raises(aioraft.NodeClosedError):
        unstarted.metrics()
