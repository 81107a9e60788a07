"""A release with a new column and `uuid4()` is deployed and rolled back under load, with real processes."""

import asyncio
import contextlib
import json
import os
import sys
from asyncio.subprocess import PIPE

import pytest

import aioraft
from aioraft.sqlite import Database, connect
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.programs import sql_worker

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.asyncio]


class Machine:
    """One member with two workers."""

    def __init__(self, number, members, folder, acknowledged):
        self.workers, self.acknowledged = {}, acknowledged
        self.environment = os.environ | {
            "AIORAFT_ID": str(number),
            "AIORAFT_MEMBERS": ",".join(f"{member}={address}" for member, address in members.items()),
            "AIORAFT_DATA_DIR": str(folder / str(number)),
        }

    async def start(self, release):
        serving = [asyncio.Event(), asyncio.Event()]
        for event in serving:
            worker = await asyncio.create_subprocess_exec(
                sys.executable, sql_worker.__file__, str(release), stdin=PIPE, stdout=PIPE, env=self.environment
            )
            self.workers[worker] = asyncio.create_task(self.listen(worker, event))
        await asyncio.wait_for(asyncio.gather(*(event.wait() for event in serving)), DEADLINE_S)

    async def listen(self, worker, serving):
        async for line in worker.stdout:
            name, token = json.loads(line)
            self.acknowledged[name] = token
            if name.endswith("/20"):
                serving.set()

    async def stop(self, kills):
        statuses = []
        while self.workers:
            worker, listener = self.workers.popitem()
            if kills and worker.returncode is None:
                worker.kill()
            worker.stdin.close()
            await listener
            statuses.append(await worker.wait())
        assert set(statuses) <= {-9 if kills else 0}


async def test_no_row_is_lost_and_the_replicas_stay_equal(tmp_path):
    acknowledged = {}
    with reserved_addresses(3) as members:
        machines = [Machine(number, members, tmp_path, acknowledged) for number in members]
        async with contextlib.AsyncExitStack() as stack:
            for machine in machines:
                stack.push_async_callback(machine.stop, kills=True)
            await asyncio.gather(*(machine.start(1) for machine in machines))
            for release in (2, 1):
                for position, machine in enumerate(machines):
                    await machine.stop(kills=position % 2 == release % 2)
                    await machine.start(release)

        async with contextlib.AsyncExitStack() as stack:
            nodes = [
                aioraft.Node(id=number, members=members, data_dir=tmp_path / str(number), state_machine=Database)
                for number in members
            ]
            for node in nodes:
                await stack.enter_async_context(node)
            tables = [await connect(node).fetch("SELECT rowid, * FROM sale", timeout=DEADLINE_S) for node in nodes]
    assert tables[0] == tables[1] == tables[2]
    stored = {row["name"]: row["token"] for row in tables[0]}
    assert len(stored) == len(tables[0])
    assert acknowledged.items() <= stored.items()
    assert len(set(acknowledged.values())) > 6 * 20
