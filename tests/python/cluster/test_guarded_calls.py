"""`holding=` on all calls that write, and idempotency keys of objects' commands."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable
from typing import Any

import pytest

import aioraft
from aioraft import using
from aioraft.objects._transactions import _receipts
from aioraft.testing import TEST_CONFIG
from shops import PLACES, ClosedError, Shop, shops

pytestmark = pytest.mark.asyncio


def writes(shop: Shop, holding: aioraft.Holding, key: str) -> list[Awaitable[object]]:
    return [
        shop.calls.propose(b"1", holding=holding),
        shop.calls.propose(b"1", key=key, holding=holding),
        shop.hits.add(holding=holding),
        using(shop.till, key=key, holding=holding).ring(1),
        shop.calls.transact(lambda t: t.write(shop.hits.add, 1), key=key, holding=holding),
    ]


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
        assert await using(shop.till, key="long").ring(100, "x" * 2000) == "x" * 2000
        with pytest.raises(aioraft.AppliedWithoutResultError, match="1024 bytes"):
            await using(shop.till, key="long").ring(100)
        assert await shop.till.total() == 111
        with pytest.raises(aioraft.ApplyError):
            await using(shop.mails, key="full").put("later")
        await shop.mails.clear()
        await using(shop.mails, key="full").put("later")
        assert await shop.mails.size() == 1


async def test_keys_are_limited_in_number_and_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_receipts, "_KEYS_MAX", 2)
    async with shops() as it, it.cluster.connect(config=dataclasses.replace(TEST_CONFIG, key_lifetime=1)) as client:
        hits = it.own.hits
        await using(Shop(client).hits, key="a").add()
        await it.own.mails.put("a second has passed", delay=1)
        await it.own.mails.get()
        assert [await using(hits, key=key).add() for key in "aba"] == [2, 3, 2]
        with pytest.raises(aioraft.NotCommittedError, match="key_lifetime"):
            await using(hits, key="c").add()
        with pytest.raises(aioraft.NotCommittedError, match="key_lifetime"):
            await it.own.calls.transact(lambda t: t.on(hits).add(), key="c")
