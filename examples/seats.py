"""Seats that are held for a while, and then bought or free again: `python examples/seats.py`."""

import asyncio

import aioraft
from aioraft.objects import Dict, Queue

seats, mails = Dict[str](), Queue[str]()


async def hold(t: aioraft.Transaction, wanted: list[str], customer: str, seconds: float) -> bool:
    for seat in wanted:
        if await t.on(seats).get(seat) is not None:
            return False
    await t.on(seats).update(dict.fromkeys(wanted, f"held by {customer}"), ttl=seconds)
    return True


async def buy(t: aioraft.Transaction, wanted: list[str], customer: str) -> None:
    for seat in wanted:
        if not await t.on(seats).compare_and_set(seat, f"held by {customer}", f"sold to {customer}"):
            raise LookupError(f"the hold on {seat} has expired")  # and no seat is sold
    await t.on(mails).put(f"tickets for {customer}")


async def main() -> None:
    objects = {"seats": seats, "mails": mails}
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=objects) as node:
        print(await node.transact(hold, ["A1", "A2"], "ada", 600))
        print(await node.transact(hold, ["A2", "A3"], "bob", 600))
        await node.transact(buy, ["A1", "A2"], "ada", key="order-1")
        print(await seats.items(), (await mails.get()).item)


if __name__ == "__main__":
    asyncio.run(main())
