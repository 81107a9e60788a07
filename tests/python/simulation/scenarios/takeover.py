"""Workers take their machine's node over from each other: a call with a key counts once, however often it is made.

Some are scripts, and each has one of two releases. The node settles in a server with the release that was loaded last.
"""

import asyncio
from unittest import mock

import pydantic

import aioraft
from aioraft.objects import List
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults

BUGS = {
    "keys-not-restored": (
        mock.patch(
            "aioraft.objects._replica._transactions._idempotency_records.IdempotencyRecords.save", lambda _: iter(())
        ),
        "applied twice|differs|replay",
    ),
    "node-stays-where-it-is": (
        mock.patch("aioraft._binding._cluster._workers._node_supervisor.select_hosts", list),
        "wrong process",
    ),
}


class Order(pydantic.BaseModel):
    name: str


class Release(aioraft.Replicated):
    def __init__(self, number):
        """The argument makes the code of two workers differ."""


def run(seed):
    outcomes, names, config = Outcomes(), [], config_of(seed)
    roles = {}

    async def worker(process):
        orders = List[Order]()
        serves, release = roles[process] = process.random.random() < 0.7, process.random.randrange(2)
        node = aioraft.Node.from_env(objects={"orders": orders, "release": Release(release)})
        if serves:
            node._serve()  # as `lifespan` does, whose signals are not simulated
        async with node:
            async for number in process.rounds(0.7):
                names.append(f"{process.pid}.{number}")
                for name in names[-1], process.random.choice(names):
                    with despite_faults():
                        await aioraft.using(orders, key=name).append(Order(name=name))
                        outcomes.applied.add(name)

    async def each_counts_once(node):
        outcomes.check([it.name for it in await node.objects["orders"].items()])

    async def check():
        await asyncio.sleep(10)
        for machine in world.machines:
            await machine.call(each_counts_once)
            (host,) = [it for it in machine.processes if it.node is not None]
            living = [role for process, role in roles.items() if process in machine.processes]
            assert roles[host] == ([it for it in living if it[0]] or living)[-1], "the node is in the wrong process"

    environment = {
        "AIORAFT_SERVE_CONFIG_SNAPSHOT_ENTRIES": str(config.snapshot_entries),
        "AIORAFT_SERVE_CONFIG_SNAPSHOT_TRAIL": str(config.snapshot_trail),
    }
    world = World(seed, workers=2, main=worker, environment=environment)
    return world.run(seconds=30, check=check)
