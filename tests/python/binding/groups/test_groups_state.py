"""Node.groups: each group has its own log, leader and state, and survives restarts, failures and membership changes."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import logging
import pathlib
from collections.abc import Sequence
from typing import Any, TypeVar

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.leaders import STEADY
from tests.support.machines import Adder, Counting, Kept, Stopping
from tests.support.processes import DEADLINE_S
from tests.support.rooms import Room, groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

K = TypeVar("K", bound=Adder)

COMPACTING = dataclasses.replace(TEST_CONFIG, snapshot_entries=50, snapshot_trail=5)


async def leader_of(copies: Sequence[aioraft.Group[Any]]) -> int:
    """Wait until all copies of a group (its replicas, one per node) know the same leader, and return its id."""
    known: set[int | None] = set()

    def agree() -> bool:
        known.clear()
        known.update(copy.status().leader for copy in copies)
        return len(known) == 1 and None not in known

    await until(agree, "the copies agree on a leader")
    return known.pop() or 0


async def total(groups: aioraft.Groups[K], name: str) -> int:
    """Return the total of this node's copy of a group, after a read barrier."""
    group = await groups.open(name)
    await group.read_barrier()
    return group.state.total


# Each group's own log and leader


async def test_each_group_has_a_log_and_its_readers(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        sums = groups_of(cluster.nodes, "sums", Kept)
        one, two = await open_on_all(sums, "one"), await open_on_all(sums, "two")
        here, there, elsewhere = (copy.commits() for copy in (one[0], one[1], two[2]))
        assert await one[2].propose_many([b"1", b"2", b"3"]) == [1, 3, 6]
        assert await two[0].propose(b"7") == 7
        seen = [[(await anext(reader)).data for _ in range(3)] for reader in (here, there)]
        assert seen == [[b"1", b"2", b"3"]] * 2
        assert (await anext(elsewhere)).data == b"7"
        index = await one[1].read_barrier()
        assert one[1].state.total == 6
        assert one[1].status().python_applied >= index


async def test_a_transfer_of_leadership_affects_only_one_group(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        sums = groups_of(cluster.nodes, "sums", Kept)
        one, two = await open_on_all(sums, "one"), await open_on_all(sums, "two")
        first = (await cluster.leader()).id
        before, other = await leader_of(one), await leader_of(two)
        target = before % 3 + 1
        assert await one[before - 1].transfer_leader(target) == target
        async for term in one[target - 1].leading():
            async with term:
                assert await one[target - 1].propose(b"1") == 1
            break
        assert await leader_of(one) == target
        assert (await leader_of(two), (await cluster.leader()).id) == (other, first)


@pytest.mark.slow
async def test_the_leaders_of_many_groups_are_on_all_nodes(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        sums = groups_of(cluster.nodes, "sums", Kept)
        groups = [await open_on_all(sums, str(number)) for number in range(12)]
        assert {await leader_of(copies) for copies in groups} == {1, 2, 3}


# Restarts


async def test_a_removed_group_does_not_return_while_the_log_is_replayed(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "aioraft.driver")
    async with raft_cluster(1, Adder, data_dir=tmp_path) as cluster:
        [sums] = groups_of(cluster.nodes, "sums", Kept)
        await asyncio.gather(sums.open("removed"), sums.open("kept"))
        for _ in range(4):  # more than a node replays in one step
            await cluster.nodes[0].propose(b" " * 400_000 + b"1")
        await sums.remove("removed")
        await cluster.nodes[0].propose(b"1")  # after the deletion of the group's log
        await cluster.crash(1)
        caplog.clear()
        back = await cluster.restart(1)
        await back.propose(b"1")
        await back.aclose()
        assert 'has a replica of sums "kept"' in caplog.text
        assert 'has a replica of sums "removed"' not in caplog.text


@pytest.mark.slow
async def test_all_groups_survive_restarts_of_the_cluster(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    for start in range(3):
        async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
            await cluster.nodes[0].read_barrier()
            rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Counting)
            assert (sorted(rooms[0]), sorted(sums[0])) == ((["lobby"], ["one", "two"]) if start else ([], []))
            lobby, one, two = await rooms[0].open("lobby"), await sums[0].open("one"), await sums[0].open("two")
            assert await lobby.state.say(f"start {start}") == start + 1
            assert await one.propose(b"1") == start + 1
            assert await two.propose(b"5") == 5 * (start + 1)
            assert await lobby.state.read() == [f"start {number}" for number in range(start + 1)]
            if start == 1:
                await one.snapshot()


async def test_a_copy_starts_from_its_last_snapshot(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        sums = groups_of(cluster.nodes, "sums", Counting)
        [copy, other, _] = await open_on_all(sums, "one")
        await copy.propose_many([b"1"] * 100)
        assert await copy.snapshot() >= 100
        assert await copy.propose_many([b"1"] * 3) == [101, 102, 103]
        await cluster.crash(1)
        assert await other.propose(b"1") == 104
        again = (await cluster.restart(1)).groups("sums", Counting)
        assert await total(again, "one") == 104
        state = again["one"].state
        assert (state.restored, state.applied) == ([100], 4)


@pytest.mark.slow
async def test_a_node_that_was_away_catches_up_in_every_group(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    """The node catches up even if the groups' logs and the cluster's own log are compacted past its last entries."""
    async with raft_cluster(3, Kept, data_dir=tmp_path, config=COMPACTING) as cluster:
        rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Counting)
        for name in ("one", "two", "removed", "again"):
            await (await sums[0].open(name)).propose(b"1")
        await (await rooms[0].open("lobby")).state.say("hello")
        await cluster.crash(3)
        await cluster.leader()
        assert await rooms[0]["lobby"].state.say("still here") == 2
        assert await (await rooms[1].open("created meanwhile")).state.say("hello") == 1
        for _ in range(5):
            assert len(await sums[0]["one"].propose_many([b"1"] * 100)) == 100
            await cluster.nodes[0].propose_many([b"1"] * 100)
        for name in ("removed", "again"):
            await sums[1].remove(name)
        await cluster.nodes[0].read_barrier()  # until then, node 1 may still list the removed groups
        assert await (await sums[0].open("again")).propose(b"40") == 40
        for copy in (cluster.nodes[0], cluster.nodes[1], sums[0]["one"], sums[1]["one"]):
            await copy.snapshot()
            await until(functools.partial(is_compacted, copy), "the log is compacted")

        third = await cluster.restart(3)
        late = third.groups("sums", Counting)
        await third.read_barrier()
        assert sorted(late) == ["again", "one", "two"]
        assert [await total(late, name) for name in ("one", "two", "again")] == [501, 1, 40]
        assert late["one"].state.restored
        late_rooms = third.groups("rooms", Room)
        assert await late_rooms["lobby"].state.read() == ["hello", "still here"]
        assert await late_rooms["created meanwhile"].state.say("late") == 2
        assert await third.propose(b"1") == 501


def is_compacted(copy: aioraft.Node[Any] | aioraft.Group[Any]) -> bool:
    return copy.status().first_index > 400


async def test_a_copy_that_has_stopped_goes_on_after_a_restart(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    class Full(Kept):
        """Fails on the first node, as a disk does."""

        def apply(self, entry: aioraft.Entry) -> int:
            raise OSError("no space left")

    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        first, *others = cluster.nodes
        [copy, _] = await open_on_all(groups_of(others, "sums", Kept), "one")
        full = await first.groups("sums", Full).open("one")
        assert await copy.propose(b"1") == 1
        with pytest.raises(aioraft.FatalError, match="no space left"):
            await full.wait_stopped()
        assert await copy.propose(b"1") == 2
        assert await first.propose(b"1") == 1
        again = (await cluster.restart(1)).groups("sums", Kept)
        assert await (await again.open("one")).propose(b"1") == 3


@pytest.mark.slow
async def test_a_node_that_starts_with_many_groups_has_them_at_once(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    """The node creates the groups' states in batches between other work. A requested group gets its state first."""
    made: list[Kept] = []

    def make() -> Kept:
        made.append(Kept())
        return made[-1]

    async with raft_cluster(1, Adder, data_dir=tmp_path) as cluster:
        sums = cluster.nodes[0].groups("sums", Kept)
        copies = await asyncio.gather(*(sums.open(str(number)) for number in range(200)))
        await asyncio.gather(*(copy.propose(b"1") for copy in copies))
        node = await cluster.restart(1)
        await node.read_barrier()
        late = node.groups("sums", make)
        assert (len(late), len(made)) == (200, 32)
        assert "199" in late
        assert set(late) == {str(number) for number in range(200)}
        assert late["199"].state is made[32]
        assert await late["199"].propose(b"1") == 2
        await until(lambda: len(made) == 200 and all(state.total for state in made), "all groups have their state")
        assert len(late) == 200


async def test_the_log_of_a_group_is_compacted_by_itself(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(1, Adder, data_dir=tmp_path, config=COMPACTING) as cluster:
        one = await cluster.nodes[0].groups("sums", Counting).open("one")
        for _ in range(5):
            await one.propose_many([b"1"] * 100)
        await until(functools.partial(is_compacted, one), "the log is compacted")
        again = (await cluster.restart(1)).groups("sums", Counting)
        assert await total(again, "one") == 500
        state = again["one"].state
        assert state.applied < 100
        assert await again["one"].propose(b"1") == 501


# Failures and members


@pytest.mark.slow
async def test_groups_go_on_without_a_node_that_closes(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        sums = groups_of(cluster.nodes, "sums", Kept)
        groups = [await open_on_all(sums, str(number)) for number in range(6)]  # some are led by each node
        for copies in groups:
            await copies[0].propose(b"1")
        await cluster.nodes[0].aclose()
        results = await asyncio.gather(*(copies[1].propose(b"1") for copies in groups))
        assert results == [2] * 6
        assert await (await sums[1].open("another")).propose(b"1") == 1


async def test_a_group_applies_its_entries_after_a_pause_of_the_event_loop(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        here, there, _ = await open_on_all(groups_of(cluster.nodes, "sums", Kept), "one")
        with cluster.pause_loop(1):
            assert await there.propose_many([b"1", b"2"]) == [1, 3]
            assert here.state.total == 0
        await until(lambda: here.state.total == 3, "the entries of the group are applied, without another call")


@pytest.mark.slow
async def test_a_new_member_gets_a_copy_of_every_group(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Kept, config=COMPACTING) as cluster:
        rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Kept)
        await (await rooms[0].open("lobby")).state.say("hello")
        copies = await open_on_all(sums, "one")
        for _ in range(5):
            # A copy that falls behind gets a snapshot, so its proposals have no results. The total is checked below.
            await copies[0].propose_many([b"1"] * 100, return_exceptions=True)
        await until(lambda: all(map(is_compacted, copies)), "no log has the first entries")
        fourth = await cluster.add()
        late_rooms, late_sums = fourth.groups("rooms", Room), fourth.groups("sums", Kept)
        await cluster.nodes[0].promote(4)
        assert await total(late_sums, "one") == 500
        assert await (await late_rooms.open("lobby")).state.say("and a fourth") == 2
        await until(lambda: votes(late_sums["one"]) == {1, 2, 3, 4}, "the group has the voters of the cluster")
        await cluster.nodes[1].remove(1)
        await until(lambda: votes(late_sums["one"]) == {2, 3, 4}, "the group has the voters of the cluster")
        assert await late_sums["one"].propose(b"1") == 501


async def test_a_new_member_gets_the_log_of_a_group_whose_leader_has_a_stopped_copy(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Kept) as cluster:
        one = await cluster.nodes[0].groups("sums", Stopping).open("one")
        assert await one.propose(b"5") == 5
        await one.snapshot()
        with pytest.raises(aioraft.FatalError, match="no space left"):
            await one.propose(b"0")
        second = await cluster.add()
        late = await second.groups("sums", Kept).open("one")
        await until(lambda: late.state.total == 5, "the new copy has the state")


@pytest.mark.slow
@pytest.mark.parametrize("asked", ["the one that stays", "the one that leaves"])
async def test_groups_stay_available_when_a_member_closes_right_after_its_removal(
    raft_cluster: RaftCluster, asked: str
) -> None:
    """Rule G2: a member leaves all groups before its removal. The cluster shrinks from three nodes to two, then one."""
    async with raft_cluster(3, Adder) as cluster:
        sums = groups_of(cluster.nodes, "sums", Kept)
        names = [str(number) for number in range(6)]  # some are led by each node
        for name in names:
            [copy, *_] = await open_on_all(sums, name)
            assert await copy.propose(b"1") == 1
        staying = cluster.nodes[1]
        for before, leaving in ((1, cluster.nodes[0]), (2, cluster.nodes[2])):
            await (staying if asked == "the one that stays" else leaving).remove(leaving.id)
            await leaving.aclose()
            results = await asyncio.gather(*(sums[1][name].propose(b"1", timeout=DEADLINE_S) for name in names))
            assert results == [before + 1] * len(names)
            assert await staying.propose(b"1", timeout=DEADLINE_S) == before
        assert {frozenset(votes(sums[1][name])) for name in names} == {frozenset({2})}
        assert await (await sums[1].open("new")).propose(b"1") == 1


def votes(group: aioraft.Group[Any]) -> set[int]:
    """Return the voters of a group, according to the group's own log."""
    status = group.status()
    return {peer.id for peer in status.peers if peer.votes} | {status.id}
