"""A client of Redis, through valkey-glide: `glide_client HOST:PORT KEYS`.

It reads and writes the same messages as bench_node.py. All calls share one connection, so a transfer is a script.
"""

from __future__ import annotations

import asyncio
import sys
import uuid
from typing import Any

from glide import GlideClient, GlideClientConfiguration, ListDirection, NodeAddress, Script

from benches.harness.key_values import MESSAGES_KEPT, SUBJECTS, TTL_S, Store, as_json, many_items, new_keys, store_calls
from benches.harness.load import Call, put_to_keys, run_loads, send, transaction_calls

TIMEOUT_MS = 10_000  # the default of aioraft, also for a lock's ttl
ADD = Script("for n, key in ipairs(KEYS) do redis.call('set', key, (redis.call('get', key) or 0) + ARGV[n]) end")
RELEASE = Script("if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end")


async def connect(address: str) -> Any:
    host, port = address.rsplit(":", 1)
    settings = GlideClientConfiguration([NodeAddress(host, int(port))], request_timeout=TIMEOUT_MS)
    return await GlideClient.create(settings)


async def main(address: str, keys: int) -> None:
    client = await connect(address)

    async def put_and_take(value: bytes) -> None:
        await client.lpush("queue", [value])
        await client.lrem("taken", -1, await client.lmove("queue", "taken", ListDirection.RIGHT, ListDirection.LEFT))

    async def lock(name: str, _: bytes) -> None:
        await client.custom_command(["SET", f"lock-{name}", holder, "NX", "PX", str(TIMEOUT_MS)])
        await client.invoke_script(RELEASE, [f"lock-{name}"], [holder])

    def publish(*stream: str) -> Call:
        return put_to_keys(lambda at, value: client.custom_command(["XADD", *stream, "*", at, value]), SUBJECTS)

    store, unused, holder = Store[bytes](client.set, client.get), new_keys(), uuid.uuid4().hex
    calls: dict[str, list[Call]] = {
        **await store_calls(store, as_json(store), keys),
        **transaction_calls(lambda amounts: client.invoke_script(ADD, [*amounts], [*map(str, amounts.values())]), keys),
        "queue": [put_and_take],
        "publish": [publish("events", "MAXLEN", str(MESSAGES_KEPT))],
        "locks": [put_to_keys(lock, keys)],
        "add_key": [lambda value: client.set(next(unused), value)],
        "add_keys": [lambda _: client.mset(many_items(unused))],
        "add_expiring": [lambda value: client.custom_command(["SET", next(unused), value, "EX", str(TTL_S)])],
        "add_job": [lambda value: client.lpush("queue", [value])],
        "add_message": [publish("history")],
    }
    calls["transfer_by_command"] = calls["transfer"]
    send({"ready": True})
    await run_loads(calls)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
