"""A client of Redis, through valkey-glide: `python glide_client.py HOST:PORT KEYS`.

It reads and writes the same messages as bench_node.py. All calls share one connection, so it cannot WATCH in each.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from glide import GlideClient, GlideClientConfiguration, ListDirection, NodeAddress

from key_values import Store, as_json, store_calls
from load import run_loads, send

TIMEOUT_MS = 10_000  # the default of aioraft


async def connect(address: str) -> Any:
    host, port = address.rsplit(":", 1)
    settings = GlideClientConfiguration([NodeAddress(host, int(port))], request_timeout=TIMEOUT_MS)
    return await GlideClient.create(settings)


async def main(address: str, keys: int) -> None:
    client = await connect(address)

    async def put_and_take(value: bytes) -> None:
        await client.lpush("queue", [value])
        await client.lrem("taken", -1, await client.lmove("queue", "taken", ListDirection.RIGHT, ListDirection.LEFT))

    store = Store[bytes](client.set, client.get)
    calls = await store_calls(store, as_json(store), keys)
    send({"ready": True})
    await run_loads(calls | {"queue": [put_and_take]})


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
