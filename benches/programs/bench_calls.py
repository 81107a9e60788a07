"""The calls of aioraft that are measured, on a node or a client.

Run as a program, this is a client: `bench_calls ADDRESS KEYS`. It reads and writes the same messages as
bench_node.py.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

import aioraft
from aioraft.objects import Counter, Dict, Queue, Table, Topic
from benches.harness.load import (
    BATCHES,
    MANY,
    Call,
    Jobs,
    acquire_and_release,
    put_to_keys,
    run_loads,
    send,
    transaction_calls,
)


class Bank(aioraft.Replicated):
    """Transfers by a command of its own, as a script does on Redis."""

    accounts: Table[str, int]

    @aioraft.command
    def add(self, amounts: dict[str, int]) -> None:
        for key, amount in amounts.items():
            self.accounts[key] = self.accounts.get(key, 0) + amount


def new_objects() -> dict[str, aioraft.Replicated]:
    from benches.harness.key_values import MESSAGES_KEPT  # pydantic would count in the memory of nodes without objects
    from benches.harness.orders import Order

    return {
        "dict": Dict[bytes](),
        "orders": Dict[Order](),
        "counter": Counter(),
        "queue": Queue[bytes](),
        "accounts": Dict[int](),
        "events": Topic[bytes](keep=MESSAGES_KEPT),
        "history": Topic[bytes](keep=0),
    }


def proposing_many(cluster: aioraft.Calls[Any], batch: int) -> Call:
    return lambda value: cluster.propose_many([value] * batch)


async def make_calls(cluster: aioraft.Calls[Any], keys: int) -> dict[str, list[Call]]:
    """Return the calls by their names in `Load.what`. Calls of objects need `keys`, the size of the `Dict`."""
    calls: dict[str, list[Call]] = {
        "propose": [cluster.propose],
        "propose_many": [proposing_many(cluster, MANY)],
        **{f"propose_{batch}": [proposing_many(cluster, batch)] for batch in BATCHES},
        "read": [lambda _: cluster.read_barrier()],
        "lock": [lambda _: acquire_and_release(cluster.lock("bench"))],
    }
    if not keys:
        return calls
    from benches.harness.key_values import SUBJECTS, TTL_S, Store, many_items, new_keys, store_calls
    from benches.harness.orders import Order

    dictionary, counter = Dict[bytes].on(cluster, "dict"), Counter.on(cluster, "counter")
    queue, orders = Queue[bytes].on(cluster, "queue"), Dict[Order].on(cluster, "orders")
    calls |= await store_calls(Store(dictionary.put, dictionary.get), Store(orders.put, orders.get), keys)

    accounts = Dict[int].on(cluster, "accounts")

    async def add(t: aioraft.Transaction, amounts: dict[str, int]) -> None:
        for key, amount in amounts.items():
            await t.on(accounts).put(key, (await t.on(accounts).get(key) or 0) + amount)

    calls |= transaction_calls(lambda amounts: cluster.transact(add, amounts), keys)
    if "bank" in cluster.objects:
        calls["transfer_by_command"] = transaction_calls(Bank.on(cluster, "bank").add, keys)["transfer"]
    events, history = Topic[bytes].on(cluster, "events"), Topic[bytes].on(cluster, "history")
    jobs, unused = Jobs(lambda handler, at_once: queue.consume(handler, concurrency=at_once)), new_keys()
    return calls | {
        "add": [lambda _: counter.add(1)],
        "queue": [jobs.added_by(queue.put)],
        "submit": [jobs.added_by(queue.submit)],
        "publish": [put_to_keys(lambda subject, value: events.publish(value, subject), SUBJECTS)],
        "locks": [put_to_keys(lambda name, _: acquire_and_release(cluster.lock(name)), keys)],
        "add_key": [lambda value: dictionary.put(next(unused), value)],
        "add_keys": [lambda _: dictionary.update(many_items(unused))],
        "add_expiring": [lambda value: dictionary.put(next(unused), value, ttl=TTL_S)],
        "add_job": [queue.put],
        "add_submitted": [queue.submit],
        "add_message": [put_to_keys(lambda subject, value: history.publish(value, subject), SUBJECTS)],
    }


async def main(address: str, keys: int) -> None:
    async with aioraft.connect(address, objects=new_objects() if keys else None) as client:
        calls = await make_calls(client, keys)
        send({"ready": True})
        await run_loads(calls)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
