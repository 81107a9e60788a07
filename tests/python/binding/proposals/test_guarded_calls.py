"""`holding=` on all calls that write, and idempotency keys of objects' commands."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Awaitable
from typing import Any, cast
from unittest import mock

import pytest

import aioraft
from aioraft import using
from aioraft.objects._replica._transactions import _idempotency_records
from aioraft.testing import TEST_CONFIG
from tests.support.shops import PLACES, ClosedError, Shop, make, shops
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def writes(shop: Shop, holding: aioraft.Holding, key: str) -> list[Awaitable[object]]:
    return [
        shop.calls.propose(b"1", holding=holding),
        shop.calls.propose(b"1", key=key, holding=holding),
        shop.hits.add(holding=holding),
        using(shop.till, key=key, holding=holding).ring(1),
        shop.calls.transact(lambda t: t.write(shop.hits.add, 1), key=key, holding=holding),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_l5_a_call_is_not_applied_after_its_grant_has_ended_unnoticed(place: str) -> None:
    async with shops(place) as it:
        shop, calls = it.own, it.own.calls
        holders: list[Any] = [calls.lock("a"), calls.semaphore("a", 2), calls.election("a")]
        for number, holder in enumerate([*holders, await anext(calls.every(600, name="a"))]):
            async with holder as grant:
                await asyncio.gather(*writes(shop, grant, str(number)))  # the refused calls have not used this key up
                vars(grant._claim)["mark_lost"] = lambda: None  # its watch, or a renewal, would notice the end
                await grant._claim.claims.table.release(grant._claim.number)  # as an operator would
                assert not grant.lost
                for call in writes(shop, grant, str(number + 1)):
                    with pytest.raises(aioraft.LockLostError, match="not applied") as raised:
                        await call
                    assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED
        assert [await shop.hits.value(), await shop.till.total(), await calls.propose(b"0")] == [8, 4, 8]


async def test_a_grant_of_another_group_and_a_lock_itself_are_refused() -> None:
    async with shops("group") as it, it.cluster.nodes[0].lock("a") as grant:
        lock: Any = it.own.calls.lock("a")
        for call in [*writes(it.own, grant, "k"), *writes(it.own, lock, "k")]:
            with pytest.raises(aioraft.ConfigError, match="holding"):
                await call


@pytest.mark.parametrize("place", PLACES[:2])
async def test_a_repeated_command_gets_the_outcome_of_the_first(place: str) -> None:
    async with shops(place) as it:
        await it.own.mails.set_limits(maxsize=1)
        for shop in (it.other, it.own):
            assert await using(shop.hits, key="r").add(5) == 5
            await using(shop.mails, key="r").put("the same key, for another command")
            assert await using(shop.till, key="r").ring(1, key="own ", holding="arguments") == "own arguments"
            with pytest.raises(aioraft.ApplyError) as raised:
                await using(shop.till, key="raises").ring(10, "closed")
            assert isinstance(raised.value.__cause__, ClosedError)
        assert await using(shop.till, key="long").ring(100, "x" * 70_000) == "x" * 70_000
        with pytest.raises(aioraft.AppliedWithoutResultError, match="65536 bytes"):
            await using(shop.till, key="long").ring(100, "x" * 70_000)
        assert await shop.till.total() == 111
        with pytest.raises(aioraft.ApplyError):
            await using(shop.mails, key="full").put("later")
        await shop.mails.clear()
        await using(shop.mails, key="full").put("later")
        assert await shop.mails.size() == 1


async def pay(t: aioraft.Transaction, shop: Shop, cents: int = 1) -> str:
    return f"{await t.on(shop.hits).add(cents):<20000}"


async def refund(t: aioraft.Transaction, shop: Shop) -> str:
    return await pay(t, shop, -1)


@pytest.mark.parametrize("place", PLACES)
async def test_a_key_serves_only_repeats_of_its_first_call(place: str) -> None:
    async with shops(place) as it:
        shop, transact = it.own, it.own.calls.transact
        first = await it.other.calls.transact(pay, it.other, key="k", fingerprint="body")
        await using(it.other.stock, key="k", fingerprint=b"body").increment("ann", 5)
        assert await transact(pay, shop, 7, key="k", fingerprint=b"body") == first
        assert await transact(refund, shop, key="k", name="pay") == first
        assert await using(shop.stock, key="k", fingerprint="body").increment("ann", 7) == 5
        for call in (
            transact(refund, shop, key="k"),
            transact(pay, shop, key="k", fingerprint="other"),
            using(shop.stock, key="k").increment("bob"),
            using(shop.stock, key="k", fingerprint="other").increment("ann"),
        ):
            with pytest.raises(aioraft.KeyReusedError, match="was applied") as raised:
                await call
            assert raised.value.outcome is aioraft.Outcome.APPLIED_WITHOUT_RESULT
        for call in (transact(pay, shop, key=""), using(shop.hits, key="").add(), shop.calls.propose(b"1", key="")):
            with pytest.raises(aioraft.ConfigError, match="key"):
                await call
        assert (await shop.hits.value(), await shop.stock.items()) == (1, {"ann": 5})


@pytest.mark.slow
@pytest.mark.parametrize("place", ["client", "client's group"])
async def test_a_key_lasts_as_long_as_the_node_says(place: str) -> None:
    async with (
        shops(place, config=dataclasses.replace(TEST_CONFIG, key_lifetime=86_400)) as it,
        it.cluster.connect(config=TEST_CONFIG) as client,
    ):
        shop = Shop(await client.groups("shops", make).open("a") if "group" in place else client)
        for seconds, count in ((7200, 1), (86_400, 1), (1, 2)):
            await shop.calls.transact(pay, shop, key="k")
            await using(shop.till, key="k").ring(1)
            with contextlib.suppress(aioraft.AppliedWithoutResultError):
                await shop.calls.propose(b"1", key="k")
            assert [await shop.hits.value(), await shop.till.total(), await shop.calls.propose(b"0")] == [count] * 3
            await it.cluster.advance(seconds)


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES[:2])
async def test_a_repeat_gets_its_outcome_after_its_lock_has_ended_and_at_the_memory_limit(place: str) -> None:
    async with shops(place, config=dataclasses.replace(TEST_CONFIG, max_state_bytes=20_000)) as it:
        shop = it.own
        async with shop.calls.lock("a") as grant:
            await using(shop.hits, key="k", holding=grant).add()
        assert await using(shop.hits, key="k", holding=grant).add() == 1
        with pytest.raises(aioraft.MemoryLimitError):
            for number in range(1000):
                await using(shop.hits, key=str(number)).add()
        assert await using(shop.hits, key="k").add() == 1


async def test_a_command_whose_entry_comes_in_a_snapshot_gets_its_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    async with shops() as it:
        log, missed = it.own.calls._log, set()
        propose = log.send

        async def miss_result(record: Any, *more: Any) -> Any:
            if record.what in missed:
                return await propose(record, *more)
            missed.add(record.what)
            await asyncio.gather(propose(record, *more), return_exceptions=True)
            raise aioraft.AppliedWithoutResultError("from a snapshot", 1)

        monkeypatch.setattr(log, "send", miss_result)
        assert await using(it.own.hits, key="k").add() == 1
        with pytest.raises(aioraft.ApplyError):
            await using(it.own.steps, key="k").set(5, 1)


async def test_lambdas_and_inherited_methods_are_different_functions() -> None:
    class Pay:
        async def run(self, t: aioraft.Transaction) -> str:
            return await pay(t, it.own)

    class Refund(Pay):
        pass

    async with shops() as it:
        pairs: Any = {"a": (Pay().run, Refund().run), "b": (lambda t: pay(t, it.own), lambda t: refund(t, it.own))}
        for key, (first, other) in pairs.items():
            assert await it.own.calls.transact(first, key=key) == await it.own.calls.transact(first, key=key)
            with pytest.raises(aioraft.KeyReusedError):
                await it.own.calls.transact(other, key=key)


@pytest.mark.parametrize("fingerprints", [(None, None), ("body", "body"), (None, "body"), ("body", None)])
async def test_the_variables_of_a_lambda_can_be_renamed(fingerprints: tuple[str | None, str | None]) -> None:
    async with shops() as it:
        shop = renamed = it.own
        action, undo, transact = pay, refund, shop.calls.transact
        first = await transact(lambda t: action(t, shop), key="k", fingerprint=fingerprints[0])
        assert await transact(lambda t: action(t, renamed), key="k", fingerprint=fingerprints[1]) == first
        await transact(pay, shop, key="of a function")
        for key in ("k", "of a function"):
            for fingerprint in ("other", *fingerprints):
                with pytest.raises(aioraft.KeyReusedError):
                    await transact(lambda t: undo(t, shop), key=key, fingerprint=fingerprint)
        assert await shop.hits.value() == 2


async def test_lambdas_that_call_different_objects_are_different_functions() -> None:
    async with shops() as it:
        stock, tags, transact = it.own.stock, it.own.tags, it.own.calls.transact
        await transact(lambda t: t.on(stock).clear(), key="k")
        with pytest.raises(aioraft.KeyReusedError):
            await transact(lambda t: t.on(tags).clear(), key="k")


async def test_a_lambda_matches_the_name_that_format_6_gives_it() -> None:
    async with shops() as it:
        function: Any = lambda t: pay(t, it.own)  # noqa: E731
        former, transact = f"{function.__qualname__} it own pay", it.own.calls.transact
        for key, names in {"upgrade": (former, None), "rollback": (None, former)}.items():
            first, repeat = [await transact(function, key=key, name=name) for name in names]
            assert first == repeat
        first, repeat = [await transact(function, key="k", name=it, fingerprint="body") for it in (former, None)]
        assert first == repeat


@pytest.mark.slow
async def test_expired_keys_leave_an_idle_cluster() -> None:
    async with shops(config=dataclasses.replace(TEST_CONFIG, key_lifetime=1)) as it:
        node: Any = it.own.calls
        await using(it.own.hits, key="k").add()
        node._log.route.budget.renew()
        assert node.metrics().idempotency_keys == 1
        await until(lambda: not node.metrics().idempotency_keys, "the key is gone")


async def test_the_number_of_keys_is_limited_only_until_an_entry_lifts_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_idempotency_records, "_KEYS_MAX", 2)
    async with shops() as it:
        hits, node = it.own.hits, cast("Any", it.own.calls)
        with monkeypatch.context() as beside:
            beside.setattr(
                "aioraft.objects._replica._serving._entry_validation.Admission._lift_limit", mock.AsyncMock()
            )
            assert [await using(hits, key=key).add() for key in "aba"] == [1, 2, 1]
            for call in (using(hits, key="c").add(), node.transact(pay, it.own, key="c")):
                with pytest.raises(aioraft.NotCommittedError, match="key_lifetime"):
                    await call
        await using(hits, key="a").add()
        await until(lambda: not node._state_machine._ledger.receipts.is_limited, "the limit is lifted")
        assert [await using(hits, key=key).add() for key in "cde"] == [3, 4, 5]
