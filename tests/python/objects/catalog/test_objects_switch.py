"""The switch of a former release's objects, and its clients."""

import asyncio
from typing import Any
from unittest import mock

import pytest

import aioraft
from aioraft.objects import Counter, Dict, List, Queue
from aioraft.testing import Cluster
from tests.support.previous_logs import founded_before_the_registry
from tests.support.records import BOLT, Item, doubled, migrated, record
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

Paid = record(name=str, count=int, paid=(bool, False))
Renamed = record(name=str, amount=int, paid=(bool, False))
aioraft.rename(Renamed, count="amount")


@pytest.fixture
def founded_before():
    with founded_before_the_registry():
        yield


@pytest.fixture
def former_clients():
    with mock.patch("aioraft.objects._evolution._rollout._session_type_ids._introduction", return_value=None):
        yield


class Builds:
    def __init__(self, hint=Item):
        self.hint, self.more = hint, dict

    def __call__(self):
        hint = self.hint
        return {"items": Dict[hint](), "jobs": Queue[hint](), "list": List[int](), "hits": Counter(), **self.more()}


def switch(calls):
    return calls._log.route.backend.order("switch", "")


@pytest.mark.slow
async def test_expiries_leases_and_watches_come_through_and_a_later_build_joins(founded_before, tmp_path):
    async with Cluster(3, objects=(builds := Builds()), data_dir=tmp_path) as cluster, cluster.connect() as client:
        items, jobs = Dict[Item].on(client, "items"), Queue[Item].on(client, "jobs")
        await items.put("brief", BOLT, ttl=100)
        await items.put("a", BOLT)
        await jobs.put(BOLT)
        await jobs.get(lease=100)
        watches = [items.watch(), cluster.nodes[1].objects["items"].watch()]
        for watch in watches:
            await anext(watch)
        switching, count = asyncio.create_task(switch(client)), 0
        while not switching.done():
            await items.put("busy", Item("nut", count := count + 1))
        assert (await switching, await switch(client)) == (["hits", "items", "jobs", "list"], [])
        await items.put("last", BOLT)
        for watch in watches:
            while (await anext(watch)).items.get("last") != BOLT:
                pass
        assert (await items.get("brief"), await jobs.take()) == (BOLT, None)
        await cluster.advance(101)
        assert (await items.get("brief"), (await jobs.take()).item) == (None, BOLT)

        await until(lambda: all(it.status().snapshot_index for it in cluster.nodes), "the switch is in a snapshot")
        builds.hint = Renamed
        later = (await cluster.add()).objects["items"]
        assert (await later.get("a"), await later.get("busy")) == (Renamed("bolt", 7), Renamed("nut", count))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["copy", "type", "object", "down"])
async def test_a_switch_is_refused_unless_all_members_have_the_same(founded_before, tmp_path, fault):
    async with Cluster(3, objects=(builds := Builds()), data_dir=tmp_path) as cluster:
        first, _, third = cluster.nodes
        await third.objects["items"].put("a", BOLT)
        builds.hint = Paid if fault == "type" else Item
        builds.more = lambda: {"new": Counter()} if fault == "object" else {}
        if fault == "copy":
            vars(third.objects["hits"])["total"] = 1
        elif fault == "down":
            await cluster.crash(3)
        else:
            await (await cluster.restart(3)).objects["hits"].add()
        says = {"copy": "node 3 differs", "down": "without node 3"}.get(fault, "type on node 3")
        with pytest.raises(aioraft.NotCommittedError, match=says):
            await switch(first)
        vars(third.objects["hits"]).update({"total": 0} if fault == "copy" else {})
        builds.hint, builds.more = Item, dict
        await (await cluster.restart(3)).objects["hits"].add()
        assert "items" in await switch(first)


@pytest.mark.slow
async def test_first_calls_of_a_client_keep_their_order_before_the_switch(founded_before):
    async with Cluster(3, objects=Builds()) as cluster, cluster.connect() as client:
        await cluster.nodes[0].objects["hits"].add()
        await cluster.wait_agreement()
        numbers, hits, calls, ended = List[int].on(client, "list"), Counter.on(client, "hits"), [], []
        for number in range(100):
            calls.append(asyncio.ensure_future(hits.add() if number % 2 else numbers.append(number)))
            calls[-1].add_done_callback(ended.append)
            await asyncio.sleep(number % 3 / 2000)
        await asyncio.gather(*calls)
        assert (await numbers.items(), ended) == ([*range(0, 100, 2)], calls)


