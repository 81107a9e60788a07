"""Five machines are scaled down to three while their workers are recycled. A drained machine gets no vote again, so the
others can write after its end, however sudden. One drain is cancelled, and that vote returns.
"""

import asyncio
import contextlib
import random
from unittest import mock

import aioraft
from aioraft._binding._wire._admin import AdminError
from aioraft.objects import List
from aioraft.testing import World

from . import Outcomes, config_of

BUGS = {
    "takeover-forgets-drain": (
        mock.patch("aioraft._binding._cluster._workers._persisted_drain_state.SharedLifetime._record", lambda *_: None),
        "votes again",
    ),
}


async def drain(machine, *, leave=False, cancel=False):
    """Do what `aioraft drain` does. Return why it has failed, or None."""
    while True:
        with contextlib.suppress(AdminError):
            answer = machine._scheduler.machines.drain(machine.address, None if cancel else leave)
            is_finished, has_failed, detail = await answer
            if is_finished or has_failed:
                return detail if has_failed else None
        await asyncio.sleep(0.25)


async def voters(machine):
    """Return the numbers of the machines that vote, as this one knows them."""
    members = await machine.call(lambda node: node.members())
    return {int(it.metadata["name"].removeprefix("machine-")) for it in members.values() if it.votes}


def run(seed):
    outcomes, rng = Outcomes(), random.Random(seed)
    policy = rng.choice(({"voters": 3}, {"forget_after": 3600}))

    async def worker(process):
        names = List[str]()
        async with aioraft.Node.from_env(objects={"names": names}, config=config_of(seed), **policy):
            async for number in process.rounds(2):
                with outcomes.of(name := f"{process.pid}.{number}"):
                    await names.append(name)

    async def recycle(machine):
        while True:
            await asyncio.sleep(rng.uniform(1, 6))
            process = rng.choice(machine.processes)
            if rng.random() < 0.3:
                process.block(rng.uniform(0, 3))
            elif rng.random() < 0.5:
                process.kill()
            else:
                await process.stop()
            machine.start()

    async def insist(machine, **how):
        while await drain(machine, **how):
            await asyncio.sleep(1)

    async def write_and_check(node):
        await node.objects["names"].append("last")
        outcomes.check(await node.objects["names"].items())

    async def script():
        founders, (witness, spare) = world.machines[:3], world.machines[3:]
        witness.start()
        spare.start()
        await asyncio.sleep(10)
        recycling = [asyncio.create_task(recycle(it)) for it in founders]
        spared, *drained = rng.sample(founders, 3)
        await insist(spared, leave=rng.random() < 0.5)
        await insist(spared, cancel=True)
        await asyncio.gather(*(insist(it, leave="voters" not in policy or rng.random() < 0.5) for it in drained))
        while await voters(witness) != {spared.number, 4, 5}:
            await asyncio.sleep(0.2)
        for _ in range(75):
            await asyncio.sleep(0.2)
            assert not await voters(witness) & {it.number for it in drained}, "a drained machine votes again"
        for task in recycling:
            task.cancel()
        for machine in drained:
            machine.cut_power()
        await world.settle()
        await witness.call(write_and_check)

    world = World(seed, workers=2, spares=2, main=worker)
    return world.play(script, timeout=300)
