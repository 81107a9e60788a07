"""Rules J3 and L8: a bad worker or a bad job does not ruin the good ones. All times are virtual."""

import asyncio
import dataclasses
import functools
import logging
import random
import time

import pytest

import aioraft
from aioraft.objects import Queue
from aioraft.testing import World


@dataclasses.dataclass
class Mail:
    to: int


@dataclasses.dataclass
class Export:
    table: int


@pytest.fixture(autouse=True)
def no_tracebacks(caplog):
    caplog.set_level(logging.CRITICAL, "aioraft.tasks")


def play(script, *workers, queue=lambda: Queue[int](attempts=3), items=()):
    """Run a node, and each worker as a client on a machine of its own. `script` gets those machines."""

    async def main(process):
        if process.machine.is_client:
            async with aioraft.connect(process.seeds) as client:
                await workers[world.machines.index(process.machine) - 1](client)
        async with aioraft.Node(**process.settings, objects={"jobs": (jobs := queue())}):
            await asyncio.gather(*map(jobs.put, items))
            await asyncio.Event().wait()

    def ask(call):
        return world.machines[0].call(lambda node: call(node.objects["jobs"]))

    world = World(1, processes=1, clients=len(workers), main=main)
    world.play(lambda: script(ask, *world.machines[1:]))


def consuming(handler, kind=Queue[int], **options):
    return lambda client: kind.on(client, "jobs").consume(handler, **options)


async def broken(_):
    raise PermissionError("the password is wrong")


@pytest.mark.slow
@pytest.mark.parametrize(("attempts", "lost_max"), [(3, 8), (1, 40)])
def test_j3_a_broken_worker_leaves_most_jobs_to_sound_ones(attempts, lost_max):
    async def script(ask, *_):
        await asyncio.sleep(20)
        assert await ask(Queue.size) == 0
        assert (await ask(Queue.counts)).failed <= lost_max

    sound = consuming(lambda _: asyncio.sleep(0.25))
    play(script, sound, sound, consuming(broken), queue=lambda: Queue[int](attempts=attempts), items=range(100))


@pytest.mark.slow
def test_j3_all_workers_go_on_after_an_outage_beside_a_long_job():
    done = [0] * 3

    async def work(number, item):
        await asyncio.sleep(0.2 if item else 3600)
        if time.monotonic() < 8:
            raise ConnectionError
        done[number] += 1

    async def script(*_):
        await asyncio.sleep(16)
        long, *others = sorted(done)
        assert (long, sum(others)) == (0, 40)
        assert others[0] >= 15

    play(script, *[consuming(functools.partial(work, it)) for it in range(3)], queue=Queue[int], items=range(41))


@pytest.mark.slow
@pytest.mark.parametrize(("work_s", "bad", "seconds"), [(0, 200, 7), (2, 20, 22)])
def test_j3_a_run_of_bad_jobs_does_not_stop_sound_workers(work_s, bad, seconds):
    done = []

    async def work(item):
        await asyncio.sleep(work_s * random.uniform(0.5, 1.5))
        done.append(1 / item)

    async def script(*_):
        await asyncio.sleep(seconds)
        assert done == [1]

    play(script, *[consuming(work)] * 3, items=[0] * bad + [1])


@pytest.mark.slow
@pytest.mark.parametrize("attempts", [2, 4])
def test_j3_a_job_that_kills_its_process_is_set_aside_alone(attempts):
    deaths = []

    async def work(item):
        if item == 0:
            deaths.append(item)
        await asyncio.sleep(1)

    async def script(ask, worker):
        while time.monotonic() < 45:
            await asyncio.sleep(0.3)
            if deaths:
                deaths.clear()
                worker.cut_power()
                worker.start()
        assert (await ask(Queue.size), await ask(Queue.failed)) == (0, [0])

    play(script, consuming(work, concurrency=8, lease=3), queue=lambda: Queue[int](attempts=attempts), items=range(8))


def test_j3_a_worker_that_keeps_crashing_uses_no_last_attempt():
    async def script(ask, worker):
        for _ in range(10):
            await asyncio.sleep(2)
            worker.cut_power()
            worker.start()
        assert (await ask(Queue.counts))[:4] == (1, 0, 0, 0)

    play(script, consuming(lambda _: asyncio.sleep(60), lease=3), items=[0])


@pytest.mark.slow
def test_j3_unreadable_items_wait_for_a_build_that_can_read_them():
    done = []

    async def work(item):
        done.append((item, aioraft.objects.current_job().attempt))

    async def next_release(client):
        await asyncio.sleep(30)
        await consuming(work, Queue[Mail | Export | int])(client)

    async def index(jobs):
        return jobs.entry.index

    async def script(ask, *_):
        await asyncio.sleep(10)
        before = await ask(index)
        await asyncio.sleep(15)
        assert done == [(Mail(1), 1)]
        assert await ask(index) < before + 20, "the items go back and forth"
        await asyncio.sleep(15)
        assert done[1:] == [(it, 1) for it in exports]

    exports, kind = [*map(Export, range(30))], Queue[Mail | Export | int]
    play(script, consuming(work, Queue[Mail | int]), next_release, queue=kind, items=[*exports, Mail(1)])


def sharing(running):
    async def poll(shard):
        running.add(shard.number)
        try:
            await asyncio.Event().wait()
        finally:
            running.discard(shard.number)

    return lambda client: client.share("feeds", shards=12, run=poll)


@pytest.mark.slow
def test_l8_a_worker_in_a_crash_loop_costs_at_most_its_own_part():
    sound, crashing = set(), set()

    async def script(_, __, worker):
        await asyncio.sleep(5)
        for _ in range(25):
            worker.cut_power()
            worker.start()
            await asyncio.sleep(1)
            assert len(sound) >= 6
        await asyncio.sleep(15)
        assert len(sound) == 6, "it gets its part once it stays"

    play(script, sharing(sound), sharing(crashing))


@pytest.mark.slow
def test_a_broken_worker_leaves_its_shards_and_ticks_to_a_sound_one():
    running, ticks = set(), []

    async def first(client):
        await asyncio.gather(client.every(1, name="t").run(broken), client.share("feeds", shards=12, run=broken))

    async def second(client):
        await asyncio.sleep(3)
        await asyncio.gather(client.every(1, name="t").run(ticks.append), sharing(running)(client))

    async def script(*_):
        counts = [await asyncio.sleep(1) or len(running) for _ in range(40)]
        assert counts.count(12) > 25
        assert len(ticks) > 30

    play(script, first, second)
