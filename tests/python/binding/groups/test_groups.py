"""Node.groups: creating, listing and removing groups on every node, and the errors of calls that cannot succeed."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.leaders import STEADY
from tests.support.machines import Adder, Kept, Lagging, lag
from tests.support.rooms import Room, groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


# Creating, listing and removing groups


async def test_a_group_is_created_once_however_many_open_it(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        rooms = groups_of(cluster.nodes, "rooms", Room)
        opened = await asyncio.gather(*(of_node.open("lobby") for of_node in rooms for _ in range(10)))
        assert {len(of_node) for of_node in rooms} == {1}
        assert len(set(map(id, opened))) == 3  # all callers on one node get the same object
        lengths = await asyncio.gather(*(room.state.say("hello") for room in opened))
        assert sorted(lengths) == list(range(1, 31))


async def test_each_kind_and_name_has_its_own_state(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Kept)
        [lobby, *_], [cellar, *_], [total, *_] = [
            await open_on_all(rooms, "lobby"),
            await open_on_all(rooms, "cellar"),
            await open_on_all(sums, "lobby"),
        ]
        assert await lobby.state.say("hello") == 1
        assert await cellar.state.say("who is there?") == 1
        assert await total.propose(b"5") == 5
        assert await cluster.nodes[0].propose(b"7") == 7  # the node's own state machine is separate as well
        assert (lobby.kind, lobby.name, total.kind, total.name) == ("rooms", "lobby", "sums", "lobby")
        assert (sorted(rooms[1]), list(sums[1])) == (["cellar", "lobby"], ["lobby"])
        longest = "é" * 127 + "x"  # 255 bytes
        assert await (await rooms[0].open(longest)).state.say("hello") == 1


async def test_a_group_created_on_one_node_appears_on_another(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        here, there, _ = groups_of(cluster.nodes, "rooms", Room)
        assert "lobby" not in here
        with pytest.raises(KeyError, match="lobby"):
            here["lobby"]
        await (await there.open("lobby")).state.say("hello")
        await until(lambda: "lobby" in here, "the other node's group is here")
        assert (list(here), len(here)) == (["lobby"], 1)
        assert await here["lobby"].state.read() == ["hello"]


async def test_a_kind_registered_late_gets_the_existing_groups(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        first, *others = cluster.nodes
        sums = groups_of(others, "sums", Kept)
        for name, number in (("one", b"1"), ("two", b"2")):
            [group, _] = await open_on_all(sums, name)
            await group.propose(number)
        await first.read_barrier()
        late = first.groups("sums", Kept)
        assert sorted(late) == ["one", "two"]
        await late["two"].read_barrier()
        assert late["two"].state.total == 2
        assert await (await late.open("one")).propose(b"5") == 6


async def test_commands_of_objects_wait_until_each_node_has_registered_the_kind(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        first, *others = cluster.nodes
        [lobby, _] = await open_on_all(groups_of(others, "rooms", Room), "lobby")
        with pytest.raises(aioraft.ProposalTimeoutError, match=r"node 1 has no state for it: call groups\(\) there"):
            await lobby.state.say("hello", timeout=0.3)
        waiting = asyncio.ensure_future(lobby.state.say("who is there?"))
        await asyncio.sleep(0)
        late = first.groups("rooms", Room)
        assert await waiting == 1
        assert await (await late.open("lobby")).state.read() == ["who is there?"]


async def test_commands_of_objects_do_not_wait_for_a_closed_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        *others, third = cluster.nodes
        rooms = groups_of(others, "rooms", Room)
        lobby = await rooms[0].open("lobby")
        waiting = asyncio.ensure_future(lobby.state.say("hello"))
        await asyncio.sleep(0)
        await third.aclose()
        assert await waiting == 1
        assert await (await rooms[1].open("cellar")).state.say("who is there?") == 1


async def test_a_removed_group_fails_its_calls_and_is_empty_when_reopened(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        rooms = groups_of(cluster.nodes, "rooms", Room)
        former = await open_on_all(rooms, "lobby")
        await former[0].state.say("hello")
        reader = former[1].commits()
        pending = asyncio.ensure_future(anext(reader))
        waiting = asyncio.ensure_future(former[2].wait_stopped())
        await asyncio.sleep(0)
        await rooms[1].remove("lobby")
        for call in (pending, waiting):
            with pytest.raises(aioraft.FatalError, match="the group was removed"):
                await call
        await until(lambda: not any("lobby" in of_node for of_node in rooms), "the group is gone everywhere")
        calls: list[Callable[[], Awaitable[object]]] = [
            lambda: former[0].state.say("hello"),
            former[0].state.read,
            former[1].read_barrier,
            former[2].snapshot,
        ]
        for later in calls:
            with pytest.raises(aioraft.FatalError, match="the group was removed"):
                await later()
        assert "stopped" in repr(former[0])
        await rooms[0].remove("lobby")  # nothing is left to remove
        anew = await open_on_all(rooms, "lobby")
        assert await anew[2].state.read() == []
        assert await anew[0].state.say("anew") == 1
        assert await cluster.nodes[0].propose(b"1") == 1


# Wrong arguments


@pytest.mark.parametrize("name", ["", "x" * 256, "é" * 128, 7, None, b"lobby", "\ud800"], ids=repr)
async def test_wrong_names(raft_cluster: RaftCluster, name: Any) -> None:
    async with raft_cluster(1, Adder) as cluster:
        [node] = cluster.nodes
        rooms = node.groups("rooms", Room)
        for call in (rooms.open, rooms.remove):
            with pytest.raises(aioraft.ConfigError, match=r"the name of a group = .*1 to 255 bytes"):
                await call(name)
        with pytest.raises(aioraft.ConfigError, match=r"kind = .*1 to 255 bytes"):
            node.groups(name, Room)
        assert name not in rooms


async def test_a_kind_is_registered_once_and_needs_a_factory(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        [node] = cluster.nodes
        with pytest.raises(aioraft.ConfigError, match=r"make = .*it must return the state"):
            node.groups("rooms", Room())
        node.groups("rooms", Room)
        with pytest.raises(aioraft.ConfigError, match=r"groups\('rooms'\) was called before"):
            node.groups("rooms", Room)
        for timeout in ("soon", -1, float("nan")):
            with pytest.raises(aioraft.ConfigError, match="timeout"):
                await node.groups(f"kind {timeout}", Room).open("lobby", timeout=timeout)


class Durable(Kept):
    """A state machine that claims to be durable itself, which groups do not allow."""

    def durable_applied(self) -> None: ...


def impossible() -> Any:
    raise LookupError("no plan for it")


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (impossible, r"`make` raised LookupError\('no plan for it'\): see the cause"),
        (dict, r"`make` returned {}: it must return an instance"),
        (lambda: Room, r"`make` returned <class .*Room'>: it must return an instance"),
        (Durable, r"the state .* without durable_applied\(\)"),
    ],
    ids=["raises", "no state", "a class", "durable"],
)
@pytest.mark.parametrize("exists", [False, True])
async def test_open_reports_why_the_factory_gave_no_usable_state(
    raft_cluster: RaftCluster, caplog: pytest.LogCaptureFixture, make: Callable[[], Any], why: str, exists: bool
) -> None:
    async with raft_cluster(2, Adder, groups={"rooms": Room}) as cluster:
        node, other = cluster.nodes
        rooms, wrong = cluster.groups(1, "rooms"), node.groups("wrong", lambda: make())
        if exists:
            await other.groups("wrong", Room).open("one")
            await node.read_barrier()
        what = "has no state on this node" if exists else "cannot be opened"
        for _ in range(2):
            with pytest.raises(aioraft.ConfigError, match=rf"wrong 'one' {what}: {why}") as caught:
                await wrong.open("one")
        assert isinstance(caught.value.__cause__, LookupError if make is impossible else aioraft.ConfigError)
        assert [record.levelname for record in caplog.records if record.name == "aioraft.groups"] == ["ERROR"] * exists
        assert "one" not in wrong
        assert await (await rooms.open("lobby")).state.say("hello") == 1
        await wrong.remove("one")


@pytest.mark.parametrize("kind", [Room, Kept])
async def test_groups_cannot_share_a_state(raft_cluster: RaftCluster, kind: Callable[[], Any]) -> None:
    async with raft_cluster(1, Adder) as cluster:
        [node] = cluster.nodes
        shared = kind()
        groups = node.groups("shared", lambda: shared)
        assert (await groups.open("one")).state is shared
        with pytest.raises(aioraft.ConfigError, match="already in use: it must create a new state each time"):
            await groups.open("two")


async def test_a_group_continues_if_its_factory_fails_on_one_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        *others, third = cluster.nodes
        sums, lacking = groups_of(others, "sums", Kept), third.groups("sums", impossible)
        one, other = await open_on_all(sums, "one")
        assert await one.propose(b"1") == 1
        with pytest.raises(aioraft.ConfigError, match="no plan"):
            await lacking.open("one")
        assert await other.propose(b"1") == 2


# A state machine that fails


class Breaking(Kept):
    """Its `apply` raises an `OSError`. Other replicas might not get such an error, so it stops this replica."""

    def apply(self, entry: aioraft.Entry) -> int:
        if entry.data == b"break":
            raise OSError("no such device")
        return super().apply(entry)


async def test_a_state_that_fails_stops_its_group_only(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        sums = groups_of(cluster.nodes, "sums", Breaking)
        one, two = await open_on_all(sums, "one"), await open_on_all(sums, "two")
        with pytest.raises(aioraft.ApplyError) as refused:
            await one[0].propose(b"fail")
        assert isinstance(refused.value.__cause__, ValueError)
        assert await one[0].propose(b"1") == 1  # a deterministic error is only a result: the group continues
        stopped = r"no such device.* this node's replica of group 'one' of 'sums' has stopped: .* start the node again"
        for group in one:
            with pytest.raises(aioraft.FatalError, match=stopped):
                await group.propose(b"break")
            with pytest.raises(aioraft.FatalError, match="no such device"):
                await group.propose(b"1")
        assert [await group.propose(b"1") for group in two] == [1, 2, 3]
        assert [await node.propose(b"1") for node in cluster.nodes] == [1, 2, 3]
        await sums[0].remove("one")
        assert await (await sums[0].open("one")).propose(b"4") == 4


# Nodes that do not answer


async def test_without_a_majority_open_and_remove_end_with_their_deadline(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        here, *_ = groups_of(cluster.nodes, "rooms", Room)
        await here.open("lobby")
        cluster.partition()
        for call, advice in ((here.open, "created: call open"), (here.remove, "removed: call remove")):
            with pytest.raises(
                aioraft.OutcomeUnknownError, match=rf"'cellar' may still be {advice}\(\) again"
            ) as caught:
                await call("cellar", timeout=0.1)
            assert isinstance(caught.value, TimeoutError)
        assert (await here.open("lobby", timeout=0.1)).name == "lobby"  # this node already has the group
        cluster.heal()
        assert await (await here.open("cellar")).state.say("hello") == 1


@pytest.mark.slow
async def test_a_removal_has_an_unknown_outcome_if_its_node_closes_before_applying_it(
    raft_cluster: RaftCluster,
) -> None:
    async with raft_cluster(3, Lagging, config=dataclasses.replace(TEST_CONFIG, close_timeout=0)) as cluster:
        here, there, _ = groups_of(cluster.nodes, "rooms", Room)
        slow, other, _ = cluster.nodes
        await here.open("lobby")
        await there.open("lobby")
        lag(slow, 0.002)
        await other.propose_many([b"1"] * 5000)
        removing = asyncio.create_task(here.remove("lobby"))
        await until(lambda: "lobby" not in there, "the removal on another node")
        await slow.aclose()
        with pytest.raises(aioraft.NodeClosedError) as caught:
            await removing
        assert caught.value.outcome is aioraft.Outcome.UNKNOWN


async def test_calls_before_the_start_and_after_the_end_of_a_node(raft_cluster: RaftCluster) -> None:
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Adder(), config=TEST_CONFIG)
    rooms = node.groups("rooms", Room)
    with pytest.raises(aioraft.NodeClosedError, match="not started"):
        await rooms.open("lobby")
    async with node:
        lobby = await rooms.open("lobby")
        async with lobby:  # like a node, a group is a context manager, but it ends only with its node
            assert await lobby.state.say("hello") == 1
        assert await lobby.state.say("still here") == 2
        waiting = asyncio.ensure_future(lobby.wait_stopped())
        reader = lobby.commits()
    await waiting
    assert [entry async for entry in reader] == []
    assert "closed" in repr(lobby)
    assert lobby.status().role == "closed"
    calls: list[Callable[[], Awaitable[object]]] = [
        lambda: lobby.state.say("hello"),
        lobby.read_barrier,
        lobby.snapshot,
        lambda: rooms.open("lobby"),
        lambda: rooms.open("cellar"),
        lambda: rooms.remove("lobby"),
        lambda: node.groups("late", Room).open("lobby"),
    ]
    for call in calls:
        with pytest.raises(aioraft.NodeClosedError):
            await call()


@pytest.mark.real_time
async def test_metrics_count_the_groups_of_each_kind_and_those_that_a_node_leads(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Kept)
        for name in ("lobby", "cellar", "attic"):
            await open_on_all(rooms, name)
        await open_on_all(sums, "total")

        def led(kind: int) -> int:
            return sum(node.metrics().groups[kind].led for node in cluster.nodes)

        await until(lambda: (led(0), led(1)) == (3, 1), "each group has one leader")
        known = [[(groups.kind, groups.known) for groups in node.metrics().groups] for node in cluster.nodes]
        assert known == [[("rooms", 3), ("sums", 1)]] * 3
        from_a_thread = [await asyncio.to_thread(node.metrics) for node in cluster.nodes]
        assert sum(metrics.groups[1].led for metrics in from_a_thread) == 1
