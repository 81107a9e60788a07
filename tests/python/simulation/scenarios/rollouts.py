"""A deployment goes on when a machine is ready. A migration that fails on a stored value gets no further than its first
machine, and a sound one reaches all. A client that has a new command too early gets an error that says so.
"""

import asyncio
import contextlib
import random
from typing import Annotated
from unittest import mock

import aioraft
from aioraft.objects import Dict
from aioraft.testing import World
from tests.support.records import migrated

from . import Outcomes, config_of, node_or_client

BUGS = {
    "ready-before-the-trial": (
        mock.patch("aioraft.objects._evolution._rollout._compatibility.CompatibilityCheck.may_refuse", False),
        "is ready",
    ),
}

CENTS = migrated(Annotated[int, "price in cents"], lambda euros: 100 * euros)
FAULTY = migrated(Annotated[int, "pieces per euro"], lambda euros: 1 // euros)


class Till(aioraft.Replicated):
    is_open: bool = False


class NextTill(Till):
    @aioraft.command
    def open(self) -> None:
        self.is_open = True


def run(seed):
    outcomes, rng, is_ready = Outcomes(), random.Random(seed), {}

    def build(price, till):
        async def main(process):
            prices = Dict[price]()
            async with node_or_client(process, config_of(seed), {"prices": prices, "till": till()}) as node:
                await node.ready()
                is_ready[process.machine] = True
                async for number in process.rounds(1):
                    with outcomes.of(name := f"item {process.pid}.{number}"):
                        await prices.put(name, 100 if price is CENTS else 1)

        return main

    async def deploy(machine, main):
        await machine.stop()
        is_ready[machine] = False
        machine.start(main)
        await asyncio.sleep(rng.uniform(4, 6))
        return is_ready[machine]

    async def opens_the_till():
        async with aioraft.connect([it.address for it in world.machines], objects={"till": NextTill()}) as client:
            with contextlib.suppress(aioraft.ConfigError):
                await client.objects["till"].open()
                return True
        return False

    async def all_are_in_cents(node):
        outcomes.check(prices := await node.objects["prices"].items("item"))
        assert set(prices.values()) == {100}

    async def script():
        await asyncio.sleep(3)
        assert not await opens_the_till()
        first, other = rng.sample(world.machines, 2)
        await first.stop()  # it meets the bad value only as it catches up
        await other.call(lambda node: node.objects["prices"].put("sample", 0))
        assert not await deploy(first, build(FAULTY, Till)), "a build that cannot read the prices is ready"
        assert await deploy(first, other.main), "the rollback is stuck"
        for machine in rng.sample(world.machines, 3):
            assert await deploy(machine, build(CENTS, NextTill)), f"the deployment is stuck at {machine}"
        assert await opens_the_till()
        await world.settle()
        await first.call(all_are_in_cents)

    world = World(seed, main=build(int, Till), restarts_after=[aioraft.FatalError, aioraft.ConfigError])
    return world.play(script)
