"""A client stays with its cluster when another one of the same name takes its address (rule M11)."""

import asyncio
import contextlib

import pytest
import pytest_asyncio

import aioraft
from aioraft import _core
from aioraft.objects import Counter, Dict, wait_until
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class Total(Kept):
    def query(self, question):
        return self.total


class Address:
    """Runs one cluster of one node after the other at the same address, and their clients."""

    def __init__(self, folder, address):
        self.folder = folder
        self.address = address
        self.node = None
        self._stack = contextlib.AsyncExitStack()

    async def serve(self, name, *, waits=True):
        """Replace the cluster by the one in the directory `name`, or in memory."""
        if self.node is not None:
            await self.node.aclose()
        self.node = aioraft.Node(
            id=1,
            members={1: self.address},
            data_dir=name and self.folder / name,
            state_machine=Total(),
            objects={"keys": Dict[int]()},
            config=TEST_CONFIG,
        )
        self.rooms = self.node.groups("rooms", Counter)
        await self._stack.enter_async_context(self.node)
        if waits:
            await self.node.ready(timeout=DEADLINE_S)
        return self.node

    async def connect(self):
        return await self._stack.enter_async_context(
            aioraft.connect(self.address, objects={"keys": Dict[int]()}, config=TEST_CONFIG)
        )

    async def aclose(self):
        await self._stack.aclose()


@pytest_asyncio.fixture
async def address(tmp_path):
    with reserved_addresses(1) as addresses:
        async with contextlib.aclosing(Address(tmp_path, addresses[1])) as address:
            yield address


async def assert_fails_with_cause(client):
    with pytest.raises(aioraft.RaftError, match="belongs to another cluster"):
        await client.read_barrier(timeout=3)
    with pytest.raises(aioraft.RaftError, match="belongs to another cluster") as raised:
        await client.propose(b"1", timeout=0.2)
    assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED


@pytest.mark.parametrize(("ours", "theirs"), [("ours", "theirs"), ("ours", None), (None, "theirs")])
async def test_m11_a_client_does_not_use_an_unrelated_cluster_or_a_session_there(address, ours, theirs):
    await address.serve(ours)
    client = await address.connect()
    await client.propose(b"100")
    await address.serve(theirs)
    their_client = await address.connect()
    assert await their_client.propose(b"5") == 5
    await assert_fails_with_cause(client)
    assert await their_client.propose(b"1") == 6


async def test_m11_a_client_resumes_its_session_when_its_cluster_returns(address):
    await address.serve("ours")
    client = await address.connect()
    await client.propose(b"100")
    session = client.id
    await address.serve("theirs")
    await assert_fails_with_cause(client)
    await address.serve("ours")
    assert await client.propose(b"1") == 101
    assert client.id == session


async def test_m11_a_client_that_has_connected_before_the_bootstrap_knows_its_cluster(address):
    await address.serve("theirs")
    node = await address.serve("ours", waits=False)
    assert node.status().role == "forming"
    client = await address.connect()
    await client.propose(b"100")
    assert await (await client.groups("rooms", Counter).open("lobby")).state.add() == 1
    await address.serve("theirs")
    await assert_fails_with_cause(client)


@pytest.mark.slow
@pytest.mark.real_time
async def test_m11_a_client_that_has_connected_before_the_bootstrap_uses_groups_over_that_connection(address):
    await test_m11_a_client_that_has_connected_before_the_bootstrap_knows_its_cluster(address)


@pytest.mark.slow
async def test_m11_the_groups_of_a_client_stay_with_its_cluster(address):
    await address.serve("theirs")
    await address.connect()  # so that both groups get the same ID
    await address.rooms.open("lobby")
    await address.serve("ours")
    client = await address.connect()
    await address.rooms.open("lobby")
    lobby = await client.groups("rooms", Counter).open("lobby")
    await lobby.state.add(100)
    await address.serve("theirs")
    with pytest.raises(aioraft.RaftError, match="belongs to another cluster"):
        await lobby.state.value(timeout=3)
    await address.serve("ours")
    assert await lobby.state.add() == 101


