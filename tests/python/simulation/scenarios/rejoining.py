"""Members that stay away are forgotten, and join anew: their calls, watches and consumers go on."""

import asyncio
import contextlib
from unittest import mock

import aioraft
from aioraft.objects import Dict, Queue
from aioraft.testing import World

from . import Outcomes, config_of, node_or_client

BUGS = {
    "loops-end-at-a-removal": (
        mock.patch(
            "aioraft._binding._background._removed_node_rejoin.Rejoining._wait_for_rejoin",
            mock.AsyncMock(return_value=False),
        ),
        "has not survived",
    ),
}


def run(seed):
    outcomes, mirrors = Outcomes(), {}

    async def surviving(work):
        try:
            await work()
        except aioraft.RaftError as error:
            raise AssertionError("a loop has not survived") from error

    async def member(process):
        done, jobs = Dict[int](), Queue[str]()
        config = config_of(seed, absence_timeout=2)
        node = node_or_client(process, config, {"done": done, "jobs": jobs}, voters=3, forget_after=3)
        mirror = mirrors[node] = {}

        async def watch():
            async for update in done.watch():
                update.into(mirror)

        async with node, asyncio.TaskGroup() as tasks:
            tasks.create_task(surviving(watch))
            tasks.create_task(surviving(lambda: jobs.consume(lambda job: done.put(job, 1), lease=3, retry_after=0.1)))
            async for number in process.rounds(1):
                with contextlib.suppress(aioraft.RemovedError), outcomes.of(job := f"{process.pid}.{number}"):
                    await jobs.put(job)

    async def all_are_members(node):
        while await node.objects["jobs"].size():
            await asyncio.sleep(1)
        outcomes.check(done := await node.objects["done"].items())
        await asyncio.sleep(0.1)
        assert mirrors[node] == done, "a watch is behind"
        assert node.id in node.members()

    return World(seed, processes=5, main=member).run(seconds=40, check=all_are_members)
