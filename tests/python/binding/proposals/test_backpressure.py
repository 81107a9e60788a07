"""Requests that cannot be served do not pile up, and do not keep a client or a closing node waiting."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import pathlib
from typing import Any
from unittest import mock

import pytest

import aioraft
from aioraft._binding._session._session import Session
from aioraft.objects import Dict, Objects
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S
from tests.support.relay import Relay
from tests.support.rooms import Room
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

KEEPS_LEADER = dataclasses.replace(TEST_CONFIG, election_timeout=1)
"""A client sends commands only while its host knows a leader. With this, it does for a second after a partition."""

ENDLESS_CLOSE = dataclasses.replace(TEST_CONFIG, close_timeout=10 * DEADLINE_S)
"""With this, a test fails if a closing node waits for any part of its `close_timeout`."""


async def test_proposals_beyond_what_the_cluster_commits_are_not_sent(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        cluster.partition()
        calls = (leader.propose(bytes(100_000), timeout=0.2) for _ in range(100))
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert sum(isinstance(error, aioraft.ProposalTimeoutError) for error in errors) >= 95


@pytest.mark.slow
async def test_a_slow_follower_adds_no_duplicates_to_the_log(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        follower, term = next(node for node in cluster.nodes if node is not leader), leader.status().term
        cluster.delay(3 * TEST_CONFIG.election_timeout, source=follower.id)
        assert max(await follower.propose_many([b"1"] * 100, timeout=DEADLINE_S)) == 100
        await follower.propose(b"0", timeout=DEADLINE_S)  # it arrives after every second copy
        assert follower.status().duplicates_skipped == 0 or follower.status().term > term


@pytest.mark.slow
@pytest.mark.parametrize("call", ["put", "get"])
async def test_a_burst_of_a_client_does_not_clog_a_slow_link(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, call: str
) -> None:
    value = bytes(20_000)
    async with raft_cluster(1, lambda: Objects({"values": Dict[bytes]()})) as cluster:
        relay = Relay(tmp_path / "relay", cluster.nodes[0].address, bytes_per_s=4e6)
        async with relay.running(), cluster.connect(relay.url) as client, client.lock("door", ttl=DEADLINE_S):
            values = Dict[bytes].on(client, "values")
            await values.put("a", value)
            calls = [
                values.put("a", value, timeout=0.2) if call == "put" else values.get("a", timeout=0.2)
                for _ in range(1000)
            ]
            await asyncio.gather(*calls, return_exceptions=True)
            await values.put("b", b"", timeout=DEADLINE_S)
            assert relay.carried_bytes < 500 * len(value)


@contextlib.asynccontextmanager
async def client_of_follower(cluster):
    """It stays there. After a partition, its commands wait at that node, and reach no log."""
    leader, make_core = await cluster.leader(), Session.make_driver
    follower = next(node for node in cluster.nodes if node is not leader)
    with mock.patch.object(Session, "make_driver", lambda *args, **_: make_core(*args, keeps_host=True)):
        async with cluster.connect(follower.address) as client:
            yield client


@pytest.mark.slow
async def test_a_node_drops_what_a_client_has_given_up_while_it_waits_for_a_lock(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=KEEPS_LEADER) as cluster, client_of_follower(cluster) as client:

        def hosted_calls() -> int:
            return sum(node.metrics().clients.calls for node in cluster.nodes)

        async def take_lock() -> None:
            async with client.lock("door"):
                pass

        await client.propose(b"0")
        cluster.partition()
        waiting = asyncio.create_task(take_lock())
        await until(lambda: hosted_calls() == 1, "a node has the request for the lock")
        calls = (client.propose(b"1", timeout=0.2) for _ in range(20))
        assert all(isinstance(it, TimeoutError) for it in await asyncio.gather(*calls, return_exceptions=True))
        await until(lambda: hosted_calls() == 1, "only the request for the lock is left")
        cluster.heal()
        await waiting
        assert await client.propose(b"0") == 0


async def test_a_node_drops_the_commands_of_a_client_that_is_gone(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=dataclasses.replace(KEEPS_LEADER, close_timeout=0)) as cluster:
        async with client_of_follower(cluster) as client:
            await client.propose(b"0")
            cluster.partition()
            calls = asyncio.gather(*(client.propose(b"1") for _ in range(20)), return_exceptions=True)
            await until(lambda: any(node.metrics().clients.calls == 20 for node in cluster.nodes), "a node has them")
        await calls
        await until(lambda: not any(node.metrics().clients.connected for node in cluster.nodes), "the client is gone")
        cluster.heal()
        assert [await node.propose(b"0") for node in cluster.nodes] == [0, 0, 0]


@pytest.mark.slow
async def test_a_client_of_a_quiet_cluster_leaves_a_leader_whose_event_loop_hangs(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, lambda: Objects({"flags": Dict[int]()})) as cluster:
        leader = await cluster.leader()
        # The renewal of a shorter session would add an entry to the log, which also shows that the loop hangs.
        async with cluster.connect(leader.address, session_ttl=3600) as client:
            flags = Dict[int].on(client, "flags")
            await flags.put("a", 1)
            await cluster.wait_agreement()
            with cluster.pause_loop(leader.id):
                await flags.put("a", 2, timeout=DEADLINE_S)


@pytest.mark.parametrize("work", ["timer", "cleanup", "cleanup in a group", "cleanup in a remote group"])
async def test_the_last_node_does_not_wait_for_a_majority_to_close(raft_cluster: RaftCluster, work: str) -> None:
    async with raft_cluster(3, Adder, config=ENDLESS_CLOSE) as cluster:
        *others, last = cluster.nodes
        calls: aioraft.Calls[Any] = last
        if "group" in work:
            replicas = 1 if "remote" in work else None
            *_, rooms = (node.groups("rooms", Room, replicas=replicas) for node in cluster.nodes)
            groups = [await rooms.open(str(number)) for number in range(3)]
            calls = next(group for group in groups if "remote" not in work or group.status().role == "client")
        has_begun = asyncio.Event()

        async def run_timer() -> None:
            async for tick in calls.every(0.05, name="sweep", ttl=DEADLINE_S):
                async with tick:
                    pass
                if not has_begun.is_set():
                    await close_others()
                    await asyncio.sleep(0.05)  # the next tick is due, so the timer tries to claim it at once
                    has_begun.set()

        async def hold_lock() -> None:
            with contextlib.suppress(aioraft.RaftError):
                async with calls.lock("door", ttl=DEADLINE_S):
                    try:
                        await close_others()
                        has_begun.set()
                        await asyncio.Event().wait()
                    finally:
                        await calls.read_barrier(timeout=None)

        async def close_others() -> None:
            for node in others:
                await node.aclose()

        working = asyncio.create_task(run_timer() if work == "timer" else hold_lock())
        async with asyncio.timeout(DEADLINE_S):
            await has_begun.wait()
            await last.aclose()
            await working
