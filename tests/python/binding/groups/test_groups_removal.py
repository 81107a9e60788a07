"""A removed group acknowledges nothing, and its successor grants no lock that may still be in use (rules G6, G7)."""

import asyncio
import contextlib
import time

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S
from tests.support.rooms import groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def split_from_the_table(cluster):
    """Give a group its only copy on one node, and cut that node off. Return that copy, and another node's groups."""
    kinds = {node.id: node.groups("rooms", Counter, replicas=1) for node in cluster.nodes}
    for kind in kinds.values():
        await (await kind.open("ann")).state.add()
    [host] = (await cluster.nodes[0].list_groups())[0].members
    cluster.isolate(host)
    other = next(node for node in cluster.nodes if node.id != host)
    await other.propose(b"0", timeout=DEADLINE_S)
    return kinds[host]["ann"], kinds[other.id]


async def test_a_removal_waits_for_the_majority_of_the_group(raft_cluster):
    async with raft_cluster(3, Adder) as cluster:
        cut_off, rooms = await split_from_the_table(cluster)
        with pytest.raises(aioraft.OutcomeUnknownError, match="force=True"):
            await rooms.remove("ann", timeout=0.5)
        assert await cut_off.state.add() == 4  # it was not removed, so it still works
        removing = asyncio.create_task(rooms.remove("ann", timeout=DEADLINE_S))
        cluster.heal()
        await removing
        for call in (cut_off.state.add, cut_off.state.value):
            with pytest.raises(aioraft.FatalError, match="removed"):
                await call()
        assert await (await rooms.open("ann")).state.add() == 1


async def test_a_group_without_a_majority_is_removed_by_force(raft_cluster):
    async with raft_cluster(3, Adder) as cluster:
        cut_off, rooms = await split_from_the_table(cluster)
        await rooms.remove("ann", force=True)
        assert "ann" not in rooms
        cluster.heal()
        with pytest.raises(aioraft.FatalError, match="removed"):
            await asyncio.wait_for(cut_off.wait_stopped(), DEADLINE_S)


async def test_a_removal_that_has_begun_ends_without_its_caller(raft_cluster):
    async with raft_cluster(3, Adder) as cluster:
        _, rooms = await split_from_the_table(cluster)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await rooms.remove("ann", timeout=0.5)
        cluster.heal()
        await until(lambda: "ann" not in rooms, "the group is gone")


async def test_the_successor_grants_a_lock_only_after_a_cut_off_holder_has_lost_it(raft_cluster):
    async def hold(room, entered):
        with contextlib.suppress(aioraft.LockLostError):
            async with room.lock("door", ttl=2) as grant:
                entered.set_result(grant)
                await asyncio.Event().wait()
        return time.monotonic()

    async with raft_cluster(3, Adder) as cluster:
        kinds = groups_of(cluster.nodes, "rooms", Counter)
        rooms = await open_on_all(kinds, "ann")
        entered = asyncio.get_running_loop().create_future()
        holding = asyncio.create_task(hold(rooms[2], entered))
        former = await entered
        cluster.isolate(3)
        await kinds[0].remove("ann", timeout=DEADLINE_S)
        room = await kinds[0].open("ann", timeout=DEADLINE_S)
        async with room.lock("another", timeout=DEADLINE_S), room.lock("door", timeout=DEADLINE_S) as grant:
            assert former.lost
            assert grant.token > former.token
        await holding


async def test_a_lock_of_the_removed_group_says_why_it_is_taken(raft_cluster):
    async with raft_cluster(1, Adder) as cluster:
        [rooms] = groups_of(cluster.nodes, "rooms", Counter)

        async def remove_under_the_lock():
            async with (await rooms.open("ann")).lock("door", ttl=3600):
                await rooms.remove("ann")
                await asyncio.Event().wait()

        with pytest.raises(aioraft.LockLostError):
            await remove_under_the_lock()
        await until(lambda: "ann" not in rooms, "the group is gone")  # the lock's loss may cancel `remove`
        room = await rooms.open("ann")
        async with room.lock("another", timeout=DEADLINE_S):
            with pytest.raises(aioraft.LockTimeoutError, match="removed group"):
                async with room.lock("door", timeout=0):
                    pass


@pytest.mark.slow
@pytest.mark.real_time
async def test_a_blocking_client_removes_groups_with_and_without_force(raft_cluster):
    def remove(address, name):
        with aioraft.sync.connect(address, cluster=name) as client:
            rooms = client.groups("rooms", Counter)
            for force in (False, True, False):
                assert rooms.open("ann").state.add() == 1
                rooms.remove("ann", force=force)

    async with raft_cluster(3, Adder) as cluster:
        groups_of(cluster.nodes, "rooms", Counter)
        await asyncio.to_thread(remove, cluster.nodes[0].address, cluster.nodes[0].cluster)
