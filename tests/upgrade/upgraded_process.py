"""A node or a client under load. It uses only what the former release has too, and both releases run it unchanged.

    upgraded_process.py FOLDER MEMBERS [ID]

Without `ID` it is a client. Whatever is acknowledged goes into `FOLDER/ledger`, a line of JSON each. SIGTERM ends it.
"""

import asyncio
import contextlib
import functools
import itertools
import json
import os
import pathlib
import random
import signal
import sys
import time

import aioraft
from aioraft.objects import Dict, Queue


class Load:
    shops = 20
    """How many groups of each kind the processes create while they run."""

    def __init__(self, folder, calls):
        self.ledger = os.open(folder / "ledger", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self.calls = calls
        self.names = (f"{os.getpid()}-{number}" for number in itertools.count())
        self.keys, self.jobs = Dict[int].on(calls, "keys"), Queue[str].on(calls, "jobs")
        placed = {"replicas": 2} if isinstance(calls, aioraft.Node) else {}
        self.kinds = {"shops": calls.groups("shops", Dict[int]), "rooms": calls.groups("rooms", Dict[int], **placed)}

    def note(self, what, *details):
        os.write(self.ledger, json.dumps([what, os.getpid(), *details]).encode() + b"\n")

    async def put(self):
        key = next(self.names)
        await self.keys.put(key, 1)
        self.note("key", key)

    async def put_in_group(self, kind):
        name, key = str(random.randrange(self.shops)), next(self.names)
        await (await self.kinds[kind].open(name)).state.put(key, 1)
        self.note(kind, name, key)

    async def hold(self, where):
        place = self.calls if where == "cluster" else await self.kinds["shops"].open("0")
        async with place.lock("door", ttl=3) as grant:
            began = time.monotonic()
            await asyncio.sleep(0.005)
            held = [began, time.monotonic()]
        self.note("lock", where, grant.token, *held)

    async def produce(self):
        job = next(self.names)
        await self.jobs.put(job)
        self.note("queued", job)

    async def consume(self):
        job = await self.jobs.get(lease=2)
        self.note("worked", job.item)
        await self.jobs.done(job.lease)

    async def repeat(self, step):
        while True:
            began = time.monotonic()
            with contextlib.suppress(aioraft.RaftError):
                await step()
            # On a busy machine, the load leaves time for the process that starts and catches up.
            await asyncio.sleep(0.05 + min(0.5, 3 * (time.monotonic() - began)))

    def steps(self):
        in_groups = [functools.partial(self.put_in_group, kind) for kind in self.kinds]
        holds = [functools.partial(self.hold, where) for where in ("cluster", "group")]
        return [self.put, self.produce, self.consume, *in_groups, *holds]


async def main(folder, members, number=None):
    folder, members = pathlib.Path(folder), {int(id): at for id, at in json.loads(members).items()}
    if number is None:
        calls = aioraft.connect(members.values())
    else:
        objects = {"keys": Dict[int](), "jobs": Queue[str]()}
        config = aioraft.Config(snapshot_entries=500, snapshot_trail=50)
        calls = aioraft.Node(id=int(number), members=members, data_dir=folder / number, objects=objects, config=config)
    await run_load(calls, lambda: Load(folder, calls))


async def run_load(calls, make_load):
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with calls:
        load = make_load()
        tasks = [asyncio.create_task(load.repeat(step)) for step in load.steps()]
        tasks += [asyncio.create_task(stop.wait()), asyncio.create_task(calls.wait_stopped())]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        for task in done:
            task.result()
        assert calls.status().difference is None, calls.status().difference


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
