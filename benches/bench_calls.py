"""The calls of aioraft that are measured, on a node or a client.

Run as a program, this is a client: `python bench_calls.py ADDRESS KEYS`. It reads and writes the same messages as
bench_node.py.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from typing import Any

import aioraft
from aioraft.objects import Counter, Dict, Queue
from load import Call, acquire_and_release, run_loads, send, transaction_calls

MANY = 256  # values in each call of `propose_many`, and concurrent handlers of jobs


class Jobs:
    """A producer and a consumer in one process."""

    def __init__(self, queue: Queue[bytes]) -> None:
        self._queue, self._loop = queue, asyncio.get_running_loop()
        self._waiting = deque[asyncio.Future[None]]()
        self._consumer: asyncio.Task[None] | None = None

    async def run_one(self, value: bytes) -> None:
        """Put an item, and wait until the handler has got one."""
        self._consumer = self._consumer or asyncio.create_task(self._queue.consume(self._handle, concurrency=MANY))
        self._waiting.append(handled := self._loop.create_future())
        await self._queue.put(value)
        await handled

    async def _handle(self, _: bytes) -> None:
        self._waiting.popleft().set_result(None)


def new_objects() -> dict[str, aioraft.Replicated]:
    from orders import Order  # pydantic would count in the memory of nodes without objects

    return {
        "dict": Dict[bytes](),
        "orders": Dict[Order](),
        "counter": Counter(),
        "queue": Queue[bytes](),
        "accounts": Dict[int](),
    }


async def make_calls(cluster: aioraft.Calls[Any], keys: int) -> dict[str, list[Call]]:
    """Return the calls by their names in `Load.what`. Calls of objects need `keys`, the size of the `Dict`."""
    calls: dict[str, list[Call]] = {
        "propose": [cluster.propose],
        "propose_many": [lambda value: cluster.propose_many([value] * MANY)],
        "read": [lambda _: cluster.read_barrier()],
        "lock": [lambda _: acquire_and_release(cluster.lock("bench"))],
    }
    if not keys:
        return calls
    from key_values import Store, store_calls
    from orders import Order

    dictionary, counter = Dict[bytes].on(cluster, "dict"), Counter.on(cluster, "counter")
    queue, orders = Queue[bytes].on(cluster, "queue"), Dict[Order].on(cluster, "orders")
    calls |= await store_calls(Store(dictionary.put, dictionary.get), Store(orders.put, orders.get), keys)

    accounts = Dict[int].on(cluster, "accounts")

    async def add(t: aioraft.Transaction, amounts: dict[str, int]) -> None:
        for key, amount in amounts.items():
            await t.on(accounts).put(key, (await t.on(accounts).get(key) or 0) + amount)

    calls |= transaction_calls(lambda amounts: cluster.transact(add, amounts), keys)
    return calls | {"add": [lambda _: counter.add(1)], "queue": [Jobs(queue).run_one]}


async def main(address: str, keys: int) -> None:
    async with aioraft.connect(address, objects=new_objects() if keys else None) as client:
        calls = await make_calls(client, keys)
        send({"ready": True})
        await run_loads(calls)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
