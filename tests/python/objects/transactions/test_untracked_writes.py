"""Rule X6: a write that a transaction's function makes without `t.on` is not multiplied.

Rule X7: such a read loses no update. Both draw a warning.
"""

import asyncio
import functools
import inspect
import itertools
import linecache
from unittest import mock

import pydantic
import pytest

import aioraft
import aioraft.aiohttp_session
import aioraft.limits
import aioraft.socketio
import aioraft.sync
from aioraft.objects import Dict, Queue, Topic
from aioraft.testing import Cluster
from tests.support.shops import PLACES, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]
SLIPS = pytest.mark.filterwarnings("ignore::aioraft.UsageWarning")

CASES = [  # an object, a read, a write that changes what it has read, and one that does not
    ("stock", ("get", "a"), ("put", "a", 1), ("put", "b", 1)),
    ("stock", ("get", "a"), ("update", {"a": 1}), ("update", {"b": 1})),
    ("stock", ("get", "ab"), ("delete_prefix", "a"), ("delete_prefix", "abc")),
    ("stock", ("items", "a"), ("increment", "ab"), ("increment", "b")),
    ("stock", ("items", "a"), ("clear",), ("delete", "b")),
    ("seats", ("get", (1, "a")), ("put", (1, "a"), 1), ("put", (2, "a"), 1)),
    ("tags", ("has", "a"), ("pop",), ("add", "b")),
    ("mails", ("attempts", 1), ("done", 1), ("put", "b")),
    ("till", ("total",), ("ring", 1), None),
]


def call(target, name, *args):
    return getattr(target, name)(*args)


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@SLIPS
async def test_x6_only_a_write_that_would_conflict_is_refused(place):
    async def slip(t, target, read, write, is_nested):
        runs.append(await call(t.on(target), *read))
        await (transact(lambda inner: call(inner.on(target), *write)) if is_nested else call(target, *write))
        await t.write(it.own.hits.add)

    async with shops(place) as it:
        transact = it.own.calls.transact
        for name, read, conflicting, harmless in CASES:
            for is_nested in (False, True) if harmless else (False,):
                runs, target = [], getattr(it.own, name)
                with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
                    await transact(slip, target, read, conflicting, is_nested)
                assert runs == [await call(target, *read)]
                if harmless:
                    await transact(slip, target, read, harmless, is_nested)


@pytest.mark.parametrize("is_gathered", [False, True])
@SLIPS
async def test_x6_a_write_beside_a_read_or_through_another_node_is_not_repeated(is_gathered):
    async def slip(t):
        reading = asyncio.ensure_future(t.on(it.own.hits).value())
        try:
            is_gathered or await reading
            await (it.own if is_gathered else it.other).hits.add()
        finally:
            await reading
        await t.on(it.own.stock).put("a", 1)

    async with shops() as it:
        with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
            await it.own.calls.transact(slip)
        assert await it.own.hits.value() == (0 if is_gathered else 1)


@SLIPS
async def test_an_error_does_not_deny_direct_writes():
    async def fail(t):
        await it.own.hits.add()
        await t.on(it.own.steps).set(5, 1)

    async with shops() as it:
        with pytest.raises(aioraft.NotCommittedError, match=r"without t\.on") as raised:
            await it.own.calls.transact(fail)
        assert "nothing was" not in str(raised.value)


@pytest.mark.real_time
@SLIPS
async def test_x6_also_in_a_plain_function():
    def run(address):
        with aioraft.sync.connect(address, cluster="aioraft.testing") as client:
            stock = client.object(Dict[int], "stock")
            for write in (lambda: stock.put("a", 1), lambda: client.transact(lambda t: t.on(stock).put("a", 1))):
                with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
                    client.transact(lambda t, write: (t.on(stock).get("a"), write()), write)
            return stock.setdefault("a", 2)

    async with shops() as it:
        assert await asyncio.to_thread(run, it.cluster.nodes[0].address) == 2


async def read_from(target, name, *args):
    return [it async for it in target.scan(*args)] if name == "scan" else await call(target, name, *args)


