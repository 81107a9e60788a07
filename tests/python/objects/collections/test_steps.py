"""Rule C8: an entry with much due work takes several turns of the event loop, and nothing sees it half done."""

import asyncio
import dataclasses
import datetime
import functools
import itertools
import sys
import time

import pytest

import aioraft
from aioraft._binding._replica._client_long_polls import ClientWaits
from aioraft.objects import Dict, Objects, Queue, watch_query
from aioraft.objects._replica import _objects
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.beside import beside
from tests.support.deployments import Deployment
from tests.support.processes import DEADLINE_S

pytestmark = pytest.mark.asyncio

ITEMS = {f"{number:02}": 0 for number in range(30)}
PAST = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)


@pytest.fixture(autouse=True)
def slow_steps(monkeypatch):
    """A step handles one key or entry, and fills a slice."""

    def slow(objects, entries, step=Objects._apply_step):
        time.sleep(0.0006)
        return step(objects, entries)

    monkeypatch.setattr(_objects, "_STEP_KEYS", 1)
    monkeypatch.setattr(_objects, "_STEP_S", -1)
    monkeypatch.setattr(Objects, "_apply_step", slow)


async def in_each_turn(look, work):
    task, seen = asyncio.ensure_future(work), set()
    while not task.done():
        seen.add(look())
        await asyncio.sleep(0)
    await task
    return seen


async def until_midway(keys):
    async with asyncio.timeout(DEADLINE_S):
        while not 0 < len(keys._items) < len(ITEMS):
            await asyncio.sleep(0)


@pytest.mark.parametrize("cause", ["ttl", "date", "cache"])
async def test_keys_go_in_steps(cause):
    async with Deployment(None, it=functools.partial(Dict[int], maxsize=int(cause == "cache"))) as cluster:
        work = cluster[1].update(ITEMS, ttl={"ttl": 600, "date": PAST}.get(cause))
        if cause == "ttl":
            await work
            work = cluster.advance(600)
        assert await in_each_turn(cluster[1]._items.__len__, work) >= {*range(5, 25)}
        assert await cluster[1].keys() == (["29"] if cause == "cache" else [])


@pytest.mark.slow
async def test_failed_jobs_are_retried_in_steps():
    async with Deployment(None, it=functools.partial(Queue[str], attempts=1)) as cluster:
        for item in ITEMS:
            await cluster[1].put(item)
            await cluster[1].give_back((await cluster[1].take()).lease)
        retried = asyncio.ensure_future(cluster[1].retry_failed())
        assert await in_each_turn(cluster[1]._failed.__len__, retried) >= {*range(5, 25)}
        assert (await retried, await cluster[1].size()) == (30, 30)


async def test_a_prefix_is_deleted_in_steps(monkeypatch):
    monkeypatch.setattr("aioraft.objects._collections._dict.PAGE_ROWS", 7)
    async with Deployment(None, it=Dict[int]) as cluster, cluster.connect() as client:
        await cluster[1].update(ITEMS)
        deleted = asyncio.ensure_future(Dict[int].on(client, "it").delete_prefix("1"))
        assert await in_each_turn(cluster[1]._items.__len__, deleted) >= {*range(22, 28)}
        assert (await deleted, await cluster[1].size()) == (10, 20)


@pytest.mark.parametrize("cause", ["delay", "lease"])
async def test_jobs_become_ready_in_steps(cause):
    async with Deployment(None, it=Queue[int]) as cluster:
        jobs = cluster[1]
        for number in range(10):
            await jobs.put(number, priority=number, delay=600 if cause == "delay" else 0)
            if cause == "lease":
                await jobs.get(lease=600)
        first = asyncio.ensure_future(jobs.get(lease=3600))
        assert await in_each_turn(jobs._count_ready, cluster.advance(600)) >= {*range(2, 9)}
        assert (await first).item == 9


async def test_a_node_catches_up_in_steps():
    async with Deployment(None, it=Dict[int]) as cluster:
        await cluster[1].clear()
        puts = asyncio.gather(*itertools.starmap(cluster[1].setdefault, zip(ITEMS, range(30), strict=True)))
        assert await in_each_turn(cluster[1]._items.__len__, puts) >= {*range(5, 25)}
        assert await puts == [*range(30)]


async def test_a_batch_of_the_application_is_bounded_by_bytes():
    class Batches(aioraft.StateMachine):
        def apply(self, entry):
            return 1

        def apply_batch(self, entries):
            return [len(entries)] * len(entries)

    async with Cluster(1, Batches) as cluster:
        assert max(await asyncio.gather(*(cluster.nodes[0].propose(bytes(300_000)) for _ in range(12)))) <= 4


