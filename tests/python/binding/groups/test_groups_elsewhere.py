"""Using a group without a local copy: from a client, or from a node when `replicas` limits the number of copies.

A group is a further Raft log on the cluster's nodes, and a copy is one node's replica of it.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import gc
import pathlib
import time
import weakref
from typing import Any

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.objects._session._polling import Poll
from aioraft.objects._wire._feature_levels import GATE_LEVEL, since_level
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder, Kept, Stopping
from tests.support.processes import DEADLINE_S
from tests.support.rooms import Room, groups_of, has_copy, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

SHORT_ABSENCE = dataclasses.replace(TEST_CONFIG, absence_timeout=1)

NAMES = [str(number) for number in range(8)]


def copies(groups: list[aioraft.Groups[Any]], name: str) -> list[int]:
    """Return the numbers of the nodes that have a copy of a group."""
    return [number for number, of_node in enumerate(groups, 1) if has_copy(of_node, name)]


def is_on(group: aioraft.Group[Any], members: set[int]) -> bool:
    return set(group.members()) == members


async def hold(group: aioraft.Group[Any], entered: asyncio.Event) -> None:
    async with group.lock("door"):
        entered.set()
        await asyncio.Event().wait()


# Clients


async def test_a_client_uses_groups_as_nodes_do(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Kept)
        client_groups, client_sums = client.groups("rooms", Room), client.groups("sums", Kept)
        opened = await asyncio.gather(*(client_groups.open("lobby") for _ in range(5)))
        assert len(set(map(id, opened))) == 1  # all callers share one object, and thus one connection
        lobby = opened[0]
        assert sorted(await asyncio.gather(*(lobby.state.say("hello") for _ in range(50)))) == list(range(1, 51))
        assert await (await rooms[1].open("lobby")).state.say("welcome") == 51
        assert len(await lobby.state.read()) == 51
        total = await client_sums.open("total")
        assert await total.propose(b"5") == 5
        assert await (await sums[0].open("total")).propose(b"2") == 7
        commits = total.commits(after=0)
        assert [(await anext(commits)).data for _ in range(2)] == [b"5", b"2"]
        with pytest.raises(aioraft.ConfigError, match=r"no replica of group 'total' of 'sums'"):
            total.state  # noqa: B018


async def test_a_client_keeps_its_lock_in_a_group_when_its_host_ends(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        rooms = groups_of(cluster.nodes, "rooms", Room)
        lobby = await client.groups("rooms", Room).open("lobby")
        async with lobby.lock("door") as grant:
            await cluster.crash((await (await rooms[0].open("lobby")).wait_for_leader()).leader or 0)
            assert sorted(await asyncio.gather(*(lobby.state.say("still here") for _ in range(20)))) == list(
                range(1, 21)
            )
            assert not grant.lost
            async with client.lock("door", timeout=DEADLINE_S):
                pass  # a different lock, which belongs to the cluster's own log


async def test_a_client_opens_a_group_when_the_only_node_that_it_was_given_is_down(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        groups_of(cluster.nodes, "rooms", Room)
        leader = await cluster.leader()
        given = next(node for node in cluster.nodes if node is not leader)
        async with aioraft.connect(given.address, cluster=given.cluster, config=TEST_CONFIG) as client:
            await cluster.crash(given.id)
            await client.read_barrier(timeout=DEADLINE_S)
            lobby = await client.groups("rooms", Room).open("lobby", timeout=DEADLINE_S)
            assert await lobby.state.say("hello") == 1


class Counts(Dict[int]):
    @aioraft.objects.command
    @since_level(GATE_LEVEL)
    def added_later(self) -> None:
        pass


@pytest.mark.slow
async def test_a_new_command_waits_for_a_member_of_an_older_release_that_is_down(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule R1. The error names the member, also if the deadline passes while the client asks once more."""
    ask = Poll.next

    async def answer_only_once(poll: Poll, *arguments: Any) -> Any:
        if poll._seen_index is not None:
            raise aioraft.ReadTimeoutError("the host did not answer")
        return await ask(poll, *arguments)

    monkeypatch.setattr("aioraft.objects._replica_context.ObjectContext.nodes_below", lambda node, level: [3])
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        groups_of(cluster.nodes, "counts", Counts)
        await cluster.crash(3)
        counts = (await client.groups("counts", Counts).open("a", timeout=DEADLINE_S)).state
        await counts.put("hits", 1, timeout=DEADLINE_S)
        monkeypatch.setattr(Poll, "next", answer_only_once)
        with pytest.raises(aioraft.NotCommittedError, match="not known to node 3"):
            await counts.added_later(timeout=DEADLINE_S)


