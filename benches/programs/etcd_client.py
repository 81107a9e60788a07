"""A client of etcd, through aetcd: `etcd_client KEYS HOST:PORT HOST:PORT HOST:PORT`.

It connects to the leader, which answers fastest. Like bench_node.py, it reads `load` commands from
standard input, and writes their results to standard output.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
import time
from typing import Any

import aetcd

from benches.harness.key_values import Store, as_json, store_calls
from benches.harness.load import acquire_and_release, run_loads, send, transaction_calls

TIMEOUT_S = 30.0
KEY = b"bench"


def connect(address: str) -> aetcd.Client:
    host, port = address.rsplit(":", 1)
    # Otherwise gRPC reuses the connection of an earlier client of this address, with its backoff after a failure.
    return aetcd.Client(host, int(port), options={"grpc.use_local_subchannel_pool": 1})


async def find_leader(addresses: list[str]) -> str:
    """Wait until there is a leader, and return its address."""
    end = time.monotonic() + TIMEOUT_S
    while time.monotonic() < end:
        with contextlib.suppress(aetcd.ClientError):
            async with connect(addresses[0]) as client:
                leader = (await client.status()).leader
                if leader is not None:
                    return str(leader.client_urls[0]).removeprefix("http://")
        await asyncio.sleep(0.1)
    raise TimeoutError(f"etcd has no leader after {TIMEOUT_S:g} s")


def as_store(client: aetcd.Client) -> Store[bytes]:
    async def get(key: str) -> bytes | None:
        found = await client.get(key.encode())
        return None if found is None else found.value

    return Store(lambda key, value: client.put(key.encode(), value), get)


async def add(client: Any, amounts: dict[str, int]) -> None:
    """One request reads all keys. A commit that conflicts reads them again, as in etcd's own STM."""
    keys, steps = [key.encode() for key in amounts], client.transactions
    reads = [steps.get(key) for key in keys]
    is_done, (_, found) = False, await client.transaction([], reads, [])
    while not is_done:
        unchanged, writes = [], []
        for key, amount, rows in zip(keys, amounts.values(), found, strict=True):
            unchanged.append(steps.mod(key) == (rows[0][1].mod_revision if rows else 0))
            writes.append(steps.put(key, b"%d" % (amount + (int(rows[0][0]) if rows else 0))))
        is_done, found = await client.transaction(unchanged, writes, reads)


async def main(keys: int, addresses: list[str]) -> None:
    async with connect(await find_leader(addresses)) as client:
        store = as_store(client)
        calls = await store_calls(store, as_json(store), keys)
        calls["lock"] = [lambda _: acquire_and_release(client.lock(KEY + b"-lock"))]
        send({"ready": True})
        await run_loads(calls | transaction_calls(functools.partial(add, client), keys))


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2:]))
