"""The archive `caches-6`: a cache, keys with dates, and reads of ranges, both in a snapshot and in the log after it."""

import datetime
import shutil
from typing import Any

from aioraft.objects import Dict

DATE = datetime.datetime(2200, 1, 1, tzinfo=datetime.UTC)


def objects() -> dict[str, Any]:
    return {"pages": Dict[int](maxsize=3), "resets": Dict[int]()}


async def fill(home: Any, node_with: Any) -> dict[str, Any]:
    async def add(t, key):
        await t.on(resets).items(limit=1, reverse=True)
        await t.on(resets).put(key, await t.on(resets).count(), ttl=DATE)

    async with node_with(home / "running", **objects()) as node:
        pages, resets = node.objects["pages"], node.objects["resets"]
        await pages.update(dict.fromkeys("abcd", 0))
        await node.transact(add, "in the snapshot")
        await node.snapshot()
        await pages.update(dict.fromkeys("be", 1))
        await node.transact(add, "in the log")
        await resets.put("in the snapshot", 7, ttl="keep")
        await resets.put("overdue", 0)
        await resets.expire("overdue", DATE.replace(year=2000))
        shutil.copytree(home / "running", home / "data")  # closing would take another snapshot
    return {"pages": ["d", "b", "e"], "resets": {"in the snapshot": 7, "in the log": 1}}
