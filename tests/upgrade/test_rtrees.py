"""Callers mark their writes only while no member runs a release that ignores the marker (rule E29)."""

import asyncio
import json
import random

import pytest

import aioraft
from aioraft.sqlite import connect
from aioraft.sqlite._database._format import MARKER_LEVEL
from tests.support.waiting import until
from tests.upgrade.releases import FORMER, FORMER_VERSION, THIS

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(FORMER_VERSION not in ("0.4.0", "0.5.0"), reason="needs a Database that ignores the marker"),
]

BUILD = "database of statements"
TREE = {"tree": "CREATE VIRTUAL TABLE place USING rtree(id, x0, x1, y0, y1)"}
FILL = "INSERT INTO place SELECT NULL, value / 999, value / 999 + 1, value % 999, value % 999 + 1 FROM json_each(?)"


async def test_the_trees_stay_equal_through_an_upgrade_and_a_rollback(run):
    rng = random.Random(1)

    async def change_and_compare(*, is_marked, restarting=None):
        await until(lambda: (client._log.running_driver().lowest_level >= MARKER_LEVEL) == is_marked, "the level")
        await db.execute(FILL, [json.dumps(rng.choices(range(999**2), k=600))])
        if restarting:
            await run.stop(restarting)
        for x in range(0, 600, 50):
            await db.execute("DELETE FROM place WHERE x0 BETWEEN ? AND ?", [x, x + 40])
        if restarting:
            await run.start([restarting], THIS, BUILD)
        order = "await aioraft.sqlite.connect(calls).fetch('SELECT id FROM place')"
        first, second, third = await asyncio.gather(*(run(node, order) for node in (1, 2, 3)))
        assert first == second == third

    await run.start([1, 2, 3], FORMER, BUILD)
    await run.start([1, 2], THIS, BUILD)
    async with aioraft.connect([run.members[1]]) as client:
        db = connect(client, migrations=TREE)
        await db.migrate()
        await change_and_compare(is_marked=False)
        await run.start([3], THIS, BUILD)
        await change_and_compare(is_marked=True, restarting=3)
        await run.start([2], FORMER, BUILD)
        await change_and_compare(is_marked=False)
