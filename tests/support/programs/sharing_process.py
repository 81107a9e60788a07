"""A client that takes shards until its standard input ends: `python sharing_process.py ADDRESS CLUSTER SHARDS`.

It prints the monotonic time, a shard's number, and +1 when that shard begins, or -1 when it has ended.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time

import aioraft


async def run(shard: aioraft.Shard) -> None:
    os.write(1, f"{time.monotonic()} {shard.number} +1\n".encode())
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.01)
        os.write(1, f"{time.monotonic()} {shard.number} -1\n".encode())


async def main(address: str, cluster: str, shards: str) -> None:
    async with asyncio.TaskGroup() as tasks, aioraft.connect(address, cluster=cluster) as client:
        tasks.create_task(client.share("s", shards=int(shards), run=run, ttl=30))
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
