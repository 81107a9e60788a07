"""Rule X7: a call that a transaction's function makes without `t.on` joins the transaction, or raises.

Rule X6: a write outside the transaction is not repeated if it makes the transaction conflict with itself.
"""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import aioraft
import aioraft.aiohttp_session
import aioraft.limits
import aioraft.socketio
import aioraft.sqlite
import aioraft.sync
from aioraft.objects import Counter, Dict, Queue, Topic, wait_until, watch_query
from aioraft.testing import Cluster
from tests.support.machines import Kept
from tests.support.shops import PLACES, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

IN_EVERY_PLACE = pytest.mark.parametrize(
    "place", [place if place == "node" else pytest.param(place, marks=pytest.mark.slow) for place in PLACES]
)


class RefusedError(Exception):
    pass


# Calls that join


@IN_EVERY_PLACE
async def test_x7_each_committed_order_sends_one_mail(place):
    async def order(t):
        left, _ = await asyncio.gather(shop.stock.get("bolt"), shop.mails.put("from a task"))
        await shop.mails.put("from the function", timeout=5)
        await shop.stock.put("bolt", left - 1)
        assert [item async for item in shop.stock.scan()] == [("bolt", left - 1)]

    async with shops(place) as it:
        shop = it.own
        await shop.stock.put("bolt", 10)
        await asyncio.gather(*(shop.calls.transact(order) for _ in range(4)))
        assert (await shop.stock.get("bolt"), await shop.mails.size()) == (6, 8)


async def test_x7_a_failed_function_writes_nothing_even_through_a_task_that_outlives_it():
    async def credit_later():
        await asyncio.sleep(1)
        await it.own.stock.increment("bob", await it.own.hits.value() + 50)

    async def transfer(t):
        tasks.append(asyncio.create_task(credit_later()))
        await it.own.stock.increment("ann", -50)
        raise RefusedError

    async with shops() as it:
        tasks = []
        with pytest.raises(RefusedError):
            await it.own.calls.transact(transfer)
        with pytest.raises(aioraft.ConfigError, match="outside_transaction"):
            await tasks[0]
        assert await it.own.stock.items() == {}


async def test_x7_a_read_of_a_key_that_is_not_written_conflicts_too():
    async def book(t, room, other):
        if not await it.own.tags.has(other):
            await asyncio.sleep(0.2)
            await t.on(it.own.tags).add(room)

    async with shops() as it:
        await asyncio.gather(it.own.calls.transact(book, "a", "b"), it.own.calls.transact(book, "b", "a"))
        assert await it.own.tags.size() == 1


@IN_EVERY_PLACE
async def test_x7_only_the_task_of_the_attempt_that_commits_writes(place):
    """The task begins as the function returns, during its last await, or after the commit."""

    async def count(delay_s):
        if delay_s:
            await asyncio.sleep(delay_s)
        await it.own.hits.add()

    async def function(t, delay_s, lets_task_begin):
        await it.own.stock.increment("a")
        if not tasks:
            await it.other.stock.increment("a")
        tasks.append(asyncio.create_task(count(delay_s)))
        if lets_task_begin:
            await asyncio.sleep(0)

    async with shops(place) as it:
        for total, case in enumerate([(0, False), (0, True), (1, True)], start=1):
            tasks = []
            await it.own.calls.transact(function, *case)
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
            assert len(tasks) > 1
            assert outcomes[-1] is None
            assert await it.own.hits.value() == total


async def test_a_call_joins_under_the_fence_of_its_transaction():
    async def function(t):
        await it.own.stock.put("a", 1, holding=grant)
        assert await it.other.stock.size() == 0

    async with shops() as it, it.own.calls.lock("a") as grant:
        await it.own.calls.transact(function, holding=grant)
        assert await it.own.stock.size() == 1


async def test_x7_the_calls_of_a_transactional_handler_join():
    @aioraft.transactional
    async def handle(t, item):
        runs.append(await it.own.hits.add())
        if len(runs) == 1:
            await it.other.hits.add(10)

    async with shops() as it:
        runs, consuming = [], asyncio.create_task(it.own.mails.consume(handle))
        await it.own.mails.result(await it.own.mails.submit("a"))
        consuming.cancel()
        assert (runs, await it.own.hits.value()) == ([1, 11], 11)


@IN_EVERY_PLACE
async def test_a_loop_that_polls_sees_the_change(place):
    async def function(t):
        while not await it.own.stock.get("go"):
            await asyncio.sleep(0.3)
        await it.own.hits.add()

    async with shops(place) as it:
        running = asyncio.create_task(it.own.calls.transact(function))
        await asyncio.sleep(2)
        await it.other.stock.put("go", 1)
        await running
        assert await it.own.hits.value() == 1


