"""The static types of transactions, keys and fences; checked by mypy and pyright, never run."""

from __future__ import annotations

from typing import assert_type

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Dict, Job, Objects, Queue

stock, mails, hits = Dict[int](), Queue[str](), Counter()


async def buy(t: aioraft.Transaction, item: str, count: int) -> float:
    assert_type(await t.on(stock).get(item), int | None)
    assert_type(await t.on(stock).items("eu/"), dict[str, int])
    assert_type(await t.on(mails).take(), Job[str] | None)
    await t.write(hits.add, count)
    await t.write(stock.put, item, count, ttl=5)
    await t.on(stock).put(item, "many")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    await t.write(hits.add, item)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    t.on(item)  # type: ignore[type-var]  # pyright: ignore[reportArgumentType]
    return 0.25


async def the_calls(node: aioraft.Node[int], client: aioraft.Client, group: aioraft.Group[Objects]) -> None:
    assert_type(await node.transact(buy, "bolt", 1), float)
    assert_type(await client.transact(buy, "bolt", 1, key="order", timeout=None), float)
    assert_type(await group.transact(buy, "bolt", 1), float)
    assert_type(await aioraft.using(hits, key="order").add(1), int)
    await node.transact(buy, 1, 1)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]


async def the_fences(node: aioraft.Node[int]) -> None:
    async with node.lock("stock") as grant:
        assert_type(await node.transact(buy, "bolt", 1, holding=grant), float)
        assert_type(await node.propose(b"5", holding=grant), int)
        assert_type(await stock.pop("bolt", holding=grant), int | None)
    async for tick in node.every(5, name="count"):
        assert_type(await aioraft.using(hits, holding=tick).add(1), int)
    await node.propose(b"5", holding=node.lock("stock"))  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]


def on_a_thread(node: aioraft.sync.Node[int]) -> None:
    prices = node.object(aioraft.sync.Dict[float], "prices")

    def price_of(t: aioraft.sync.Transaction, item: str) -> float | None:
        t.write(prices.delete, "old")
        return assert_type(t.on(prices).get(item), float | None)

    with node.lock("prices") as grant:
        assert_type(node.transact(price_of, "bolt", holding=grant), float | None)
        assert_type(prices.delete("bolt", holding=grant), bool)
        assert_type(aioraft.using(prices, key="order").delete("bolt"), bool)
