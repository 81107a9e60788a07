"""A node or client of one `Release`, which counts until SIGTERM. It prints each call before and after it is made."""

import asyncio
import contextlib
import json
import random
import signal
import sys

import aioraft
from tests.support.edits import KEYS, Release

CONFIG = aioraft.Config(election_timeout=0.5, heartbeat_interval=0.05, propose_timeout=60, read_timeout=60)


async def main(edits, settings):
    stop, release = asyncio.Event(), Release(edits)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    make = aioraft.Node.join if "name" in settings else aioraft.Client
    async with make(**settings, objects=release.objects(), config=CONFIG) as node:
        counters = release.counters
        while not stop.is_set():
            call = random.choice(KEYS), random.choice(counters)
            if call[1] == "lines":  # thousands would slow every call, until a comparison never wins its race
                counters.remove("lines")
            print("begun", *call, flush=True)  # noqa: T201
            with contextlib.suppress(aioraft.AppliedWithoutResultError):
                await release.count(node, *call, by_transaction=random.random() < 0.5)
                print("acknowledged", *call, flush=True)  # noqa: T201
            await asyncio.sleep(0.02)


if __name__ == "__main__":
    asyncio.run(main(*json.loads(sys.argv[1])))
