"""Puts one value after the other through one member of etcd: `etcd_steady HOST:PORT`.

After each interruption of the answers, such as by an election, it writes two lines. `{"first": {"done_at": monotonic}}`
is the time of the first new answer. `{"leader": number}` says that the member with the name `n<number>` leads.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time

import aetcd

from benches.harness.load import send
from benches.programs.etcd_client import KEY, connect

# A longer time between two answers is an interruption. An answer takes less, and an election takes longer.
INTERRUPTION_S = 0.2
CALL_TIMEOUT_S = 0.1


async def main(address: str) -> None:
    answered_at = 0.0
    while True:
        # Make a new client after each error. If its server has ended, the old client would pause before it reconnects,
        # and so lengthen the interruption.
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
