"""Clients that each propose one value after the other: `steady_clients COUNT ADDRESS...`.

It writes two of the JSON messages that bench_node.py describes: `ready` when all clients are connected, and `first`
when every client has had an answer in a new term.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time

import aioraft
from benches.harness.load import send


async def main(count: int, addresses: list[str]) -> None:
    terms, reported = [0] * count, 0

    async def propose(number: int, client: aioraft.Client) -> None:
        nonlocal reported
        while True:
            with contextlib.suppress(aioraft.AppliedWithoutResultError):
                terms[number] = await client.propose(bytes(64), timeout=None)
            if terms[number] > reported and min(terms) > reported:
                reported = min(terms)
                send({"first": {"term": reported, "done_at": time.monotonic()}})

    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(aioraft.connect(addresses)) for _ in range(count)]
        send({"ready": True})
        await asyncio.gather(*(propose(number, client) for number, client in enumerate(clients)))


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2:]))
