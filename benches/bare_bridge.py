"""Measures the queues between Python and Rust without Raft: Rust echoes each proposal. No node can be faster.

`python bare_bridge.py FOLDER`. Its commands (standard input) and reports (standard output) are as in bench_node.py.

The queues pass 430,000 calls a second. pyo3-async-runtimes passes 3,000 to 15,000, because each call takes the GIL on a
worker thread, and its tokio runtime does not stop before the interpreter exits. So aioraft does not use it.
"""

from __future__ import annotations

import asyncio

import aioraft
from aioraft._core import Core
from bench_node import TermMachine
from load import run_loads, send


async def main() -> None:
    core = Core(
        loop=asyncio.get_running_loop(),
        node_id=1,
        members={1: "127.0.0.1:0"},
        cluster="bench",
        data_dir=None,
        listen="127.0.0.1:0",
        advertise=None,
        config=aioraft.Config(),
        state_machine=TermMachine(),
    )
    core._use_echo()  # needs the cargo feature `echo`, which `make build` enables
    await core.start()
    while core.leadership[2] is None:
        await core.wait_leadership(core.leadership[0])
    send({"ready": True})
    await run_loads({"propose": [lambda value: core.propose(value, None)]})
    await core.close(0.0)


if __name__ == "__main__":
    asyncio.run(main())
