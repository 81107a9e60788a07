"""The cases of `growth.py` in which much work comes at once. Each gets a folder for its nodes, and a size."""

from __future__ import annotations

import asyncio
import datetime
import functools
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeAlias

from aioraft.objects import Dict, Objects, Queue
from aioraft.testing import Cluster
from benches.scaling.strain import Figures, strain

Case: TypeAlias = Callable[[str, int], Coroutine[Any, Any, Figures]]

BATCH = 500
HOUR_S = 3600
READERS = 50


def objects() -> Objects:
    return Objects({"keys": Dict[str](), "jobs": Queue[str]()})


async def repeat(call: Callable[[int], Awaitable[object]], count: int) -> None:
    for start in range(0, count, BATCH):
        await asyncio.gather(*map(call, range(start, min(count, start + BATCH))))


async def fill(keys: Dict[str], count: int, ttl: float | datetime.datetime) -> None:
    for start in range(0, count, BATCH):
        await keys.update({f"user/{n}": "x" for n in range(start, min(count, start + BATCH))}, ttl)


async def one_date(folder: str, count: int) -> Figures:
    async def expire() -> None:
        while await keys.size(timeout=None):  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    async with Cluster(1, objects, data_dir=folder) as cluster:
        keys, end = Dict[str].on(cluster.nodes[0], "keys"), time.time() + 1 + count / 25_000
        await fill(keys, count, datetime.datetime.fromtimestamp(end, datetime.UTC))
        if await keys.size() != count:
            raise RuntimeError("the date has come before all keys were added: run this on an idle machine")
        await asyncio.sleep(end - time.time() - 0.2)
        return await strain(expire())


async def one_ttl(folder: str, count: int) -> Figures:
    async with Cluster(1, objects, data_dir=folder) as cluster:
        await fill(Dict[str].on(cluster.nodes[0], "keys"), count, HOUR_S)
        return await strain(cluster.advance(HOUR_S, timeout=120))


async def delayed_jobs(folder: str, count: int) -> Figures:
    async with Cluster(1, objects, data_dir=folder) as cluster:
        jobs = Queue[str].on(cluster.nodes[0], "jobs")
        await repeat(lambda _: jobs.put("x", delay=HOUR_S), count)
        return await strain(cluster.advance(HOUR_S, timeout=120))


async def catching_up(folder: str, count: int) -> Figures:
    async with Cluster(3, objects, data_dir=folder) as cluster:
        leader = await cluster.leader()
        keys, follower = Dict[str].on(leader, "keys"), cluster.nodes[leader.id % 3]
        await fill(keys, BATCH, HOUR_S)
        with cluster.pause_loop(follower.id):
            for _ in range(count):
                await fill(keys, BATCH, HOUR_S)
        return await strain(follower.read_barrier(timeout=None))


async def slow_watchers(folder: str, count: int, *, is_remote: bool = False) -> Figures:
    async with Cluster(1, objects, data_dir=folder) as cluster, cluster.connect() as client:
        keys = Dict[str].on(client if is_remote else cluster.nodes[0], "keys")
        watches = [keys.watch() for _ in range(READERS)]
        await asyncio.gather(*map(anext, watches))
        await repeat(lambda n: keys.put(str(n % 100), f"{n:1000}"), count)
        return await strain(step_all([it.__anext__ for it in watches]))


async def step_all(steps: list[Callable[[], Awaitable[object]]]) -> None:
    await asyncio.gather(*(step() for step in steps))


CASES: list[tuple[int, str, Case]] = [
    (30_000, "keys that end at one date", one_date),
    (30_000, "keys whose `ttl` ends together", one_ttl),
    (10_000, "delayed jobs that fall due together", delayed_jobs),
    (50, f"entries of {BATCH} keys that a follower catches up on", catching_up),
    (500, f"changes of 1 KB that {READERS} watchers on a node lag behind", slow_watchers),
    (500, "the same for watchers on a client", functools.partial(slow_watchers, is_remote=True)),
]
