"""The calls of objects that wait for a change, or for the time to pass."""

import asyncio

import pytest

import aioraft
from aioraft.objects import wait_until, watch_query
from tests.python.contract.declared import KINDS, ORDERS
from tests.python.contract.every_way import every_way

A, B, C, D = ORDERS
SOON_S = 0.01


async def content(watch):
    update = await anext(watch)
    return update.items, update.gone, update.is_whole


@every_way("orders")
async def test_a_watch_has_each_change_under_its_prefix(way):
    orders = way["orders"]
    await orders.put("eu/a", A)
    watch = orders.watch("eu/")
    first = await anext(watch)
    assert (first.items, first.is_whole) == ({"eu/a": A}, True)

    await orders.put("us/a", A)
    await orders.replace("eu/", {"eu/b": B, "eu/c": C})
    await orders.put("eu/d", D, ttl=SOON_S)
    for reader in watch, orders.watch("eu/", after=first.index):
        assert await content(reader) == ({"eu/b": B, "eu/c": C}, {"eu/a"}, False)
        assert await content(reader) == ({"eu/d": D}, set(), False)
        assert await content(reader) == ({}, {"eu/d"}, False)
    assert await orders.keys() == ["eu/b", "eu/c", "us/a"]

    await orders.clear()
    mirror = {"eu/b": B, "eu/c": C}
    (await anext(watch)).into(mirror)
    assert mirror == {}
    await orders.put("eu/a", B)
    assert await content(watch) == ({"eu/a": B}, set(), False)
    await way.stop()
    assert [update async for update in watch] == []


@every_way("hits")
async def test_a_query_can_be_watched(way):
    value = way.objects["hits"].value
    values = way.function(watch_query)(value)
    assert await anext(values) == 0
    with pytest.raises(aioraft.ReadTimeoutError):
        await way.function(wait_until)(value, timeout=SOON_S)
    assert await asyncio.gather(way.function(wait_until)(value), anext(values), way["hits"].add(2)) == [2, 2, 2]
    assert await value(stale=True) == 2


@pytest.mark.slow
@every_way("events")
async def test_a_subscription_begins_now(way):
    events, elsewhere = way["events"], KINDS["events"].on(await way.other(), "events")
    for turn in range(5):
        subject = f"room/{turn}"
        await events.publish(A, subject)
        await elsewhere.publish(A, subject)
        messages = events.subscribe(subject)
        first, _ = await asyncio.gather(anext(messages), events.publish(B, subject))
        await elsewhere.publish(C, "hall")
        await elsewhere.publish(D, subject)
        second = await anext(messages)
        assert (first.value, second.value) == (B, D)
        assert first.position < second.position == await events.position()
    await way.stop()
    assert [message async for message in messages] == []


@pytest.mark.mostly_slow
@every_way("jobs")
async def test_a_queue_waits_for_items_and_for_room(way):
    jobs = way["jobs"]
    await jobs.set_limits(maxsize=1, attempts=0)
    with pytest.raises(aioraft.ReadTimeoutError):
        await jobs.get(timeout=SOON_S)
    first, _ = await asyncio.gather(jobs.get(lease=SOON_S), jobs.put(A, delay=SOON_S))
    second = await jobs.get(lease=1000)
    assert not await jobs.done(first.lease)
    assert await jobs.renew(second.lease, SOON_S)
    third = await jobs.get(lease=1000)
    assert await jobs.give_back(third.lease, delay=SOON_S)
    last = await jobs.get(lease=1000)
    assert [first.item, second.item, third.item, last.item] == [A] * 4
    assert await jobs.attempts(last.lease) == 4

    with pytest.raises(aioraft.ReadTimeoutError):
        await jobs.wait_for_room(timeout=SOON_S)
    assert await asyncio.gather(jobs.wait_for_room(), jobs.done(last.lease)) == [None, True]
