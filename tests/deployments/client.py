"""Writes one order through `aioraft.connect`. Takes a key and a value, and the variables of the `aioraft` command."""

import asyncio
import os
import sys

import aioraft
from aioraft.objects import Dict

CONNECT_TIMEOUT_S = 20


async def main(key: str, value: str) -> None:
    tls = None
    if "AIORAFT_TLS_CA" in os.environ:
        tls = aioraft.TLS(
            ca=os.environ["AIORAFT_TLS_CA"], cert=os.environ["AIORAFT_TLS_CERT"], key=os.environ["AIORAFT_TLS_KEY"]
        )
    orders = Dict[str]()
    address = os.environ["AIORAFT_NODE"]
    config = aioraft.Config(tls=tls)
    async with aioraft.connect(address, objects={"orders": orders}, config=config, timeout=CONNECT_TIMEOUT_S):
        await orders.put(key, value)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
