"""Completes the programs in docs/operations/monitoring.md#logging, which only configure logging: runs one node, and closes it."""

from __future__ import annotations

import asyncio

import aioraft
from tests.support.machines import Adder


async def main() -> None:
    node = aioraft.Node(id=1, members={1: "127.0.0.1:7401"}, data_dir=None, state_machine=Adder(), listen="127.0.0.1:0")
    async with node:
        await node.propose(b"1")
        late = asyncio.ensure_future(node.propose(b"fail"))
        await asyncio.sleep(0)
        late.cancel()  # no caller receives the exception of `apply`, so the node logs it
        await node.propose(b"1")


asyncio.run(main())
