"""Puts one value after the other through one member of etcd: `python etcd_steady.py HOST:PORT`.

After each interruption, it writes `{"first": {"done_at": monotonic}}` for the first answer, and `{"leader": number}`
for the leader `n<number>`.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time

import aetcd

from etcd_client import KEY, connect
from load import send

# A longer time between two answers is an interruption. An answer takes less, and an election takes longer.
INTERRUPTION_S = 0.2
CALL_TIMEOUT_S = 0.1


async def main(address: str) -> None:
    answered_at = 0.0
    while True:
        # Connect again after each error: a connection whose server has ended would pause before it reconnects.
        with contextlib.suppress(aetcd.ClientError, TimeoutError):
            async with connect(address) as client:
                while True:
                    await asyncio.wait_for(client.put(KEY, bytes(64)), CALL_TIMEOUT_S)
                    now = time.monotonic()
                    if now - answered_at > INTERRUPTION_S:
                        send({"first": {"done_at": now}})
                        leader = (await client.status()).leader
                        send({"leader": int(leader.name.removeprefix("n")) if leader else None})
                    answered_at = now
        await asyncio.sleep(0.01)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
