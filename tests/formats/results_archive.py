"""The archive `results-7`: results of jobs and of keys with their shapes, in a snapshot and in the log after it."""

import asyncio
import dataclasses
import shutil
from typing import Any

from aioraft.objects import Queue

PLACES = "snapshot", "log"


@dataclasses.dataclass
class Item:
    name: str
    count: int


async def results(node: Any, place: str, kind: Any) -> list[Any]:
    jobs = node.objects["jobs"]

    async def order(t) -> kind:
        await t.write(jobs.submit, place, id=place, keep=1e6)
        return Item(place, 7)

    first = await node.transact(order, key=place)
    one, several = await jobs.result(place, tuple[kind, list[kind]])
    return [first, one, *several]


async def fill(home: Any, node_with: Any) -> dict[str, Any]:
    async with asyncio.TaskGroup() as tasks, node_with(home / "running", jobs=Queue[str]()) as node:
        tasks.create_task(node.objects["jobs"].consume(lambda place: (Item(place, 7), [Item(place, 7)])))
        await results(node, "snapshot", Item)
        await node.snapshot()
        await results(node, "log", Item)
        shutil.copytree(home / "running", home / "data")  # closing would take another snapshot
        return {}
