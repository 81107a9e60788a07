"""Scripts run on copies of data directories, while the live machines fail. No script reaches the live data."""

import asyncio
import random
import shutil
from unittest import mock

import aioraft
from aioraft.objects import List
from aioraft.testing import World

from . import Outcomes, despite_faults

BUGS = {
    "copy-counts-as-admitted": (
        mock.patch("aioraft._binding._cluster._workers._admission_record.AdmissionRecord.is_valid", lambda _: True),
        "has reached the live cluster",
    ),
}


def run(seed):
    outcomes, chance = Outcomes(), random.Random(seed)

    async def worker(process):
        orders, longest = List[str](), 0
        async with aioraft.Node.from_env(objects={"orders": orders}):
            async for number in process.rounds(1):
                with outcomes.of(name := f"{process.pid}.{number}"):
                    await orders.append(name, timeout=3)
                with despite_faults():
                    size = await orders.size(stale=True, timeout=1)
                    assert size >= longest, "a stale read has gone back"
                    longest = size

    async def destructive_script():
        async with aioraft.Node.from_env(objects={"orders": (orders := List[str]())}):
            while True:
                with despite_faults():
                    await orders.clear()
                    raise AssertionError("a script on a copy has reached the live cluster")

    async def load_for_ever(node):
        """Until a node has loaded, no peer can refuse it."""
        await asyncio.Event().wait()

    async def copy(machine, spare):
        if chance.random() < 0.5:
            await machine.stop()
        shutil.copytree(machine.data_dir, spare.data_dir, dirs_exist_ok=True)
        machine.start()
        await asyncio.sleep(6)
        with mock.patch.object(aioraft.Node, "start", load_for_ever):
            spare.start(destructive_script)
            await asyncio.sleep(chance.uniform(8, 15))
            spare.wipe()

    async def take_over_in_an_outage(machine, _):
        with world.isolate(machine):
            await asyncio.sleep(chance.uniform(0, 5))
            host = next(it for it in machine.processes if it.node is not None)
            host.kill() if chance.random() < 0.5 else await host.stop()
            machine.start()
            await asyncio.sleep(chance.uniform(1, 8))

    async def each_counts_once(node):
        outcomes.check(await node.objects["orders"].items())

    async def script():
        *members, spare = world.machines
        for fault in chance.sample([copy, take_over_in_an_outage] * 2, 4):
            await asyncio.sleep(6)
            await fault(chance.choice(members), spare)
        await world.settle()
        for machine in members:
            await machine.call(each_counts_once)

    return (world := World(seed, workers=2, spares=1, main=worker)).play(script)