async def test_a_slow_report_is_not_taken_for_a_loop_that_polls():
    async def report(t):
        for position in range(4):
            seen.append(await it.own.seats.get((position, "a")))
            await it.own.stock.get("unchanged")
            await it.other.stock.put("other", 1)
            await asyncio.sleep(1)

    async with shops() as it:
        seen = []
        await it.own.calls.transact(report)
        assert len(seen) == 4


async def test_a_loop_that_polls_for_the_effect_of_its_own_write_times_out():
    async def function(t):
        job = await it.own.mails.submit("a")
        while (await it.own.mails.status(job)).state != "done":
            await asyncio.sleep(0.5)

    async with shops() as it:
        with pytest.raises(aioraft.ProposalTimeoutError):
            await it.own.calls.transact(function, timeout=3)


# Calls that cannot join


async def test_x7_a_command_that_was_called_before_the_transaction_is_not_sent_by_its_function():
    async with shops() as it:
        prepared = it.own.hits.add()
        with pytest.raises(aioraft.ConfigError, match="made beforehand"):
            await it.own.calls.transact(lambda _: prepared)
        assert await it.own.hits.value() == 0


@IN_EVERY_PLACE
async def test_x7_a_call_that_cannot_join_raises_before_it_takes_effect(place):
    async def enter(manager):
        async with manager:
            pass

    async def function(t, call):
        await shop.tags.add("a")
        await call()

    async with shops(place) as it, it.own.calls.lock("held") as grant:
        shop, calls = it.own, it.own.calls
        job = await shop.mails.submit("a")
        for call in (
            lambda: calls.transact(lambda inner: inner.on(shop.hits).add()),
            lambda: calls.propose(b"a"),
            lambda: calls.propose_many([b"a"]),
            lambda: calls.query(b""),
            lambda: calls.drop_object("gone"),
            lambda: enter(calls.lock("a")),
            lambda: enter(calls.election("a")),
            lambda: shop.till.ring(1),
            lambda: aioraft.using(shop.hits, key="k").add(),
            lambda: shop.hits.add(holding=grant),
            shop.mails.get,
            shop.mails.wait_for_room,
            lambda: shop.mails.result(job),
            shop.stock.rewrite,
            lambda: anext(shop.stock.watch()),
            lambda: anext(watch_query(shop.hits.value)),
            lambda: wait_until(shop.mails.size),
        ):
            with pytest.raises(aioraft.ConfigError, match="cannot be part of"), aioraft.unfenced():
                await calls.transact(function, call)
        written = [await query() for query in (shop.tags.size, shop.hits.value, shop.till.total)]
        assert (written, (await shop.mails.counts()).waiting) == ([0, 0, 0], 1)


async def test_a_function_cannot_wait_for_a_reply_to_its_own_message():
    async def function(t):
        await topic.publish("request")
        await anext(replies)

    async with Cluster(1, objects={"topic": Topic[str]()}) as cluster:
        topic = cluster.nodes[0].objects["topic"]
        async with topic.subscribe() as replies:
            with pytest.raises(aioraft.ConfigError, match="cannot be part of"):
                await cluster.nodes[0].transact(function)


@pytest.mark.slow
@pytest.mark.real_time
async def test_sql_cannot_join_a_transaction(tmp_path):
    async with aioraft.Node.from_env(state_machine=aioraft.sqlite.Database, data_dir=tmp_path) as node:
        db = aioraft.sqlite.connect(node, migrations={"1": "CREATE TABLE sale (token)"})
        for call in (lambda t: db.execute("INSERT INTO sale VALUES (1)"), lambda t: db.fetch("SELECT * FROM sale")):
            with pytest.raises(aioraft.ConfigError, match="cannot be part of"):
                await node.transact(call)
        assert await db.fetch("SELECT * FROM sale") == []


# Calls that stay outside


async def test_the_exceptions_stay_outside_of_a_transaction_that_fails():
    async def function(t):
        await counts.put("joined", 1)
        assert await counts.get("joined", stale=True) is None
        await Dict[int].on(cluster.nodes[1], "counts").put("other node", 1)
        await Counter.on(group, "hits").add()
        await group.transact(lambda inner: Counter.on(group, "hits").add())
        with aioraft.outside_transaction():
            await asyncio.gather(counts.put("explicit", 1), node.transact(lambda inner: counts.put("inner", 1)))
            await t.on(counts).put("through t", 1)
            async with node.lock("a"):
                await jobs.result(job)
        assert await wait_until(counts.get, "explicit", stale=True)
        raise RefusedError

    def make():
        return aioraft.objects.Objects({"hits": Counter()})

    async with Cluster(2, objects={"counts": Dict[int](), "jobs": Queue[str]()}) as cluster:
        node = cluster.nodes[0]
        tills, _ = (each.groups("tills", make) for each in cluster.nodes)
        group = await tills.open("a")
        counts, jobs = node.objects["counts"], node.objects["jobs"]
        job = await jobs.submit("a")
        consuming = asyncio.create_task(jobs.consume(lambda item: asyncio.sleep(1)))
        with pytest.raises(RefusedError):
            await node.transact(function)
        consuming.cancel()
        assert await counts.keys() == ["explicit", "inner", "other node"]
        assert await Counter.on(group, "hits").value() == 2


