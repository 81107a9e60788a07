"""Transactions: what they see, what they conflict with, and what they write."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import aioraft
import aioraft.sync
from aioraft import Transaction
from aioraft.objects import Counter, Dict, Job, Queue, watch_query
from aioraft.objects._replica._transactions._transaction_applier import Ledger
from aioraft.objects._wire._transactions import Commit, Decision
from aioraft.testing import TEST_CONFIG
from tests.support.processes import make_random
from tests.support.shops import PLACES, Shop, shops
from tests.support.thorough import rounds

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class SoldOutError(Exception):
    pass


@dataclasses.dataclass
class Bought:
    left: int


async def buy(t: Transaction, shop: Shop) -> Bought:
    await t.on(shop.mails).put("thanks")
    left = await t.on(shop.stock).get("bolt") or 0
    if not left:
        raise SoldOutError
    await t.on(shop.stock).put("bolt", left - 1)
    return Bought(left - 1)


@pytest.fixture
def entries(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """The numbers of the transactions' entries."""
    numbers, apply = set[int](), Ledger.apply_commit

    def counted(ledger: Ledger, commit: Commit) -> Decision | bool:
        numbers.add(commit.number)
        return apply(ledger, commit)

    monkeypatch.setattr(Ledger, "apply_commit", counted)
    return numbers


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_all_is_written_by_one_entry_or_nothing_by_none(place: str, entries: set[int]) -> None:
    async with shops(place) as it:
        shop = it.own
        await it.other.stock.put("bolt", 2)
        assert await shop.calls.transact(buy, shop) == Bought(1)
        before = len(entries)
        assert await shop.calls.transact(buy, shop, key="order 2") == Bought(0)
        assert await it.other.calls.transact(buy, it.other, key="order 2") == Bought(0)
        with pytest.raises(SoldOutError):
            await shop.calls.transact(buy, shop, key="order 3")
        assert await shop.calls.transact(lambda t: t.on(shop.mails).size()) == 2
        assert len(entries) == before + 1
        await shop.stock.put("bolt", 1)
        both = [one.calls.transact(buy, one, key="order 3") for one in (shop, it.other) * 5]
        assert await asyncio.gather(*both) == [Bought(0)] * 10
        assert await it.other.mails.size() == 3


async def change_and_undo(shop: Shop) -> None:
    await shop.stock.put("a/1", 2)
    await shop.stock.put("a/1", 1)


async def expire(shop: Shop) -> None:
    await shop.calls.read_barrier()  # this node may not have the key yet
    async for update in shop.stock.watch("soon"):
        if not update.items:
            return


