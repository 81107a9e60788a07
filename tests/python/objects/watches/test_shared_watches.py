"""The watchers of one prefix in a process share their reads, and each still gets every update."""

import asyncio
import contextlib
import dataclasses
import datetime
import functools
import gc

import msgspec
import pydantic
import pytest

import aioraft
from aioraft import UnreadableValueError
from aioraft.objects import Dict
from aioraft.objects._watching import _waiting
from aioraft.objects._watching._shared_read import SharedRead
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


@pytest.fixture(params=["node", "client"])
def place(request):
    return request.param


@contextlib.asynccontextmanager
async def keys_on(place):
    async with Cluster(1, objects={"it": Dict[int]()}) as cluster, cluster.connect() as client:
        keys = Dict[int].on(client if place == "client" else cluster.nodes[0], "it")
        await keys.put("p/a", 0)
        yield keys


@pytest.fixture
def reads(monkeypatch):
    """The prefixes of the reads at the node, for its own watchers or for a client's."""
    prefixes, read = [], _waiting.Changes.read

    def record(changes, cursor):
        prefixes.append(cursor.prefix)
        return read(changes, cursor)

    monkeypatch.setattr(_waiting.Changes, "read", record)
    return prefixes


async def watches_in_step(keys, count, prefix="p/"):
    first = await anext(keys.watch(prefix))
    return [keys.watch(prefix, after=first.index) for _ in range(count)]


async def waiting(watches):
    """Return a task for the next update of each watch, once all of them wait."""
    tasks = [asyncio.ensure_future(anext(watch)) for watch in watches]
    assert not (await asyncio.wait(tasks, timeout=1))[0]
    return tasks


async def test_a_put_costs_one_read_for_all_watchers_of_its_prefix(place, reads):
    async with keys_on(place) as keys:
        watches = await watches_in_step(keys, 50) + await watches_in_step(keys, 50, "p/a")
        reads.clear()
        for value in range(1, 4):
            tasks = await waiting(watches)
            await keys.update({"p/a": value, "p/b": value})
            items = [update.items for update in await asyncio.gather(*tasks)]
            assert items == [{"p/a": value, "p/b": value}] * 50 + [{"p/a": value}] * 50
        assert sorted(reads) == ["p/"] * 3 + ["p/a"] * 3


async def test_a_slow_watcher_holds_up_nobody_and_misses_nothing(place):
    async with keys_on(place) as keys:
        slow, quick = await watches_in_step(keys, 2)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(anext(slow), 1)  # it has begun the read, and left it
        for value in range(1, 4):
            await keys.put("p/a", value)
            assert (await anext(quick)).items == {"p/a": value}
        assert [(await anext(slow)).items["p/a"] for _ in range(3)] == [1, 2, 3]


@pytest.mark.parametrize("cancelled", [1, 2, 3])
async def test_the_others_go_on_if_the_reading_watcher_is_cancelled(place, cancelled):
    async with keys_on(place) as keys:
        watches = await watches_in_step(keys, 4)
        tasks = await waiting(watches)
        for task in tasks[:cancelled]:
            task.cancel()
            await asyncio.wait([task])
        await keys.put("p/a", 1)
        updates = await asyncio.gather(*tasks[cancelled:], *map(anext, watches[:cancelled]))
        assert [update.items for update in updates] == [{"p/a": 1}] * 4


async def test_two_tasks_at_one_watch_do_not_both_get_an_update(place):
    async with keys_on(place) as keys:
        tasks = await waiting(await watches_in_step(keys, 1) * 2)
        for value in 1, 2:
            await keys.put("p/a", value)
        assert sorted(update.items["p/a"] for update in await asyncio.gather(*tasks)) == [1, 2]


async def test_a_task_that_is_cancelled_as_it_is_to_take_over_passes_that_on():
    news = asyncio.Event()
    shared = SharedRead(news.wait)
    first, second, third = (asyncio.ensure_future(shared.result()) for _ in range(3))
    await asyncio.sleep(0)
    first.cancel()
    asyncio.get_running_loop().call_soon(second.cancel)  # after the first has woken it, and before it runs
    await asyncio.wait([first, second])
    news.set()
    assert await asyncio.wait_for(third, 1) is True


async def test_a_new_watcher_sees_its_own_write_in_the_whole_content(place):
    async with keys_on(place) as keys:
        paused = keys.watch("p/")
        pending = asyncio.ensure_future(anext(paused))
        await asyncio.sleep(0)
        pending.cancel()
        await anext(keys.watch("p/"))
        await keys.put("p/a", 1)
        assert (await anext(keys.watch("p/"))).items == {"p/a": 1}


