"""APScheduler 3 on one node at a time: run `python examples/scheduler.py 1`, and 2 and 3 in other terminals.

When another node is elected, jobs that are coroutines are cancelled. Plain functions run in threads, and continue. Jobs
that were due while no node was elected are skipped, unless the scheduler has `misfire_grace_time` and a job store in a
shared database.
"""

import asyncio
import contextlib
import sys
from typing import Any

from apscheduler.schedulers.asyncio import AsyncIOScheduler

import aioraft
from aioraft.coordination import Grant

MEMBERS = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"}


async def clean_up() -> None:
    print("cleaning up", flush=True)


async def run_scheduler(_: Grant) -> None:
    scheduler = AsyncIOScheduler()
    scheduler.add_job(clean_up, "interval", seconds=1)
    scheduler.start()
    try:
        await asyncio.Event().wait()  # until this node is no longer elected
    finally:
        scheduler.shutdown()


async def schedule(node: aioraft.Calls[Any]) -> None:
    await node.election("scheduler").run(run_scheduler)  # stands again after a loss


async def main(number: int) -> None:
    async with aioraft.Node(id=number, members=MEMBERS, data_dir=f"data/scheduler-{number}") as node:
        await schedule(node)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(int(sys.argv[1])))