async def test_a_client_learns_that_a_group_was_removed(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        groups_of(cluster.nodes, "rooms", Room)
        rooms = client.groups("rooms", Room)
        lobby = await rooms.open("lobby")
        await lobby.state.say("hello")
        await rooms.remove("lobby")
        await rooms.remove("lobby")  # removing it again is no error
        with pytest.raises(aioraft.FatalError, match="the group was removed, with its state"):
            await lobby.state.say("is anybody there?")
        assert await (await rooms.open("lobby")).state.read() == []


@pytest.mark.slow
async def test_a_client_that_has_removed_a_group_opens_a_new_one(raft_cluster: RaftCluster) -> None:
    """The client's old connection to the group may not have noticed the removal yet."""
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        groups_of(cluster.nodes, "rooms", Room)
        rooms = client.groups("rooms", Room)
        for _ in range(30):
            lobby = await rooms.open("lobby")
            assert await lobby.state.say("hello") == 1
            await rooms.remove("lobby")


@pytest.mark.slow
async def test_connections_to_removed_groups_are_not_kept(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect() as client:
        rooms, there = cluster.nodes[0].groups("rooms", Room), client.groups("rooms", Room)
        kinds = set()
        for number in range(50):
            lobby = await there.open(str(number))
            kinds.add(type(lobby.state))
            await rooms.remove(str(number))
            with pytest.raises(aioraft.FatalError):
                await lobby.commits(after=0).__anext__()
        assert len(there._connections._open) <= 16
        assert len(kinds) == 1  # a class per group would leak: schemas of classes are cached for ever


async def test_a_command_of_a_client_does_not_wait_for_a_node_that_is_lost(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect(session_ttl=3600) as client:
        first, *others = cluster.nodes
        here = await first.groups("rooms", Room).open("lobby")
        await here.ready()
        # Commands wait for `lost`, which never calls `groups`. It is a follower, so that its crash causes no election,
        # which would add an entry to the log.
        lost, other = sorted(others, key=lambda node: node.id == here.status().leader)
        groups_of([other], "rooms", Room)
        lobby = await client.groups("rooms", Room).open("lobby")
        with pytest.raises(aioraft.ProposalTimeoutError):
            await lobby.state.say("hello", timeout=2)
        waiting = asyncio.create_task(lobby.state.say("hello", timeout=None))
        await cluster.crash(lost.id)
        assert await asyncio.wait_for(waiting, DEADLINE_S) == 1


async def test_a_command_that_was_not_sent_when_the_node_ended_is_not_committed(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        first, second, _ = cluster.nodes
        rooms, _ = groups_of([first, second], "rooms", Room)  # commands wait until the third node calls `groups`
        lobbies = [await rooms.open("lobby"), await client.groups("rooms", Room).open("lobby")]
        waiting = [asyncio.create_task(lobby.state.say("hello", timeout=None)) for lobby in lobbies]
        for lobby in lobbies:
            with pytest.raises(aioraft.ProposalTimeoutError):
                await lobby.state.say("hello", timeout=0.5)
        await asyncio.gather(cluster.crash(first.id), client.aclose())
        for error in await asyncio.gather(*waiting, return_exceptions=True):
            assert isinstance(error, aioraft.RaftError)
            assert error.outcome is aioraft.Outcome.NOT_COMMITTED, repr(error)


async def test_a_client_leaves_a_node_whose_copy_has_stopped(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        first, *others = cluster.nodes
        groups_of(others, "sums", Kept)
        full = await first.groups("sums", Stopping).open("one")
        async with aioraft.connect(first.address, cluster=cluster.nodes[0].cluster) as client:  # knows no other node
            one = await client.groups("sums", Kept).open("one")
            assert client.groups("sums", Kept) is client.groups("sums", Kept)
            assert await one.propose(b"1") == 1
            assert await one.propose(b"0") == 1
            with pytest.raises(aioraft.FatalError, match="no space left"):
                await full.wait_stopped()
            assert await one.propose(b"2") == 3
        async with aioraft.connect(first.address, cluster=cluster.nodes[0].cluster) as late:
            assert await (await late.groups("sums", Kept).open("one")).propose(b"4") == 7


async def test_a_client_cannot_use_a_kind_that_no_node_has_registered(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        with pytest.raises(aioraft.RaftError, match=r"has not called groups\(\"rooms\""):
            await client.groups("rooms", Room).open("lobby")
        for wrong in ("", "x" * 256, 5):
            with pytest.raises(aioraft.ConfigError, match="the name of a group"):
                await client.groups("rooms", Room).open(wrong)


async def test_closing_a_client_ends_its_groups(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        rooms = groups_of(cluster.nodes, "rooms", Room)
        async with cluster.connect() as client:
            lobby = await client.groups("rooms", Room).open("lobby")
            entered = asyncio.Event()
            holder = asyncio.create_task(hold(lobby, entered))
            await entered.wait()
        with pytest.raises(aioraft.LockLostError):
            await holder
        with pytest.raises(aioraft.NodeClosedError):
            await lobby.state.say("hello")
        async with (await rooms[0].open("lobby")).lock("door", timeout=DEADLINE_S):
            pass  # closing the client released the lock


# Copies on some nodes


@pytest.mark.slow
async def test_a_group_has_the_configured_number_of_copies_and_all_nodes_can_use_it(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(5, Adder) as cluster, cluster.connect() as client:
        carts = [node.groups("carts", Dict[int], replicas=3) for node in cluster.nodes]
        for name in NAMES:
            await (await carts[0].open(name)).state.put("bolt", int(name))
        client_groups = client.groups("carts", Dict[int])
        for open_one in [*(of_node.open for of_node in carts), client_groups.open]:
            opened = await asyncio.gather(*(open_one(name) for name in NAMES))
            assert await asyncio.gather(*(cart.state.get("bolt") for cart in opened)) == list(map(int, NAMES))
        where = [copies(carts, name) for name in NAMES]
        assert {len(nodes) for nodes in where} == {3}
        loads = [sum(number in nodes for nodes in where) for number in range(1, 6)]
        assert max(loads) - min(loads) <= 1, loads
        assert all(len(of_node) == len(NAMES) and set(of_node) == set(NAMES) for of_node in carts)
        new = await client_groups.open("new")
        await new.state.put("nut", 1)
        await until(lambda: all("new" in of_node for of_node in carts), "all nodes know the client's group")
        assert len(copies(carts, "new")) == 3


@pytest.mark.slow
async def test_copies_move_from_a_lost_node_and_nothing_is_lost(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(4, Adder, config=SHORT_ABSENCE, data_dir=tmp_path) as cluster:
        carts = [node.groups("carts", Dict[int], replicas=3) for node in cluster.nodes]
        for name in NAMES:
            await (await carts[0].open(name)).state.put("bolt", int(name))
        lost = cluster.nodes[3].id
        await until(lambda: len(copies_of(carts[3])) > 0, "the node has its share")
        await cluster.crash(lost)
        here = carts[:3]
        await until(lambda: all(copies(here, name) == [1, 2, 3] for name in NAMES), "all copies are there again")
        for name in NAMES:
            cart = await here[int(name) % 3].open(name)
            assert await cart.state.get("bolt") == int(name)
            await until(functools.partial(is_on, cart, {1, 2, 3}), "the lost node has no vote any more")
            await cart.state.put("bolt", -1)
        back = (await cluster.restart(lost)).groups("carts", Dict[int], replicas=3)
        carts = [*here, back]
        await until(lambda: any(lost in copies(carts, name) for name in NAMES), "the node gets copies again")
        await until(lambda: {len(copies(carts, name)) for name in NAMES} == {3}, "there are three of each")
        assert {await (await back.open(name)).state.get("bolt") for name in NAMES} == {-1}


@pytest.mark.slow
async def test_a_restarted_node_uses_groups_where_they_have_moved(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(4, Adder, config=SHORT_ABSENCE, data_dir=tmp_path) as cluster:
        carts = [node.groups("carts", Dict[int], replicas=3) for node in cluster.nodes]
        for name in NAMES:
            await (await carts[0].open(name)).state.put("bolt", int(name))
        for _ in range(2):
            await until(functools.partial(is_settled_on, carts, 4), "node 4 has its share, and no copy is moving")
            await cluster.crash(4)
            await until(lambda: all(copies(carts[:3], name) == [1, 2, 3] for name in NAMES), "all copies have moved")
            back = carts[3] = (await cluster.restart(4)).groups("carts", Dict[int], replicas=3)
            opened = await asyncio.gather(*(back.open(name) for name in NAMES))
            assert await asyncio.gather(*(cart.state.get("bolt") for cart in opened)) == list(map(int, NAMES))


@pytest.mark.slow
async def test_a_group_whose_copy_has_moved_away_is_opened_again(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder, config=SHORT_ABSENCE) as cluster:
        carts = [node.groups("carts", Dict[int], replicas=1) for node in cluster.nodes]
        for name in NAMES:
            await (await carts[0].open(name)).state.put("bolt", int(name))
        third = (await cluster.add()).groups("carts", Dict[int], replicas=1)
        before = {name: [of_node[name] for of_node in carts if name in copies_of(of_node)] for name in NAMES}
        await cluster.nodes[0].promote(3)
        await until(lambda: len(copies_of(third)) >= 2, "the third node gets its share")
        moved = sorted(copies_of(third))[0]
        await until(lambda: copies(carts, moved) == [], "its former host has left the group")
        assert await before[moved][0].state.get("bolt") == int(moved)
        assert await (await carts[0].open(moved)).state.get("bolt") == int(moved)
        assert await third[moved].state.get("bolt") == int(moved)


@pytest.mark.slow
async def test_a_group_is_used_while_its_only_copy_waits_for_its_next_host(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(4, Adder, data_dir=tmp_path) as cluster:
        carts = [node.groups("carts", Dict[int], replicas=1) for node in cluster.nodes]
        for number in range(12):
            await (await carts[0].open(str(number))).state.put("bolt", number)
        await cluster.crash(4)
        await cluster.nodes[0].demote(1)
        await until(lambda: len(copies_of(carts[0])) == 1, "only the copy for node 4 has not moved")
        [name] = copies_of(carts[0])
        copy, opened = carts[0][name], await carts[0].open(name)
        async with opened.lock("door"):
            waiting = asyncio.create_task(hold(copy, entered := asyncio.Event()))
            assert await copy.state.get("bolt") == await opened.state.get("bolt") == int(name)
            (await cluster.restart(4)).groups("carts", Dict[int], replicas=1)
            await until(lambda: not copies_of(carts[0]), "the copy has moved")
        await entered.wait()
        waiting.cancel()
        assert await opened.state.get("bolt") == int(name)


def is_settled_on(groups: list[aioraft.Groups[Any]], number: int) -> bool:
    """Whether node `number` has a copy of some group, and each group has three copies."""
    of_groups = [copies(groups, name) for name in NAMES]
    return any(number in nodes for nodes in of_groups) and all(len(nodes) == 3 for nodes in of_groups)


def copies_of(groups: aioraft.Groups[Any]) -> set[str]:
    """Return the names of the groups of which a node has copies."""
    return {name for name in groups if copies([groups], name)}


async def test_a_removed_group_is_forgotten_where_it_had_no_copy(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        carts = [node.groups("carts", Dict[int], replicas=1) for node in cluster.nodes]
        await open_on_all(carts, "lobby")
        assert len(copies(carts, "lobby")) == 1
        await carts[0].remove("lobby")
        await until(lambda: not any("lobby" in of_node for of_node in carts), "the group is gone everywhere")


@pytest.mark.parametrize("replicas", [0, 65, True, 2.0, "3"])
async def test_wrong_numbers_of_copies(raft_cluster: RaftCluster, replicas: Any) -> None:
    async with raft_cluster(1, Adder) as cluster:
        with pytest.raises(aioraft.ConfigError, match=r"replicas = .*it must be a whole number from 1 to 64"):
            cluster.nodes[0].groups("carts", Dict[int], replicas=replicas)


async def test_a_lease_in_a_remote_group_is_no_longer_than_the_session(raft_cluster: RaftCluster) -> None:
    """Otherwise the holder would keep working after its session has expired and another holder has the lock."""
    async with raft_cluster(1, Adder) as cluster, cluster.connect(session_ttl=7) as client:
        groups_of(cluster.nodes, "rooms", Room)
        lobby = await client.groups("rooms", Room).open("lobby")
        async with lobby.lock("mail", ttl=300) as grant:
            assert grant._claim.ttl == 7


async def test_a_client_keeps_no_reference_to_a_closed_group(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect() as client:
        groups_of(cluster.nodes, "rooms", Room)
        rooms = client.groups("rooms", Room)
        lobby = weakref.ref(await rooms.open("lobby"))
        await (await rooms.open("lobby")).aclose()
        await asyncio.sleep(0)
        gc.collect()
        assert lobby() is None
        assert not rooms._connections._open
        assert not rooms._connections._opening


@pytest.mark.parametrize("who", ["node", "client"])
async def test_a_cancelled_aclose_still_closes_the_node_or_client(raft_cluster: RaftCluster, who: str) -> None:
    async with raft_cluster(2, Adder) as cluster, cluster.connect() as client:
        user: Any = client if who == "client" else cluster.nodes[0]
        groups = [node.groups("rooms", Room, replicas=1) for node in cluster.nodes]
        rooms = client.groups("rooms", Room) if who == "client" else groups[0]
        for name in NAMES:
            await rooms.open(name)
        closing = asyncio.create_task(user.aclose())
        await asyncio.sleep(0)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        with pytest.raises(aioraft.NodeClosedError):
            await user.propose(b"1")


@pytest.mark.parametrize("who", ["node", "client"])
async def test_a_task_that_closes_under_the_lock_of_a_group_is_not_cancelled(
    raft_cluster: RaftCluster, who: str
) -> None:
    async with raft_cluster(2, Adder) as cluster, cluster.connect() as client:
        groups = [node.groups("rooms", Room, replicas=1) for node in cluster.nodes]
        for name in NAMES:
            await groups[0].open(name)
        elsewhere = next(name for name in NAMES if 1 not in copies(groups, name))
        user: Any = client if who == "client" else cluster.nodes[0]
        lobby = await (client.groups("rooms", Room) if who == "client" else groups[0]).open(elsewhere)
        await lobby.lock("door").__aenter__()
        with pytest.raises(aioraft.LockLostError, match=r"^the lock 'door' is lost: the task that holds it has closed"):
            await user.aclose()


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("who", ["node", "client"])
async def test_groups_without_a_majority_do_not_prolong_the_closing(raft_cluster: RaftCluster, who: str) -> None:
    config = dataclasses.replace(TEST_CONFIG, close_timeout=5)
    async with raft_cluster(3, Adder, config=config) as cluster, cluster.connect() as client:
        groups = [node.groups("rooms", Room, replicas=1) for node in cluster.nodes]
        first = cluster.nodes[0]
        for name in NAMES:
            await groups[0].open(name)
        elsewhere = next(name for name in NAMES if 1 not in copies(groups, name))
        user: Any = client if who == "client" else first
        lobby = await (client.groups("rooms", Room) if who == "client" else groups[0]).open(elsewhere)
        await lobby.state.say("hello")
        await asyncio.gather(cluster.crash(2), cluster.crash(3))
        calls = [
            asyncio.create_task(call) for call in (lobby.propose(b"", timeout=None), user.propose(b"1", timeout=None))
        ]
        await asyncio.sleep(0)
        began = time.monotonic()
        await user.aclose()
        assert time.monotonic() - began < 1.7 * config.close_timeout
        for error in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(error, aioraft.NodeClosedError)


async def test_a_client_opens_a_group_right_after_the_node_has_declared_its_kind(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect() as client:
        # For some of these, the declaration and the request reach the node in the same round.
        for kind in map(str, range(30)):
            on_node = cluster.nodes[0].groups(kind, Room)
            await client.groups(kind, Room).open("lobby")
            await until(functools.partial(has_copy, on_node, "lobby"), "the node has a replica")
