"""A node that starts again frees the locks of its earlier run only if the work under them has ended (rule L4).

All locks have a `ttl` of an hour, so no lease ends during a test.
"""

import asyncio
import contextlib
import json
import sys

import pytest

import aioraft
from tests.support.driver_help import DEADLINE
from tests.support.lock_holders import holder, is_held, nodes_of, take

pytestmark = [pytest.mark.asyncio, pytest.mark.processes, pytest.mark.slow]

ALONE = {3: "127.0.0.1:0"}
RELEASING = aioraft.Config(release_locks_on_exit=True)

LINGERING = """
import asyncio, contextlib, json, sys, aioraft
from aioraft.objects import Counter

async def work(place, holds, may_end):
    with contextlib.suppress(aioraft.LockLostError):
        async with place.lock("a", ttl=3600):
            holds.set()
            try:
                await asyncio.Event().wait()
            finally:
                await may_end.wait()

async def main(data_dir):
    may_end, config = asyncio.Event(), aioraft.Config(close_timeout=0.1, release_locks_on_exit=True)
    async with aioraft.Node(id=3, members={3: "127.0.0.1:0"}, data_dir=data_dir, config=config) as node:
        tasks = []
        for place in (node, await node.groups("rooms", Counter).open("lobby")):
            tasks.append(asyncio.create_task(work(place, holds := asyncio.Event(), may_end)))
            await holds.wait()
    print("closed", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    may_end.set()
    await asyncio.wait(tasks)
    print("ended", flush=True)
    await asyncio.Event().wait()

asyncio.run(main(*json.loads(sys.argv[1])))
"""


@contextlib.asynccontextmanager
async def lingering(folder):
    """Run a process that has closed its node, while work under the lock "a" goes on, in the cluster and in a group."""
    pipe, arguments = asyncio.subprocess.PIPE, json.dumps([str(folder / "3")])
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", LINGERING, arguments, stdin=pipe, stdout=pipe)
    try:
        assert (await asyncio.wait_for(process.stdout.readline(), DEADLINE)).rstrip() == b"closed"
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def test_the_locks_of_work_that_goes_on_stay_held_through_any_number_of_runs(tmp_path):
    async with lingering(tmp_path):
        async with aioraft.Node(id=3, members=ALONE, data_dir=tmp_path / "3", config=RELEASING) as node:
            await node.ready()
        for _ in range(2):
            async with nodes_of(ALONE, [3], tmp_path, config=RELEASING) as places:
                await take(places, "another")
                assert await is_held(places, "a")


@pytest.mark.parametrize("what_ends", ["work", "process"])
async def test_the_locks_are_freed_once_their_work_has_ended(tmp_path, what_ends):
    async with lingering(tmp_path) as process:
        if what_ends == "work":
            process.stdin.write(b"\n")
            assert (await asyncio.wait_for(process.stdout.readline(), DEADLINE)).rstrip() == b"ended"
        else:
            process.kill()
            await process.wait()
        async with nodes_of(ALONE, [3], tmp_path, config=RELEASING) as places:
            await take(places, "a")


async def test_a_run_that_has_not_opted_in_keeps_its_locks_whatever_the_next_run_does(tmp_path):
    async with holder("a", ALONE, tmp_path / "3", release_locks_on_exit=False):
        pass
    async with nodes_of(ALONE, [3], tmp_path, config=RELEASING) as places:
        await take(places, "another")
        assert await is_held(places, "a")
