"""An application under load, made by `Node.from_env`. Both releases run it unchanged.

    upgraded_worker.py FOLDER

It has the load and the ledger of upgraded_process.py, and also keeps pydantic models in the ready-made objects.
"""

import asyncio
import datetime
import pathlib
import sys

import pydantic

import aioraft
from aioraft.objects import Counter, Dict, List, Map, Queue, Set
from tests.upgrade.upgraded_process import Load, run_load


class Order(pydantic.BaseModel):
    name: str
    lines: dict[str, float]
    at: datetime.datetime


def order_of(name):
    return Order(name=name, lines={"bolt": 0.25}, at="2027-01-01T00:30:00+09:00")


SHOP = {
    "orders": Dict[Order],
    "numbered": Map[int, Order],
    "history": List[Order],
    "mails": Queue[Order],
    "names": Set[str],
    "sold": Counter,
}


class ShopLoad(Load):
    shops = 2

    def __init__(self, folder, calls):
        super().__init__(folder, calls)
        self.shop = {name: kind.on(calls, name) for name, kind in SHOP.items()}

    async def store(self, transaction, order):
        await transaction.on(self.shop["orders"]).put(order.name, order)
        await transaction.on(self.shop["names"]).add(order.name)

    async def sell(self):
        order = order_of(next(self.names))
        await self.calls.transact(self.store, order)
        assert await self.shop["orders"].compare_and_set(order.name, order, order)
        number = await self.shop["sold"].add()
        await self.shop["numbered"].put(number, order)
        await self.shop["history"].append(order)
        await self.shop["mails"].put(order)
        self.note("sold", order.name, number)

    async def mail(self):
        """Any process may have written the order, with either release."""
        job = await self.shop["mails"].get(lease=2)
        assert job.item == order_of(job.item.name) == await self.shop["orders"].get(job.item.name)
        await self.shop["mails"].done(job.lease)
        self.note("mailed", job.item.name)

    def steps(self):
        return [*super().steps(), self.sell, self.mail]


async def main(folder):
    objects = {"keys": Dict[int](), "jobs": Queue[str](), **{name: kind() for name, kind in SHOP.items()}}
    node = aioraft.Node.from_env(objects=objects, config=aioraft.Config(snapshot_entries=500, snapshot_trail=50))
    load = ShopLoad(pathlib.Path(folder), node)
    await run_load(node, lambda: load)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
