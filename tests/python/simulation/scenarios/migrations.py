"""SQLite nodes keep asking for a migration. Machines are killed or partitioned in and around its attempts, and return
with other SQL for it, or with the previous build. Each entry stores the same row on every replica, a node stops only
with a reason, and once all have the same build, the cluster serves at the new version.
"""

import asyncio
import contextlib
import itertools
import random
import re
from unittest import mock

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults

BUGS = {
    "sql-not-stated": (
        mock.patch.object(SQLiteStateMachine, "_aioraft_sql_digests", lambda _: ()),
        "two outcomes|succeeded in the cluster",
    )
}

MIGRATIONS = {
    "previous": {},
    "failing": {2: "SELECT attempt(); CREATE UNIQUE INDEX one ON sale (shop)"},
    "cents": {2: "SELECT attempt(); ALTER TABLE sale ADD unit DEFAULT 'cents'"},
    "euros": {2: "SELECT attempt(); ALTER TABLE sale ADD unit DEFAULT 'euros'"},
}
REASONS = re.compile(r"schema\[2\] is not the SQL|knows only version 1")


def run(seed):
    outcomes, rng, numbers = Outcomes(), random.Random(seed), itertools.count()
    rows, stopped, attempts = {}, {}, []

    class Sales(SQLiteStateMachine):
        schema = {1: "CREATE TABLE sale (number, shop DEFAULT 1)"}  # noqa: RUF012

        def configure(self, db):
            db.create_function("attempt", 0, lambda: attempts.append(None))

        def apply(self, entry):
            [row] = self.db.execute("INSERT INTO sale (number) VALUES (?) RETURNING *", [int(entry.data)])
            if rows.setdefault(entry.index, (entry.version, *row)) != (entry.version, *row):
                raise OSError(f"an upgrade has two outcomes, as entry {entry.index} shows")

        def query(self, question):
            return [number for (number,) in self.db.execute("SELECT number FROM sale")]

    def build(name):
        kind = type("Sales", (Sales,), {"schema": Sales.schema | MIGRATIONS[name]})

        async def main(process):
            stopped.pop(process.machine, None)
            try:
                async with aioraft.Node(**process.settings, state_machine=kind(), config=config_of(seed)) as node:
                    async for _ in process.rounds(0.3):
                        with outcomes.of(number := next(numbers)):
                            await node.propose(b"%d" % number, timeout=2)
                        with despite_faults():
                            await node.upgrade_to(len(kind.schema), timeout=0.5)
            except (aioraft.FatalError, aioraft.ConfigError) as error:
                if not REASONS.search(str(error)):
                    raise
                stopped[process.machine] = str(error)
            await asyncio.Event().wait()

        main.__name__ = name
        return main

    def restart(machine, name):
        machine.cut_power() if rng.random() < 0.5 or not machine.processes else machine.processes[0].kill()
        machine.start(build(name))

    async def strike_at_next_attempt():
        for machine in rng.sample(world.machines, rng.randrange(len(world.machines))):
            await asyncio.sleep(rng.uniform(0, 0.1))
            for process in machine.processes:
                process.block(rng.uniform(0, 6))  # as if its attempt took that long
        attempts.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(5):
                while not attempts:
                    await asyncio.sleep(0.002)
        with world.isolate(rng.choice(world.machines)) if rng.random() < 0.5 else contextlib.nullcontext():
            name = rng.choice(list(MIGRATIONS))
            for machine in rng.sample(world.machines, rng.randint(1, len(world.machines))):
                restart(machine, name)
                await asyncio.sleep(rng.choice((0, 0.01, 1)))
            await asyncio.sleep(rng.uniform(0, 5))

    async def finish_deployment():
        """Find the SQL that the cluster has run, as an operator would from the errors."""
        for name in "cents", "euros":
            for machine in world.machines:
                restart(machine, name)
            await asyncio.sleep(15)
            if len(stopped) < len(world.machines) / 2:
                return [machine for machine in world.machines if machine not in stopped]
        raise AssertionError(f"no build has a quorum: {stopped}")

    async def sales_after_upgrade(node):
        with outcomes.of(number := next(numbers)):
            await node.propose(b"%d" % number)
        acknowledged = set(outcomes.applied)
        found = await node.query(b"", needs=None if stopped else 2)
        assert acknowledged <= set(found), "an acknowledged write is lost"

    async def script():
        await asyncio.sleep(6)
        for name in "failing", rng.choice(("failing", "cents")), rng.choice(("cents", "euros")):
            for machine in world.machines:
                restart(machine, name)
            await strike_at_next_attempt()
        for machine in await finish_deployment():
            await machine.call(sales_after_upgrade)
        # A database that has run other SQL than the cluster needs an operator.
        assert all("is not the SQL" in reason for reason in stopped.values())
        for machine in world.machines:
            await machine.stop()

    return (world := World(seed, processes=rng.choice((3, 3, 5)), main=build("previous"))).play(script)