async def test_m11_a_client_of_an_in_memory_cluster_follows_its_successor_in_a_new_session(address):
    await address.serve(None)
    client = await address.connect()
    await client.propose(b"100")
    session = client.id
    await address.serve(None)
    their_client = await address.connect()
    assert their_client.id == session, "the successor has used the same ID"
    assert [await their_client.propose(b"1") for _ in range(3)] == [1, 2, 3]
    await client.read_barrier()
    assert [await client.propose(b"10") for _ in range(3)] == [13, 23, 33]
    assert client.id != session
    assert await their_client.propose(b"1") == 34


@pytest.mark.slow
async def test_m11_the_watches_and_groups_of_a_client_do_not_show_the_previous_in_memory_cluster(address):
    await address.serve(None)
    client = await address.connect()
    rooms = client.groups("rooms", Counter)
    lobby = await rooms.open("lobby")
    await lobby.state.add(100)
    for number in range(30):
        await client.objects["keys"].put("old", number)
    mirror = {}

    async def follow():
        async for update in client.objects["keys"].watch():
            update.into(mirror)

    async with asyncio.TaskGroup() as tasks:
        following = tasks.create_task(follow())
        await until(lambda: mirror == {"old": 29}, "the first state")
        node = await address.serve(None)
        await node.objects["keys"].put("new", 1)
        await until(lambda: mirror == {"new": 1}, "the successor's state")
        await node.objects["keys"].put("new", 2)
        await until(lambda: mirror == {"new": 2}, "a change")
        following.cancel()
    with pytest.raises(aioraft.FatalError, match="the group was removed"):
        await lobby.state.value()
    assert await (await rooms.open("lobby")).state.add() == 1


@pytest.mark.slow
@pytest.mark.parametrize("writes", [1, 30], ids=["shorter log", "longer log"])
async def test_m11_positions_in_an_in_memory_cluster_mean_nothing_in_its_successor(address, writes):
    await address.serve(None)
    client = await address.connect()
    for _ in range(10):
        await client.propose(b"1")
    commits, totals = client.commits(after=await client.read_barrier()), client.watch(b"")
    assert await anext(totals) == 10
    next_commit, next_total = (asyncio.ensure_future(anext(it)) for it in (commits, totals))
    waiting = asyncio.ensure_future(wait_until(client.objects["keys"].get, "new"))
    await client.read_barrier()
    node = await address.serve(None)
    await node.propose_many([b"100"] * writes)
    await node.objects["keys"].put("new", 1)
    async with asyncio.timeout(DEADLINE_S):
        with pytest.raises(aioraft.Compacted, match="replaced") as raised:
            await next_commit
        commits = client.commits(after=raised.value.restart)
        assert [(await anext(commits)).data for _ in range(writes)] == [b"100"] * writes
        total = await next_total
        while total != 100 * writes:
            total = await anext(totals)
        await waiting
        await node.propose(b"7")
        assert (await anext(commits)).data == b"7"


@pytest.mark.slow
@pytest.mark.real_time
async def test_m11_a_client_and_its_groups_follow_each_restore_of_a_backup_in_a_new_session(address):
    await address.serve("ours")
    client = await address.connect()
    await client.propose(b"100")
    lobby = await client.groups("rooms", Counter).open("lobby")
    await lobby.state.add(7)
    backup = str(address.folder / "backup")
    tool = _core.AdminClient(address.address, cluster="default")
    await asyncio.to_thread(tool.backup, backup, False, True, DEADLINE_S)
    sessions = {client.id}
    for name in ("restored", "restored again"):
        _core.restore(backup, str(address.folder / name), id=1, cluster="default")
        await address.serve(name)
        await client.read_barrier(timeout=DEADLINE_S)
        assert await client.propose(b"1") == 101
        assert await lobby.state.value(timeout=DEADLINE_S) == 7
        assert await lobby.state.add() == 8
        sessions.add(client.id)
    assert len(sessions) == 3
