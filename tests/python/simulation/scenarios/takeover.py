# mypy: ignore-errors
"""Workers take their machine's node over from each other: a call with a key counts once, however often it is made."""

from unittest import mock

import pydantic

import aioraft
from aioraft.objects import List
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults

BUGS = {
    "keys-not-restored": (
        mock.patch("aioraft._replica._receipts.Receipts.save", lambda _: iter(())),
        "applied twice|differs|replay",
    ),
}


class Order(pydantic.BaseModel):
    name: str


def run(seed):
    outcomes, names, config = Outcomes(), [], config_of(seed)

    async def worker(process):
        orders = List[Order]()
        async with aioraft.Node.from_env(objects={"orders": orders}):
            async for number in process.rounds(0.7):
                names.append(f"{process.pid}.{number}")
                for name in names[-1], process.random.choice(names):
                    with despite_faults():
                        await aioraft.using(orders, key=name).append(Order(name=name))
                        outcomes.applied.add(name)

    async def each_counts_once(node):
        outcomes.check([it.name for it in await node.objects["orders"].items()])

    environment = {
        "AIORAFT_SERVE_CONFIG_SNAPSHOT_ENTRIES": str(config.snapshot_entries),
        "AIORAFT_SERVE_CONFIG_SNAPSHOT_TRAIL": str(config.snapshot_trail),
    }
    return World(seed, workers=2, main=worker, environment=environment).run(seconds=30, check=each_counts_once)
