"""Measures the queues between Python and Rust without Raft: Rust echoes each proposal. No node can be faster.

`bare_bridge [--runtime] FOLDER`. Its commands (standard input) and reports (standard output) are as in
bench_node.py. With `--runtime`, each call goes through pyo3-async-runtimes instead of the queues.
"""

from __future__ import annotations

import asyncio
import sys

import aioraft
from aioraft._core import DriverHandle
from benches.harness.load import run_loads, send
from benches.programs.bench_node import TermMachine


async def main() -> None:
    core = DriverHandle(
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
    echo = core._echo_on_runtime if "--runtime" in sys.argv else lambda value: core.propose(value, None)
    await run_loads({"propose": [echo]})
    await core.close(0.0)


if __name__ == "__main__":
    asyncio.run(main())
