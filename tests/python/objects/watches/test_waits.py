"""A watch moves without a gap, a wait for a key runs for that key alone, and ended waits leave nothing."""

import asyncio

import pytest

import aioraft
from aioraft.objects import Dict, Map, Set, wait_until, watch_query
from aioraft.objects._replica._serving._watched_queries import _WatchedResult
from aioraft.objects._watching import _waiting
from aioraft.testing import Cluster
from tests.support.beside import beside
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def keys_of(home):
    return Dict[int].on(home, "keys")


async def take(watch, count):
    """The values of the next updates, none of which may be whole."""
    values = []
    while len(values) < count:
        update = await anext(watch)
        assert not update.is_whole
        values += update.items.values()
    return values


async def test_a_slow_watch_gets_every_change_from_its_next_node():
    async with Cluster(3, objects={"keys": Dict[int](), "other": Dict[int]()}) as cluster:
        host = await cluster.leader()
        async with cluster.connect(host.address) as client:
            before = await cluster.wait_agreement()
            watches = [keys_of(client).watch() for _ in range(20)]
            await asyncio.gather(*map(anext, watches))
            assert await cluster.wait_agreement() < before + 10, "they share a note"
            for number in range(6):
                await keys_of(client).put("a", number)
            assert not any(Dict[int].on(node, "other")._changes.is_watched for node in cluster.nodes)
            await host.aclose()
            assert await take(watches[0], 6) == [*range(6)]


@pytest.mark.parametrize("has_room", [True, False])
async def test_a_watch_continues_at_a_node_that_has_started_from_a_later_snapshot(tmp_path, monkeypatch, has_room):
    monkeypatch.setattr(_waiting, "_SAVED_CHARS", 100 if has_room else 1)
    async with Cluster(3, objects={"keys": Dict[int]()}, data_dir=tmp_path) as cluster:
        keys = keys_of(cluster.nodes[0])
        await keys.put("quiet", 0)
        position = (await anext(keys.watch())).index
        await keys.put("busy", 7)
        await cluster.wait_agreement()
        await cluster.nodes[1].snapshot()
        restarted = keys_of(await cluster.restart(2))
        for number in range(3):
            await restarted.put("quiet", number)
        missed = await anext(restarted.watch("busy", after=position))
        assert (missed.is_whole, missed.items) == (True, {"busy": 7})
        if has_room:
            assert await take(restarted.watch("quiet", after=position), 3) == [0, 1, 2]


async def test_a_watch_that_begins_before_the_first_leader_has_no_gap():
    async with Cluster(3, objects={"keys": Dict[int]()}) as cluster:
        cluster.partition()
        keys = keys_of(cluster.nodes[0])
        await anext(watch := keys.watch("a"))
        cluster.heal()
        for key in "ab":
            await keys.put(key, 1)
        position = (await anext(watch)).index
        await keys.put("a", 2)
        await cluster.wait_agreement()
        assert await take(watch, 1) == await take(keys_of(cluster.nodes[1]).watch("a", after=position), 1) == [2]


@pytest.mark.parametrize("is_client", [False, True])
@pytest.mark.parametrize(
    ("kind", "key_of"), [(Dict[int], str), (Map[tuple[int, str], int], lambda it: (it, "x")), (Set[int], int)]
)
async def test_a_write_runs_only_the_queries_of_its_key(monkeypatch, is_client, kind, key_of):
    visited, refresh = set(), _WatchedResult.refresh
    monkeypatch.setattr(
        _WatchedResult, "refresh", lambda result, lookup: (visited.add(result), refresh(result, lookup))
    )
    async with Cluster(1, objects={"it": kind()}) as cluster, cluster.connect() as client:
        target = kind.on(client if is_client else cluster.nodes[0], "it")
        read, write = (target.has, target.add) if kind == Set[int] else (target.get, lambda key: target.put(key, 1))
        await write(key_of(99))
        async with beside(*(wait_until(read, key_of(it)) for it in range(20))) as waits:
            await until(lambda: len(visited) == 20, "all wait")
            visited.clear()
            await write(key_of(7))
            assert await waits[7]
            assert len(visited) == 1
        own = kind.on(cluster.nodes[0], "it")
        await until(lambda: not own._home._aioraft_results.watched, "the waits end")
        assert not any(getattr(own, table)._record for table in own._schema().tables)


class OutsideTheCatalog(Dict[int]):
    @aioraft.command
    def touch(self) -> None:
        pass


@pytest.mark.parametrize("kind", [Dict[int], OutsideTheCatalog])
async def test_a_wait_for_a_key_sees_every_way_in_which_it_changes(kind):
    async with Cluster(3, objects={"keys": kind()}, config=aioraft.Config(snapshot_trail=0)) as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        keys, results = keys_of(leader), watch_query(keys_of(follower).get, "a")

        async def by_snapshot():
            cluster.isolate(follower.id)
            await keys.put("a", 5)
            await asyncio.sleep(3)
            await leader.snapshot()
            cluster.heal()

        assert await anext(results) is None
        for change, expected in (
            (lambda: keys.update({"a": 1}), 1),
            (keys.clear, None),
            (lambda: keys.put("a", 2, ttl=600), 2),
            (lambda: cluster.advance(601), None),
            (by_snapshot, 5),
            (lambda: keys.delete_prefix(""), None),
        ):
            result = asyncio.ensure_future(anext(results))
            await until(lambda: keys_of(follower)._home._aioraft_results.watched, "it waits")
            await change()
            assert await asyncio.wait_for(result, 60) == expected


class WithDefault(Dict[int]):
    @aioraft.query
    def get(self, key: str) -> int | None:
        return self._items.get(key, self._items.get("default"))


async def test_a_replaced_query_may_read_other_keys():
    async with Cluster(1, objects={"it": WithDefault()}) as cluster:
        target = WithDefault.on(cluster.nodes[0], "it")
        await target.put("other", 1)
        async with beside(wait_until(target.get, "a", timeout=60)) as [wait]:
            await until(lambda: target._home._aioraft_results.watched, "it waits")
            await target.put("default", 3)
            assert await wait == 3


@pytest.mark.parametrize("is_client", [False, True])
async def test_ended_watches_of_a_presence_leave_nothing_and_end_no_other(is_client):
    async with Cluster(1, objects={"keys": Dict[int]()}) as cluster, cluster.connect() as client:
        node = cluster.nodes[0]
        home = client if is_client else node
        shared = home._log.claims()._holder_waits._watches
        watches = [home.presence(f"room-{it}").watch() for it in (0, *range(10))]
        await asyncio.gather(*map(anext, watches))
        staying, *ending = (asyncio.ensure_future(anext(it)) for it in watches)
        await until(lambda: len(shared) == 10 and node.metrics().clients.calls == 10 * is_client, "all wait")
        for task in ending:
            task.cancel()
        await until(lambda: len(shared) == 1 and node.metrics().clients.calls == is_client, "one is left")
        async with node.present("room-0"):
            assert len(await staying) == 1
        assert not shared


@pytest.mark.skipif(not hasattr(asyncio, "eager_task_factory"), reason="needs Python 3.12")
async def test_a_wait_that_an_eager_task_answers_at_once_leaves_nothing():
    async with Cluster(1, objects={"keys": Dict[int]()}) as cluster, cluster.connect() as client:
        await keys_of(client).put("a", 1)
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        assert await wait_until(keys_of(client).get, "a") == 1
        assert not keys_of(cluster.nodes[0])._home._aioraft_route.client_waits._tasks
