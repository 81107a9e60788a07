"""Consumers, shards and a timer whose handlers raise, exit, hang and ignore their cancellation: every job gets done,
each shard ends up with one runner, and the timer goes on.
"""

import asyncio
import contextlib
import sys
import time
from unittest import mock

from aioraft.objects import Queue
from aioraft.testing import World

from . import Outcomes, config_of, node_or_client

SHARDS, SECONDS = 4, 30

BUGS = {
    "exit-of-a-handler-ends-its-process": (
        mock.patch(
            "aioraft._binding._background._supervisor._ends_the_process",
            lambda it: isinstance(it, SystemExit | GeneratorExit),
        ),
        "SystemExit",
    ),
    "lost-work-cancelled-once": (
        mock.patch("aioraft._binding._background._supervisor.HandlerCall._insist", lambda *_: None),
        "runners|jobs|timer",
    ),
}


async def misbehave(rng):
    match rng.randrange(20) if time.monotonic() < SECONDS else None:
        case 0:
            raise KeyError("a bug")
        case 1:
            sys.exit(1)
        case 2:
            raise asyncio.CancelledError
        case 3:
            asyncio.current_task().cancel()
        case 4:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            await asyncio.Event().wait()
    await asyncio.sleep(rng.uniform(0, 0.3))


def run(seed):
    outcomes, done, runners, ticks = Outcomes(), set(), [], []

    async def factory(process):
        async def work(job):
            await misbehave(process.random)
            done.add(job)

        async def poll(shard):
            runners.append(runner := (shard.number, process))
            try:
                while True:
                    await misbehave(process.random)
                    await asyncio.sleep(1)
            finally:
                runners.remove(runner)

        async def tick(_):
            await misbehave(process.random)
            ticks.append(time.monotonic())

        jobs = Queue[str]()
        async with node_or_client(process, config_of(seed), {"jobs": jobs}) as home, asyncio.TaskGroup() as tasks:
            tasks.create_task(jobs.consume(work, concurrency=2, lease=3, retry_after=0.1, time_limit=2))
            tasks.create_task(home.share("feeds", shards=SHARDS, run=poll, ttl=3))
            tasks.create_task(home.every(1, name="tick", ttl=3).run(tick, time_limit=2))
            async for number in process.rounds(1):
                with outcomes.of(job := f"{process.pid}.{number}"):
                    await jobs.put(job)

    async def all_work_goes_on():
        await asyncio.sleep(20)
        assert await world.machines[0].call(lambda node: node.objects["jobs"].size()) == 0, "jobs are left"
        outcomes.check(done)
        running = sorted(number for number, process in runners if process in process.machine.processes)
        assert running == list(range(SHARDS)), f"the shards have the runners {running}"
        assert max(ticks, default=0) > time.monotonic() - 3, "the timer has stopped"

    world = World(seed, clients=1, main=factory)
    return world.run(seconds=SECONDS, check=all_work_goes_on)
