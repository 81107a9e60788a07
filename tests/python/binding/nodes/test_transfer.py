"""Leadership transfer: on request, and when the leader closes."""

from __future__ import annotations

import asyncio
import pathlib
import sys

import pytest

import aioraft
from aioraft.testing.plugin import RaftCluster
from tests.support import PROGRAMS
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.processes import Process, Processes, make_random, three_of_kind
from tests.support.thorough import rounds

pytestmark = pytest.mark.asyncio

IN_FLIGHT = 64
LONGEST_PAUSE_S = 0.2


# With the defaults, an election takes at least a second. So only a transfer keeps the pauses short.
DEFAULTS = {field: getattr(aioraft.Config(), field) for field in ("election_timeout", "heartbeat_interval")}


class SteadyProcesses(Processes):
    """Replicas under a steady load."""

    program = PROGRAMS / "steady_node.py"


# On request


async def test_leadership_goes_to_the_node_that_is_named(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        for _ in range(3):
            leader = await cluster.leader()
            term = leader.status().term
            to = leader.id % 3 + 1
            assert await leader.transfer_leader(to) == to
            assert (await leader.wait_for_leader()).term > term
            assert (await cluster.leader()).id == to
        await leader.propose(b"5")
        await cluster.wait_agreement()


async def test_without_a_target_leadership_goes_to_another_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        assert await leader.transfer_leader() in {1, 2, 3} - {leader.id}


async def test_a_call_that_cannot_succeed_says_what_to_do(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.nodes if node is not leader)
        await other.ready()
        with pytest.raises(aioraft.TransferError, match=f"node {leader.id} is the leader"):
            await other.transfer_leader()
        with pytest.raises(aioraft.TransferError, match=r"node 9 is not a voting member: name one of \[1, 2, 3\]"):
            await leader.transfer_leader(9)
        with pytest.raises(aioraft.ConfigError, match="to = 'one'"):
            await leader.transfer_leader("one")  # pyright: ignore[reportArgumentType]
        with pytest.raises(aioraft.TransferTimeoutError, match="timeout = 0"):
            await leader.transfer_leader(timeout=0)
        assert await leader.transfer_leader(leader.id) == leader.id
    async with raft_cluster(1, Adder) as cluster:
        with pytest.raises(aioraft.TransferError, match="the only voting member"):
            await (await cluster.leader()).transfer_leader()
    with pytest.raises(aioraft.NodeClosedError):
        await leader.transfer_leader()


async def test_a_transfer_to_an_unresponsive_node_fails_and_proposals_still_commit(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        to = leader.id % 3 + 1
        await leader.propose(b"5")
        await cluster.wait_agreement()
        cluster.isolate(to)  # its connections stay up
        with pytest.raises(aioraft.TransferError) as refused:
            await leader.transfer_leader(to)
        # The message depends on whether the target had answered a heartbeat.
        assert "did not take over" in str(refused.value) or "the deadline passed" in str(refused.value)
        assert await leader.propose(b"2") == 7
        cluster.heal()
        await cluster.wait_agreement()


async def test_cancelling_stops_the_waiting_and_not_the_transfer(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        to = leader.id % 3 + 1
        call = asyncio.create_task(leader.transfer_leader(to))
        await asyncio.sleep(0)  # let the call begin
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        async for newest in leader.leadership():
            if newest.leader == to:
                break


# When the leader closes


async def test_a_closing_leader_transfers_leadership_first(raft_cluster: RaftCluster) -> None:
    config = aioraft.Config(close_timeout=30.0, election_timeout=60.0)  # rules out an election by timeout
    async with raft_cluster(3, Adder, config=config) as cluster:
        leader = await cluster.leader()
        others = [node for node in cluster.nodes if node is not leader]
        await leader.propose(b"5")
        term = leader.status().term
        calls = [asyncio.create_task(leader.propose(b"1")) for _ in range(100)]
        await asyncio.sleep(0)  # let the calls begin
        await leader.aclose()
        assert sorted([await call for call in calls]) == list(range(6, 106))
        # The others also elect a leader when theirs has simply left. Only a transfer lets it see the next term itself.
        assert leader.status().term > term
        assert [await node.propose(b"1") for node in others] == [106, 107]


async def test_an_isolated_leader_closes_although_it_cannot_transfer_leadership(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=aioraft.Config(close_timeout=1.0)) as cluster:
        leader = await cluster.leader()
        cluster.isolate(leader.id)
        loop = asyncio.get_running_loop()
        began_at = loop.time()
        await leader.aclose()
        assert loop.time() - began_at < 10.0
        cluster.heal()


@pytest.mark.nightly
async def test_a_rolling_restart_causes_only_short_pauses(tmp_path: pathlib.Path) -> None:
    seed = make_random().randrange(10**9)
    async with three_of_kind(SteadyProcesses, tmp_path, seed, **DEFAULTS) as processes:
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        await processes.more(processes.all, 1000)
        # The leader first, then the nodes in order, which may include the leader again.
        for one in [await processes.leader(), *processes.all][: rounds(2, nightly=4)]:
            pause_s, stall_s = await restart_and_measure(processes, one)
            sys.stdout.write(
                f"node {one.number}: no answer for {1e3 * pause_s:.0f} ms, stalls of {1e3 * stall_s:.0f} ms\n"
            )
            # Three nodes can stall in turn: the leader, the follower whose acknowledgement it needs, and the proposer.
            assert pause_s < LONGEST_PAUSE_S + 3 * stall_s
        await processes.stop_load()  # a proposal that failed on one of the others would be seen here
        await processes.assert_counted_once()


async def restart_and_measure(processes: Processes, one: Process) -> tuple[float, float]:
    """Close node `one` and start it again.

    Return two durations, measured on the two other nodes until `one` has caught up: the longest pause between answers,
    and the longest stall of an event loop or a disk.
    """
    others = [process for process in processes.all if process is not one]
    await processes.ask(others, "pauses")
    incarnation = one.incarnation
    proposed = await one.close()
    assert {f"{incarnation}.{number}" for number in range(proposed)} <= processes.fates.keys()
    await processes.more(others, 1000)
    await processes.start()
    await processes.more(others, 1000)
    seen = await processes.ask(others, "pauses")
    assert all(node["answers"] > 0 for node in seen)
    await one.ask("load", in_flight=IN_FLIGHT)
    return max(node["pause_s"] for node in seen), max(node["stall_s"] for node in seen)
