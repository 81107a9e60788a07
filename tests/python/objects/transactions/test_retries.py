"""An idempotency key of `transact` or `using` returns its first outcome, and never that of another request."""

import contextlib
import dataclasses
import functools

import pytest

import aioraft
from aioraft import using
from aioraft.objects import Dict
from aioraft.objects._replica._transactions import _transaction_applier
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.deployments import Deployment
from tests.support.records import record
from tests.support.shops import PLACES, ClosedError, Shop, make, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def buy(t, shop, count):
    return await t.on(shop.hits).add(count)


def by_command(shop, count, **options):
    return using(shop.hits, key="k", **options).add(count)


def by_transaction(shop, count, **options):
    return shop.calls.transact(buy, shop, count, key="k", **options)


def by_partial(shop, count, **options):
    return shop.calls.transact(functools.partial(buy, shop=shop, count=count), key="k", **options)


def by_lambda(shop, count, **options):
    return shop.calls.transact(lambda t: buy(t, shop, count), key="k", **options)


WRITES = pytest.mark.parametrize("write", [by_command, by_transaction, by_partial, by_lambda])


@WRITES
@pytest.mark.parametrize("place", PLACES)
async def test_other_data_is_refused(place, write):
    async with shops(place) as it:
        assert await write(it.other, 1) == 1
        with pytest.raises(aioraft.KeyReusedError, match="fingerprint="):
            await write(it.own, 8)
        assert [await write(it.own, 1), await it.own.hits.value()] == [1, 1]


@WRITES
async def test_fingerprints_replace_the_data(write):
    async with shops() as it:
        assert [await write(it.own, count, fingerprint="body") for count in (1, 8)] == [1, 1]
        with pytest.raises(aioraft.KeyReusedError):
            await write(it.own, 1, fingerprint="other")


@WRITES
@pytest.mark.parametrize(("first", "retry"), [(None, "body"), ("body", None)])
async def test_the_data_counts_if_only_one_call_has_a_fingerprint(write, first, retry):
    async with shops() as it:
        assert [await write(it.own, 1, fingerprint=each) for each in (first, retry)] == [1, 1]
        with pytest.raises(aioraft.KeyReusedError, match="other data"):
            await write(it.own, 8, fingerprint=retry)


@WRITES
async def test_a_key_from_before_the_gate_matches_any_data(write, monkeypatch):
    async with shops() as it:
        with monkeypatch.context() as closed:
            closed.setattr(_transaction_applier, "RELEASE_LEVEL", 255)
            await write(it.own, 1)
            await it.cluster.wait_agreement()
        assert await write(it.own, 8) == 1


async def test_other_data_is_refused_when_the_command_cannot_be_sent():
    async with shops() as it:
        async with it.own.calls.lock("a") as grant:
            await by_command(it.own, 1, holding=grant)
        with pytest.raises(aioraft.KeyReusedError):
            await by_command(it.own, 8, holding=grant)


async def test_a_command_matches_however_its_arguments_are_passed():
    async with shops() as it:
        await using(it.own.till, key="k").ring(1)
        await using(it.own.till, key="k").ring(holding="", cents=1)
        assert await it.own.till.total() == 1


async def test_a_retried_submit_gets_the_id_that_was_drawn():
    async with shops() as it:
        assert await using(it.own.mails, key="k").submit("a") == await using(it.other.mails, key="k").submit("a")


async def test_a_retried_comparison_matches_after_it_has_replaced_the_value():
    tags = record("Tags", names=frozenset[str])
    first, second = tags(frozenset("a")), tags(frozenset("b"))
    async with Deployment(None, it=Dict[tags]) as cluster:
        await cluster[1].put("a", first)
        assert [await using(cluster[1], key="k").compare_and_set("a", first, second) for _ in "12"] == [True, True]


async def test_one_lambda_differs_by_the_function_that_it_captures():
    async def refund(t, shop, count):
        return await buy(t, shop, -count)

    def call(shop, action):
        return shop.calls.transact(lambda t: action(t, shop, 1), key="k")

    async with shops() as it:
        await call(it.own, buy)
        with pytest.raises(aioraft.KeyReusedError):
            await call(it.own, refund)


async def test_a_retry_may_have_data_from_before_or_after_the_function_has_changed_it():
    async def check_out(t, shop, cart):
        return await buy(t, shop, cart.pop())

    async with shops() as it:
        transact, cart = it.own.calls.transact, [1, 2]
        assert [await transact(check_out, it.own, each, key="k") for each in (cart, cart, [1, 2])] == [2, 2, 2]
        with pytest.raises(aioraft.KeyReusedError):
            await transact(check_out, it.own, [1, 3], key="k")


