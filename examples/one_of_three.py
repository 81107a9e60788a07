"""A job that runs on one of three machines at a time.

python examples/one_of_three.py 1    # and 2 and 3, in other terminals
"""

import asyncio
import contextlib
import sys

import aioraft

members = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"}


async def main(number: int) -> None:
    async def write_report(tick: object) -> None:  # if it raises, that is logged, and the next tick still comes
        print("process", number, "writes the report", flush=True)

    async with aioraft.Node(id=number, members=members, data_dir=f"data/report-{number}") as node:
        await node.every(1, name="report").run(write_report)  # all three run this; each second, one gets the tick


with contextlib.suppress(KeyboardInterrupt):
    asyncio.run(main(int(sys.argv[1])))
