"""A node in one of three builds whose types differ: `python changing_node.py BUILD ID MEMBERS DATA_DIR`.

It reads a line of JSON for each call, `[method, *arguments]`, and answers with a line. It closes at the end of its
input.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import os
import sys
from typing import Any

import aioraft
from aioraft.objects import Dict, Table
from aioraft.testing import TEST_CONFIG
from tests.support.records import till

BUILD = sys.argv[1]
AMOUNT = "cents" if BUILD in ("renamed", "migrated") else "euros"
FIELDS: list[Any] = [("name", str), (AMOUNT, int, 0), *([("note", str, "")] if BUILD == "compatible" else [])]
Item: Any = dataclasses.make_dataclass("Item", FIELDS)
UNIT = 100 if AMOUNT == "cents" else 1

if BUILD == "migrated":

    @aioraft.migration(Item, version=2)
    def to_cents(old: dict[str, Any]) -> Any:
        return Item(old["name"], old["euros"] * 100)


class Shop(aioraft.Replicated):
    items: Table[str, Item]
    sold: list[Item] = []  # noqa: RUF012  # each object gets its own copy

    @aioraft.command
    def sell(self, item: Item) -> None:
        stored = self.items.get(item.name, Item(item.name))
        self.items[item.name] = Item(item.name, getattr(stored, AMOUNT) + getattr(item, AMOUNT))
        self.sold.append(item)


Till = till(is_migrated=BUILD == "migrated")


class Calls:
    def __init__(self, node: aioraft.Node[Any], shop: Shop, last: Dict[Any]) -> None:
        self.node, self.shop, self.last = node, shop, last
        self.snapshot = node.snapshot

    async def sell(self, name: str, euros: int) -> None:
        item = Item(name, euros * UNIT)
        await asyncio.gather(self.shop.sell(item, timeout=None), self.last.put(name, item, timeout=None))

    async def pay(self, euros: int) -> None:
        with contextlib.suppress(aioraft.AppliedWithoutResultError):
            await Till.on(self.node, "till").add(euros, timeout=None)

    async def opening(self) -> Any:
        await self.node.read_barrier(timeout=None)
        return Till.on(self.node, "till").opening

    async def state(self) -> Any:
        await self.node.read_barrier(timeout=None)
        parts = self.shop.items.values(), self.shop.sold, (await self.last.items(timeout=None)).values()
        digests = self.shop.items._digest(), self.last._items._digest()
        return [[dataclasses.asdict(item) for item in part] for part in parts], digests


async def main() -> None:
    shop, last = Shop(), Dict[Item]()
    members = {int(number): address for number, address in json.loads(sys.argv[3]).items()}
    objects = {"shop": shop, "last": last, **({"till": Till()} if os.environ.get("WITH_TILL") else {})}
    config = dataclasses.replace(TEST_CONFIG, close_timeout=20)  # time for the last snapshot, also on a busy disk
    node = aioraft.Node(id=int(sys.argv[2]), members=members, data_dir=sys.argv[4], objects=objects, config=config)
    async with node:
        calls = Calls(node, shop, last)
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = json.loads(line)
            print(json.dumps(await getattr(calls, method)(*arguments)), flush=True)  # noqa: T201


asyncio.run(main())
