"""Keys of a `Dict` that go by themselves: `ttl` and `expire`, dates, and caches."""

import asyncio
import contextlib
import dataclasses
import datetime
import functools
import itertools
import math

import pytest

import aioraft
from aioraft._binding._runtime import runtime
from aioraft.objects import Dict, Objects, Queue
from aioraft.objects._replica._eviction import Eviction
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.deployments import Deployment
from tests.support.records import OwnDict
from tests.support.shops import PLACES, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def date_in(seconds):
    return datetime.datetime.fromtimestamp(runtime.wall_ns() / 1e9 + seconds, datetime.UTC)


def cache(**limits):
    return functools.partial(Dict[str], **limits)


async def until_gone(target, key):
    async for update in target.watch(key):
        if key not in update.items:
            return


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_an_expiry_is_read_changed_and_kept(place):
    async def check(stock):
        assert (await stock.expire("a", 5), await stock.ttl("a")) == (False, None)
        await stock.put("a", 1, ttl="keep")
        assert await stock.ttl("a") == math.inf
        for ttl, left in (600, 600), (date_in(900), 900), (300, 300), (date_in(900), 900), (None, math.inf):
            assert await stock.expire("a", ttl)
            await stock.update({"a": 2}, ttl="keep")
            assert await stock.ttl("a") == pytest.approx(left, abs=60)
        assert await stock.pop("a") == 2

    async with shops(place) as it:
        await check(it.own.stock)
        await it.own.calls.transact(lambda t: check(t.on(it.own.stock)))


async def test_the_time_left_falls_in_an_idle_log():
    async with Deployment(None, it=Dict[int]) as cluster:
        await cluster[1].put("a", 1, ttl=600)
        await asyncio.sleep(0.3)
        assert await cluster[1].ttl("a") < 599.75


@pytest.mark.slow
@pytest.mark.parametrize("place", ["node", "client's group"])
async def test_e10_a_date_ends_a_key_in_an_idle_log_and_no_later_value(place):
    async with shops(place) as it:
        stock = it.own.stock
        await stock.put("past", 1, ttl=date_in(-1))
        assert await stock.get("past") is None
        await stock.update(dict.fromkeys("abc", 1), ttl=(end := date_in(1)))
        await stock.put("b", 2)
        await stock.delete("c")
        await stock.put("c", 3, ttl="keep")
        await until_gone(stock, "a")
        assert date_in(0.05) >= end
        assert await stock.items() == {"b": 2, "c": 3}


@pytest.mark.parametrize("snapshot", [False, True])
async def test_e10_downtime_counts_for_a_date_and_not_for_seconds(tmp_path, snapshot):
    async with Deployment(tmp_path, it=Dict[int]) as cluster:
        await cluster[1].put("lease", 1, ttl=6)
        await cluster[1].put("reset", 1, ttl=date_in(6))
        if snapshot:
            await cluster.nodes[0].snapshot()
        await cluster.crash(1)
        await asyncio.sleep(7)
        await cluster.restart(1)
        assert await cluster[1].keys() == ["lease"]


@pytest.mark.slow
async def test_e10_after_an_outage_no_read_shows_an_overdue_key_before_the_log_has_the_time(monkeypatch):
    async def look(it):
        return await it.get("a"), await it.get_many(["a"]), await it.keys(), await it.count(), await it.size()

    def report(t):
        monkeypatch.undo()
        runs.append(t)
        return look(t.on(cluster[2]))

    runs = []
    monkeypatch.setattr(Eviction, "_log_time", lambda upkeep, _: upkeep._set_timer())
    async with Deployment(None, 3, it=Dict[int]) as cluster:
        await cluster[1].put("a", 1, ttl=date_in(3))
        await cluster[1].put("b", 1, ttl=date_in(600))
        await asyncio.sleep(2)
        cluster.partition([1], [2], [3])
        await asyncio.sleep(3)
        cluster.heal()
        assert await look(cluster[1]) == (None, {}, ["b"], 1, 1)
        assert "a" in cluster[2]._items
        assert (await cluster.nodes[1].transact(report), len(runs)) == ((None, {}, ["b"], 1, 1), 1)


async def test_mistakes_say_what_to_do_and_change_nothing():
    async with Deployment(None, it=Dict[int], own=OwnDict[int]) as cluster, cluster.connect() as client:
        assert not await cluster[1].expire("the first command", 1)
        with pytest.raises(TypeError, match="time zone"):
            await cluster[1].put("a", 1, ttl=datetime.datetime(2040, 1, 1))
        for own in (OwnDict[int].on(home, "own") for home in (cluster.nodes[0], client)):
            with pytest.raises(aioraft.ConfigError, match="aioraft switch"):
                await own.expire("a", 1)
            with pytest.raises(aioraft.ApplyError) as raised:
                await own.put("a", 1, ttl="keep")
            assert "aioraft switch" in str(raised.value.__cause__)
            assert (await own.size(), await cluster[1].size()) == (0, 0)
    with pytest.raises(aioraft.ConfigError, match="a cache"):
        Objects({"it": OwnDict[int](maxsize=1)})
    with pytest.raises(aioraft.ConfigError, match="0 for no limit"):
        Dict[int](maxsize=-1)


