"""Locks, semaphores and presence, between a way and a second caller."""

import asyncio

import pytest

import aioraft
from tests.python.contract.every_way import every_way

TTL_S = 300


async def token_of(lock):
    async with lock as grant:
        return grant.token


@every_way("hits")
async def test_a_lock_has_one_holder_and_fences_its_writes(way):
    home, other, hits = way.home, await way.other(), way["hits"]
    async with home.lock("printer", TTL_S, note="invoices") as grant:
        assert [(it.name, it.token, it.note) for it in await home.locks()] == [("printer", grant.token, "invoices")]
        with pytest.raises(aioraft.LockTimeoutError):
            await token_of(other.lock("printer", timeout=0))
        successor = asyncio.create_task(token_of(other.lock("printer", TTL_S)))
        assert await hits.add(holding=grant) == await home.propose(b"1", holding=grant) == 1
        assert not grant.lost
        assert not successor.done()
    assert await successor > grant.token

    with pytest.raises(aioraft.LockLostError):
        await hits.add(holding=grant)
    with pytest.raises(aioraft.LockLostError):
        await home.propose(b"1", holding=grant)
    assert await hits.value() == await home.query(b"total") == 1


@every_way("hits", needs="Node.propose_many")
async def test_a_lock_fences_each_item_of_a_batch(way):
    async with way.home.lock("printer", TTL_S) as grant:
        assert await way.home.propose_many([b"1", b"2"], holding=grant) == [1, 3]
    with pytest.raises(aioraft.LockLostError):
        await way.home.propose_many([b"1", b"2"], holding=grant)
    assert await way.home.query(b"total") == 3


@every_way("hits", needs="Node.semaphore")
async def test_a_semaphore_and_a_presence_have_several_holders(way):
    home, other = way.home, await way.other()
    async with home.semaphore("gpus", 2, TTL_S) as first:
        async with other.semaphore("gpus", 2, TTL_S):
            with pytest.raises(aioraft.LockTimeoutError):
                await asyncio.create_task(token_of(home.semaphore("gpus", 2, timeout=0)))
        assert await token_of(other.semaphore("gpus", 2, TTL_S)) > first.token

    async with other.present("web", "there", ttl=TTL_S):
        async with home.present("web", "here", ttl=TTL_S):
            assert sorted(it.value for it in await home.presence("web").all()) == ["here", "there"]
            changes = home.presence("web").watch()
            assert len(await anext(changes)) == 2
        assert [it.value for it in await anext(changes)] == ["there"]
