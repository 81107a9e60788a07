"""A call sends what its arguments held when it began, even if it has to wait, and its caller reuses them."""

import asyncio
from unittest import mock

import pytest

import aioraft
from aioraft.sync._wrapping import LoopThread
from tests.python.contract.declared import ORDERS
from tests.python.contract.every_way import every_way
from tests.python.contract.ways import FromEnv, Node

CALLS = 8


async def begin(way, call, change):
    """Start `call`, and run `change` at its first suspension. Return the task."""
    if "sync" not in way.labels:
        task = asyncio.create_task(call)
        await asyncio.sleep(0)
        change()
        return task
    loop, changed, hand_over = asyncio.get_running_loop(), asyncio.Event(), LoopThread.call

    def change_first(thread, *args, **kwargs):
        change()
        loop.call_soon_threadsafe(changed.set)
        return hand_over(thread, *args, **kwargs)

    with mock.patch.object(LoopThread, "call", change_first):
        task = asyncio.create_task(call)
        await changed.wait()
    return task


async def send_each(way, send, value_of, reused):
    """Send `CALLS` values from one list or buffer, and return the results."""

    def spoil():
        reused[:] = value_of(99)

    tasks = []
    for number in range(CALLS):
        reused[:] = value_of(number)
        tasks.append(await begin(way, send(reused), spoil))
    return await asyncio.gather(*tasks)


@every_way("hits", needs="Node.propose", max_pending_proposals=2)
async def test_a_proposal_commits_the_bytes_that_it_was_given(way):
    home, keys = way.home, iter(range(CALLS))
    sends = [
        lambda data: home.propose(data, key=str(next(keys))),
        home.propose,
        lambda data: home.propose(memoryview(data), result=int),
        lambda data: home.propose(data, needs=1),
        lambda data: home.propose_many([data]),
    ]
    for count, send in enumerate(sends, 1):
        await send_each(way, send, lambda number: b"%02d" % number, bytearray(2))
        assert await home.query(b"total") == count * sum(range(CALLS))


@every_way("hits", needs="Node.propose_many")
async def test_a_generator_may_refill_one_buffer(way):
    def refilling(buffer):
        for number in range(CALLS):
            buffer[:] = b"%d" % number
            yield buffer

    await way.home.propose_many(refilling(bytearray()))
    assert await way.home.query(b"total") == sum(range(CALLS))


@every_way("stock", needs="Node.propose")
async def test_a_query_asks_what_it_was_given(way):
    question, keys = bytearray(b"total"), ["bolt"]
    await way.objects["stock"].put("bolt", 5)
    assert await (await begin(way, way.home.query(question), question.clear)) == 0
    assert await (await begin(way, way.objects["stock"].get_many(keys), keys.clear)) == {"bolt": 5}


@every_way("steps", max_pending_proposals=2)
async def test_a_command_has_the_arguments_that_it_was_given(way):
    steps, keys = way.objects["steps"], iter(range(CALLS))
    async with way.home.lock("steps", 300) as grant:
        sends = [
            lambda it: aioraft.using(steps, key=str(next(keys))).extend(it),
            steps.extend,
            lambda it: steps.extend(it, holding=grant),
        ]
        for send in sends:
            await send_each(way, send, lambda number: [str(number)], [])
    assert sorted(await steps.items()) == sorted(map(str, [*range(CALLS)] * len(sends)))


@pytest.mark.asyncio
@pytest.mark.parametrize("way", [(kind, ["steps", "orders"], {}) for kind in (Node, FromEnv)], indirect=True)
async def test_a_call_that_waits_for_its_turn_in_a_transaction_keeps_its_arguments(way):
    steps, orders = way.objects["steps"], way.objects["orders"]

    async def function(t):
        added, order = ["given"], ORDERS[0].model_copy()
        calls = [t.on(orders).get("a"), t.on(steps).extend(added), t.on(orders).put("a", order)]
        tasks = [asyncio.ensure_future(call) for call in calls]
        await asyncio.sleep(0)
        added.clear()
        order.tags = ("changed",)
        await asyncio.gather(*tasks)

    await way.home.transact(function)
    assert (await steps.items(), await orders.get("a")) == (["given"], ORDERS[0])
