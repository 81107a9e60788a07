"""A token bucket for each user, which all processes share: `python examples/rate_limit.py`."""

import asyncio
import time

import aioraft
from aioraft.objects import Dict

BURST, PER_SECOND = 5, 1 / 60
buckets = Dict[tuple[float, float]]()


async def allow(t: aioraft.Transaction, user: str) -> bool:
    tokens, then = await t.on(buckets).get(user) or (BURST, 0.0)
    now = max(time.time(), then)  # another machine's clock may be ahead
    tokens = min(BURST, tokens + (now - then) * PER_SECOND)
    if tokens >= 1:
        await t.on(buckets).put(user, (tokens - 1, now), ttl=BURST / PER_SECOND)
    return tokens >= 1


async def main() -> None:
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects={"buckets": buckets}) as node:
        allowed = await asyncio.gather(*(node.transact(allow, "ada") for _ in range(20)))
        print(sum(allowed), "of 20 requests are allowed")


if __name__ == "__main__":
    asyncio.run(main())
