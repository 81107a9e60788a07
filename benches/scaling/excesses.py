"""The cases of `growth.py` in which callers want too much: a long result, one range, or more room than there is."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import sys

import aioraft
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG, Cluster
from benches.scaling.bursts import BATCH, Case, objects
from benches.scaling.strain import Figures, strain

VALUE = "x" * 1000
CLIENTS = 4
CALLS_EACH = 10

READER = """
import sys, aioraft.sync
with aioraft.sync.connect(sys.argv[1], cluster=sys.argv[2]) as client:
    client.object(aioraft.sync.Dict[str], "keys").items(timeout=60)
"""


async def fill(keys: Dict[str], count: int) -> None:
    for start in range(0, count, BATCH):
        await keys.update({f"user/{n}": VALUE for n in range(start, min(count, start + BATCH))})


async def run_python(*arguments: str) -> None:
    """In another process, whose memory does not count."""
    process = await asyncio.create_subprocess_exec(sys.executable, *arguments, stdout=asyncio.subprocess.DEVNULL)
    if await process.wait():
        raise RuntimeError("the client has failed: see its output")


async def long_read(folder: str, count: int, *, is_remote: bool = False) -> Figures:
    async with Cluster(1, objects, data_dir=folder) as cluster:
        [node] = cluster.nodes
        await fill(keys := Dict[str].on(node, "keys"), count)
        await node.snapshot(timeout=60)  # so that none runs beside the read
        return await strain(run_python("-c", READER, node.address, node.cluster) if is_remote else keys.items())


async def moving_range(folder: str, count: int) -> Figures:
    async def append(t: aioraft.Transaction, keys: Dict[str]) -> None:
        last = await t.on(keys).keys(limit=1, reverse=True)
        await t.on(keys).put(f"{int(last[0]) + 1 if last else 0:09}", "")

    async def work(client: aioraft.Client) -> None:
        for _ in range(CALLS_EACH):
            await client.transact(append, Dict[str].on(client, "keys"), timeout=120)

    async with Cluster(1, objects, data_dir=folder) as cluster, contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(cluster.connect()) for _ in range(CLIENTS)]
        await work(clients[0])
        before = await cluster.nodes[0].read_barrier()
        figures = await strain(asyncio.gather(*(work(clients[task % CLIENTS]) for task in range(count))))
        return figures | {"entries a call": (await cluster.nodes[0].read_barrier() - before) / (count * CALLS_EACH)}


async def full_store(folder: str, count: int) -> Figures:
    async def refuse_and_clear() -> None:
        with contextlib.suppress(aioraft.MemoryLimitError):
            for number in range(count):
                await keys.put(str(number), VALUE)
        await run_python("-m", "aioraft", "clear", "keys", "--yes", "--node", node.address, "--cluster", node.cluster)

    config = dataclasses.replace(TEST_CONFIG, max_state_bytes=count * len(VALUE))
    async with Cluster(1, objects, data_dir=folder, config=config) as cluster:
        [node] = cluster.nodes
        keys = Dict[str].on(node, "keys")
        with contextlib.suppress(aioraft.MemoryLimitError):
            await fill(keys, count)
        return await strain(refuse_and_clear())


EXCESSES: list[tuple[int, str, Case]] = [
    (10_000, "values of 1 KB in one read on a node", long_read),
    (10_000, "values of 1 KB in one read of a client, at its host", functools.partial(long_read, is_remote=True)),
    (16, f"tasks of {CLIENTS} clients whose transactions share a moving range", moving_range),
    (10_000, "KB in a store that gets full, and is cleared", full_store),
]
