"""The watchers of one prefix in a process share their reads, and each still gets every update."""

import asyncio
import contextlib
import gc

import pytest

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
