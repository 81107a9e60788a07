"""Feeds that are polled by however many processes run. Start `aioraft serve --id 1`, 2 and 3, and then any number of
`python examples/feeds.py 127.0.0.1:7401`. Add a feed with `aioraft put feed/news https://example.org/news.xml`.

Each feed is polled by one process. Start another one or end one, and only its part of the feeds moves.
"""

import asyncio
import contextlib
import hashlib
import os
import signal
import sys

import aiohttp

import aioraft
from aioraft.objects import Dict

INTERVAL_S = float(os.environ.get("INTERVAL_S", "10"))
keys = Dict[str]()


async def poll(shard: aioraft.Shard) -> None:
    async with aiohttp.ClientSession(raise_for_status=True, timeout=aiohttp.ClientTimeout(10)) as session:
        while True:
            feeds = {name: url for name, url in (await keys.items("feed/")).items() if name in shard}
            for name, url in feeds.items():
                try:
                    async with session.get(url) as answer:
                        digest = hashlib.sha256(await answer.read()).hexdigest()
                except (aiohttp.ClientError, TimeoutError) as error:  # one broken feed must not hold up the others
                    print(f"{name!r} has failed: {type(error).__name__}", flush=True)
                    continue
                if digest != await keys.get(f"seen/{name}"):
                    await keys.put(f"seen/{name}", digest)
                    print(f"{name!r} has changed", flush=True)
            await asyncio.sleep(INTERVAL_S)


async def main(addresses: list[str]) -> None:
    async with aioraft.connect(addresses, objects={"keys": keys}) as cluster:
        await cluster.share("feeds", shards=16, run=poll)


signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # so that its shards move at once
with contextlib.suppress(KeyboardInterrupt):
    asyncio.run(main(sys.argv[1:]))
