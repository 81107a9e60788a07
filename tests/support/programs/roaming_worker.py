"""A worker that holds a lock. For each line of its input it counts, and prints the totals and where it is served."""

import asyncio
import json
import os
import sys

import aioraft
from aioraft.objects import Counter


async def main():
    hits = Counter()
    worker = aioraft.Node.from_env(objects={"hits": hits})
    rooms = worker.groups("rooms", Counter)
    async with worker:
        await worker.ready()
        lobby = await rooms.open("lobby", timeout=None)
        async with worker.lock(str(os.getpid()), ttl=30):
            while await asyncio.to_thread(sys.stdin.readline):
                totals = await asyncio.gather(hits.add(), lobby.state.add())
                at_home = [it._log.driver().has_local_host for it in (worker, lobby)]
                os.write(1, f"{json.dumps([totals, at_home])}\n".encode())


if __name__ == "__main__":
    asyncio.run(main())
