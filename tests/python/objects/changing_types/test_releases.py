"""Five nodes and a client go through five releases under load, forwards and back. The scenario `rollbacks` has more."""

import asyncio
import json
import random
import signal
import sys

import pytest

import aioraft
from tests.support import PROGRAMS
from tests.support.edits import Account, Release
from tests.support.processes import DEADLINE_S, reserved_addresses

pytestmark = pytest.mark.processes

EDITS = ("add", "rename", "remove", "object")


class Process:
    def __init__(self, account, **settings):
        self._account, self._settings = account, settings

    async def start(self, edits):
        program = PROGRAMS / "released_process.py", json.dumps([edits, self._settings])
        self.child = await asyncio.create_subprocess_exec(sys.executable, *program, stdout=asyncio.subprocess.PIPE)
        serves = asyncio.Event()
        self._reading = asyncio.create_task(self._read(serves))
        await asyncio.wait_for(serves.wait(), DEADLINE_S)

    async def _read(self, serves):
        async for line in self.child.stdout:
            if not line.endswith(b"\n"):  # it was killed in the middle
                break
            what, *call = line.decode().split()
            getattr(self._account, what)[*call] += 1
            if what == "acknowledged":
                serves.set()

    async def stop(self, how):
        assert self.child.returncode is None, "it has ended by itself"
        self.child.send_signal(how)
        await asyncio.wait_for(self._reading, DEADLINE_S)
        assert await self.child.wait() == (0 if how == signal.SIGTERM else -how)


@pytest.mark.nightly
@pytest.mark.asyncio
@pytest.mark.timeout(900)
async def test_no_process_stops_and_no_field_is_lost(tmp_path):
    account, rng = Account(), random.Random(1)
    with reserved_addresses(5) as addresses:
        seeds = [*addresses.values()][:3]
        processes = [
            Process(account, name=f"n{n}", seeds=seeds, advertise=at, listen=at, data_dir=f"{tmp_path}/{n}", voters=3)
            for n, at in addresses.items()
        ]
        processes.append(Process(account, addresses=seeds))
        try:
            await asyncio.gather(*(it.start(()) for it in processes))
            for count in (1, 2, 3, 4, 3, 2, 1, 0):
                for process in rng.sample(processes, len(processes)):
                    await process.stop(rng.choice([signal.SIGTERM, signal.SIGKILL]))
                    await process.start(EDITS[:count])
            whole, acknowledged = Release(EDITS[:2]), account.acknowledged.copy()
            async with aioraft.connect(seeds, objects=whole.objects()) as client:
                orders = await client.objects["orders"].items()
            for process in processes:
                await process.stop(signal.SIGKILL)
        finally:
            for child in [it.child for it in processes if it.child.returncode is None]:
                child.kill()
                await child.wait()
    account.acknowledged = acknowledged
    assert {counter for _, counter in acknowledged} == {*whole.counters}
    account.check({key: whole.counts(it) for key, it in orders.items()})
