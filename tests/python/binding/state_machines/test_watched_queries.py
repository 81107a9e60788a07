"""`watch` yields the answers of `query` to one question."""

import asyncio
import dataclasses
import json

import pydantic
import pytest

import aioraft
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.machine_ways import WAYS, two_callers
from tests.support.waiting import until

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]


@dataclasses.dataclass
class Shelf:
    items: list[str]


class ShelfModel(pydantic.BaseModel):
    items: list[str]


class Shelves(aioraft.StateMachine[None]):
    """A command is "shelf item". An answer is a part of the state."""

    def __init__(self):
        self.shelves, self.queries = {"a": Shelf([]), "b": Shelf([])}, 0

    def apply(self, entry):
        name, item = entry.data.decode().split()
        self.shelves.setdefault(name, Shelf([])).items.append(item)

    def query(self, question):
        self.queries += 1
        return object() if question == b"unencodable" else self.shelves[question.decode()]

    def snapshot(self):
        return json.dumps({name: shelf.items for name, shelf in self.shelves.items()}).encode()

    def restore(self, data):
        self.shelves = {name: Shelf(items) for name, items in json.loads(data).items()}


async def is_silent(watch, seconds=0.3):
    try:
        await asyncio.wait_for(anext(watch), seconds)
    except TimeoutError:
        return True
    return False


@pytest.mark.parametrize("way", WAYS)
async def test_it_yields_the_present_answer_and_then_each_that_differs(way, tmp_path):
    async with two_callers(way, Shelves, tmp_path) as (writer, caller):
        await writer.propose(b"a bolt")
        watch = caller.watch(b"a", result=ShelfModel)
        assert await anext(watch) == ShelfModel(items=["bolt"])
        await writer.propose(b"b nut")
        assert await is_silent(watch)  # the cancelled wait does not end it
        waiting = asyncio.ensure_future(anext(watch))
        await writer.propose(b"a nail")
        assert await waiting == ShelfModel(items=["bolt", "nail"])
        assert await anext(caller.watch(b"a")) == await caller.query(b"a")


@pytest.mark.parametrize("way", WAYS)
async def test_watchers_share_one_query_for_each_batch_and_get_their_own_copies(way, tmp_path):
    machines = []

    class Listed(Shelves):
        def __init__(self):
            super().__init__()
            machines.append(self)

    async with two_callers(way, Listed, tmp_path) as (writer, caller):
        watches = [caller.watch(b"a", result=Shelf if number % 2 else None) for number in range(40)]
        await asyncio.gather(*map(anext, watches))
        before = sum(it.queries for it in machines)
        for count in range(1, 6):
            waiting = asyncio.gather(*map(anext, watches))
            await writer.propose(b"a bolt")
            for answer in await waiting:
                items = answer["items"] if isinstance(answer, dict) else answer.items
                assert items == ["bolt"] * count
                items.append("only mine")
        assert sum(it.queries for it in machines) - before <= 10  # the nodes write entries of their own too
        assert await writer.query(b"a", result=Shelf) == Shelf(["bolt"] * 5)


@pytest.mark.parametrize("way", ["node", "client"])
async def test_errors_reach_the_watcher_and_it_can_go_on(way, tmp_path):
    async with two_callers(way, Shelves, tmp_path) as (_, caller):
        watch = caller.watch(b"c", result=Shelf)
        with pytest.raises(KeyError):
            await anext(watch)
        await caller.propose(b"c bolt")
        assert await anext(watch) == Shelf(["bolt"])
        with pytest.raises(aioraft.UnreadableValueError):
            await anext(caller.watch(b"c", result=int))
        with pytest.raises(TypeError, match="object"):
            await anext(caller.watch(b"unencodable"))
        with pytest.raises(TypeError, match="must be bytes"):
            caller.watch("c")


async def test_it_goes_on_through_a_snapshot_and_ends_with_its_node():
    async with Cluster(3, Shelves, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        leader = await cluster.leader()
        away = next(it for it in cluster.nodes if it is not leader)
        watch = away.watch(b"a")
        await anext(watch)
        waiting = asyncio.ensure_future(anext(watch))
        cluster.isolate(away.id)
        await leader.propose_many([b"a bolt"] * 3)
        await asyncio.sleep(5)  # the leader keeps entries for a member that was there a moment ago
        await leader.snapshot()
        await until(lambda: leader.status().first_index > away.status().last_index + 1, "the compaction")
        cluster.heal()
        assert await waiting == Shelf(["bolt"] * 3)

        waiting = asyncio.ensure_future(anext(watch, "ended"))
        await asyncio.sleep(0.1)
        await away.aclose()
        assert await waiting == "ended"


async def test_a_client_does_not_go_back_at_a_host_that_lags():
    async with Cluster(3, Shelves) as cluster:
        leader = await cluster.leader()
        host, lagging = (it for it in cluster.nodes if it is not leader)
        with cluster.pause_loop(lagging.id):
            client = cluster.connect([host.address])
            await client.start()
            await leader.propose(b"a bolt")
            watch = client.watch(b"a", result=Shelf)
            assert await anext(watch) == Shelf(["bolt"])
        # A host is chosen by chance, so this asks the copy that lags as the client would.
        cluster.isolate(lagging.id)
        await leader.propose(b"a nut")
        assert await anext(watch) == Shelf(["bolt", "nut"])
        asked = asyncio.ensure_future(watch._next_answer(lagging._log.route))
        await asyncio.sleep(1)
        assert not asked.done()
        cluster.heal()
        await host.aclose()
        await leader.propose(b"a nail")
        assert await anext(watch) == Shelf(["bolt", "nut", "nail"])
        assert b"nail" in (await asked).outcome
        await client.aclose()


async def test_a_question_that_nobody_watches_is_not_asked_any_more():
    async with Cluster(1, Shelves) as cluster, cluster.connect() as client:
        (node,) = cluster.nodes
        for caller in node, client:
            watch = caller.watch(b"a")
            await anext(watch)
            assert await is_silent(watch)
        await asyncio.sleep(2)
        before = node.state_machine.queries
        await node.propose(b"a bolt")
        await asyncio.sleep(1)
        assert node.state_machine.queries == before
        assert not node._log.route._watched._watched
