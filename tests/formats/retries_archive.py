"""The archives `retries-6` and `retries-7`: the same calls of a queue, whose retries and ids format 7 has changed.

Half of them are in a snapshot. The log has the others, and a check with the digests of its writer.
"""

import asyncio
from typing import Any
from unittest import mock

import aioraft
from aioraft.objects import Queue


def start(data_dir: Any) -> Any:
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:7400"},  # never dialled
        listen="127.0.0.1:0",
        data_dir=data_dir,
        objects={"jobs": Queue[int]()},
        config=aioraft.Config(close_timeout=0),
    )


async def describe(jobs: Any) -> list[Any]:
    """Return the ready jobs in their order, each with its id and attempt."""
    items, terms, _ = await jobs._take_without((), 1 << 50, 99, 3600)
    await jobs._refuse_leases([*items], None)
    return [[item, terms[lease].id, terms[lease].attempt] for lease, item in items.items()]


async def fill(home, _):
    with mock.patch("aioraft._binding._replica._checks._restart_replay_check._CHECKPOINT_PAUSE_S", 3600.0):
        async with start(home / "data") as node:
            jobs = node.objects["jobs"]
            for first in 10, 20:
                await node.snapshot()
                for item in range(first, first + 3):
                    await jobs.put(item)
                    await jobs.submit(-item, id=str(item), ordering_key="shop")
                await node.transact(lambda t, job: t.on(jobs).cancel(job), str(first))
                for _ in range(2):
                    await jobs._fail_lease((await jobs.take()).lease, "ConnectionError", 0.01)
                    await asyncio.sleep(0.3)
            expected = {"ready": await describe(jobs)}
            await asyncio.sleep(3)  # until the check is stored
    return expected
