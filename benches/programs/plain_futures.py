"""Awaits plain asyncio futures without Rust, to show the cost of the event loop itself.

`plain_futures FOLDER`. It reads and writes the same messages as bench_node.py.
"""

from __future__ import annotations

import asyncio

from benches.harness.load import run_loads, send


def propose(value: bytes) -> asyncio.Future[bytes]:
    """Return a future that gets its result in the next iteration of the loop."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[bytes] = loop.create_future()
    loop.call_soon(future.set_result, value)
    return future


async def main() -> None:
    send({"ready": True})
    await run_loads({"propose": [propose]})


if __name__ == "__main__":
    asyncio.run(main())
