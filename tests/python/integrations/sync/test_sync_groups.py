"""`aioraft.sync.Node.groups`: using groups from threads, without an event loop."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import aioraft
import aioraft.sync
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import DEADLINE
from tests.support.machines import Kept
from tests.support.processes import reserved_addresses
from tests.support.rooms import Room


class BlockingRoom(aioraft.sync.Blocking, Room): ...


class Asked(Kept):
    """Answers queries with its total."""

    def query(self, question: bytes) -> int:
        return self.total


@pytest.fixture
def node() -> Iterator[aioraft.sync.Node[int]]:
    with reserved_addresses(1) as members:
        yield aioraft.sync.Node(id=1, members=members, data_dir=None, state_machine=Asked(), config=TEST_CONFIG)


def test_threads_use_the_same_groups(node: aioraft.sync.Node[int]) -> None:
    rooms = node.groups("rooms", BlockingRoom)  # `groups` may be called before the node starts
    with node, ThreadPoolExecutor(8) as threads:
        lengths = threads.map(lambda number: rooms.open("lobby").state.say(str(number)), range(40))
        assert sorted(lengths) == list(range(1, 41))
        lobby = rooms["lobby"]
        assert sorted(lobby.state.read(), key=int) == [str(number) for number in range(40)]
        assert lobby.object(BlockingRoom, "state").say("by its name") == 41
        assert (lobby.kind, lobby.name, lobby.id, lobby.status().role) == ("rooms", "lobby", 1, "leader")
        rooms.open("cellar")
        assert (sorted(rooms), len(rooms), "attic" in rooms, "cellar" in rooms) == (["cellar", "lobby"], 2, False, True)
        with pytest.raises(KeyError, match="attic"):
            rooms["attic"]
        with pytest.raises(aioraft.ConfigError, match="the name of a group"):
            rooms.open("")
        rooms.remove("lobby")
        with pytest.raises(aioraft.FatalError, match="the group was removed"):
            lobby.state.say("hello")
        assert rooms.open("lobby").state.read() == []
    with pytest.raises(aioraft.NodeClosedError):
        rooms.open("cellar")


def test_a_state_machine_and_ready_made_objects(node: aioraft.sync.Node[int]) -> None:
    with node:
        sums, prices = node.groups("sums", Asked), node.groups("prices", aioraft.sync.Dict[float])
        with sums.open("one") as one:
            assert one.propose(b"5") == 5
            assert one.propose_many([b"1", b"2"]) == [6, 8]
        assert one.query(b"") == 8  # the end of a `with` does not end the group
        assert one.state is one.state_machine
        commits = one.commits(after=0)
        assert [next(commits).data for _ in range(3)] == [b"5", b"1", b"2"]
        assert one.snapshot() >= 3
        assert node.query(b"") == 0
        bolts = prices.open("bolts").state
        bolts.put("M4", 0.25)
        assert bolts.get("M4") == 0.25
        with pytest.raises(AttributeError, match="read it with a query"):
            bolts._items  # noqa: B018


def test_locks_of_a_group_are_its_own(node: aioraft.sync.Node[int]) -> None:
    with node:
        sums = node.groups("sums", Asked)
        one, two = sums.open("one"), sums.open("two")
        with one.lock("it") as grant, two.lock("it", timeout=DEADLINE), node.lock("it", timeout=DEADLINE):
            assert [holder.token for holder in one.locks()] == [grant.token]
            with pytest.raises(aioraft.LockTimeoutError), ThreadPoolExecutor(1) as other:
                other.submit(one.lock("it", timeout=0).__enter__).result()
        with one.election("head"), one.lock("it", timeout=DEADLINE):
            assert {holder.name for holder in one.locks()} == {"head", "it"}
        assert two.locks() == []


def test_threads_use_groups_through_a_client(node: aioraft.sync.Node[int]) -> None:
    rooms = node.groups("rooms", BlockingRoom)
    with node, aioraft.sync.connect(node.address, cluster="default") as client, ThreadPoolExecutor(8) as threads:
        from_afar = client.groups("rooms", BlockingRoom)
        lengths = threads.map(lambda number: from_afar.open("lobby").state.say(str(number)), range(40))
        assert sorted(lengths) == list(range(1, 41))
        assert len(rooms.open("lobby").state.read()) == 40
        from_afar.remove("lobby")
        assert from_afar.open("lobby").state.read() == []


def test_groups_need_no_connection_until_one_is_opened() -> None:
    """So a program can call `groups` at import time, and use the result in forked children."""
    client = aioraft.sync.connect("127.0.0.1:1", timeout=None)
    client.groups("rooms", BlockingRoom)
    with pytest.raises(aioraft.ConfigError):
        client.groups("", BlockingRoom)


def test_a_closed_group_has_no_connection(node: aioraft.sync.Node[int]) -> None:
    node.groups("rooms", BlockingRoom)
    with node, aioraft.sync.connect(node.address, cluster="default") as client:
        rooms = client.groups("rooms", BlockingRoom)
        for name in "abc":
            with rooms.open(name) as room:
                room.state.say("hello")
            room.state.say("the others may go on")
            room.close()
        deadline = time.monotonic() + DEADLINE
        while node.metrics().clients.connected > 1:
            assert time.monotonic() < deadline
            time.sleep(0.01)
    room.close()


def test_a_thread_keeps_its_group_and_its_lock_when_the_copy_moves() -> None:
    with reserved_addresses(2) as members:
        one, two = (aioraft.sync.Node[int](id=it, members=members, data_dir=None, config=TEST_CONFIG) for it in members)
        _, rooms = (node.groups("rooms", BlockingRoom, replicas=2) for node in (one, two))
        with one, two:
            lobby = rooms.open("lobby")
            room, count = lobby.state, 0
            with lobby.lock("door"):
                one.demote(2)
                while lobby.status().role != "learner":
                    assert room.say("hello") == (count := count + 1)
            while lobby.id == 2:
                assert room.say("hello") == (count := count + 1)
            assert room.say("from afar") == len(lobby.state.read()) == count + 1