READS = [  # an object, a read without t.on, another's write, the transaction's write, and how often the function runs
    ("stock", ("get", "a"), ("put", "a", 1), ("put", "a", 2), 2),
    ("stock", ("get", "a"), ("put", "a", 1), ("put", "b", 2), 1),
    ("stock", ("get", "a"), ("put", "b", 1), ("put", "a", 2), 1),
    ("stock", ("get_many", ["a", "b"]), ("put", "b", 1), ("update", {"b": 2}), 2),
    ("stock", ("get_many", ["a", "b"]), ("put", "a", 1), ("update", {"b": 2}), 1),
    ("stock", ("items", "a"), ("put", "ab", 1), ("put", "ac", 2), 2),
    ("stock", ("scan", "a"), ("put", "ad", 1), ("delete", "ac"), 2),
    ("stock", ("scan", "a"), ("put", "b", 1), ("put", "ac", 2), 1),
    ("stock", ("size",), ("put", "new", 1), ("put", "newer", 2), 2),
    ("seats", ("get", (1, "a")), ("put", (1, "a"), 1), ("put", (1, "a"), 2), 2),
    ("tags", ("has", "a"), ("add", "a"), ("add", "a"), 2),
    ("hits", ("value",), ("add",), ("set", 5), 2),
    ("mails", ("size",), ("put", "a"), ("put", "b"), 2),
]


@pytest.mark.slow
@SLIPS
@pytest.mark.parametrize("place", PLACES)
async def test_x7_a_function_runs_again_only_if_it_overwrites_a_direct_read_that_has_changed(place):
    async def slip(t, name, read, change, write, is_nested):
        target = getattr(it.own, name)
        reading = transact(lambda inner: read_from(inner.on(target), *read)) if is_nested else read_from(target, *read)
        runs.append(await asyncio.create_task(reading))
        if len(runs) == 1:
            await call(getattr(it.other, name), *change)
        await t.on(it.own.steps).size()  # this shows a later state
        await t.write(getattr(target, write[0]), *write[1:])

    async with shops(place) as it:
        transact = it.own.calls.transact
        for is_nested in (False, True):
            await it.own.stock.clear()
            await it.own.tags.clear()
            for *case, count in READS:
                runs = []
                await transact(slip, *case, is_nested)
                assert len(runs) == count, case


@SLIPS
async def test_x7_a_direct_read_shows_the_present_and_no_earlier_or_own_change_repeats_the_function():
    async def slip(t):
        await t.on(stock).get("other")
        await t.on(stock).put("a", 9)
        await it.other.stock.put("a", 1)
        seen.extend([await stock.get("a"), await stock.get("b")])
        await stock.put("b", 1)
        await t.on(stock).put("b", 2)

    async with shops() as it:
        stock, seen = it.own.stock, []
        await it.own.calls.transact(slip)
        assert (seen, await stock.items()) == ([1, None], {"a": 9, "b": 2})


@SLIPS
@pytest.mark.parametrize("limit", [None, "_reads.READS_MAX", "_direct_calls.READS_MAX", "_direct_calls._PAIRS_MAX"])
async def test_x7_holds_for_a_reused_batch_and_beyond_the_limits(limit, monkeypatch):
    async def add(t):
        batch = {key: count + 1 for key, count in (await it.own.stock.get_many(["a", "b"])).items()}
        await t.on(it.own.stock).update(batch)
        batch.clear()

    if limit:
        monkeypatch.setattr(f"aioraft.objects._transactions.{limit}", 1)
    async with shops() as it:
        await it.own.stock.update({"a": 0, "b": 0})
        await asyncio.gather(*(it.own.calls.transact(add) for _ in range(3)))
        assert await it.own.stock.items() == {"a": 3, "b": 3}


class Ticket(pydantic.BaseModel):
    buyer: int


class Seats(Dict[Ticket]):
    @aioraft.query
    def is_free(self, seat: str) -> bool:
        return seat not in self._items


def lines_of(caught):
    return [linecache.getline(it.filename, it.lineno).strip() for it in caught]


@pytest.mark.real_time
async def test_x7_a_seat_is_sold_once_after_a_query_of_ones_own(tmp_path):
    async def sell(t, buyer):
        if is_free := await sold.is_free("A7"):
            await t.on(sold).put("A7", Ticket(buyer=buyer))
        return is_free

    async with aioraft.Node.from_env(objects={"sold": (sold := Seats())}, data_dir=tmp_path) as node:
        with pytest.warns(aioraft.UsageWarning, match=r"t\.on\(...\)\.is_free") as caught:
            assert sum(await asyncio.gather(*(node.transact(sell, it) for it in range(10)))) == 1
        assert lines_of(caught) == ['if is_free := await sold.is_free("A7"):'] * 10


