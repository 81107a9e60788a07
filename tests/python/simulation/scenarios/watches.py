"""Slow clients watch a counter while their nodes fail: each gets every number, and a watched query the last one.
Both end when their client closes.
"""

import asyncio
from unittest import mock

import aioraft
from aioraft.objects import Dict, watch_query
from aioraft.testing import World

from . import despite_faults, in_small_steps, node_or_client

BUGS = {
    "only-the-host-records": (
        mock.patch("aioraft.objects._watching._waiting.Changes.share", lambda _: None),
        "has a gap",
    ),
    "key-wakes-no-wait": (
        mock.patch("aioraft.objects._replica._serving._watched_queries.WatchedObjectQueries._outdate", lambda *_: None),
        "is behind",
    ),
}

SETTLED = 20
"""By this number, the watch is announced despite faults."""


@in_small_steps
def run(seed):
    readers, started_with = {}, [SETTLED]

    async def count(process, numbers):
        started_with.append(await numbers.get("last", stale=True) or 0)  # it may lack the changes up to there
        async for _ in process.rounds(1):
            with despite_faults():
                await numbers.increment("last")

    async def watch(numbers, seen):
        async for update in numbers.watch("last"):
            before, seen["watch"] = seen["watch"], update.items.get("last", 0)
            may_skip = update.is_whole and before < max(started_with)
            assert may_skip or seen["watch"] == before + 1, f"a watch has a gap after {before}: {update}"
            await asyncio.sleep(3 if before % 15 == 0 else 0)

    async def wait(numbers, seen):
        async for seen["query"] in watch_query(numbers.get, "last"):
            pass

    async def main(process):
        numbers = Dict[int]()
        home, has_ended = node_or_client(process, aioraft.Config(), {"numbers": numbers}), asyncio.Event()
        async with home, asyncio.TaskGroup() as tasks:
            readers[process.machine] = process, home, has_ended, (seen := {"query": None})
            tasks.create_task(wait(numbers, seen))
            if process.machine.is_client:
                seen["watch"] = 0
                tasks.create_task(watch(numbers, seen))
            else:
                tasks.create_task(count(process, numbers))
        has_ended.set()
        await asyncio.Future()

    async def compare(numbers, seen):
        assert set(seen.values()) == {await numbers.get("last")}, f"a reader is behind: {seen}"

    async def close(client, has_ended):
        await client.aclose()
        await has_ended.wait()

    async def all_have_caught_up():
        await asyncio.sleep(30)
        for process, home, has_ended, seen in readers.values():
            if process in process.machine.processes:
                await process.call(compare, home.objects["numbers"], seen)
                if process.machine.is_client:
                    await process.call(close, home, has_ended)

    return World(seed, processes=3, clients=2, main=main).run(seconds=40, check=all_have_caught_up)
