"""Copies of groups move while machines come and go: a lock has one holder, a watch misses nothing, and a presence
holds up no move.
"""

import asyncio
import contextlib
from unittest import mock

import aioraft
from aioraft.objects import Dict
from aioraft.testing import World

from . import config_of, despite_faults, node_or_client

ROOMS = ("red", "blue")

BUGS = {
    "fence-not-sent": (
        mock.patch("aioraft._binding._log._fences.fences_of", lambda *_: ([], None)),
        "two holders|went back",
    ),
}


def run(seed):
    numbers, views = {name: [] for name in ROOMS}, {}

    async def count(process, rooms, name):
        async for _ in process.rounds(1):
            with despite_faults():
                room = await rooms.open(name)
                async with room.lock("pen", ttl=2) as grant:
                    number = (await room.state.get("last") or 0) + 1
                    await asyncio.sleep(0.1)
                    await room.state.update({"last": number, str(number): process.pid}, holding=grant)
                    assert number not in numbers[name], f"two holders have written {number}"
                    numbers[name].append(number)

    async def watch(rooms, name, mirror):
        async for update in (await rooms.open(name, timeout=None)).state.watch():
            before = 0 if update.is_whole else mirror.get("last", 0)
            update.into(mirror)
            assert mirror.get("last", 0) >= before, "a watch went back"
            assert len(mirror) in (0, mirror.get("last", 0) + 1), "a watch has a gap"

    async def attend(process, rooms, name):
        async with (await rooms.open(name, timeout=None)).present("guests", process.pid, timeout=None):
            await asyncio.Future()

    async def hotel(process):
        home = node_or_client(process, config_of(seed, absence_timeout=2))
        rooms = home.groups("rooms", Dict[int], **({} if process.machine.is_client else {"replicas": 3}))
        views[process.machine] = process, rooms, (mirrors := {name: {} for name in ROOMS})
        async with home, asyncio.TaskGroup() as tasks:
            for name in ROOMS:
                tasks.create_task(count(process, rooms, name))
                tasks.create_task(attend(process, rooms, name))
                tasks.create_task(watch(rooms, name, mirrors[name]))

    async def compare(process, rooms, mirrors):
        for name in ROOMS:
            items = await (room := await rooms.open(name)).state.items()
            assert items.get("last", 0) >= max(numbers[name], default=0), "the count went back"
            assert mirrors[name] == items, f"the watch of {name} is behind"
            assert process.pid in [it.value for it in await room.presence("guests").all()], "a guest is missing"
            with contextlib.suppress(aioraft.ConfigError):  # this process has no copy
                assert len(room.members()) <= 3, f"a move has not ended: {room.members()}"

    async def watches_are_whole():
        await asyncio.sleep(10)
        assert any(numbers.values())
        for process, rooms, mirrors in views.values():
            if process in process.machine.processes:
                await process.call(compare, process, rooms, mirrors)

    return World(seed, processes=4, clients=1, spares=1, main=hotel).run(seconds=40, check=watches_are_whole)