@pytest.mark.real_time
async def test_x7_and_the_warnings_in_a_plain_function(tmp_path):
    def add(t, name=None):
        count = dict(stock.scan("a")).get("a", 0)
        stock.put("b", 1)
        t.on(stock).put("a", count + 1)

    def run():
        node.transact(add, name="ann")

    with aioraft.sync.Node.from_env(objects={"stock": Dict[int]()}, data_dir=tmp_path) as node:
        stock = node.object(Dict[int], "stock")
        with pytest.raises(aioraft.UsageWarning):
            node.transact(lambda t: (t.on(stock).put("a", 1), stock.put("b", 1)))
        assert stock.size() == 0
        with pytest.warns(aioraft.UsageWarning) as caught:
            await asyncio.gather(*(asyncio.to_thread(run) for _ in range(5)))
        assert stock.get("a") == 5
        assert sorted(it[:9] for it in lines_of(caught)) == sorted(["count = d", "node.tran", "stock.put"] * 5)


async def test_a_slip_draws_one_warning_at_its_line_and_as_an_error_changes_nothing():
    async def function(t, slip):
        await t.on(shop.tags).add("a")
        await slip()

    async def nest():
        await shop.calls.transact(lambda inner: inner.on(shop.hits).add())

    async def take():
        await shop.mails.get()

    async def state():
        return [await it() for it in (shop.tags.size, shop.hits.value, shop.till.total, shop.mails.size)]

    async with shops() as it:
        shop = it.own
        await shop.mails.put("a")
        for slip in (
            lambda: asyncio.gather(shop.hits.value()),
            lambda: aioraft.using(shop.hits, key="k").add(),
            lambda: shop.till.ring(1),
            nest,
            take,
        ):
            before = await state()
            with pytest.raises(aioraft.UsageWarning, match=r"t\.on"):
                await shop.calls.transact(function, slip)
            assert await state() == before
            with pytest.warns(aioraft.UsageWarning) as caught:
                await shop.calls.transact(function, slip)
            [line] = lines_of(caught)
            assert line in inspect.getsource(slip)


@SLIPS
async def test_a_rerun_logs_once_that_a_direct_write_stays(caplog):
    async def slip(t):
        await t.on(it.own.hits).add()
        await it.own.mails.put("a")

    async with shops() as it:
        await asyncio.gather(*(it.own.calls.transact(slip) for _ in range(4)))
        assert caplog.text.count("mails.put") == 1


async def test_what_is_no_slip_draws_no_warning():
    async def later():
        await has_ended.wait()
        return await counts.increment("a"), await counts.get("a")

    async def function(t):
        await t.on(counts).increment("a")
        await counts.get("a", stale=True)
        await anext(counts.watch())
        await Dict[int].on(cluster.nodes[1], "limits").get("a")
        async with node.lock("a", ttl=1):
            await asyncio.sleep(2)
        limits = aioraft.limits.AsyncStorage("async+aioraft://", node=node)
        await limits.incr("b", 60)
        await limits.acquire_entry("c", 1, 60)
        await aioraft.socketio.AsyncManager(Topic[str].on(node, "emitted"), write_only=True).emit("a", 0)
        sessions = aioraft.aiohttp_session.Storage(Dict[str].on(node, "sessions"), cookie_name="s")
        (session := await sessions.load_session(mock.Mock(cookies={"s": "a"})))["user"] = "ann"
        await sessions.save_session(None, mock.Mock(), session)
        consuming = asyncio.create_task(jobs.consume(handle))
        assert await jobs.result(job, timeout=5) == 1
        consuming.cancel()
        return asyncio.create_task(later())

    async def handle(key):
        return await counts.increment(key)

    objects = {
        "limits": Dict[int](),
        "sessions": Dict[str](),
        "emitted": Topic[str](max_bytes=1 << 20),
        "jobs": Queue[str](),
    }
    async with Cluster(2, objects=objects) as cluster:
        node, has_ended = cluster.nodes[0], asyncio.Event()
        counts, jobs = Dict[int].on(node, "limits"), Queue[str].on(node, "jobs")
        job = await jobs.submit("job")
        task = await node.transact(function)
        has_ended.set()
        assert await task == (2, 2)


@SLIPS
async def test_the_end_of_a_job_does_not_depend_on_a_direct_read_of_its_queue():
    @aioraft.transactional
    async def handle(t, item):
        runs.append(await it.own.mails.size())
        if len(runs) == 1:
            await it.other.mails.put("later", delay=60)

    async with shops() as it:
        runs, consuming = [], asyncio.create_task(it.own.mails.consume(handle))
        await it.own.mails.result(await it.own.mails.submit("a"))
        consuming.cancel()
        assert len(runs) == 1


async def test_an_option_warns_if_the_function_lacks_an_argument_of_that_name():
    async def function(t, name=0, key=0, *, timeout=0, fingerprint=0):
        return name, key, timeout, fingerprint

    async with shops() as it:
        transact = it.own.calls.transact
        for option, value in {"name": "ann", "timeout": None, "fingerprint": "f"}.items():
            with pytest.warns(aioraft.UsageWarning, match=f"{option}=") as caught:
                assert await transact(function, **{option: value}) == (0, 0, 0, 0)
            assert [it.filename for it in caught] == [__file__]
        bound = functools.partial(function, timeout=3)
        assert await transact(bound, 1, 2, name="ann", key="k", timeout=5) == (1, 2, 3, 0)


