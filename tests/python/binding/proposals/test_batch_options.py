"""`propose_many` gives each item the guarantees of `propose` for `result=` and `holding=` (rules L5, L9)."""

import asyncio
import contextlib
import dataclasses

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.machine_ways import WAYS, two_callers
from tests.support.warehouses import Stock

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]


class Growing(Stock):
    """Each result is the same list, which the next command changes."""

    def apply(self, entry):
        super().apply(entry)
        return self.versions


@pytest.mark.parametrize("way", WAYS)
async def test_each_result_is_copied_before_the_next_command(way, tmp_path):
    async with two_callers(way, Growing, tmp_path) as (_, caller):
        assert await caller.propose_many([b"1"] * 3, result=tuple[int, ...]) == [(1,), (1, 1), (1, 1, 1)]
        with pytest.raises(aioraft.ConfigError, match="result="):
            await caller.propose_many([b"1"], result=[int])
        with pytest.raises(aioraft.UnreadableValueError, match="was applied"):
            await caller.propose_many([b"1"], result=str)
        assert await caller.query(b"") == 4


def outcomes(results):
    return {(type(error), error.outcome) for error in results}


@pytest.mark.parametrize("count", [3, 2500], ids=["one slice", "slices that wait for room"])
async def test_l9_no_item_follows_an_entry_of_the_next_leader(count):
    async with Cluster(3, Stock, config=dataclasses.replace(TEST_CONFIG, max_pending_proposals=10)) as cluster:
        leader = await cluster.leader()
        term = await anext(leader.leading())
        assert await leader.propose_many([b"1", b"1"], holding=term) == [1, 2]
        cluster.isolate(leader.id)
        late = asyncio.create_task(leader.propose_many([b"1"] * count, holding=term, return_exceptions=True))
        await (await cluster.leader()).propose(b"10")
        cluster.heal()
        assert len(await late) == count
        assert outcomes(await late) == {(aioraft.LockLostError, aioraft.Outcome.NOT_COMMITTED)}
        assert await leader.query(b"") == 12


async def test_l5_no_item_follows_a_command_of_the_next_holder():
    async with Cluster(3, Stock) as cluster:
        leader = await cluster.leader()
        holder = cluster.nodes[leader.id % 3]
        with contextlib.suppress(aioraft.LockLostError):
            async with holder.lock("till", ttl=2) as grant:
                cluster.isolate(holder.id)
                batch = holder.propose_many([b"1"] * 3, holding=grant, timeout=None, return_exceptions=True)
                late = asyncio.create_task(batch)
                await asyncio.Event().wait()
        async with leader.lock("till") as grant:
            await leader.propose(b"10", holding=grant)
        cluster.heal()
        assert outcomes(await late) == {(aioraft.LockLostError, aioraft.Outcome.NOT_COMMITTED)}
        assert await leader.query(b"") == 10
