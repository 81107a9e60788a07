"""Lost locks: the body of `async with` is cancelled, as by `asyncio.timeout`, before another holder gets the lock.

A claim is a request for a lock. It expires by replicated time, the clock that the timestamps of log entries form.

Tests rule L1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import time
from collections.abc import AsyncIterator, Callable

import pytest

import aioraft
from aioraft._binding._runtime import runtime
from aioraft.coordination import DistributedLock
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import Place, beside, for_ever
from tests.support.driver_help import DEADLINE, outcome
from tests.support.machines import Adder
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

TTL_S = 0.5


async def test_an_isolated_holder_is_cancelled_before_the_lock_is_granted_again(raft_cluster: RaftCluster) -> None:
    async def hold_again_and_again(node: aioraft.Node[int]) -> None:
        while True:
            with contextlib.suppress(aioraft.LockLostError):
                async with node.lock("one", ttl=TTL_S) as grant:
                    holder[grant.token] = node.id
                    with place.taken(grant):
                        await for_ever()

    place = Place()
    holder: dict[int, int] = {}
    async with raft_cluster(3, Adder) as cluster, beside(*map(hold_again_and_again, cluster.nodes)):
        for _ in range(5):
            grant = await asyncio.wait_for(place.arrivals.get(), DEADLINE)
            assert not grant.lost
            cluster.heal()
            cluster.isolate(holder[grant.token])


async def test_a_lock_outlives_the_leader(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        other = cluster.nodes[leader.id % 3]
        async with other.lock("one", ttl=3.0) as grant:
            await cluster.crash(leader.id)
            assert await (await cluster.leader()).propose(b"1") == 1
            assert not grant.lost


class Slow(Adder):
    def apply(self, entry: aioraft.Entry) -> int:
        time.sleep(0.02)
        return super().apply(entry)


async def test_a_node_keeps_its_lock_however_much_it_has_to_apply(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Slow) as cluster:
        (node,) = cluster.nodes
        async with node.lock("one", ttl=1.0) as grant:
            await node.propose_many([b"1"] * 75)
            assert not grant.lost


async def test_a_node_whose_event_loop_is_paused_loses_its_lock(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        with pytest.raises(aioraft.LockLostError):
            async with one.lock("one", ttl=TTL_S) as first:
                with cluster.pause_loop(one.id):
                    await for_ever()
        async with other.lock("one", ttl=TTL_S, timeout=DEADLINE) as second:
            assert second.token > first.token


async def test_a_body_that_cannot_be_cancelled_is_logged(
    raft_cluster: RaftCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async with raft_cluster(1, Adder) as cluster, contextlib.AsyncExitStack() as stack:
        (node,) = cluster.nodes
        # `gather` enters the lock in a new task, which then ends. So there is no task to cancel.
        [grant] = await asyncio.gather(stack.enter_async_context(node.lock("one", ttl=TTL_S)))
        with cluster.pause_loop(node.id):
            await until(lambda: "another task entered it" in caplog.text, "the lock is lost")
        assert grant.lost
        with pytest.raises(aioraft.LockLostError):
            await stack.aclose()


async def test_without_a_majority_the_timeout_says_that_the_cluster_has_not_answered(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=dataclasses.replace(TEST_CONFIG, propose_timeout=TTL_S)) as cluster:
        await cluster.leader()
        one = cluster.nodes[0]
        cluster.isolate(one.id)
        with pytest.raises(aioraft.LockTimeoutError, match="the cluster did not respond within"):
            async with one.lock("free", timeout=0):
                pass


async def test_a_holder_whose_clock_has_stopped_learns_of_the_loss_from_the_cluster(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        with pytest.raises(aioraft.LockLostError):
            async with asyncio.timeout(DEADLINE), one.lock("one", ttl=TTL_S) as first:
                await until(lambda: first._claim._watching is not None, "the lock to be renewed")
                now = runtime.steady()
                monkeypatch.setitem(
                    vars(runtime), "steady", lambda: now
                )  # the node neither renews nor sees the lease expire
                await for_ever()
        monkeypatch.undo()
        async with other.lock("one", ttl=TTL_S, timeout=DEADLINE) as second:
            assert second.token > first.token


async def test_a_body_that_blocks_the_loop_gets_lock_lost_error_at_its_end(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(aioraft.LockLostError, match="'one' was lost before the code"):
            async with node.lock("one", ttl=TTL_S) as grant:
                assert not grant.lost
                time.sleep(TTL_S)
                assert grant.lost
        assert grant.lost
        async with node.lock("one", ttl=TTL_S) as later:
            assert later.token > grant.token


async def test_the_loss_of_a_distributed_lock_is_a_timeout_too(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        lock = DistributedLock("one", cluster.nodes[0], lifetime=TTL_S)
        with pytest.raises(TimeoutError) as raised:
            async with lock:
                time.sleep(TTL_S)
        assert isinstance(raised.value, aioraft.LockLostError)


async def test_a_waiter_whose_claim_expires_queues_again(raft_cluster: RaftCluster) -> None:
    async def wait() -> int:
        async with other.lock("one", ttl=TTL_S, timeout=DEADLINE) as grant:
            return grant._claim.number

    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        async with one.lock("one", ttl=1000):
            waiting = asyncio.create_task(wait())
            await until(
                lambda: other._log.route.held is not None and len(other._log.route.held._claims) == 1,
                "the other to stand in line",
            )
            time.sleep(2 * TTL_S)
            await one.propose(b"1")  # replicated time advances only with new entries
        assert await waiting > 1


async def test_a_waiter_keeps_its_place_while_no_majority_answers(raft_cluster: RaftCluster) -> None:
    # The election after the outage counts as time (rule T1), and so does the delay with which a busy node notices the
    # outage. The lease is longer than both, and shorter than the outage.
    lease_s = 3.0

    async def wait() -> int:
        async with other.lock("one", ttl=lease_s) as grant:
            return grant._claim.number

    async with raft_cluster(3, Adder) as cluster:
        one, other, third = cluster.nodes
        # Make the node without claims the leader, so that it can stay isolated until the end, and its later entries are
        # never committed.
        leader = await cluster.leader()
        await leader.transfer_leader(third.id)
        with pytest.raises(aioraft.LockLostError):
            async with one.lock("one", ttl=TTL_S):
                waiting = asyncio.create_task(wait())
                await until(
                    lambda: other._log.route.held is not None and len(other._log.route.held._claims) == 1,
                    "it to stand in line",
                )
                await other.propose(b"1")  # it follows the claim, which has its place only once it is committed
                cluster.partition([1], [2], [3])
                await for_ever()
        await until(lambda: third.status().role != "leader", "the old leader to step down")
        await asyncio.sleep(lease_s)
        # The old leader has appended entries with later timestamps. If it led again, they would expire the claim.
        cluster.partition([1, 2], [3])
        assert await asyncio.wait_for(waiting, DEADLINE) == 1


# A loss together with other cancellations. Closing the node is the quickest way to lose a lock.


@contextlib.asynccontextmanager
async def lost_inside(raft_cluster: RaftCluster) -> AsyncIterator[tuple[aioraft.Node[int], Callable[[], None]]]:
    """Yield a node, and a function that closes it soon, so that it loses its locks.

    At the end, check that the task has no cancellation left pending.
    """
    closing: list[asyncio.Task[None]] = []
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        yield node, lambda: closing.append(asyncio.create_task(node.aclose()))
        await asyncio.gather(*closing)
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0


async def test_a_loss_is_raised_from_the_cancellation(raft_cluster: RaftCluster) -> None:
    async with lost_inside(raft_cluster) as (node, lose):
        with pytest.raises(aioraft.LockLostError) as raised:
            async with node.lock("one"):
                lose()
                await for_ever()
        assert isinstance(raised.value.__cause__, asyncio.CancelledError)


async def test_of_two_nested_lost_locks_the_outer_one_raises_the_error(raft_cluster: RaftCluster) -> None:
    async with lost_inside(raft_cluster) as (node, lose):
        with pytest.raises(aioraft.LockLostError, match="'outer'"):
            async with node.lock("outer"):
                with pytest.raises(asyncio.CancelledError) as inner:
                    async with node.lock("inner"):
                        lose()
                        await for_ever()
                raise inner.value


async def test_a_timeout_inside_or_around_a_lock_is_no_loss(raft_cluster: RaftCluster) -> None:
    async with lost_inside(raft_cluster) as (node, _):
        with pytest.raises(TimeoutError) as raised:
            async with asyncio.timeout(0.2), node.lock("one", ttl=1000) as grant:
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0):
                        await for_ever()
                assert not grant.lost
                await for_ever()
        assert not isinstance(raised.value, aioraft.RaftError)
        async with node.lock("one", timeout=DEADLINE):
            pass


async def test_a_cancellation_from_elsewhere_is_no_loss(raft_cluster: RaftCluster) -> None:
    async def work(lose: Callable[[], None]) -> None:
        async with node.lock("one"):
            lose()
            await asyncio.sleep(0)  # the lock is lost during this turn, but the body is not cancelled yet
            working.cancel()
            await for_ever()

    async with lost_inside(raft_cluster) as (node, lose):
        working = asyncio.create_task(work(lose))
        assert type(await outcome(working)) is asyncio.CancelledError


async def test_an_exception_of_the_body_takes_precedence_over_the_loss(raft_cluster: RaftCluster) -> None:
    async with lost_inside(raft_cluster) as (node, lose):
        with pytest.raises(KeyError):
            async with node.lock("one"):
                try:
                    lose()
                    await for_ever()
                finally:
                    raise KeyError


async def test_a_body_that_suppresses_its_cancellation_still_gets_lock_lost_error(raft_cluster: RaftCluster) -> None:
    async with lost_inside(raft_cluster) as (node, lose):
        with pytest.raises(aioraft.LockLostError):
            async with node.lock("one"):
                lose()
                with contextlib.suppress(asyncio.CancelledError):
                    await for_ever()