async def test_plug_ins_and_background_loops_stay_outside():
    async def function(t):
        limits = aioraft.limits.AsyncStorage("async+aioraft://", node=node)
        await limits.incr("b", 60)
        await limits.acquire_entry("c", 1, 60)
        await aioraft.socketio.AsyncManager(node.objects["emitted"], write_only=True).emit("a", 0)
        sessions = aioraft.aiohttp_session.Storage(node.objects["sessions"], cookie_name="s")
        request = mock.Mock(cookies={"s": "a"})
        (session := await sessions.load_session(request))["user"] = "ann"
        await sessions.save_session(request, mock.Mock(), session)
        loops.append(asyncio.create_task(node.objects["jobs"].consume(node.objects["handled"].increment)))
        await asyncio.sleep(1)
        raise RefusedError

    objects = {
        "limits": Dict[int](),
        "sessions": Dict[str](),
        "emitted": Topic[str](max_bytes=1 << 20),
        "handled": Dict[int](),
    }
    async with Cluster(1, objects={**objects, "jobs": Queue[str]()}) as cluster:
        node, loops = cluster.nodes[0], []
        await node.objects["jobs"].put("a")
        with pytest.raises(RefusedError):
            await node.transact(function)
        loops[0].cancel()
        assert all([await node.objects[name].size() for name in objects])


@pytest.mark.parametrize("way", ["explicit", "other node", "inner transaction"])
async def test_x6_a_write_that_makes_its_transaction_conflict_is_not_repeated(way):
    async def function(t):
        await it.own.hits.value()
        hits = (it.other if way == "other node" else it.own).hits
        with contextlib.nullcontext() if way == "other node" else aioraft.outside_transaction():
            await (it.own.calls.transact(lambda inner: hits.add()) if way == "inner transaction" else hits.add())
        await t.on(it.own.stock).put("a", 1)

    async with shops() as it:
        with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
            await it.own.calls.transact(function)
        assert await it.own.hits.value() == 1


async def test_x6_an_outside_write_that_precedes_the_read_is_repeated_with_its_attempt():
    async def function(t):
        with aioraft.outside_transaction():
            attempt = await it.own.stock.increment("attempts")
        await it.own.stock.put("seen", await it.own.stock.get("attempts") + await it.own.hits.value())
        if attempt == 1:
            await it.other.hits.add(10)

    async with shops() as it:
        await it.own.calls.transact(function)
        assert await it.own.stock.items() == {"attempts": 2, "seen": 12}


# aioraft.sync


@pytest.mark.real_time
async def test_x7_in_the_synchronous_api(tmp_path, caplog):
    def order(t):
        left = dict(stock.scan())["bolt"]
        mails.put("thank you")
        with aioraft.outside_transaction():
            if attempts.add() == 1:
                other_thread.submit(stock.update, {"bolt": 5, "nut": 1}).result()
        stock.get("nut")
        stock.put("bolt", left - 1)

    def lock(t):
        with node.lock("a"):
            pass

    objects = {"stock": Dict[int](), "mails": Queue[str](), "attempts": Counter()}
    with (
        aioraft.sync.Node.from_env(state_machine=Kept, objects=objects, data_dir=tmp_path) as node,
        ThreadPoolExecutor() as other_thread,
    ):
        stock, mails = node.object(Dict[int], "stock"), node.object(Queue[str], "mails")
        attempts = node.object(Counter, "attempts")
        stock.put("bolt", 10)
        node.transact(order)
        assert (stock.get("bolt"), mails.size(), attempts.value()) == (4, 1, 2)
        for function in (lock, lambda t: node.propose(b"a"), lambda t: node.transact(order), lambda t: mails.get()):
            with pytest.raises(aioraft.ConfigError, match="cannot be part of"):
                node.transact(function)
    assert "never retrieved" not in caplog.text


@pytest.mark.slow
@pytest.mark.real_time
async def test_x7_in_a_synchronous_transactional_handler(tmp_path):
    @aioraft.sync.transactional
    def handle(t, item):
        hits.add()
        if aioraft.objects.current_job().attempt == 1:
            raise RefusedError

    with (
        ThreadPoolExecutor() as other_thread,
        aioraft.sync.Node.from_env(objects={"jobs": Queue[str](), "hits": Counter()}, data_dir=tmp_path) as node,
    ):
        jobs, hits = node.object(Queue[str], "jobs"), node.object(Counter, "hits")
        other_thread.submit(jobs.consume, handle, retry_after=0.01)
        jobs.result(jobs.submit("a"))
        assert hits.value() == 1
