"""A producer and a worker of SAQ, a job queue on Redis: `saq_client HOST:PORT`.

It reads and writes the same messages as bench_node.py.
"""

from __future__ import annotations

import asyncio
import sys

from saq import Worker
from saq.queue.redis import RedisQueue

from benches.harness.load import Call, Jobs, run_loads, send
from benches.programs.redis_client import connect


async def main(address: str) -> None:
    queue = RedisQueue(await connect(address))

    async def enqueue(value: bytes) -> None:
        await queue.enqueue("handle", text=value.hex()[: len(value)])  # its arguments are JSON

    async def consume(handler: Call, concurrency: int) -> None:
        async def handle(_: object, text: str) -> None:
            await handler(text.encode())

        await Worker(queue, [("handle", handle)], concurrency=concurrency).start()

    send({"ready": True})
    await run_loads({"submit": [Jobs(consume).added_by(enqueue)], "add_submitted": [enqueue]})


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
