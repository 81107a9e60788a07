"""Work under a lock, and on jobs, takes longer than its lease, and has effects that no fence protects. It stops before
a successor begins. Without faults it gets done, and then the renewals end.
"""

import asyncio
import functools
import itertools
import random
import time
from unittest import mock

from aioraft._binding._runtime._cancel_scope import CancelScope
from aioraft.objects import Queue
from aioraft.testing import World

from . import config_of, despite_faults, node_or_client

LEASE_S, STEP_S, STEPS = 2, 0.2, 22


def spare_jobs(body, reason, cancel=CancelScope.cancel):
    if "job" not in reason:
        cancel(body, reason)


BUGS = {
    "lock-not-renewed": (
        mock.patch("aioraft._binding._log._claims.lease_renewal_due", lambda *_: 1e18),
        "without a fault",
    ),
    "job-not-renewed": (mock.patch.object(Queue, "renew", mock.AsyncMock(return_value=True)), "job .* successor"),
    "holder-outlives-its-lease": (
        mock.patch("aioraft._binding._log._claims.Lease.seconds_left", lambda _: 9),
        "lock.* successor",
    ),
    "holder-not-cancelled": (
        mock.patch("aioraft._binding._log._claims.Claim.mark_lost", lambda _: None),
        "lock.* successor",
    ),
    "handler-outlives-its-lease": (mock.patch.object(CancelScope, "cancel", spare_jobs), "job .* successor"),
}


def run(seed):
    workers, overlaps, done = {}, [], set()
    rng, beginnings = random.Random(seed), {}

    async def work_on(machine, what):
        if (beginning := beginnings.pop(what.split()[0], None)) is not None:
            beginning.set_result(machine)
        workers[what] = worker = object()
        late_steps = 0
        for _ in range(STEPS):
            await asyncio.sleep(STEP_S)
            late_steps += workers[what] is not worker
            if late_steps == 2:  # a process that was suspended may take one before it is cancelled
                overlaps.append(f"at {time.monotonic():.1f} s, work on {what} goes on beside its successor")
        done.add(what)

    async def hold(process, home):
        async for _ in process.rounds(0.5):
            with despite_faults():
                async with home.lock("lock", ttl=LEASE_S, timeout=5):
                    await work_on(process.machine, "lock")

    async def main(process):
        jobs, work = Queue[str](), functools.partial(work_on, process.machine)
        async with node_or_client(process, config_of(seed), {"jobs": jobs}) as home, asyncio.TaskGroup() as tasks:
            tasks.create_task(jobs.consume(work, concurrency=2, lease=LEASE_S, retry_after=0.1))
            tasks.create_task(hold(process, home))
            async for number in process.rounds(7):
                with despite_faults():
                    await jobs.put(f"job {process.pid}.{number}")

    async def work_and_rest(node):
        await node.objects["jobs"].put("job of a calm day")
        with despite_faults():
            async with node.lock("lock of a calm day", ttl=LEASE_S):
                await work_on(None, "lock of a calm day")
        await asyncio.sleep(15)
        assert not overlaps, overlaps[0]
        assert done >= {"job of a calm day", "lock of a calm day"}, "long work is cancelled without a fault"
        assert not await node.objects["jobs"].size(), "jobs are left"
        before = node.status().applied
        await asyncio.sleep(10 * LEASE_S)  # 30 renewals of one process; sessions and comparisons take a few entries
        assert node.status().applied - before < 20, "renewals go on after the work"

    async def cut_off(machine, seconds):
        with world.isolate(machine):
            await asyncio.sleep(seconds)

    async def suspend(machine, seconds):
        rng.choice((machine.pause, machine.processes[0].block))(seconds)
        await asyncio.sleep(seconds)

    async def script():
        for kind, fault in rng.sample([*itertools.product(("lock", "job"), (cut_off, cut_off, suspend))], 6):
            await asyncio.sleep(1)
            beginnings[kind] = asyncio.Future()
            machine = await beginnings[kind]
            await asyncio.sleep(rng.uniform(0, 1))
            await fault(machine, rng.uniform(0.8, 3) * LEASE_S)
        await world.settle()
        await world.machines[0].call(work_and_rest)

    return (world := World(seed, clients=1, main=main)).play(script, timeout=300)