CASES: list[tuple[str, str, tuple[Any, ...], Callable[[Shop], Awaitable[object]], bool]] = [
    ("stock", "get", ("a/1",), change_and_undo, True),
    ("stock", "get", ("a/1",), lambda shop: shop.stock.put("a/2", 1), False),
    ("stock", "get", ("missing",), lambda shop: shop.stock.put("missing", 1), True),
    ("stock", "items", ("a/",), lambda shop: shop.stock.put("a/phantom", 1), True),
    ("stock", "keys", ("a/",), lambda shop: shop.stock.delete("a/phantom"), True),
    ("stock", "items", ("a/",), lambda shop: shop.stock.put("b/1", 1), False),
    ("stock", "delete_prefix", ("c/",), lambda shop: shop.stock.put("c/1", 1), True),
    ("stock", "size", (), lambda shop: shop.stock.put("a/1", 7), False),
    ("stock", "size", (), lambda shop: shop.stock.put("new", 7), True),
    ("stock", "get", ("k" * 300,), lambda shop: shop.stock.put("k" * 300, 7), True),
    ("stock", "get", ("a/1",), lambda shop: shop.stock.clear(), True),
    ("stock", "put", ("a/1", 5), lambda shop: shop.stock.put("a/1", 7), False),
    ("mails", "put", ("x",), lambda shop: shop.mails.put("y"), False),
    ("mails", "done", (1,), lambda shop: shop.mails.take(), False),
    ("mails", "take", (), lambda shop: shop.mails.take(), True),
    ("hits", "add", (), lambda shop: shop.hits.add(), True),
    ("tags", "add", ("x",), lambda shop: shop.tags.add("y"), False),
    ("tags", "has", ("x",), lambda shop: shop.tags.pop(), True),
    ("seats", "get", ((1, "a"),), lambda shop: shop.seats.put((1, "b"), 1), False),
    ("seats", "get", ((1, "a"),), lambda shop: shop.seats.put((1, "a"), 1), True),
    ("steps", "get", (0,), lambda shop: shop.steps.insert(0, 1), True),
    ("till", "total", (), lambda shop: shop.till.ring(1), True),
    ("till", "total", (), lambda shop: aioraft.using(shop.till, key="k").ring(1), True),
    ("till", "total", (), lambda shop: shop.hits.add(), False),
]


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES[:2])
async def test_x1_a_transaction_runs_again_exactly_if_what_it_has_read_has_changed(place: str) -> None:
    async def function(t: Transaction, case: tuple[Any, ...], results: list[object]) -> None:
        name, method, args, interfere, _ = case
        results.append(await getattr(t.on(getattr(it.own, name)), method)(*args))
        await t.write(it.own.hits.add, 1)
        if len(results) == 1:
            await interfere(it.other)

    async with shops(place) as it:
        await it.own.stock.put("a/1", 1)
        for case in CASES:
            await it.own.calls.transact(function, case, results := list[object]())
            assert len(results) == 1 + case[-1], case
        await it.own.stock.put("soon", 1, ttl=0.2)
        await it.own.calls.transact(function, ("stock", "get", ("soon",), expire, True), results := list[object]())
        assert results[-1] is None


@pytest.mark.parametrize("place", PLACES[:2])
async def test_the_function_never_sees_a_mixed_state_and_ends_although_all_its_keys_keep_changing(place: str) -> None:
    async def audit(t: Transaction) -> None:
        seen = set[int | None]()
        for key in keys:
            with contextlib.suppress(Exception):
                seen.add(await t.on(it.own.stock).get(key))
            views.append(len(seen))
            await contextvars.Context().run(lambda: it.other.stock.update(dict.fromkeys(keys, len(views))))

    async with shops(place) as it:
        keys, views = [str(number) for number in range(4)], list[int]()
        await it.own.calls.transact(audit)
        assert set(views) == {1}


def random_call(rng: random.Random) -> tuple[str, str, tuple[Any, ...]]:
    """A lease is given by its position among those that were taken."""
    key, prefix, n = rng.choice(["a", "ab", "b", "bc"]), rng.choice(["", "a", "b"]), rng.randrange(3)
    at, text, seat = rng.randrange(-3, 4), str(rng.random()), (rng.randrange(3), "a")

    def of_mapping(key: object) -> dict[str, tuple[Any, ...]]:
        calls: dict[str, tuple[Any, ...]] = dict.fromkeys(("get", "pop", "delete"), (key,))
        calls |= dict.fromkeys(("put", "setdefault", "compare_and_delete"), (key, n))
        return calls | {"compare_and_set": (key, n, at), "update": ({key: n},), "size": (), "items": ()}

    by_prefix = {"items": (prefix,), "keys": (prefix, None, n), "delete_prefix": (key,), "replace": (key[0], {key: n})}
    calls: dict[str, dict[str, Any]] = {
        "stock": {**of_mapping(key), **by_prefix, "increment": (key, n, 600)},
        "seats": of_mapping(seat),
        "hits": {"add": (n,), "set": (n,), "value": ()},
        "tags": {"update": ([key, text],), "pop": (), "all": (), "size": ()},
        "steps": {"append": (n,), "extend": ([n, at],), "insert": (at, n), "pop": (at,), "remove": (n,), "items": ()},
        "mails": {"put": (text, n, 600 * (at == 0)), "retry_failed": (), "pop_failed": (), "failed": (), "size": ()},
    }
    page = prefix, rng.choice([None, key]), rng.choice([None, n]), rng.choice([None, "b"]), at < 0
    calls["stock"] |= {"count": (prefix,), "get_many": ([key, "b"],), "expire": (key, 600)}
    calls["stock"] |= {"items": page, "keys": page} if rng.random() < 0.5 else {}
    calls["tags"] |= dict.fromkeys(("add", "discard", "has"), (key,))
    calls["mails"] |= dict.fromkeys(("done", "renew", "give_back", "attempts"), (-n - 1,)) | {"take": (600,)}
    name = rng.choice([*calls, "mails", "mails", "stock"])
    method = rng.choice([*calls[name], *(["put", "take", "give_back"] * 2 if name == "mails" else [])])
    return (name, "clear", ()) if name != "hits" and rng.random() < 0.02 else (name, method, calls[name][method])