@pytest.mark.slow
async def test_e11_a_cache_drops_what_was_written_longest_ago_also_after_a_restore(tmp_path):
    async def overfill(t):
        await t.on(cluster[1]).update(dict.fromkeys("xy", ""))
        assert await t.on(cluster[1]).setdefault("a", "other") == "again"
        assert await t.on(cluster[1]).compare_and_set("a", "again", "last")

    async with Deployment(tmp_path, 3, it=cache(maxsize=3)) as cluster:
        await cluster[1].update(dict.fromkeys("abc", ""), ttl=600)
        await cluster[1].put("a", "again")
        await cluster.deploy(2, **cluster.build)
        await anext(updates := cluster[2].watch())
        await cluster[1].put("d", "")
        await cluster.wait_agreement()
        assert [[*await cluster[n].items()] for n in (1, 2, 3)] == [["c", "a", "d"]] * 3
        assert [*(await anext(updates)).gone] == ["b"]
        await cluster.nodes[0].transact(overfill)
        assert await cluster[2].items() == {"x": "", "y": "", "a": "last"}
        assert not cluster[2]._ends


@pytest.mark.slow
async def test_e11_a_limit_holds_once_all_members_have_it_and_ends_with_the_first_rollback(tmp_path):
    async with Deployment(tmp_path, 3, it=cache()) as cluster:
        for number in (1, 2, 3):
            await cluster[1].update(dict.fromkeys("abc", ""))
            assert await cluster[1].size() == 3
            await cluster.deploy(number, it=cache(maxsize=2))
        await until_gone(cluster[1], "a")
        await (await cluster.deploy(2, it=cache())).put("d", "")
        assert await cluster[1].keys() == ["b", "c", "d"]


async def test_e11_a_narrower_limit_that_a_rollback_overtakes_drops_nothing(tmp_path, monkeypatch):
    async with Deployment(tmp_path, it=cache()) as cluster:
        await cluster[1].update(dict.fromkeys("abc", ""))
        with monkeypatch.context() as patch:
            late = asyncio.Queue()
            patch.setattr(
                "aioraft.objects._evolution._rollout._registrar.Registrar._propose",
                lambda _, *entry: late.put_nowait(entry),
            )
            await cluster.deploy(1, it=cache(maxsize=1))
            entry = await late.get()
        await (await cluster.deploy(1, it=cache(maxsize=9))).put("d", "")
        await cluster[1]._home._running.rollout.registrar._propose(*entry)
        assert await cluster[1].size() == 4


async def test_a_cache_leaves_room_for_other_objects():
    def make():
        return Objects({"pages": Dict[bytes](max_bytes=50_000), "jobs": Queue[str]()})

    async with Cluster(1, make, config=dataclasses.replace(TEST_CONFIG, max_state_bytes=200_000)) as cluster:
        pages, jobs = map(cluster.nodes[0].objects.get, ("pages", "jobs"))
        for number in range(40):
            await pages.put(str(number), bytes(10_000))
        await pages.put("too large", bytes(60_000))
        await jobs.put("fits")
        assert await pages.keys() == ["36", "37", "38", "39"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limits", "size"),
    [
        ({"max_bytes": 1 << 20}, 10_000),
        ({"max_bytes": 224 * 11_000}, 11_000),
        ({"max_bytes": 1 << 20, "maxsize": 0}, 12_000),
    ],
)
async def test_a_cache_without_maxsize_derives_one(limits, size):
    async with Deployment(None, it=cache(**limits)) as cluster:
        await cluster[1].update(dict.fromkeys(map(str, range(12_000)), ""))
        assert await cluster[1].size() == size


