"""Each machine has a service with a database, and a script without one, which takes a lock and writes rows.

Either may start first, also in an empty directory. Every replica must end with every acknowledged row.
"""

import asyncio
import contextlib
from unittest import mock

import aioraft
from aioraft._binding._replica._machine_record import MachineRecord
from aioraft._binding._replica._missing_machine_guard import MissingMachineGuard
from aioraft.sqlite import Database, connect
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults


class ScriptsHostFreely(contextlib.ExitStack):
    def __enter__(self):
        self.enter_context(mock.patch.object(MachineRecord, "read", lambda _: MachineRecord.NONE))
        self.enter_context(mock.patch.object(MachineRecord, "write"))
        self.enter_context(mock.patch.object(MissingMachineGuard, "check_command"))


DAMAGE = "writes are lost|differ|diverged|no such table|no state_machine|do not accept SQL"
BUGS = {
    "scripts-host-freely": (ScriptsHostFreely(), DAMAGE),
    "peers-not-considered": (mock.patch.object(MissingMachineGuard, "check_command"), DAMAGE),
}


def run(seed):
    outcomes, config, services = Outcomes(), config_of(seed), set()

    async def insert(node, name):
        with despite_faults():
            await connect(node).execute("CREATE TABLE IF NOT EXISTS note (name)")
            with outcomes.of(name):
                await connect(node).execute("INSERT INTO note VALUES (?)", [name])

    async def service(process):
        await asyncio.sleep(process.random.choice([0, 1, 6]))  # its imports take a while
        async with aioraft.Node.from_env(state_machine=Database, config=config) as node:
            async for number in process.rounds(0.5):
                await insert(node, f"{process.pid}.{number}")

    async def script(process):
        async with aioraft.Node.from_env(config=config) as node:
            async for number in process.rounds(1):
                with despite_faults():
                    async with node.lock("cron", timeout=5):
                        if outcomes.applied:  # until then, the cluster may have no database at all
                            await insert(node, f"{process.pid}.{number}")

    async def main(process):
        if services.isdisjoint(process.machine.processes):
            services.add(process)
            await service(process)
        else:
            await script(process)

    async def has_all_rows(node):
        outcomes.check([row["name"] for row in await connect(node).fetch("SELECT name FROM note")])

    return World(seed, workers=2, main=main).run(seconds=30, check=has_all_rows)
