"""A `Database` is deployed on a release of SQLite that computes other values, rolled back, and deployed again.

The replicas that come to differ repair themselves under faults, and no acknowledged write is lost.
"""

import asyncio
import itertools
from unittest import mock

import aioraft
from aioraft._binding._replica._checks._release_repair import ReleaseRepair
from aioraft.sqlite import connect
from aioraft.testing import World
from tests.support.databases import on_release

from . import Outcomes, config_of

BUGS = {
    "no-repair": (mock.patch.object(ReleaseRepair, "review", return_value=None), "the replicas still differ"),
}

SCHEMA = {"1": "CREATE TABLE bill (number INTEGER, amount INTEGER)"}
CONVERGES_S = 200


def run(seed):
    outcomes = Outcomes()
    numbers = itertools.count()

    def build(minor):
        kind = on_release(minor)

        async def main(process):
            async with aioraft.Node(**process.settings, state_machine=kind, config=config_of(seed)) as node:
                db = connect(node, migrations=SCHEMA)
                async for _ in process.rounds(0.5):
                    with outcomes.of(number := next(numbers)):
                        await db.execute("INSERT INTO bill VALUES (?, abs(0))", [number], timeout=3)

        main.__name__ = f"on_release_{minor}"
        return main

    async def read_bills(node):
        return await connect(node, migrations=SCHEMA).fetch("SELECT * FROM bill", timeout=30)

    async def replicas_converge():
        await asyncio.sleep(CONVERGES_S)
        running = [machine for machine in world.machines if machine.node is not None]
        shown = [machine.node.status().difference for machine in running]
        assert not any(shown), f"the replicas still differ: {shown}"
        first, *others = [await machine.call(read_bills) for machine in running]
        assert all(rows == first for rows in others), "the replicas still differ, and do not show it"
        outcomes.check([row["number"] for row in first])

    old, new = build(40), build(50)
    world = World(seed, main=old)
    return world.run(seconds=60, deploy=[new, old, new], check=replicas_converge)
