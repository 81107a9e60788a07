"""A client of Redis, through redis-py: `redis_client HOST:PORT KEYS`.

It reads and writes the same messages as bench_node.py.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from redis.asyncio import Redis

from benches.harness.key_values import Store, as_json, store_calls
from benches.harness.load import Call, acquire_and_release, run_loads, send, transaction_calls

LOCK_TTL_S = 10  # the default of aioraft's locks
CONNECTIONS_MAX = 4096  # redis-py needs one for each call in flight


async def make_calls(client: Any, keys: int) -> dict[str, list[Call]]:
    async def put_and_take(value: bytes) -> None:
        """The reliable queue of Redis' manual: an item is in a second list until it is done."""
        await client.lpush("queue", value)
        await client.lrem("taken", -1, await client.lmove("queue", "taken", "RIGHT", "LEFT"))

    async def add(amounts: dict[str, int]) -> None:
        async def attempt(pipeline: Any) -> None:
            found = await pipeline.mget(*amounts)
            pipeline.multi()
            pipeline.mset({key: int(it or 0) + amounts[key] for key, it in zip(amounts, found, strict=True)})

        await client.transaction(attempt, *amounts)  # WATCH, and again after a conflict

    store = Store[bytes](client.set, client.get)
    return {
        **transaction_calls(add, keys),
        **await store_calls(store, as_json(store), keys),
        "add": [lambda _: client.incr("counter")],
        "queue": [put_and_take],
        "lock": [lambda _: acquire_and_release(client.lock("bench", timeout=LOCK_TTL_S))],
    }


async def connect(address: str) -> Any:
    host, port = address.rsplit(":", 1)
    return await Redis(host=host, port=int(port), max_connections=CONNECTIONS_MAX)


async def main(address: str, keys: int) -> None:
    calls = await make_calls(await connect(address), keys)
    send({"ready": True})
    await run_loads(calls)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
