"""Each loop calls its handler, outlives an exception of it, and returns when its node or client closes."""

import asyncio

import pytest

import aioraft
from aioraft.objects import wait_until
from tests.python.contract.declared import ORDERS, Order
from tests.python.contract.every_way import every_way

A, B, *_ = ORDERS
TTL_S = 300


@pytest.mark.slow
@every_way("jobs", "history")
async def test_a_transactional_consumer_keeps_only_the_writes_of_attempts_that_succeed(way):
    jobs, history, attempts = way["jobs"], way.objects["history"], []

    async def handle(t, order):
        await t.on(history).append(order)
        attempts.append(order)
        if len(attempts) == 1:
            raise ValueError("the first attempt fails")

    async with way.running(jobs.consume(way.function(aioraft.transactional)(handle), retry_after=0.01)):
        await jobs.put(A)
        assert await way.function(wait_until)(history.items, timeout=None) == [A]
        assert (attempts, await jobs.size()) == ([A, A], 0)


@every_way("jobs", needs="Queue.submit")
async def test_a_consumer_gives_each_job_its_result_or_sets_it_aside(way):
    jobs, both_run = way["jobs"], asyncio.Barrier(2)

    async def handle(order):
        if order == B:
            raise ValueError("out of stock")
        await both_run.wait()
        return order

    async with way.running(jobs.consume(handle, concurrency=2, lease=TTL_S, retry_after=0.01, time_limit=TTL_S)):
        first, second = await jobs.submit(A), await jobs.submit(A)
        assert await jobs.result(first, kind=Order, timeout=None) == A
        assert (await jobs.result(second, timeout=None))["price"] == "1.50"
        with pytest.raises(aioraft.JobError):
            await jobs.result(await jobs.submit(B), timeout=None)
        [failed] = await jobs.failed_jobs()
        assert (failed.item, failed.attempts) == (B, 2)
        assert "out of stock" in failed.error


LOOPS = {
    "every": lambda home, handler: home.every(0.02, name="report", ttl=TTL_S).run(handler),
    "cron": lambda home, handler: home.cron("* * * * * *", name="nightly", ttl=TTL_S).run(handler),
    "election": lambda home, handler: home.election("scheduler", TTL_S).run(handler),
    "share": lambda home, handler: home.share("feeds", shards=1, run=handler, value="here", ttl=TTL_S),
}


@pytest.mark.mostly_slow
@pytest.mark.parametrize("loop", ["every", "election", "share", pytest.param("cron", marks=pytest.mark.nightly)])
@every_way("hits")
async def test_a_handler_writes_under_its_grant_and_is_called_again_after_an_exception(way, loop):
    totals = asyncio.Queue()

    async def handle(grant):
        totals.put_nowait(total := await way["hits"].add(holding=grant))
        if total == 1:
            raise ValueError("the first call fails")

    async with way.running(LOOPS[loop](way.home, handle)):
        assert [await totals.get(), await totals.get()] == [1, 2]
