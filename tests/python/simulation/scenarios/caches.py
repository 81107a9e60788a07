"""A `Dict` becomes a cache, and its keys have dates: all copies drop the same ones, and no date is forgotten.
No reader sees only some of the keys that end together.
"""

import asyncio
import datetime
from unittest import mock

from aioraft._binding._runtime import runtime
from aioraft.objects import Dict
from aioraft.objects._replica._eviction import Eviction
from aioraft.testing import World

from . import config_of, despite_faults, in_small_steps, node_or_client

BUGS = {
    "dates-never-checked": (mock.patch.object(Eviction, "find_dates", lambda *_: None), "outlived"),
    "limit-never-set": (
        mock.patch(
            "aioraft.objects._evolution._registry._registered_object.RegisteredObject.set_limits", lambda *_: None
        ),
        "too many",
    ),
    "half-an-entry-shown": (
        mock.patch("aioraft.objects._apply_progress.Progress.wait_until_fully_applied", mock.AsyncMock()),
        "a part",
    ),
}

TOGETHER = 30


async def watch(quotas):
    mirror = {}
    async for update in quotas.watch():
        update.into(mirror)
        assert len(mirror) % TOGETHER == 0, "a watch shows a part of an entry"


def build(seed, maxsize):
    async def main(process):
        pages, resets, rng = Dict[int](maxsize=maxsize), Dict[float](), process.random
        objects = {"pages": pages, "resets": resets, "quotas": (quotas := Dict[int]())}
        async with asyncio.TaskGroup() as tasks, node_or_client(process, config_of(seed), objects):
            tasks.create_task(watch(quotas))
            async for number in process.rounds(0.5):
                key, end = str(rng.randrange(20)), runtime.wall_ns() / 1e9 + rng.uniform(-1, 8)
                date = datetime.datetime.fromtimestamp(end, datetime.UTC)
                with despite_faults():
                    await resets.put(key, date.timestamp(), ttl=date)
                    await pages.put(key, number, ttl=rng.choice([None, "keep", date, 5]))
                    if number % 8 == 0:
                        await quotas.update({f"{key}/{n}": 0 for n in range(TOGETHER)}, ttl=rng.choice([date, 2]))
                    if not process.machine.is_client:
                        ends = (await resets.items()).values()
                        assert all(it > (resets.entry.wall_time or 0) for it in ends), "a key has outlived its date"

    main.__name__ = f"maxsize {maxsize}"
    return main


async def is_bounded(node):
    await node.objects["pages"].update(dict.fromkeys("abcdefgh", 0))
    assert await node.objects["pages"].size() <= 6, "too many pages"


@in_small_steps
def run(seed):
    world = World(seed, clients=1, main=build(seed, 10))
    return world.run(seconds=40, deploy=[build(seed, 0), build(seed, 6)], check=is_bounded)
