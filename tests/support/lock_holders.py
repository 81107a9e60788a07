"""A process that holds a lock in the cluster and in a group, and nodes that compete for it."""

import asyncio
import contextlib
import json
import pathlib
import sys
from collections.abc import AsyncIterator
from typing import Any

import aioraft
from aioraft.objects import Counter
from tests.support.driver_help import DEADLINE

HOLDER = """
import asyncio, json, sys, aioraft
from aioraft.objects import Counter

async def main(name, where, data_dir, config):
    config = aioraft.Config(**{"release_locks_on_exit": True, **config})
    if data_dir is None:
        calls = aioraft.connect(where, config=config)
    else:
        calls = aioraft.Node(id=3, members={int(id): at for id, at in where.items()}, data_dir=data_dir, config=config)
    async with calls:
        room = await calls.groups("rooms", Counter).open("lobby")
        async with calls.lock(name, ttl=3600), room.lock(name, ttl=3600):
            print("holds", flush=True)
            await asyncio.Event().wait()

asyncio.run(main(*json.loads(sys.argv[1])))
"""


@contextlib.asynccontextmanager
async def holder(
    name: str, where: object, data_dir: pathlib.Path | None = None, **config: Any
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a process that holds the lock `name` in the cluster and in a group.

    The process is node 3 if `data_dir` is given, and otherwise a client. By default it has `release_locks_on_exit`.
    """
    arguments = json.dumps([name, where, data_dir and str(data_dir), config])
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", HOLDER, arguments, stdout=asyncio.subprocess.PIPE
    )
    try:
        assert process.stdout is not None
        assert (await asyncio.wait_for(process.stdout.readline(), DEADLINE)).rstrip() == b"holds"
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@contextlib.asynccontextmanager
async def nodes_of(members: dict[int, str], ids: list[int], folder: pathlib.Path, **options: Any) -> AsyncIterator[Any]:
    """Start these nodes. Yield two objects that have locks: the first node, and its replica of a group."""
    async with contextlib.AsyncExitStack() as stack:
        nodes = [aioraft.Node(id=id, members=members, data_dir=folder / str(id), **options) for id in ids]
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        rooms = [node.groups("rooms", Counter) for node in nodes]
        yield nodes[0], await rooms[0].open("lobby")


async def take(places: Any, name: str) -> None:
    for place in places:
        async with place.lock(name, timeout=DEADLINE):
            pass


async def is_held(places: Any, name: str) -> bool:
    held = []
    for place in places:
        await place.read_barrier()
        held.append(any(it.name == name for it in await place.locks()))
    return held == [True, True]
