"""The archives `ways-6` and `ways-7`: a `Dict` that has got a query, and a `Map` whose enum has got a member.

Format 6 keeps both outside of the catalog.
"""

import asyncio
import enum
from typing import Any

import aioraft
from aioraft.objects import Dict, Map

Few, More = enum.StrEnum("Region", "EU"), enum.StrEnum("Region", "EU US")


class Stock(Dict[int]):
    @aioraft.query
    def total(self) -> int:
        return sum(self._items.values())


def objects() -> dict[str, Any]:
    return {"stock": Stock(), "rates": Map[More, int]()}


async def describe(node: Any) -> dict[str, Any]:
    rates = await node.objects["rates"].items()
    return {"total": await node.objects["stock"].total(), "rates": {key.name: it for key, it in rates.items()}}


async def fill(home: Any, node_with: Any) -> dict[str, Any]:
    for build, region in ({"stock": Dict[int](), "rates": Map[Few, int]()}, Few.EU), (objects(), More.US):
        async with node_with(home / "data", **build) as node:
            await build["stock"].put(region.name, 2)
            await build["rates"].put(region, 3)
            if region is Few.EU:
                await build["stock"].expire(region.name, 1e9)
                await node.snapshot()
            else:
                await asyncio.sleep(3)  # until the check is stored
                expected = await describe(node)
    return expected