@pytest.mark.parametrize("limits", [{"maxsize": 4}, {"max_bytes": 45_000}])
@pytest.mark.parametrize("ttl", [None, 600])
async def test_a_full_store_lets_a_cache_add_as_much_as_it_evicts(limits, ttl):
    def make():
        return Objects({"pages": Dict[bytes](**limits), "orders": Dict[bytes]()})

    async with Cluster(1, make, config=dataclasses.replace(TEST_CONFIG, max_state_bytes=200_000)) as cluster:
        pages, orders = map(cluster.nodes[0].objects.get, ("pages", "orders"))
        for key in "abcd":
            await pages.put(key, bytes(10_000), ttl)
        with contextlib.suppress(aioraft.MemoryLimitError):
            for number in itertools.count():
                await orders.put(str(number), bytes(1000))
        for key in "efg":
            await pages.put(key, bytes(10_000), ttl)
        assert await pages.keys() == [*"defg"]
        with pytest.raises(aioraft.MemoryLimitError):
            await pages.put("h", bytes(14_000), ttl)
        await pages.delete("d")
        with contextlib.suppress(aioraft.MemoryLimitError):
            for number in itertools.count(1000):
                await orders.put(str(number), bytes(1000))
        with pytest.raises(aioraft.MemoryLimitError):  # below its own limit, it evicts nothing
            await pages.put("h", bytes(10_000), ttl)


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["node", "client"])
@pytest.mark.parametrize("page_bytes", [3000, 40_000])
async def test_puts_into_a_full_store_do_not_all_count_on_the_same_eviction(caller, page_bytes):
    def make():
        return Objects({"pages": Dict[bytes](maxsize=20), "orders": Dict[bytes]()})

    async def put_two(t):
        for key in "xy":
            await t.on(pages).put(key, bytes(page_bytes))

    config = dataclasses.replace(TEST_CONFIG, max_state_bytes=200_000)
    async with Cluster(1, make, config=config) as cluster, cluster.connect() as client:
        node = client if caller == "client" else cluster.nodes[0]
        pages, orders = Dict[bytes].on(node, "pages"), Dict[bytes].on(node, "orders")
        await pages.update({f"large {number}": bytes(page_bytes + 100) for number in range(3)})
        await pages.update({f"small {number}": b"" for number in range(17)})
        with contextlib.suppress(aioraft.MemoryLimitError):
            for number in itertools.count():
                await orders.put(str(number), bytes(1000))
        with pytest.raises(aioraft.MemoryLimitError):
            await node.transact(put_two)
        puts = (pages.put(f"new {number}", bytes(page_bytes)) for number in range(10))
        outcomes = [type(it) for it in await asyncio.gather(*puts, return_exceptions=True)]
        assert (outcomes.count(type(None)), outcomes.count(aioraft.MemoryLimitError)) == (3, 7)


async def test_in_a_quiet_log_a_transaction_sees_the_same_ttl_before_and_after_its_own_writes():
    async def hit(t):
        before = await t.on(hits).ttl("ann")
        await t.on(hits).increment("ann", ttl=60)
        await t.on(hits).put("bob", 1, ttl=60)
        return before, await t.on(hits).ttl("ann"), await t.on(hits).ttl("bob")

    async with Cluster(1, objects={"hits": Dict[int]()}) as cluster:
        hits = cluster.nodes[0].objects["hits"]
        await hits.increment("ann", ttl=60)
        await asyncio.sleep(8)
        assert await cluster.nodes[0].transact(hit) == pytest.approx((52, 52, 60), abs=0.5)


@pytest.mark.slow
async def test_e11_a_cache_that_a_rewrite_has_overfilled_is_the_same_after_a_restore(tmp_path):
    old = dataclasses.make_dataclass("Page", [("number", int)])
    new = dataclasses.make_dataclass("Page", [("number", int), ("text", str, "x" * 100)])
    async with Deployment(tmp_path, 2, it=functools.partial(Dict[old], max_bytes=200), other=Dict[int]) as cluster:
        await cluster[1].update(dict.fromkeys("abcd", old(1)))
        await cluster[1].expire("d", date_in(600))
        for number in (1, 2):
            await cluster.deploy(number, it=functools.partial(Dict[new], max_bytes=200), other=Dict[int])
        await cluster[1].rewrite()
        await cluster[2].delete("d")
        await cluster.deploy(2, **cluster.build)
        await cluster.nodes[0].objects["other"].put("a", 1, ttl=date_in(600))
        assert await cluster[1].keys() == await cluster[2].keys()


@pytest.mark.slow
@pytest.mark.parametrize("place", ["node", "client's group"])
async def test_advance_brings_dates_nearer(place):
    async with shops(place) as it:
        stock = it.own.stock
        await stock.put("a", 1, ttl=date_in(600))
        await stock.put("b", 1, ttl=date_in(900))
        await it.cluster.advance(600)
        await stock.put("c", 1, ttl=date_in(100))
        assert [await stock.ttl(key) for key in "abc"] == pytest.approx([None, 300, 100], abs=30)


async def test_a_write_to_a_cache_visits_no_other_object_with_dates(monkeypatch):
    async with Cluster(1, objects=lambda: {"cache": Dict[str](maxsize=1), "dated": Dict[str]()}) as cluster:
        objects, visited = cluster.nodes[0].objects, []
        await objects["dated"].put("a", "a", ttl=date_in(900))
        monkeypatch.setattr(Eviction, "find_dates", lambda _, targets: visited.extend(it._name for it in targets))
        monkeypatch.setattr(Dict, "_remove_due", lambda target, _: visited.append(target._name) or ())
        await objects["cache"].update({"a": "a", "b": "b"})
        assert (visited, await objects["cache"].keys()) == (["cache"], ["b"])