@pytest.mark.parametrize("place", ["node", "client"])
async def test_no_call_sees_a_part_of_an_entry(place):
    async def transaction(t):
        await t.on(keys).get("other")
        has_begun.set()
        await until_midway(cluster[1])
        return await t.on(keys).size()

    has_begun = asyncio.Event()
    async with Deployment(None, it=Dict[int]) as cluster, cluster.connect(objects={"it": Dict[int]()}) as client:
        home = client if place == "client" else cluster.nodes[0]
        await (keys := home.objects["it"]).update(ITEMS, ttl=600)
        changes, sizes, last = keys.watch(), watch_query(keys.size), keys.watch("29")
        await asyncio.gather(*map(anext, (changes, sizes, last)))
        earlier = asyncio.gather(anext(changes), anext(sizes), home.transact(transaction))
        await has_begun.wait()
        async with beside(anext(last)):  # it is cancelled before the entry reaches its key
            advance = asyncio.ensure_future(cluster.advance(600))
            await until_midway(cluster[1])
        assert cluster.nodes[0]._log.route.backend.answers_at(0) is None
        whole, *found = await asyncio.gather(
            anext(keys.watch()),
            keys.size(stale=True),
            keys.get("29"),
            anext(watch_query(keys.count)),
            keys.expire("29", None),
        )
        assert (whole.items, found) == ({}, [0, None, 0, False])
        change, size, read = await earlier
        assert (change.gone, size, read in (0, len(ITEMS))) == ({*ITEMS}, 0, True)
        assert (await asyncio.wait_for(anext(last), DEADLINE_S)).gone == {"29"}
        await advance


async def test_a_clients_wait_that_begins_within_an_entry_sees_its_end(monkeypatch):
    async def late(*arguments, serve=ClientWaits._serve):
        write = asyncio.ensure_future(cluster[1].update(ITEMS))
        await until_midway(cluster[1])
        await serve(*arguments)
        await write

    async with Deployment(None, it=functools.partial(Dict[int], maxsize=1)) as cluster, cluster.connect() as client:
        sizes = watch_query(Dict[int].on(client, "it").size)
        assert await anext(sizes) == 0
        monkeypatch.setattr(ClientWaits, "_serve", late)
        assert await anext(sizes) == 1


@pytest.mark.parametrize("place", ["node", "group"])
async def test_readers_get_their_turn_between_entries_that_all_pause(place, monkeypatch):
    def slow(keys, key, remove=Dict._remove):
        time.sleep(0.0006)
        remove(keys, key)

    def make():
        return Objects({"it": Dict[int](maxsize=1)})

    async def follow():
        async for items in watch_query(keys.items):
            sizes.add(len(items))

    monkeypatch.undo()  # the last step of an entry leaves time for the next entry
    monkeypatch.setattr(_objects, "_STEP_KEYS", 1)
    monkeypatch.setattr(Dict, "_remove", slow)
    async with Cluster(1, make) as cluster:
        [home], sizes = cluster.nodes, set()
        keys = Dict[int].on(await home.groups("caches", make).open("a") if place == "group" else home, "it")
        await keys.put("c", 0)
        async with beside(follow()):
            writes = asyncio.gather(*(keys.update(dict.fromkeys("abcdef", number)) for number in range(20)))
            read = set()
            while not writes.done():
                read.add(await keys.get("f", stale=True))
                await asyncio.sleep(0)
        assert len(read) >= 19
        assert sizes == {1}


@pytest.mark.parametrize("record", ["snapshot", "check"])
async def test_a_node_records_no_part_of_an_entry(tmp_path, record):
    async with Deployment(tmp_path, it=Dict[int]) as cluster:
        await cluster[1].clear()
        await cluster[1].update(ITEMS, ttl=0.01)
        await until_midway(cluster[1])
        if record == "snapshot":
            await cluster.nodes[0].snapshot()
        else:
            cluster[1]._home._aioraft_replay.store()
        await cluster[1].put("later", 1)
        await cluster.crash(1)
        await cluster.restart(1)
        assert await cluster[1].keys() == ["later"]


async def test_a_node_that_ends_within_an_entry_shows_nothing_and_applies_it_again(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "unraisablehook", (errors := []).append)
    config = dataclasses.replace(TEST_CONFIG, close_timeout=0.001)
    async with Cluster(1, objects=lambda: {"it": Dict[int]()}, data_dir=tmp_path, config=config) as cluster:
        await (keys := cluster.nodes[0].objects["it"]).update(ITEMS, ttl=0.01)
        await until_midway(keys)
        await cluster.nodes[0].aclose()
        with pytest.raises(aioraft.NodeClosedError):
            await keys.size(stale=True)
        keys._home._step = None  # as the garbage collector does
        await cluster.restart(1)
        assert (await cluster.nodes[0].objects["it"].size(), errors) == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize("place", ["node", "client"])
async def test_a_lock_outlasts_a_long_entry(place, monkeypatch):
    def endless(keys, prefix):
        while not may_end.is_set():
            yield
        return 0

    may_end = asyncio.Event()
    monkeypatch.setattr(Dict, "_delete_in_steps", endless)
    async with (
        Deployment(None, it=Dict[int]) as cluster,
        cluster.connect() as client,
        (client if place == "client" else cluster.nodes[0]).lock("it", ttl=1),
    ):
        deleted = asyncio.ensure_future(cluster[1].delete_prefix(""))
        asyncio.get_running_loop().call_later(1.2, may_end.set)
        assert await deleted == 0


async def test_the_wake_of_a_subclass_runs_once():
    class Counting(Dict[int]):
        wakes: int = 0

        def wake(self):
            super().wake()
            self.wakes += 1

    async with Deployment(None, it=Counting) as cluster:
        await cluster[1].update(ITEMS, ttl=600)
        await cluster.advance(600)
        assert (await cluster[1].size(), cluster[1].wakes) == (0, 1)
