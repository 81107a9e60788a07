"""aioraft.testing.Cluster: the faults that it can inject, and how its nodes react."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
from unittest import mock

import pytest

import aioraft
from aioraft._core import Faults
from aioraft.objects import Counter
from aioraft.objects._evolution._rollout._announcer import Announcer
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder
from tests.support.warehouses import Stock2

pytestmark = pytest.mark.asyncio


def others(cluster: Cluster[int], node: aioraft.Node[int]) -> list[aioraft.Node[int]]:
    return [other for other in cluster.nodes if other is not node]


def total(node: aioraft.Node[int]) -> int:
    assert isinstance(node.state_machine, Adder)
    return node.state_machine.total


def totals(cluster: Cluster[int]) -> list[int]:
    return [total(node) for node in cluster.nodes]


async def wait_until_leader_is(node: aioraft.Node[int], leader: int) -> None:
    async for leadership in node.leadership():
        if leadership.leader == leader:
            return


async def test_a_leader_that_is_cut_off_is_replaced_and_learns_what_it_missed() -> None:
    async with Cluster(3, Adder) as cluster:
        first = await cluster.leader()
        await first.propose(b"1")
        cluster.isolate(first.id)
        second = await cluster.leader()
        assert second is not first
        assert await second.propose(b"1") == 2
        with pytest.raises(TimeoutError):  # the exact type depends on whether it has stepped down yet
            await first.propose(b"1", timeout=0.01)
        cluster.heal()
        await cluster.wait_agreement()
        # The proposal that timed out may have been applied. If so, all nodes have applied it.
        assert totals(cluster) in ([2, 2, 2], [3, 3, 3])


@pytest.mark.slow
async def test_only_the_side_with_a_majority_goes_on() -> None:
    async with Cluster(5, Adder) as cluster:
        await cluster.leader()
        cluster.partition([1, 2], [3, 4, 5])
        leader = await cluster.leader()
        assert leader.id in (3, 4, 5)
        assert await leader.propose(b"1") == 1
        for node in cluster.nodes[:2]:
            with pytest.raises(aioraft.ReadTimeoutError):
                await node.read_barrier(timeout=0.05)
        # A new partition replaces the previous one.
        cluster.partition([1, 2, 3], [4, 5])
        leader = await cluster.leader()
        assert leader.id in (1, 2, 3)
        assert await leader.propose(b"1") == 2
        cluster.heal()
        await cluster.wait_agreement()
        assert totals(cluster) == [2] * 5


async def test_a_link_that_is_cut_in_one_direction_only() -> None:
    async with Cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        deaf, other = others(cluster, leader)
        await wait_until_leader_is(deaf, leader.id)
        cluster.cut(leader.id, deaf.id)
        assert await other.propose(b"1") == 1  # pre-vote keeps `deaf` from disrupting the cluster
        assert (await cluster.leader()).id in (leader.id, other.id)
        cluster.heal()
        await cluster.wait_agreement()
        assert total(deaf) == 1


async def test_what_is_sent_into_a_cut_is_lost_although_a_slow_node_reads_it_after_the_healing() -> None:
    async with Cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        # Such a node never sees the cut. This one has a table of faults of its own, which stays empty.
        with mock.patch.object(cluster, "_faults", Faults(0)):
            slow = await cluster.add()
        await slow.propose(b"1")
        cluster.isolate(slow.id)
        await leader.propose(b"1")
        with pytest.raises(aioraft.ReadTimeoutError):
            await slow.read_barrier(timeout=0.1)
        assert total(slow) == 1
        cluster.heal()
        assert await slow.propose(b"1") == 3


async def test_delayed_messages_arrive_later_and_in_order() -> None:
    async with Cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        follower = others(cluster, leader)[0]
        await wait_until_leader_is(follower, leader.id)
        loop = asyncio.get_running_loop()
        cluster.delay(0.05)
        begin = loop.time()
        results = await asyncio.gather(*(follower.propose(b"1") for _ in range(20)))
        assert results == list(range(1, 21))
        # At least two delays: to the leader and back.
        assert loop.time() - begin >= 0.1
        cluster.heal()
        await cluster.wait_agreement()
        assert totals(cluster) == [20] * 3


@pytest.mark.slow
async def test_dropped_messages_are_sent_again_and_commands_are_applied_once() -> None:
    async with Cluster(3, Adder, seed=3) as cluster:
        assert cluster.seed == 3
        await cluster.leader()
        cluster.drop(0.2)
        for _ in range(5):
            await asyncio.gather(*(node.propose(b"1", timeout=DEADLINE) for node in cluster.nodes))
        cluster.heal()
        await cluster.wait_agreement()
        assert totals(cluster) == [15] * 3


async def test_a_crashed_node_comes_back_with_what_it_had_acknowledged(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, Adder, data_dir=tmp_path) as cluster:
        first = await cluster.leader()
        await asyncio.gather(*(node.propose(b"1") for node in cluster.nodes for _ in range(10)))
        pending = asyncio.ensure_future(first.read_barrier(timeout=None))
        cluster.isolate(first.id)
        await cluster.crash(first.id)
        with pytest.raises(aioraft.RaftError):
            await pending
        with pytest.raises(aioraft.FatalError, match="crashed"):
            await first.propose(b"1")
        await cluster.crash(first.id)  # a second crash has no effect
        cluster.heal()
        await (await cluster.leader()).propose(b"1")
        again = await cluster.restart(first.id)
        assert again is not first and cluster.nodes[first.id - 1] is again
        await again.ready(timeout=DEADLINE)
        assert await again.propose(b"1") == 32
        await cluster.wait_agreement()
        assert totals(cluster) == [32] * 3


@pytest.mark.slow
async def test_all_crash_at_once_and_come_back(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, Adder, data_dir=tmp_path) as cluster:
        await cluster.leader()
        await cluster.nodes[0].propose_many([b"1"] * 50)
        await asyncio.gather(*(cluster.crash(number) for number in (1, 2, 3)))
        for number in (1, 2, 3):
            await cluster.restart(number)
        assert await cluster.nodes[2].propose(b"1", timeout=DEADLINE) == 51


@pytest.mark.slow
async def test_a_leader_stays_leader_while_its_event_loop_is_paused() -> None:
    config = dataclasses.replace(TEST_CONFIG, election_timeout=1.0)  # a busy machine may stall all nodes briefly
    async with Cluster(3, Adder, config=config) as cluster:
        leader = await cluster.leader()
        follower = others(cluster, leader)[0]
        term = leader.status().term
        with cluster.pause_loop(leader.id):
            stuck = asyncio.ensure_future(leader.propose(b"1"))
            # Wait more than twice the election timeout: without heartbeats, the followers would elect a new leader.
            for _ in range(3):
                await follower.propose(b"1")
                await asyncio.wait([stuck], timeout=1.0)
            assert not stuck.done()
            assert total(leader) == 0
        await stuck
        await cluster.wait_agreement()
        assert total(leader) == 4
        assert leader.status().term == term


async def test_invalid_faults_are_refused() -> None:
    async with Cluster(1, Adder) as cluster:
        for fault in (cluster.isolate, lambda n: cluster.cut(1, n), lambda n: cluster.partition([n])):
            with pytest.raises(ValueError, match="has the nodes 1"):
                fault(2)
        with pytest.raises(ValueError, match="between 0 and 1"):
            cluster.drop(2)
    async with Cluster(2, Adder) as cluster:
        with pytest.raises(aioraft.ConfigError, match="seconds"):
            cluster.delay(-1)
        with pytest.raises(aioraft.RaftError, match="data_dir"):
            await cluster.restart(1)


@pytest.mark.slow
async def test_a_crash_of_a_node_that_is_closing_does_not_reach_its_next_start(tmp_path: pathlib.Path) -> None:
    async with Cluster(1, Adder, data_dir=tmp_path) as cluster:
        for count in range(1, 11):
            node = await cluster.leader()
            assert await node.propose(b"1") == count
            await asyncio.gather(node.aclose(), cluster.crash(1))
            again = await cluster.restart(1)
            await again.ready(timeout=DEADLINE)


async def test_a_pause_within_a_pause_ends_with_the_outer_one() -> None:
    async with Cluster(1, Adder) as cluster:
        node = await cluster.leader()
        with cluster.pause_loop(1):
            with cluster.pause_loop(1):
                stuck = asyncio.ensure_future(node.propose(b"1"))
            await asyncio.wait([stuck], timeout=0.1)
            assert not stuck.done()
        assert await stuck == 1


FIRST_FAULTS = {
    "crash": lambda cluster, number: cluster.crash(number),
    "close": lambda cluster, number: cluster.nodes[number - 1].aclose(),
    "isolate": lambda cluster, number: cluster.isolate(number),
    "drop": lambda cluster, number: cluster.drop(1, source=number),
}


@pytest.mark.virtual
@pytest.mark.parametrize("has_objects", [False, True])
@pytest.mark.parametrize("number", [1, 3])
@pytest.mark.parametrize("fault", FIRST_FAULTS)
async def test_the_majority_serves_after_a_fault_in_the_first_line(fault, number, has_objects, monkeypatch):
    announce = Announcer.announce_when_led

    def announce_late(announcer):  # as on a busy machine
        asyncio.get_running_loop().call_later(0.1, announce, announcer)

    monkeypatch.setattr(Announcer, "announce_when_led", announce_late)
    async with Cluster(3, Stock2, objects={"hits": Counter()} if has_objects else None) as cluster:
        if (pending := FIRST_FAULTS[fault](cluster, number)) is not None:
            await pending
        assert await cluster.nodes[1].propose(b"5", needs=2) == 5
        if has_objects:
            assert await Counter.on(cluster.nodes[1], "hits").add() == 1
