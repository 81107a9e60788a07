"""Rule E15 for clients, groups and new members: subclasses, and keys of an enum."""

import asyncio
import contextvars
import enum
import functools
from typing import Any

import pytest

import aioraft
from aioraft.objects import Dict, Map, Objects, Queue, Set, Topic, watch_query
from tests.support.deployments import Deployment, side_by_side
from tests.support.records import BOLT, Item, OwnDict, doubled, migrated, record, renamed

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

Paid = record(name=str, count=int, paid=(bool, False))
Few, More, Moved = (enum.IntEnum("Size", it) for it in ("S", "S L", "XS S L"))


def stock(item, result=None):
    class Stock(Dict[item]):
        @aioraft.query
        def first(self) -> result or item:
            return next(iter(self._items.values()))

    return Stock


class OwnQueue(Queue[int]):
    @aioraft.command
    def nothing(self) -> None:
        pass


@pytest.mark.parametrize("name", ["_store", "wake", "clear"])
async def test_a_method_that_entries_run_makes_a_class_of_its_own(name):
    def method(self) -> None:
        pass

    kind = type("Stock", (stock(Item),), {name: aioraft.command(method) if name == "clear" else method})
    with pytest.raises(aioraft.ConfigError, match="of your own"):
        Objects({"it": kind(maxsize=1)})


async def test_a_cache_and_a_topic_can_have_queries():
    class Events(Topic[Item]):
        @aioraft.query
        def names(self) -> list[str]:
            return [it.name for _, it in self._items.values()]

    async with Deployment(None, it=functools.partial(stock(Item), maxsize=1), events=Events) as cluster:
        [node], cache = cluster.nodes, cluster[1]
        await cache.update({"a": Item("nut", 1), "b": BOLT})
        await node.objects["events"].publish(BOLT)
        assert await anext(watch_query(node.objects["events"].names)) == ["bolt"]
        assert await node.transact(lambda t: t.on(cache).first()) == BOLT


@pytest.mark.parametrize(
    "other",
    [
        stock(renamed(record(name=str, n=(int, 0)), count="n")),
        stock(migrated(record(name=str, amount=(int, 0)), doubled)),
        stock(Item, migrated(record("Summary", name=str, amount=(int, 0)), doubled)),
    ],
)
async def test_a_client_that_would_misread_an_own_query_is_refused(other):
    async with side_by_side(stock(Item), other) as (nodes, clients):
        await nodes.put("a", BOLT)
        with pytest.raises(aioraft.ConfigError, match="same build"):
            await clients.first()


async def test_an_own_query_gets_members_as_keys():
    class Sizes(Map[Few, int]):
        @aioraft.query
        def names(self) -> list[str]:
            return [key.name for key, _ in self._items.values()]

    async with side_by_side(Sizes, Map[More, int]) as (nodes, clients):
        await nodes.put(Few.S, 1)
        assert await nodes.names() == ["S"]
        await clients.put(More.L, 1)
        with pytest.raises(aioraft.UnreadableValueError):
            await nodes.names()


async def test_a_client_adds_no_key_that_would_be_misread():
    async with Deployment(None, it=Map[Few, int], set=Set[Few]) as cluster, cluster.connect() as client:
        await cluster[1].put(Few.S, 1)
        with pytest.raises(TypeError, match="would be read as"):
            await Map[Moved, int].on(client, "it").put(Moved.XS, 1)
        async with cluster.connect() as untyped:
            for call in Map[Any, Any].on(untyped, "it").put(9, 1), Set[Any].on(untyped, "set").add(9):
                with pytest.raises(TypeError, match="Invalid enum value"):
                    await call


@pytest.mark.slow
async def test_e8_new_keys_are_judged_by_those_that_the_nodes_read(tmp_path):
    async with Deployment(tmp_path, it=Map[Few, Item]) as cluster:
        await cluster[1].put(Few.S, BOLT)
        await (await cluster.deploy(it=Map[More, Item])).put(More.L, BOLT)
        for key, says in (Moved, "would be read as"), (Few, r"Size\.L"):
            with pytest.raises(aioraft.FatalError, match=says):
                await (await cluster.deploy(it=Map[key, Paid], snapshot=False)).clear()
        for hint in Item, Paid:  # a rollback, and a hotfix on top of it
            await (await cluster.deploy(it=Map[Few, hint], snapshot=False)).put(Few.S, hint("nut", 1))