@SLIPS
async def test_x7_the_first_read_of_a_key_counts_but_not_one_that_a_nested_transaction_has_written():
    async def inner(t):
        await t.on(stock).increment("calls")
        return await t.on(stock).get("a") or 0

    async def slip(t):
        if not (count := await it.own.calls.transact(inner)):
            await it.other.stock.put("a", 10)
        await stock.get("a")
        await t.on(stock).put("a", count + 1)

    async def reset(t):
        await it.own.calls.transact(inner)
        await t.on(stock).put("calls", 0)

    async with shops() as it:
        stock = it.own.stock
        await it.own.calls.transact(slip)
        await it.own.calls.transact(reset)
        assert await stock.items() == {"a": 11, "calls": 0}


@SLIPS
async def test_a_direct_read_keeps_its_error_without_a_majority():
    async with shops() as it:
        for node in it.cluster.nodes[1:]:
            await node.aclose()
        with pytest.raises(aioraft.ReadTimeoutError, match="no leader"):
            await it.own.calls.transact(lambda t: it.own.stock.get("a", timeout=1.5))


async def test_x7_holds_for_the_result_of_a_wait():
    async def add(t):
        await t.on(stock).put("a", await aioraft.objects.wait_until(stock.get, "a") + 1)

    async with shops() as it:
        stock = it.own.stock
        with pytest.warns(aioraft.UsageWarning):
            await asyncio.gather(*(it.own.calls.transact(add) for _ in range(4)), it.other.stock.put("a", 1))
        assert await stock.get("a") == 5


@pytest.mark.real_time
async def test_lambdas_differ_by_the_blocking_objects_and_partial_functions_in_their_variables(tmp_path):
    def pay(t, amount):
        t.on(first).put("a", amount)

    def refund(t, amount):
        t.on(first).put("a", -amount)

    def run(key, function, other):
        node.transact(function, key=key)
        with pytest.raises(aioraft.KeyReusedError):
            node.transact(other, key=key)

    with aioraft.sync.Node.from_env(objects={"a": Dict[int](), "b": Dict[int]()}, data_dir=tmp_path) as node:
        first, second = (node.object(Dict[int], it) for it in "ab")
        paying, refunding = functools.partial(pay), functools.partial(refund)
        run("objects", lambda t: t.on(first).clear(), lambda t: t.on(second).clear())
        run("partials", lambda t: paying(t, 1), lambda t: refunding(t, 1))


class Resetting(Dict[int]):
    @aioraft.command
    def reset(self) -> None:
        self._items = {}


async def test_a_command_that_replaces_the_table_of_its_base_class_draws_a_warning(caplog):
    async with Cluster(1, objects={"it": Resetting()}) as cluster:
        assert "a command assigned" not in caplog.text
        await cluster.nodes[0].objects["it"].reset()
    assert "Resetting._items, so transactions may miss" in caplog.text


class Restocking(Dict[int]):
    @aioraft.command
    def restock(self) -> None:
        self._items = {"bolt": 1}


async def test_after_such_a_command_transactions_still_conflict_also_from_a_restored_node(tmp_path):
    async def bolts_sold(node):
        stock, all_have_read = node.objects["it"], asyncio.Barrier(5)
        attempts = itertools.count()

        async def buy(t):
            left = await t.on(stock).get("bolt")
            if next(attempts) < 5:
                await all_have_read.wait()
            if left:
                await t.on(stock).put("bolt", left - 1)
            return left

        return sum(await asyncio.gather(*(node.transact(buy) for _ in range(5))))

    async with Cluster(3, lambda: aioraft.objects.Objects({"it": Restocking()}), data_dir=tmp_path) as cluster:
        node = cluster.nodes[0]
        await node.objects["it"].put("bolt", 1)
        assert await bolts_sold(node) == 1
        await node.objects["it"].restock()
        assert await bolts_sold(node) == 1

        await cluster.nodes[2].objects["it"].size()
        await cluster.nodes[2].snapshot()
        await cluster.crash(3)
        restored = await cluster.restart(3)
        await node.objects["it"].put("bolt", 1)
        assert await bolts_sold(restored) == 1
        assert [await it.objects["it"].get("bolt") for it in cluster.nodes] == [0, 0, 0]
        assert restored.objects["it"]._has_replaced_table