@pytest.mark.slow
async def test_every_method_returns_in_a_transaction_what_it_returns_outside() -> None:
    async def run(t: Transaction | None, shop: Shop, calls: list[tuple[Any, ...]], leases: list[int]) -> list[str]:
        results = []
        for name, method, args in calls:
            target = getattr(shop, name) if t is None else t.on(getattr(shop, name))
            takes_lease = method in ("done", "renew", "give_back", "attempts")
            result = await getattr(target, method)(*([leases[args[0]]] if takes_lease else args))
            if isinstance(result, Job):
                leases.append(result.lease)
            results.append(repr(result.item if isinstance(result, Job) else result))  # `repr` has the order of a dict
        return results

    rng, leases, plain_leases = make_random(), [0] * 3, [0] * 3
    async with shops("client's group") as it:
        plain = Shop(await it.cluster.leader())
        for _ in range(rounds(25, nightly=400)):
            calls = [random_call(rng) for _ in range(rng.randrange(60))]
            shop = rng.choice([it.own, it.other])
            assert await shop.calls.transact(run, shop, calls, leases) == await run(None, plain, calls, plain_leases)


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_x1_a_reader_runs_once_and_sees_its_first_state_whatever_changes(place: str) -> None:
    async def look(on: Callable[[Any], Any]) -> str:
        shop, stock = it.own, on(it.own.stock)
        calls = [stock.items(), stock.keys("", "bc", 2, None, True), stock.count("a"), stock.size(), stock.get("ab")]
        calls += [on(shop.seats).items(), on(shop.hits).value(), on(shop.tags).all(), on(shop.steps).items()]
        calls += [on(shop.mails).size(), stock.get_many([*map(str, range(keys))])]
        return repr([*await asyncio.gather(*calls), [tag async for tag in on(shop.tags).scan()]])

    async def change() -> None:
        for name, method, args in [random_call(rng) for _ in range(rng.randrange(40))]:
            await getattr(getattr(it.other, name), method)(*args)
        await it.other.hits.add()
        await it.own.calls.read_barrier()

    async def report(t: Transaction, seen: list[str]) -> None:
        seen.append("run")
        await t.on(it.own.hits).value()
        for _ in range(3):
            await asyncio.create_task(change(), context=outside.copy())
            seen.append(await look(t.on))

    rng, outside = make_random(), contextvars.copy_context()
    async with shops(place) as it:
        for number in range(rounds(4, nightly=100)):
            keys, seen = 20 * (number % 2), list[str]()  # many reads are not sent along
            before = await look(lambda target: target)
            await it.own.calls.transact(report, seen)
            assert seen == ["run", before, before, before]


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES[:2])
async def test_x3_if_one_command_fails_none_is_applied(place: str) -> None:
    async def write(t: Transaction, last: Callable[[Transaction], Awaitable[object]]) -> None:
        await t.on(shop.stock).put("a", 1)
        await t.on(shop.mails).put("fits")
        await last(t)

    failing: list[tuple[Callable[[Transaction], Awaitable[object]], type[Exception]]] = [
        (lambda t: t.on(shop.mails).put("one too many"), OverflowError),
        (lambda t: t.write(shop.hits.add, 2**63), OverflowError),
        (lambda t: t.on(shop.stock).replace("x/", {"x/1": 1, "y": 2}), ValueError),
        (lambda t: t.on(shop.stock).increment("b", create=False), KeyError),
        (lambda t: t.on(shop.steps).set(0, 1), IndexError),
    ]
    async with shops(place) as it:
        shop = it.own
        await shop.mails.set_limits(maxsize=1)
        for last, cause in failing:
            with pytest.raises(aioraft.NotCommittedError, match="nothing was written") as raised:
                await shop.calls.transact(write, last, key="unused")
            assert isinstance(raised.value.__cause__, cause)
        assert (await shop.stock.size(), await shop.mails.size()) == (0, 0)