async def test_a_retry_from_a_later_build_may_have_a_renamed_class_with_a_new_field(tmp_path):
    old, new = record("Order", item=str), record("Purchase", item=str, source=(str, ""))
    async with Deployment(tmp_path, it=Dict[old]) as cluster:
        await using(cluster[1], key="k").put("a", old("bolt"))
        orders = await cluster.deploy(it=Dict[new])
        await using(orders, key="k").put("a", new("bolt", "web"))
        with pytest.raises(aioraft.KeyReusedError):
            await using(orders, key="k").put("a", new("saw"))
        assert await orders.get("a") == new("bolt")


async def test_the_members_of_a_union_are_different_data():
    start, stop = record("Start", job=int), record("Stop", job=int)
    async with Deployment(None, it=Dict[start | stop]) as cluster:
        await using(cluster[1], key="k").put("a", start(1))
        with pytest.raises(aioraft.KeyReusedError):
            await using(cluster[1], key="k").put("a", stop(1))


async def check_outcomes(shop):
    assert await by_transaction(shop, 2) == 2
    assert await by_command(shop, 3) == 5
    with pytest.raises(aioraft.ApplyError) as raised:
        await using(shop.till, key="k").ring(10, "closed")
    assert type(raised.value.__cause__) is ClosedError
    for write in (by_transaction, by_command):
        with pytest.raises(aioraft.KeyReusedError):
            await write(shop, 8)
    assert [await shop.hits.value(), await shop.till.total()] == [5, 10]


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_outcomes_survive_a_restart(tmp_path, has_snapshot):
    async with Cluster(1, make, data_dir=tmp_path) as cluster:
        await check_outcomes(Shop(cluster.nodes[0]))
        await (cluster.nodes[0].snapshot() if has_snapshot else cluster.crash(1))
        await check_outcomes(Shop(await cluster.restart(1)))


async def test_outcomes_survive_the_replacement_of_all_members():
    async with Cluster(1, make, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        await check_outcomes(Shop(first := cluster.nodes[0]))
        await first.snapshot()
        second = await cluster.add()
        await first.promote(2)
        await first.remove(1)
        await check_outcomes(Shop(second))


async def test_a_transaction_that_raises_or_writes_nothing_leaves_its_key_unused():
    async def maybe_buy(t, shop, count):
        if count < 0:
            await buy(t, shop, count)
            raise ClosedError
        return count and await buy(t, shop, count)

    async with shops() as it:
        with pytest.raises(ClosedError):
            await it.own.calls.transact(maybe_buy, it.own, -1, key="k")
        assert [await it.own.calls.transact(maybe_buy, it.own, count, key="k") for count in (0, 2)] == [0, 2]


async def test_a_ready_made_command_that_raises_leaves_its_key_for_other_data():
    async with shops() as it:
        await it.own.steps.append(0)
        with pytest.raises(aioraft.ApplyError):
            await using(it.own.steps, key="k").set(5, 1)
        await using(it.own.steps, key="k").set(0, 2)


class Talkative(aioraft.Replicated):
    @aioraft.command(raises=ValueError)
    def say(self, refuses: bool) -> str:
        if refuses:
            raise ValueError("x" * 70_000)
        return "x" * 70_000


@pytest.mark.parametrize("accepted", [True, False])
async def test_an_outcome_that_is_too_long_to_keep_says_whether_it_was_accepted(accepted):
    async with Deployment(None, it=Talkative) as cluster:
        with contextlib.suppress(aioraft.ApplyError):
            await using(cluster[1], key="k").say(not accepted)
        with pytest.raises(aioraft.AppliedWithoutResultError) as raised:
            await using(cluster[1], key="k").say(not accepted)
        assert raised.value.accepted is accepted


async def test_a_long_rejection_from_before_the_gate_is_kept_as_in_the_previous_release(monkeypatch):
    monkeypatch.setattr(_transaction_applier, "RELEASE_LEVEL", 255)
    async with Deployment(None, it=Talkative) as cluster:
        for cause in (ValueError, RuntimeError):
            with pytest.raises(aioraft.ApplyError) as raised:
                await using(cluster[1], key="k").say(True)
            assert type(raised.value.__cause__) is cause


async def test_a_key_that_was_meant_for_the_function_is_an_error():
    async def store(t, shop, key="default"):
        await t.on(shop.stock).put(key, 1)

    async with shops() as it:
        with pytest.raises(aioraft.ConfigError, match="position"):
            await it.own.calls.transact(store, it.own, key="a")
        await it.own.calls.transact(store, it.own, "b", key="request")
        assert await it.own.stock.keys() == ["b"]
