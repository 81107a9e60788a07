"""Workers that share a queue: run `python examples/jobs.py 1 wash dry fold`, and 2 and 3 in other terminals.

Kill one while it works, and another one takes over its job.
"""

import asyncio
import contextlib
import os
import signal
import sys

import aioraft
from aioraft.objects import Queue, Table

PORT = int(os.environ.get("PORT", "7400"))
MEMBERS = {number: f"127.0.0.1:{PORT + number}" for number in (1, 2, 3)}
WORK_S = float(os.environ.get("WORK_S", "3"))


class Results(aioraft.Replicated):
    """A replicated object of our own, which records which worker has done which job."""

    done_by: Table[str, int]

    @aioraft.command
    def note(self, job: str, worker: int) -> int:
        self.done_by[job] = worker
        return len(self.done_by)


async def main(number: int, new_jobs: list[str]) -> None:
    jobs, results = Queue[str](), Results()
    objects = {"jobs": jobs, "results": results}

    async def work(job: str) -> None:
        print(f"begins to {job}", flush=True)
        await asyncio.sleep(WORK_S)
        print(f"has done {job}: {await results.note(job, number)} in all", flush=True)

    async with aioraft.Node(id=number, members=MEMBERS, data_dir=f"data/jobs-{number}", objects=objects):
        for name in new_jobs:
            await jobs.put(name)
        await jobs.consume(work, lease=2 * WORK_S)  # the job of a killed worker comes back when its lease ends


# SIGTERM ends the program like Ctrl-C. Without a handler, a container's first process (PID 1) would ignore SIGTERM.
signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
with contextlib.suppress(KeyboardInterrupt):
    asyncio.run(main(int(sys.argv[1]), sys.argv[2:]))
