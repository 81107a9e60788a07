"""Restarts whose times are exact, because they are virtual."""

import asyncio
import time

import pytest

import aioraft
from aioraft.objects import Counter
from aioraft.testing import World


@pytest.mark.slow
def test_a_rolling_restart_delays_no_call_by_an_election_timeout():
    durations = []

    async def main(process):
        async with aioraft.Node(**process.settings, objects={"hits": (hits := Counter())}):
            await hits.add()
            async for _ in process.rounds(0.05):
                began = time.monotonic()
                await hits.add()
                durations.append(time.monotonic() - began)

    async def script():
        for machine in world.machines:
            await machine.call(lambda node: node.ready())
            await asyncio.sleep(1)
            leader = world.machines[machine.node.status().leader - 1]
            await leader.stop()
            await asyncio.sleep(1)
            leader.start()
        await world.settle()

    world = World(1, main=main)
    assert world.play(script).leaders >= 4
    assert max(durations) < aioraft.Config().election_timeout / 2


def test_a_founder_that_loses_its_disk_returns_as_a_new_voter_with_the_state():
    async def main(process):
        async with aioraft.Node(**process.settings, objects={"hits": Counter()}) as node:
            await node.wait_stopped()

    async def script():
        first = world.machines[0]
        await first.call(lambda node: node.objects["hits"].add(7))
        first.wipe()
        with world.isolate(first):
            first.start()
            await asyncio.sleep(10)
            assert first.node is None
        assert await first.call(lambda node: node.objects["hits"].value()) == 7
        while {number: it.votes for number, it in first.node.members().items()} != {2: True, 3: True, 4: True}:
            await asyncio.sleep(1)

    (world := World(1, main=main)).play(script, timeout=120)
