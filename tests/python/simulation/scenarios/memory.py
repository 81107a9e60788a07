"""All processes fill a state beyond its limit: it stays near that, refusals are true, and deleting makes room again."""

import asyncio
from unittest import mock

from aioraft.objects import Dict
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults, node_or_client

LIMIT_BYTES, VALUE = 200_000, bytes(5000)

BUGS = {
    "commands-in-flight-not-counted": (
        mock.patch("aioraft._binding._memory._budget.Budget._has_share", lambda *_: True),
        "beyond its limit",
    ),
}


def run(seed):
    outcomes = Outcomes()

    async def hoarder(process):
        blobs = Dict[bytes]()

        async def put(name):
            with outcomes.of(name):
                if process.random.random() < 0.1:
                    await home.transact(lambda t: t.on(blobs).put(name, VALUE))
                else:
                    await blobs.put(name, VALUE)

        async with node_or_client(process, config_of(seed, max_state_bytes=LIMIT_BYTES), {"blobs": blobs}) as home:
            async for number in process.rounds(2):
                count = process.random.choice((1, 10, 70))
                await asyncio.gather(*(put(f"{process.pid}.{number}.{it}") for it in range(count)))
                with despite_faults():
                    names = await blobs.keys()
                    assert len(names) * len(VALUE) <= 1.5 * LIMIT_BYTES, f"{len(names)} values: beyond its limit"
                    assert outcomes.refused.isdisjoint(names), "a refused write was applied"
                    if process.random.random() < 0.3:
                        await blobs.clear()

    async def deleting_makes_room(node):
        await node.objects["blobs"].clear()
        for number in range(LIMIT_BYTES // len(VALUE) // 2):
            await node.objects["blobs"].put(str(number), VALUE, timeout=30)

    return World(seed, clients=1, main=hoarder).run(seconds=30, check=deleting_makes_room)