async def test_a_client_names_its_shape_after_the_switch(founded_before, monkeypatch):
    monkeypatch.setattr("aioraft.objects._evolution._rollout._session_type_ids._RETRY_S", 1)
    async with Cluster(1, objects=Builds()) as cluster, cluster.connect() as client:
        items = Dict[Paid].on(client, "items")
        with pytest.raises(TypeError, match="paid"):
            await items.put("a", Paid("bolt", 7, paid=True))
        await switch(cluster.nodes[0])
        await until(lambda: client._log.route.backend.type_id(items).number > 0, "the client has asked again")
        await items.put("a", Paid("bolt", 7, paid=True))
        assert (await items.get("a")).paid


@pytest.mark.slow
@pytest.mark.parametrize(("first", "later"), [(Item, Paid), (Item, Renamed), (Paid, Paid), (Renamed, Renamed)])
async def test_a_former_client_erases_no_field(former_clients, first, later):
    async def add_one(transaction):
        await transaction.on(old).put("a", Item("bolt", (await transaction.on(old).get("a")).count + 1))

    async with Cluster(1, objects=(builds := Builds(first))) as cluster:
        await cluster.nodes[0].objects["hits"].add()
        builds.hint = later
        new = (await cluster.add()).objects
        await new["items"].put("a", later("bolt", 7, paid=True))
        await new["jobs"].put(later("bolt", 7, paid=True))
        async with cluster.connect() as client:
            old = Dict[Item].on(client, "items")
            assert await old.get("a") == (await Queue[Item].on(client, "jobs").get()).item == BOLT
            assert (await anext(old.watch())).items == {"a": BOLT}
            assert await old.compare_and_set("a", BOLT, Item("bolt", 8))
            assert not await old.compare_and_set("a", BOLT, BOLT)
            await old.put("a", Item("bolt", 9))
            await client.transact(add_one)
        async with cluster.connect() as client:
            untyped = Dict[Any].on(client, "items")
            await untyped.put("a", await untyped.get("a") | {"name": "nut"})
            for wrong in ({"name": 1}, {"name": "nut", "count": 1, "amount": 2}):
                with pytest.raises(TypeError):
                    await untyped.put("a", wrong)
        assert await new["items"].get("a") == later("nut", 10, paid=True)


@pytest.mark.slow
async def test_the_host_migrates_values_for_a_former_client(former_clients, tmp_path):
    async with Cluster(1, objects=(builds := Builds()), data_dir=tmp_path) as cluster:
        await cluster.nodes[0].objects["items"].update({"a": BOLT, "b": BOLT})
        await cluster.nodes[0].objects["jobs"].put(BOLT)
        builds.hint = new = migrated(record(name=str, amount=int), doubled)
        await (await cluster.restart(1)).objects["items"].put("c", value := new("bolt", 14))
        async with cluster.connect() as client:
            items = Dict[Any].on(client, "items")
            taken = (await Queue[Any].on(client, "jobs").get()).item
            assert await items.get("a") == await items.pop("b") == taken == vars(value)
            with pytest.raises(aioraft.UnreadableValueError, match="rewrite"):
                await items.compare_and_set("a", taken, taken)
            await cluster.nodes[0].objects["items"].rewrite()
            assert await items.compare_and_set("a", taken, taken | {"amount": 1})


@pytest.mark.slow
async def test_a_former_client_uses_a_former_name_inside_of_other_types(former_clients):
    old, new = (dict[str, list[record("Box", item=it | None)]] for it in (Item, Renamed))
    async with Cluster(1, objects=Builds(new)) as cluster, cluster.connect() as client:
        await cluster.nodes[0].objects["hits"].add()
        items, box = Dict[old].on(client, "items"), old.__args__[1].__args__[0]
        await items.put("a", value := {"count": [box(BOLT), box(None)]})
        assert await items.get("a") == value
        assert (await cluster.nodes[0].objects["items"].get("a"))["count"][0].item == Renamed("bolt", 7)
