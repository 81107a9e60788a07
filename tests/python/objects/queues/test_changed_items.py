"""A transactional function may change its item: after a conflict, its retry gets an unchanged one."""

import asyncio
import dataclasses
import threading

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Queue
from aioraft.testing import Cluster
from tests.support.beside import beside
from tests.support.single_nodes import ALONE

CONFLICTS = 2


@dataclasses.dataclass
class Order:
    prices: list[int]


@dataclasses.dataclass
class LockedOrder:
    prices: list[int]

    def __post_init__(self):
        self.lock = threading.Lock()


async def bill(order, *, shipping=None, conflicts=CONFLICTS):
    """Run one job whose first transactions have a conflict. Return what each has seen, the result, and the attempts."""
    kind = Queue[type(order)]
    async with Cluster(1, objects={"jobs": kind(), "total": Counter()}) as cluster:
        jobs, total = cluster.nodes[0].objects["jobs"], cluster.nodes[0].objects["total"]
        requests, seen = asyncio.Queue(), []

        async def interfere():
            while True:
                done = await requests.get()
                await total.add()
                done.set()

        @aioraft.transactional
        async def charge(t, order, seen):
            seen.append(order.prices.copy())
            order.prices.append(-3)
            await t.on(total).value()
            if len(seen) <= conflicts:
                requests.put_nowait(done := asyncio.Event())
                await done.wait()
            await t.write(total.add, sum(order.prices))
            return sum(order.prices)

        async def handle(order):
            if shipping is not None:
                order.prices.append(shipping)
            return await charge(order, seen)

        async with beside(interfere()), beside(jobs.consume(handle)):
            id = await jobs.submit(order)
            return seen, await jobs.result(id, timeout=60), (await jobs.status(id)).attempts


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_each_attempt_gets_the_stored_item_and_the_same_other_arguments():
    assert await bill(Order([10, 20])) == ([[10, 20]] * (1 + CONFLICTS), 27, 1)


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_a_retry_keeps_what_a_plain_handler_has_changed_before_the_transaction():
    assert await bill(Order([10]), shipping=5) == ([[10, 5]] * (1 + CONFLICTS), 12, 1)


@pytest.mark.virtual
@pytest.mark.asyncio
@pytest.mark.parametrize("conflicts", [0, 1])
async def test_an_item_that_cannot_be_copied_is_delivered_again_only_after_a_conflict(conflicts):
    assert await bill(LockedOrder([10]), conflicts=conflicts) == ([[10]] * (1 + conflicts), 7, 1 + conflicts)


def test_each_attempt_of_a_blocking_handler_gets_the_stored_item():
    @aioraft.sync.transactional
    def charge(t, order):
        seen.append(order.prices.copy())
        order.prices.append(-3)
        t.on(total).value()
        if len(seen) <= CONFLICTS:
            (interfering := threading.Thread(target=total.add)).start()
            interfering.join()
        t.write(total.add, sum(order.prices))

    seen = []
    with aioraft.sync.Node(**ALONE, objects={"jobs": Queue[Order](), "total": Counter()}) as node:
        jobs, total = node.object(Queue[Order], "jobs"), node.object(Counter, "total")
        (worker := threading.Thread(target=jobs.consume, args=[charge])).start()
        jobs.result(jobs.submit(Order([10, 20])), timeout=60)
        assert (seen, total.value()) == ([[10, 20]] * (1 + CONFLICTS), CONFLICTS + 27)
    worker.join()
