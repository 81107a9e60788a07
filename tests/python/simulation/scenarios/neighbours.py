"""Workers are busy, blocked and recycled, with and without the node. The others keep their locks and their speed."""

import asyncio
import random
from unittest import mock

import pydantic

import aioraft
from aioraft.objects import List
from aioraft.testing import World

from . import Outcomes, despite_faults

BUGS = {
    "node-shares-a-loop": (
        mock.patch("aioraft._binding._cluster._workers._declared_state.Build.runs_own_code", True),
        "has waited for a neighbour|has lost its lock",
    ),
}


class Order(pydantic.BaseModel):
    name: str


def run(seed):
    outcomes, chance = Outcomes(), random.Random(seed)
    waits_s, losers = {}, set()

    async def hold(node, process):
        while True:
            with despite_faults():
                async with node.lock(str(process.pid)):
                    await asyncio.Future()
            losers.add(process)

    async def worker(process):
        clock, orders = asyncio.get_running_loop().time, List[Order]()
        async with aioraft.Node.from_env(objects={"orders": orders}) as node, asyncio.TaskGroup() as tasks:
            tasks.create_task(hold(node, process))
            async for number in process.rounds(1):
                began = clock()
                with outcomes.of(name := f"{process.pid}.{number}"):
                    await orders.append(Order(name=name))
                waits_s[process] = max(waits_s.get(process, 0), clock() - began)

    async def be_busy(process):
        for _ in range(10):
            process.block(0.6)
            await asyncio.sleep(0.601)

    async def block(process):
        process.block(12)
        await asyncio.sleep(13)
        assert process in losers, "a holder whose loop hangs has kept its lock"

    async def recycle(process):
        process.kill() if chance.random() < 0.5 else await process.stop()
        process.machine.start()
        await asyncio.sleep(6)
        waits_s.clear()  # a takeover may need an election

    async def each_counts_once(node):
        outcomes.check([it.name for it in await node.objects["orders"].items()])

    async def script():
        await asyncio.sleep(10)
        for misbehave in chance.sample([be_busy, block, recycle] * 2, 6):
            waits_s.clear(), losers.clear()
            await misbehave(neighbour := chance.choice(chance.choice(world.machines).processes))
            await asyncio.sleep(1)
            assert losers <= {neighbour}, f"one of {losers} has lost its lock beside {neighbour}"
            for process, wait_s in waits_s.items():
                assert process is neighbour or wait_s < 0.5, f"{process} has waited for a neighbour, {wait_s:.1f} s"
        await world.settle()
        for machine in world.machines:
            await machine.call(each_counts_once)

    return (world := World(seed, workers=2, main=worker)).play(script)
