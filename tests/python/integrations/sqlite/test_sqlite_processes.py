"""A database lives through kills, a new member, a backup and a restore. `make test-large` runs this with 3 GiB."""

import asyncio
import contextlib
import itertools
import os
import pathlib
import random
import shutil
import sqlite3
import sys
from asyncio.subprocess import PIPE

import pytest

import aioraft
from aioraft import _cli
from tests.support.processes import reserved_addresses
from tests.support.programs import rows_node

pytestmark = [pytest.mark.processes, pytest.mark.slow]

MIB = int(os.environ.get("AIORAFT_DATABASE_MIB", "40"))
ROW_BYTES, WRITERS = 64 << 10, 16


class Site(contextlib.AsyncExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.running = folder, {}
        self.callback(shutil.rmtree, folder)
        self.addresses = self.enter_context(reserved_addresses(4))
        self.push_async_callback(lambda: asyncio.gather(*map(self.kill, [*self.running])))

    async def start(self, number, seed=1):
        command = sys.executable, rows_node.__file__, self.folder / str(number), self.addresses[number]
        self.running[number] = await asyncio.create_subprocess_exec(
            *command, self.addresses[seed], stdin=PIPE, stdout=PIPE
        )

    async def kill(self, number):
        self.running[number].kill()
        await self.running.pop(number).communicate()

    async def report(self, what, number):
        """Wait until the node has caught up."""
        process = self.running[number]
        process.stdin.write(b"\n")
        stall_s = float(await process.stdout.readline())
        status = await asyncio.to_thread(pathlib.Path(f"/proc/{process.pid}/status").read_text)
        peak_mib = int(status.split("VmHWM:")[1].split()[0]) >> 10
        sys.stdout.write(f"{what}: {peak_mib} MiB of memory at most, the longest stall {stall_s:.2f} s\n")

    def numbers_in_file(self, number):
        with contextlib.closing(sqlite3.connect(self.folder / f"{number}/state-machine/state.sqlite3")) as db:
            assert db.execute("PRAGMA quick_check").fetchall() == [("ok",)]
            return [found for (found,) in db.execute("SELECT number FROM row ORDER BY number")]

    async def tool(self, *arguments):
        assert await asyncio.to_thread(_cli.main, [*map(str, arguments)]) == 0


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.timeout(120 + MIB)
@pytest.mark.asyncio
async def test_every_acknowledged_row_is_there_once(tmp_path):
    numbers, acknowledged, rng = itertools.count(), [], random.Random(1)

    async def write_until(mib):
        async def write():
            while len(acknowledged) * ROW_BYTES < mib * 2**20:
                number = next(numbers)
                with contextlib.suppress(aioraft.AppliedWithoutResultError):  # its host has restarted
                    await client.propose(number.to_bytes(8) + os.urandom(ROW_BYTES - 8), timeout=None)
                acknowledged.append(number)

        await asyncio.gather(*(write() for _ in range(WRITERS)))

    async def kill_while_writing(number, mib):
        writing = asyncio.create_task(write_until(mib))
        await asyncio.wait([writing], timeout=rng.uniform(0.02, 0.1))
        await site.kill(number)
        await site.start(number)
        await writing

    async with Site(tmp_path) as site:
        await site.start(1)
        await site.report("a new cluster", 1)
        await site.start(2)
        client = await site.enter_async_context(aioraft.connect([*site.addresses.values()][:3], session_ttl=3600))
        await write_until(MIB / 10)
        await site.report(f"with {MIB / 10:g} MiB", 1)
        for number, share in (1, 0.3), (2, 0.6), (1, 0.9):
            await kill_while_writing(number, MIB * share)
        await site.report(f"with {MIB * 0.9:g} MiB", 1)

        await site.start(3)
        scratch = tmp_path / "3/state-machine/scratch"
        while MIB > 100 and not any(scratch.glob("*/copy")):
            await asyncio.sleep(0.05)
        await site.kill(3)  # with a large database, in the middle of its restore
        await site.start(3)
        await site.report("a new member", 3)

        ask = "--node", site.addresses[2], "--timeout", 60 + MIB
        await site.tool("backup", tmp_path / "base", *ask)
        await site.report("the node of the backup", 2)
        await write_until(MIB * 0.95)
        moment, at_moment = await client.read_barrier(), sorted(acknowledged)
        await kill_while_writing(3, MIB)
        await site.tool("backup", tmp_path / "moment", "--base", tmp_path / "base", "--at-index", moment, *ask)
        for number in 1, 2, 3:
            await site.report("at the end", number)
            assert await asyncio.to_thread(site.numbers_in_file, number) == sorted(acknowledged)

        await site.tool("restore", tmp_path / "moment", tmp_path / "4")
        for what in "a restored node", "its next start":
            await site.start(4, seed=4)
            await site.report(what, 4)
            assert await asyncio.to_thread(site.numbers_in_file, 4) == at_moment
            await site.kill(4)
