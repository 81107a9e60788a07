"""Proposals to a state machine, its queries, and `commits()`."""

import asyncio
import decimal

import pytest

import aioraft
from declared import Receipt
from every_way import every_way
from expectations import matches


@every_way("hits", needs="Node.propose")
async def test_a_proposal_returns_what_apply_returns_or_raises(way):
    home = way.home
    assert [await home.propose(kind(b"1")) for kind in (bytes, bytearray, memoryview)] == [1, 2, 3]
    with pytest.raises(aioraft.ApplyError) as raised:
        await home.propose(b"no number")
    assert (type(raised.value.__cause__), raised.value.outcome) == (ValueError, aioraft.Outcome.APPLIED)
    assert 0 < raised.value.index <= await home.read_barrier()

    assert await home.propose_many([b"10", b"20"]) == [13, 33]
    before, failed, after = await home.propose_many([b"1", b"no number", b"1"], return_exceptions=True)
    assert (before, type(failed), after) == (34, aioraft.ApplyError, 35)

    assert await home.query(b"total") == await home.query(b"total", stale=True) == 35
    with pytest.raises(KeyError):
        await home.query(b"no question")

    receipt = Receipt(decimal.Decimal(35))
    assert matches(await home.propose(b"receipt", result=Receipt), receipt, {})
    assert matches(await home.query(b"receipt", result=Receipt), receipt, {})


@every_way("hits")
async def test_a_call_with_a_key_is_applied_once_also_after_a_restart(way):
    async def add(t):
        return await t.on(way.objects["hits"]).add(10)

    async def call_objects():
        command = await aioraft.using(way.objects["hits"], key="command").add()
        return command, await way.home.transact(add, key="transaction", name="add")

    assert await way.home.propose(b"5", key="proposal") == 5
    assert await call_objects() == (1, 11)
    await way.restart()
    with pytest.raises(aioraft.AppliedWithoutResultError):
        await way.home.propose(b"5", key="proposal")
    assert await call_objects() == (1, 11)
    assert (await way.home.query(b"total"), await way["hits"].value()) == (5, 11)


@every_way("hits", needs="Node.commits")
async def test_commits_begin_now_or_after_a_position(way):
    home, other = way.home, await way.other()
    for _ in range(3):
        await home.propose(b"1")
        await other.propose(b"2")
        await way["hits"].add()  # no entry of the state machine
        await other.propose(b"3")
        commits = home.commits()
        entry, _ = await asyncio.gather(anext(commits), home.propose(b"4"))
        assert entry.data == b"4"
    assert entry.index <= commits.position <= await home.read_barrier()

    whole = home.commits(after=0)
    assert [(await anext(whole)).data for _ in range(12)] == [b"1", b"2", b"3", b"4"] * 3
    await other.propose(b"5")
    assert [entry.data for entry in await anext(home.commits(after=commits.position).batches())] == [b"5"]
    assert (await anext(commits)).data == b"5"
    await way.stop()
    assert [entry async for entry in commits] == []
