"""Jobs on a bad day: a service that is away, a share that always fails, a job that never ends, a narrow next queue, and
a store that is full at times. Only the bad jobs are set aside, and afterwards all others flow through both queues.
"""

import asyncio
import contextlib
import random
import time
from unittest import mock

import aioraft
from aioraft.objects import Dict, Queue, current_job
from aioraft.testing import World
from aioraft.testing._world._faults import FAULTS

from . import Outcomes, config_of, despite_faults

BUGS = {
    "refusals-use-attempts": (
        mock.patch("aioraft.objects._queues._running_job._is_lack_of_room", lambda *_: False),
        "set aside",
    ),
    "ended-jobs-make-no-room": (
        mock.patch("aioraft.objects._replica._memory_gate._bytes_of_ended_jobs", lambda _: 0),
        "flow",
    ),
    "long-rests": (mock.patch("aioraft.objects._queues._consumer._COOLDOWN_S", 300), "flow"),
}

ATTEMPTS = 5
FLOW_S = 90


def run(seed):
    outcomes, away_from = Outcomes(), random.Random(seed).uniform(2, 12)

    async def main(process):
        rng, jobs, later, rows = process.random, Queue[str](attempts=ATTEMPTS), Queue[str](maxsize=3), Dict[str]()

        async def call_the_service(text):
            await asyncio.sleep(3600 if text == "long" else rng.choice((0, 0.05)))
            if text.startswith("bad"):
                raise LookupError("no such customer")
            if away_from < time.monotonic() < away_from + 5 and current_job().attempt < ATTEMPTS:
                raise ConnectionError
            await aioraft.transactional(lambda t: t.on(later).put(text))()

        @aioraft.transactional
        async def record(t, text):
            await asyncio.sleep(0.5)
            await t.on(rows).put(f"done {current_job().id}", text.strip())

        async def fill_the_store():
            with contextlib.suppress(aioraft.MemoryLimitError):
                while True:
                    await rows.put(f"filler {rng.random()}", "x" * 3000)

        objects, config = {"jobs": jobs, "later": later, "rows": rows}, config_of(seed, max_state_bytes=250_000)
        async with aioraft.Node.from_env(objects=objects, config=config), asyncio.TaskGroup() as tasks:
            tasks.create_task(jobs.consume(call_the_service, lease=3, retry_after=0.05))
            tasks.create_task(later.consume(record, lease=3))
            async for number in process.rounds(0.7):
                with despite_faults():
                    await jobs.submit("long", id="long")
                with outcomes.of(name := f"{'bad' if rng.random() < 0.2 else 'good'} {process.pid}.{number}"):
                    await jobs.put(name.ljust(4000))
                if time.monotonic() > away_from + 4 and rng.random() < 0.3:
                    with despite_faults():
                        await fill_the_store()

    async def work_flows_again(node):
        jobs, later, rows = (node.objects[it] for it in ("jobs", "later", "rows"))
        end = time.monotonic() + FLOW_S
        while await jobs.size() > await is_long_running(jobs) or await later.size():
            assert time.monotonic() < end, f"work does not flow: {await jobs.counts()}, {await later.counts()}"
            await asyncio.sleep(0.5)
        failed = await jobs.failed_jobs()
        assert all("customer" in it.error or "lease" in it.error for it in failed), "a sound job is set aside"
        outcomes.check([*(await rows.items("done")).values(), *(it.item.strip() for it in failed)])

    faults = None if seed % 2 else FAULTS  # those at calls stall the producers, so that few jobs fail in a row
    return World(seed, processes=3, main=main).run(seconds=20, check=work_flows_again, faults=faults)


async def is_long_running(jobs):
    return (status := await jobs.status("long")) is not None and status.state == "running"