async def test_all_replicas_see_the_conflict_at_a_key_that_one_lacks(tmp_path):
    async with Deployment(tmp_path, 2, it=Map[Few, int]) as cluster:
        await cluster[1].put(Few.S, 0)
        sizes, rivals = await cluster.deploy(2, it=Map[More, int]), [More.S, More.L]

        async def put(key):
            await sizes.put(key, 10)

        async def add(t):
            count = await t.on(sizes).get(More.L) or 0
            await asyncio.create_task(put(rivals.pop()), context=contextvars.Context())
            await t.on(sizes).put(More.L, count + 1)

        await cluster.nodes[1].transact(add)
        await cluster.wait_agreement()
        assert await sizes.get(More.L) == 11


async def test_a_group_keeps_what_is_in_use_and_refuses_the_new_command(tmp_path):
    async with Deployment(tmp_path) as cluster:
        for kind in Queue[int], OwnQueue:
            await cluster.deploy()
            await (jobs := (await cluster.nodes[0].groups("shops", kind).open("a")).state).submit(1)
        with pytest.raises(aioraft.FatalError, match="submit"):
            await jobs.nothing()
        await jobs.submit(1)


@pytest.mark.slow
async def test_an_object_returns_only_with_all_its_fields_and_new_members_follow(tmp_path, caplog):
    async with Deployment(tmp_path, it=OwnDict[Paid]) as cluster:
        await cluster[1].put("a", paid := Paid("bolt", 7, True))
        for hint in Item, Paid:
            await cluster.deploy(it=Dict[hint])
            await asyncio.sleep(1)
            assert caplog.text.count("aioraft switch") == 1
        assert await cluster[1].expire("a", 1000)
        cluster.build = {"it": Dict[Item]}
        assert await (await cluster.add()).objects["it"].get("a") == BOLT
        assert await cluster[1].get("a") == paid


async def test_an_object_does_not_return_while_its_copies_differ(tmp_path):
    async with Deployment(tmp_path, 2, it=OwnQueue) as cluster:
        await cluster[1].put(1)
        vars(await cluster.deploy(1, it=Queue[int]))["_maxsize"] = 5
        await cluster.deploy(2, it=Queue[int])
        await asyncio.sleep(1)
        with pytest.raises(aioraft.ConfigError, match="aioraft switch"):
            await cluster[1].submit(1)
        vars(cluster[1])["_maxsize"] = 0


@pytest.mark.slow
async def test_an_object_returns_once_a_member_is_in_touch_again(tmp_path):
    async with Deployment(tmp_path, 3, it=OwnQueue) as cluster:
        await cluster[1].put(1)
        for number in 1, 2:
            await (await cluster.deploy(number, it=Queue[int])).put(1)
        cluster.isolate(1)
        await cluster.deploy(3, it=Queue[int])
        await asyncio.sleep(25)
        cluster.heal()
        await asyncio.sleep(15)
        await cluster[1].submit(1)


async def test_a_client_rewrites_an_object_that_has_just_returned(tmp_path):
    async with Deployment(tmp_path, it=OwnDict[Item]) as cluster, cluster.connect() as client:
        await (items := Dict[Item].on(client, "it")).put("a", BOLT)
        await cluster.deploy(it=Dict[Item])
        await asyncio.sleep(1)
        assert await items.rewrite() == 0


async def test_an_object_returns_after_the_conversion_of_its_keys(tmp_path):
    async with Deployment(tmp_path, it=Map[int, Item]) as cluster:
        await cluster[1].put(1, BOLT)
        await (await cluster.deploy(it=Map[int | str, Item])).put("a", BOLT)
        await asyncio.sleep(1)
        assert await cluster[1].rewrite() == 0


async def test_a_job_without_a_record_is_set_aside_with_its_attempts():
    async with Deployment(None, it=functools.partial(OwnQueue, attempts=2)) as cluster:
        await (jobs := cluster[1]).put(1)
        for _ in range(2):
            await jobs.give_back((await jobs.take()).lease)
        assert [it.attempts for it in await jobs.failed_jobs()] == [2]
