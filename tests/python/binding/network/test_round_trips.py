"""How many round trips a read takes between distant nodes, in virtual time."""

import asyncio
import statistics

import pytest

import aioraft
from aioraft.testing import Cluster

pytestmark = [pytest.mark.virtual(always=True), pytest.mark.slow]

ROUND_TRIP_S = 0.1


@pytest.mark.parametrize("on_leader", [True, False])
@pytest.mark.asyncio
async def test_c6_a_read_under_load_takes_one_round_trip(on_leader):
    async with Cluster(3, config=aioraft.Config()) as cluster:
        leader = await cluster.leader()
        node = next(it for it in cluster.nodes if (it is leader) == on_leader)
        await node.read_barrier()
        cluster.delay(ROUND_TRIP_S / 2)
        clock = asyncio.get_running_loop().time

        async def round_trips(delay_s):
            await asyncio.sleep(delay_s)
            began = clock()
            await node.read_barrier()
            return (clock() - began) / ROUND_TRIP_S

        taken = await asyncio.gather(*(round_trips(number / 1000) for number in range(300)))
        assert 1 <= statistics.mean(taken) <= max(taken) < 1.1
