"""The archive `jobs-6`: jobs with results, errors and ordering keys, both in a snapshot and in the log after it."""

import asyncio
import shutil
from typing import Any

from aioraft.objects import Queue

PLACES = "snapshot", "log"


def objects() -> dict[str, Any]:
    return {"jobs": Queue[int](attempts=1)}


async def describe(jobs: Any) -> dict[str, Any]:
    ids = [f"{place} {item}" for place in PLACES for item in range(5)]
    results = [await jobs.result(f"{place} 1") for place in PLACES]
    return {"jobs": [[*map(str, await jobs.status(it))] for it in ids], "results": results}


async def fill(home: Any, node_with: Any) -> dict[str, Any]:
    async with asyncio.TaskGroup() as tasks, node_with(home / "running", **objects()) as node:
        tasks.create_task((jobs := node.objects["jobs"]).consume(lambda item: 7 // item))
        for place in PLACES:
            for item in range(5):
                await jobs.submit(item, id=f"{place} {item}", ordering_key=place, keep=1e6, delay=1e6 * (item == 2))
            await jobs.result(f"{place} 1")
            await jobs.cancel(f"{place} 3")
            if place == "snapshot":
                await node.snapshot()
        shutil.copytree(home / "running", home / "data")  # closing would take another snapshot
        return await describe(jobs)
