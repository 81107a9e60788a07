"""`submit` with the ID of a cancelled job."""

import pytest

import aioraft
from aioraft.objects import Queue
from aioraft.objects._queues import _state
from tests.support.deployments import Deployment
from tests.support.records import record
from tests.support.shops import PLACES, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def cancelled(queue, item, *, is_running=False):
    await queue.submit(item, id="ada")
    if is_running:
        await queue.take()
    assert await queue.cancel("ada")
    return queue


@pytest.mark.parametrize("place", PLACES)
async def test_another_item_is_refused_until_the_job_is_deleted(place):
    async with shops(place) as it:
        mails = await cancelled(it.own.mails, "tomorrow")
        with pytest.raises(aioraft.KeyReusedError, match="delete"):
            await mails.submit("now", id="ada")
        await mails.delete("ada")
        await mails.submit("now", id="ada")
        assert (await mails.take()).item == "now"


async def test_another_item_is_refused_while_the_handler_still_runs():
    async with shops() as it:
        mails = await cancelled(it.own.mails, "tomorrow", is_running=True)
        with pytest.raises(aioraft.KeyReusedError):
            await mails.submit("now", id="ada")


async def test_an_equal_item_is_a_retry():
    async with Deployment(None, it=Queue[dict[str, int]]) as cluster:
        queue = await cancelled(cluster[1], {"a": 1, "b": 2})
        assert await queue.submit({"b": 2, "a": 1}, id="ada") == "ada"
        assert await queue.size() == 0


async def test_a_transaction_with_another_item_writes_nothing():
    async def move(t, shop):
        await t.on(shop.stock).put("a", 1)
        await t.on(shop.mails).cancel("ada")
        await t.on(shop.mails).submit("now", id="ada")

    async with shops() as it:
        await it.own.mails.submit("tomorrow", id="ada")
        with pytest.raises(aioraft.KeyReusedError) as raised:
            await it.own.calls.transact(move, it.own)
        assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED
        assert [await it.own.stock.size(), await it.own.mails.size()] == [0, 1]


async def test_a_later_build_with_a_new_field_is_compared_by_the_old_ones(tmp_path):
    old, new = record(text=str), record(text=str, source=(str, ""))
    async with Deployment(tmp_path, it=Queue[old]) as cluster:
        await cancelled(cluster[1], old("tomorrow"))
        queue = await cluster.deploy(it=Queue[new])
        assert await queue.submit(new("tomorrow", "web"), id="ada") == "ada"
        with pytest.raises(aioraft.KeyReusedError):
            await queue.submit(new("now"), id="ada")


async def test_the_digest_is_not_taken_for_a_result():
    async with shops() as it:
        mails = await cancelled(it.own.mails, "tomorrow")
        with pytest.raises(aioraft.JobError, match="cancelled"):
            await mails.result("ada")


async def test_a_job_that_was_cancelled_before_the_gate_ignores_any_item(monkeypatch):
    async with Deployment(None, it=Queue[str]) as cluster:
        with monkeypatch.context() as closed:
            closed.setattr(_state, "RELEASE_LEVEL", 255)
            queue = await cancelled(cluster[1], "tomorrow")
        assert await queue.submit("now", id="ada") == "ada"
