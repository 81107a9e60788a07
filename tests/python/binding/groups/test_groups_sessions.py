"""The connections and sessions of a process that uses groups without a copy. An unused session ends by itself."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
from typing import Any

import pytest

import aioraft
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder, Kept
from tests.support.processes import DEADLINE_S
from tests.support.relay import Relay
from tests.support.rooms import groups_of
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

SESSION_TTL_S = 5
"""An unused session ends after a sixth of this."""

HEARTBEAT_S = 5 / 3


async def let_sessions_end(client: aioraft.Client, sums: aioraft.Groups[Kept]) -> None:
    """Wait until a new session has ended, and so have all unused older ones."""
    name = f"marker {len(sums)}"
    marker = await client.groups("sums", Kept).open(name)
    await marker.propose(b"0")
    copy = await sums.open(name)
    await copy.read_barrier()
    used = copy._core.applied
    await until(lambda: copy._core.applied > used, "the session is closed")


async def next_data(commits: Any) -> bytes:
    entry: aioraft.Entry = await asyncio.wait_for(anext(commits), DEADLINE_S)
    return entry.data


@pytest.mark.slow
async def test_a_client_or_node_has_one_connection_to_each_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder) as cluster, cluster.connect() as client:
        sums, _ = (node.groups("sums", Kept, replicas=1) for node in cluster.nodes)
        for total, open_group in enumerate((sums.open, client.groups("sums", Kept).open), 1):
            opened = await asyncio.gather(*(open_group(str(number)) for number in range(20)))
            assert set(await asyncio.gather(*(group.propose(b"1") for group in opened))) == {total}
        await until(lambda: [node.metrics().clients.connected for node in cluster.nodes] == [1, 2], "one of each")


@pytest.mark.slow
async def test_g3_open_and_watched_groups_cost_no_entries_and_no_heartbeats(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(1, Adder) as cluster, Relay(tmp_path / "s", cluster.nodes[0].address).running() as relay:
        [node] = cluster.nodes
        sums = node.groups("sums", Kept)
        async with aioraft.connect(relay.url, cluster=node.cluster, session_ttl=SESSION_TTL_S) as client:
            opened = await asyncio.gather(*(client.groups("sums", Kept).open(str(number)) for number in range(50)))
            watches = asyncio.gather(*(next_data(group.commits(after=0)) for group in opened))
            await let_sessions_end(client, sums)
            copies = [sums[group.name] for group in opened]

            def last_indexes(groups: list[aioraft.Group[Kept]]) -> list[int]:
                return [group.status().last_index for group in groups]

            await until(lambda: last_indexes(opened) == last_indexes(copies), "the client's status is current")
            indexes, carried_bytes = last_indexes(copies), relay.carried_bytes
            await asyncio.sleep(1.1 * HEARTBEAT_S)
            assert last_indexes(copies) == indexes
            assert relay.carried_bytes - carried_bytes < 50 * len(opened)
            relay.cut()
            relay.heal()
            await asyncio.gather(*(copy.propose(b"7") for copy in copies))
            assert set(await watches) == {b"7"}


async def test_l1_only_an_unused_session_ends_and_its_group_stays_usable(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect(session_ttl=SESSION_TTL_S) as client:
        [sums], groups = groups_of(cluster.nodes, "sums", Kept), client.groups("sums", Kept)
        unused, locked, removed = await asyncio.gather(*map(groups.open, ("unused", "locked", "removed")))
        async with unused.lock("door"):
            assert await unused.propose(b"1") == 1
        async with locked.lock("door"):
            session = unused.id
            await let_sessions_end(client, sums)
            with pytest.raises(aioraft.LockTimeoutError):
                async with sums["locked"].lock("door", timeout=0):
                    pass
        await unused.read_barrier()
        assert unused.id == session, "a read needs no session"
        assert await unused.propose_many([b"1", b"1"]) == [2, 3]
        assert unused.id != session
        await sums.remove("removed")
        with pytest.raises(aioraft.FatalError, match="removed"):
            await asyncio.wait_for(removed.wait_stopped(), DEADLINE_S)


@pytest.mark.slow
async def test_calls_locks_and_watches_go_on_when_the_copy_moves(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect(session_ttl=SESSION_TTL_S) as client:
        [first] = cluster.nodes
        sums, groups = first.groups("sums", Kept, replicas=1), client.groups("sums", Kept)
        unused, busy = await groups.open("unused"), await groups.open("busy")
        watch = asyncio.create_task(next_data(unused.commits(after=0)))
        await let_sessions_end(client, sums)
        second = await cluster.add()
        moved = second.groups("sums", Kept, replicas=1)
        async with busy.lock("door") as grant:
            await first.promote(2)
            removing, total = asyncio.create_task(second.remove(1, timeout=DEADLINE_S)), 0
            while not removing.done():
                total += 1
                assert await busy.propose(b"1", timeout=DEADLINE_S) == total
            await removing
            with pytest.raises(aioraft.LockTimeoutError):
                async with moved["busy"].lock("door", timeout=0):
                    pass
            assert not grant.lost
        await moved["unused"].propose(b"7")
        assert (await watch, await unused.propose(b"1")) == (b"7", 8)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["hangs", "is cut off"])
async def test_an_idle_watch_leaves_a_host_that_cannot_serve_it(raft_cluster: RaftCluster, fault: str) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect(session_ttl=SESSION_TTL_S) as client:
        sums = groups_of(cluster.nodes, "sums", Kept)
        group = await client.groups("sums", Kept).open("watched")
        watch = asyncio.create_task(next_data(group.commits(after=0)))
        await asyncio.sleep(3 * HEARTBEAT_S)  # the last heartbeat has no visible effect
        [host] = [peer.id for peer in group.status().peers if peer.connected]
        with contextlib.ExitStack() as stack:
            if fault == "hangs":
                stack.enter_context(cluster.pause_loop(host))
            else:
                cluster.isolate(host)
            await sums[host % 3]["watched"].propose(b"7", timeout=DEADLINE_S)
            assert await watch == b"7"


@pytest.mark.parametrize("is_client", [False, True])
async def test_no_session_opens_after_a_closing_client_or_node_has_ended_its_sessions(
    raft_cluster: RaftCluster, is_client: bool
) -> None:
    async def open_while_closing() -> None:
        with contextlib.suppress(aioraft.LockLostError):
            async with home.lock("delays the closing", ttl=DEADLINE_S):
                is_held.set()
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
                with pytest.raises(aioraft.NodeClosedError):
                    await groups.open("a")

    async with raft_cluster(2, Adder) as cluster, cluster.connect(session_ttl=DEADLINE_S) as client:
        sums = {node: node.groups("sums", Kept, replicas=1) for node in cluster.nodes}
        opened = {node: await sums[node].open("a") for node in cluster.nodes}
        without_copy = next(node for node in cluster.nodes if opened[node].status().id != node.id)
        home: aioraft.Calls[Any] = client if is_client else without_copy
        groups = client.groups("sums", Kept) if is_client else sums[without_copy]
        is_held = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(open_while_closing())
            await is_held.wait()
            await home.aclose()
