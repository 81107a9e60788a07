"""A state machine's next version goes out to all machines but one, back, and then out to all, while machines lose power,
are cut off and are suspended. The new build keeps asking for its new command. No node stops, no copy differs, every
outcome is true, the version stays until the last member knows it, and no watcher goes back.

Then a third version is deployed whose upgrade fails. Machines are killed in it, and return with a fixed one. Each entry
is applied in the same version on all replicas, and in every replay.
"""

import asyncio
import contextlib
import itertools
import json
import random
from unittest import mock

import aioraft
from aioraft._binding._replica._upgrades import describe_obstacle
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults


def without_last_member(needed, members):
    return describe_obstacle(needed, sorted(members, key=lambda it: it[2] or 0)[1:])


def without_absent_members(needed, members):
    return describe_obstacle(needed, [it for it in members if it[2] is not None])


_GATE, _STOPPED = (
    "aioraft._binding._replica._upgrades.describe_obstacle",
    "knows only version 1|upgraded too early|has failed in the cluster",
)

BUGS = {
    "last-member-not-awaited": (mock.patch(_GATE, without_last_member), _STOPPED),
    "absent-member-not-awaited": (mock.patch(_GATE, without_absent_members), _STOPPED),
}

HOLD_S = 2


class Orders(aioraft.StateMachine[None]):
    def __init__(self):
        self.numbers = []

    def apply(self, entry):
        self.numbers.append(int(entry.data))

    def query(self, question):
        return len(self.numbers)

    def snapshot(self):
        return json.dumps(vars(self)).encode()

    def restore(self, data):
        vars(self).update(json.loads(data))


class HeldOrders(Orders, version=2):
    """An order can be held back, and is then placed by a scheduled command."""

    held = None

    def upgrade(self, version):
        assert self.held is None, "a second upgrade"
        self.held = []

    def apply(self, entry):
        match entry.data.split():
            case [b"hold", number]:
                self.held.append([entry.timestamp + HOLD_S, int(number)])
            case [b"place", number]:
                if self.held and self.held[0][1] == int(number):
                    if entry.timestamp < self.held.pop(0)[0]:
                        raise OSError("a scheduled command has come early")
                    self.numbers.append(int(number))
            case _:
                super().apply(entry)

    def scheduled_command(self):
        return (self.held[0][0], b"place %d" % self.held[0][1]) if self.held else None


class BrokenOrders(HeldOrders, version=3):
    def upgrade(self, version):
        if version == 3:
            raise LookupError("this upgrade always fails")
        super().upgrade(version)


class FixedOrders(HeldOrders, version=3):
    def upgrade(self, version):
        if version < 3:
            super().upgrade(version)


def run(seed):
    outcomes, rng, numbers = Outcomes(), random.Random(seed), itertools.count()

    async def order(process, node, command, needs):
        async for _ in process.rounds(0.5):
            with outcomes.of(number := next(numbers)):
                await node.propose(command % number, needs=needs, timeout=5)

    async def watch(node):
        seen = -1
        async for count in node.watch(b"", result=int):
            assert count > seen, "a watch has gone back, or has repeated an answer"
            seen = count

    version_at = {}

    def observed(kind):
        class Observed(kind):
            def apply(self, entry):
                if version_at.setdefault(entry.index, entry.version) != entry.version:
                    raise OSError(f"an upgrade has two outcomes, as entry {entry.index} shows")
                return super().apply(entry)

        return Observed()

    def build(kind):
        async def main(process):
            if process.machine.is_client:
                calls = aioraft.connect(process.seeds, config=config_of(seed))
            else:
                calls = aioraft.Node(**process.settings, state_machine=observed(kind), config=config_of(seed))
            async with calls, asyncio.TaskGroup() as tasks:
                tasks.create_task(order(process, calls, b"%d", None))
                if kind is not Orders:
                    tasks.create_task(order(process, calls, b"hold %d", 2))
                await watch(calls)

        main.__name__ = kind.__name__
        return main

    async def cause_fault():
        machine, seconds = rng.choice(world.machines), rng.uniform(0.1, 4)
        match rng.choice(["power", "isolation", "pause"]):
            case "power":
                machine.cut_power()
                await asyncio.sleep(seconds)
                machine.start()
            case "isolation":
                with world.isolate(machine):
                    await asyncio.sleep(seconds)
            case _:
                machine.pause(seconds)
        await asyncio.sleep(rng.uniform(0, 2))

    async def deploy(main, machines):
        for machine in machines:
            await machine.stop() if rng.random() < 0.5 else machine.cut_power()
            await asyncio.sleep(rng.uniform(0, 2))
            machine.start(main)
            await cause_fault()

    async def version_of(node):
        while True:
            with despite_faults():
                await node.read_barrier()
                return node.status().machine_version

    async def placed(node):
        await asyncio.sleep(2 * HOLD_S)
        await node.read_barrier()
        assert node.state_machine.held == [], "a scheduled command has not come"
        return node.state_machine.numbers

    async def upgrade(node):
        with contextlib.suppress(aioraft.UpgradeError):
            await node.query(b"", needs=3, timeout=60)

    async def fix_upgrade(members):
        await deploy(build(BrokenOrders), members)
        caller, victim, other = rng.sample(members, len(members))
        await asyncio.gather(*(member.call(version_of) for member in members))
        victim.processes[0].block(600)  # it stores the entry, and does not get to the end of `upgrade`
        other.processes[0].block(rng.choice((0.01, 5)))
        await caller.call(upgrade)
        victim.cut_power()
        victim.start(fixed := build(FixedOrders))
        await cause_fault()
        assert await victim.call(version_of) == 2, "a fixed build has changed the outcome"
        await deploy(fixed, [caller, other])
        await caller.call(lambda node: node.upgrade_to(3, timeout=60))

    async def script():
        *members, client = world.machines
        await members[0].call(version_of)
        *first, last = rng.sample(members, len(members))
        await deploy(new, [client, *first])
        for _ in range(3):
            await cause_fault()
        await deploy(old, first)
        assert await last.call(version_of) == 1, "the version was upgraded too early"
        await deploy(new, rng.sample(members, len(members)))
        for _ in range(3):
            await cause_fault()
        await asyncio.sleep(10)
        assert await last.call(version_of) == 2, "the version was not upgraded"
        await fix_upgrade(members)
        await world.settle()
        outcomes.check(await last.call(placed))

    old, new = build(Orders), build(HeldOrders)
    return (world := World(seed, clients=1, main=old)).play(script)
