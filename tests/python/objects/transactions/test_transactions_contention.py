"""Transactions that all change what they read cost few entries, also if their range moves with each commit."""

import asyncio
import contextlib
import itertools

import pytest

from aioraft.objects import Dict
from aioraft.objects._log._contention_queues import WaitQueues
from aioraft.objects._wire._key_ranges import Range
from aioraft.objects._wire._transactions import KEY, RANGE, Read
from tests.support.deployments import Deployment

pytestmark = pytest.mark.asyncio

TASKS, EACH = 32, 6
CALLS = TASKS * EACH


async def append(t, rows):
    [last] = await t.on(rows).keys("n/", limit=1, reverse=True)
    await t.on(rows).put(f"n/{int(last[2:]) + 1:04}", 0)
    return last


async def take_first(t, rows):
    [first] = await t.on(rows).keys("n/", limit=1)
    await t.on(rows).pop(first)
    return first


async def count(t, rows):
    await t.on(rows).put("hot", total := (await t.on(rows).get("hot") or 0) + 1)
    return total


@pytest.mark.slow
@pytest.mark.virtual(always=True)
@pytest.mark.parametrize(
    ("function", "processes", "most"),
    [(append, 1, 1.5), (take_first, 1, 1.5), (append, 4, 2), (take_first, 4, 2.5), (count, 4, 2)],
)
async def test_entries_for_each_call(function, processes, most):
    async def work(client):
        return [await client.transact(function, Dict[int].on(client, "it"), timeout=60) for _ in range(EACH)]

    async with Deployment(None, it=Dict[int]) as cluster, contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(cluster.connect()) for _ in range(processes)]
        await cluster[1].update({f"n/{number:04}": 0 for number in range(CALLS)})
        before = await cluster.nodes[0].read_barrier()
        results = await asyncio.gather(*(work(clients[task % processes]) for task in range(TASKS)))
        assert len({it for some in results for it in some}) == CALLS
        assert await cluster.nodes[0].read_barrier() - before < most * CALLS
        assert not any(it._log.object_log.wait_queues.by_read for it in clients)


@pytest.mark.slow
@pytest.mark.virtual
async def test_a_range_that_stays_the_same_makes_no_line():
    async def transfer(t, keys):
        await (rows := t.on(cluster[1])).count()
        await rows.get_many(keys)
        await asyncio.sleep(0.02)
        await rows.update(dict.fromkeys(keys, 1))
        scopes.update(scope for _, scope, _ in node._log.object_log.wait_queues.by_read)

    async with Deployment(None, it=Dict[int]) as cluster:
        [node], scopes = cluster.nodes, set()
        await cluster[1].update(dict.fromkeys("abcde", 0))
        await asyncio.gather(*(node.transact(transfer, [*it]) for it in itertools.permutations("abcde", 2)))
        assert scopes == {KEY}


async def test_only_ranges_that_overlap_share_a_line():
    def read(low, high, name="it"):
        return Read(name, RANGE, Range(low, high).as_key())

    queues = WaitQueues()
    places = [queues.join(read("a", "z"), (1, 0)), queues.join(read("c", "e"), (2, 0))]
    assert queues.find(read("d", "f")) is places[0].queue
    assert queues.find(read("e", "f")) is queues.find(read("d", "f", "other")) is None
    for place in places:
        queues.leave(place)
    assert queues.find(read("d", "f")) is None