@pytest.mark.slow
async def test_many_items_of_one_entry_keep_their_order_and_their_delays() -> None:
    async def fill(t: Transaction) -> None:
        for number in range(40):
            await t.on(mails).put(str(number), delay=0.2 * (number < 20))

    async with shops() as it:
        mails = it.own.mails
        await it.own.calls.transact(fill)
        await mails.put("40")
        items = [int((await mails.get()).item) for _ in range(41)]  # these leases have the numbers of delayed items
        assert [item for item in items if item >= 20] == [*range(20, 41)]
        assert sorted(items) == [*range(41)]


@pytest.mark.parametrize("place", PLACES[:2])
async def test_a_watcher_gets_one_update(place: str) -> None:
    async def write(t: Transaction) -> None:
        await t.on(stock).put("b", 1)
        assert await t.on(stock).pop("a/2") == 5

    async with shops(place) as it:
        stock = it.own.stock
        await stock.update({"a/1": 1, "a/2": 2, "c": 3})
        await anext(updates := stock.watch())
        await stock.replace("a/", {"a/2": 5, "a/3": 6})
        assert await anext(values := watch_query(stock.get, "b")) is None
        await it.own.calls.transact(write)
        assert await anext(values) == 1
        seen = [await anext(updates), await anext(updates)]
        assert [(one.items, {*one.gone}) for one in seen] == [({"a/2": 5, "a/3": 6}, {"a/1"}), ({"b": 1}, {"a/2"})]


async def increment(t: Transaction, shop: Shop, seconds: float = 0.0) -> int:
    total = (await t.on(shop.stock).get("hot") or 0) + 1
    await asyncio.sleep(seconds)
    await t.on(shop.stock).put("hot", total)
    return total


@pytest.mark.slow
async def test_tasks_on_a_hot_key_take_turns(entries: set[int]) -> None:
    async def count() -> list[int]:
        return [await it.own.calls.transact(increment, it.own) for _ in range(4)]

    async with shops() as it:
        totals = await asyncio.gather(*(count() for _ in range(64)))
        assert sorted(total for some in totals for total in some) == [*range(1, 257)]
        assert len(entries) < 2 * 256
        assert not it.own.calls._log.object_log.wait_queues.by_read


@pytest.mark.slow
async def test_x4_a_slow_transaction_commits_among_quick_ones_of_another_process() -> None:
    async with shops("client") as it:
        slow, quick = asyncio.ensure_future(it.own.calls.transact(increment, it.own, 0.1)), 0
        while not slow.done():
            await it.other.calls.transact(increment, it.other)
            quick += 1
        await slow
        assert await it.own.stock.get("hot") == quick + 1


@pytest.mark.slow
async def test_a_transaction_that_always_conflicts_ends_at_its_deadline() -> None:
    async def spoil(t: Transaction) -> None:
        await increment(t, it.own)
        await contextvars.Context().run(lambda: it.other.stock.put("hot", 0))  # as another task would

    async with shops() as it:
        with pytest.raises(TimeoutError):
            await it.own.calls.transact(spoil, timeout=0.2)
        assert not await it.own.stock.get("hot")