async def test_each_watcher_gets_an_error_of_its_own_and_goes_on():
    async with Cluster(1, objects={"it": Dict()}) as cluster, cluster.connect() as client:
        anything = cluster.nodes[0].objects["it"]
        watches = await watches_in_step(Dict[int].on(client, "it"), 3)
        tasks = await waiting(watches)
        await anything.put("p/a", "text")
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(error) for error in {*errors}] == [UnreadableValueError] * 3
        await anything.put("p/b", 1)
        for watch in watches:
            while (update := await anext(watch)).items != {"p/b": 1}:
                assert not update.items


async def test_all_iterations_end_with_the_client():
    async with Cluster(1, objects={"it": Dict[int]()}) as cluster:
        async with cluster.connect() as client:
            tasks = await waiting(await watches_in_step(Dict[int].on(client, "it"), 3))
        ends = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(end) for end in ends] == [StopAsyncIteration] * 3


async def test_nothing_stays_of_watchers_that_are_gone(place):
    async with keys_on(place) as keys:
        tasks = await waiting(await watches_in_step(keys, 3))
        assert len(keys._changes.shared_reads) == 1
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        del tasks, task
        await keys.size()  # the event loop lets go of the tasks
        gc.collect()
        assert not keys._changes.shared_reads


@dataclasses.dataclass(frozen=True)
class Point:
    x: int
    day: datetime.date


@dataclasses.dataclass(frozen=True)
class Path:
    points: list[Point]


class NamedPoint(Point):
    """It is no dataclass itself, so it takes new attributes."""


class Words(pydantic.BaseModel, frozen=True):
    text: str

    @functools.cached_property
    def words(self):
        return self.text.split()


class Label(msgspec.Struct, frozen=True):
    text: str


class Order(pydantic.BaseModel):
    address: str


class FrozenOrder(pydantic.BaseModel, frozen=True):
    address: str


class NotedOrder(FrozenOrder, frozen=True):
    _note: str = ""


class OwnDict(Dict[list[int]]):
    """With a command of its own, its replicas keep decoded values for the watchers."""

    @aioraft.command
    def nothing(self) -> None: ...


POINT = Point(1, datetime.date(2026, 3, 14))


async def updates_of_three_watchers(place, cls, value):
    async with Cluster(1, objects={"it": cls()}) as cluster, cluster.connect() as client:
        values = cls.on(client if place == "client" else cluster.nodes[0], "it")
        await values.put("p/first", value)
        tasks = await waiting(await watches_in_step(values, 3))
        await values.put("p/a", value)
        return await asyncio.gather(*tasks)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (dict[str, str], {"address": "1 Main Street"}),
        (tuple[int, list[int]], (1, [2])),
        (Path, Path([POINT])),
        (NamedPoint, NamedPoint(1, POINT.day)),
        (Words, Words(text="nuts and bolts")),
        (Order, Order(address="1 Main Street")),
        (NotedOrder, NotedOrder(address="1 Main Street")),
    ],
)
async def test_each_watcher_gets_its_own_copy_of_a_value_that_can_be_changed(place, hint, value):
    updates = await updates_of_three_watchers(place, Dict[hint], value)
    assert [update.items for update in updates] == [{"p/a": value}] * 3
    assert len({id(update.items["p/a"]) for update in updates}) == 3


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (str, "a long text"),
        (tuple[Point, ...], (POINT,)),
        (Label, Label("fragile")),
        (FrozenOrder, FrozenOrder(address="1 Main Street")),
    ],
)
async def test_watchers_share_a_value_that_cannot_be_changed_but_not_their_items(place, hint, value):
    updates = await updates_of_three_watchers(place, Dict[hint], value)
    assert [update.items for update in updates] == [{"p/a": value}] * 3
    assert len({id(update.items["p/a"]) for update in updates}) == 1
    assert len({id(update.items) for update in updates}) == 3


@pytest.mark.parametrize("cls", [Dict[list[int]], OwnDict])
async def test_an_edit_reaches_neither_a_watcher_that_takes_the_update_later_nor_one_that_lags(place, cls):
    async with Cluster(1, objects={"it": cls()}) as cluster, cluster.connect() as client:
        lists = cls.on(client if place == "client" else cluster.nodes[0], "it")
        await lists.put("p/first", [0])
        editing, late, lagging = await watches_in_step(lists, 3)
        editing_task, late_task = await waiting([editing, late])
        late_task.cancel()  # it stays in the shared read
        await lists.put("p/a", [1])
        (await editing_task).items["p/a"].clear()
        assert (await anext(late)).items == {"p/a": [1]}
        assert (await anext(lagging)).items == {"p/a": [1]}