@pytest.mark.slow
async def test_a_function_that_outlasts_its_deadline_gets_that_as_the_reason() -> None:
    async def slow(t: Transaction, method: str, *args: object) -> None:
        await asyncio.sleep(0.02)
        await getattr(t.on(it.own.stock), method)("a", *args)

    async with shops("client's group") as it:
        for call in (("get",), ("setdefault", 1)):
            with pytest.raises(aioraft.ProposalTimeoutError, match=r"0\.01 s"):
                await it.own.calls.transact(slow, *call, timeout=0.01)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["node", "client's group"])
async def test_mistakes_and_limits_are_refused_before_the_log(place: str, entries: set[int]) -> None:
    async def many(t: Transaction, count: int, method: str, *args: object) -> None:
        for number in range(count):
            await getattr(t.on(shop.stock), method)(str(number), *args)

    async def forgets(t: Transaction) -> None:
        await t.on(shop.stock).put("a", 1)
        t.on(shop.stock).put("b", 1).close()

    async def leaks(t: Transaction) -> Transaction:
        return t

    config = dataclasses.replace(TEST_CONFIG, max_entry_bytes=64 << 10, max_state_bytes=32 << 10)
    async with shops(place, config=config) as it:
        shop, elsewhere = it.own, Shop(it.cluster.nodes[2])
        ended = await shop.calls.transact(leaks)
        mistakes: list[tuple[Callable[[Transaction], Any], type[Exception], str]] = [
            (lambda t: t.on(elsewhere.stock).get("a"), aioraft.ConfigError, "within one group"),
            (lambda t: t.on(shop.till).ring(1), aioraft.ConfigError, "only the commands of ready-made"),
            (lambda t: t.on(shop.mails).get(), aioraft.ConfigError, "cannot wait"),
            (lambda t: many(t, 1, "put", "text"), TypeError, "nothing was sent"),
            (lambda t: many(t, 1001, "put", 1), aioraft.ProposalTooLargeError, "1000 commands"),
            (lambda t: many(t, 900, "put", 1), aioraft.MemoryLimitError, "max_state_bytes"),
            (lambda t: t.on(shop.mails).put("x" * 70_000), aioraft.ProposalTooLargeError, "max_entry_bytes"),
            (lambda _: ended.on(shop.stock).put("a", 1), aioraft.ConfigError, "has ended"),
            (lambda _: 5, aioraft.ConfigError, "async def"),
            (forgets, aioraft.ConfigError, "did not await"),
        ]
        if place == "node":
            mistakes.append((lambda t: many(t, 10_001, "get"), aioraft.ProposalTooLargeError, "10000 reads"))
        for function, error, text in mistakes:
            with pytest.raises(error, match=text):
                await shop.calls.transact(function)
        assert not entries


@pytest.mark.slow
@pytest.mark.real_time
async def test_threads_run_plain_functions() -> None:
    def work() -> list[int]:
        def count(t: aioraft.sync.Transaction) -> int:
            total = (t.on(stock).get("hot") or 0) + 1
            assert t.on(hits).value() == total - 1
            t.on(stock).put("hot", total)
            t.write(hits.add, 1)
            return total

        with aioraft.sync.connect(node.address, cluster=node.cluster) as client:
            stock, hits = client.object(Dict[int], "stock"), client.object(Counter, "hits")
            with client.semaphore("s", 3) as grant:
                aioraft.using(client.object(Queue[str], "mails"), key="once").put("hello", holding=grant)
                totals = [client.transact(count, holding=grant) for _ in range(10)]
            with pytest.raises(aioraft.LockLostError):
                client.transact(count, holding=grant)
            with next(client.every(60, name=str(totals))) as tick:
                client.propose(b"1", holding=tick)
            return totals

    async with shops() as it:
        node = it.cluster.nodes[0]
        totals = await asyncio.gather(*(asyncio.to_thread(work) for _ in range(3)))
        assert sorted(total for some in totals for total in some) == [*range(1, 31)]
        assert await it.own.mails.size() == 1
