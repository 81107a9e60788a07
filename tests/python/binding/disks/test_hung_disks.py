"""A service on `from_env` goes on beside a disk that hangs for good, in virtual time (rule H1)."""

import asyncio

import pytest

import aioraft
from aioraft.objects import Counter
from aioraft.testing import World

HOUR_NS = 3600 * 10**9


def play(script):
    """Call `script` with a function that writes to a group, and the machines, of which the first one leads."""

    async def main(process):
        worker = aioraft.Node.from_env()
        rooms = worker.groups("rooms", Counter)
        async with worker:
            opens[process.machine] = rooms.open
            await worker.wait_stopped()

    async def write(machine, room):
        async def add():
            await (await opens[machine](room)).state.add()

        await machine.processes[0].call(add)

    async def begin():
        await world.settle()
        await write(world.machines[0], "old")
        await script(write, *sorted(world.machines, key=lambda machine: node_of(machine).status().role != "leader"))

    opens = {}
    (world := World(1, main=main)).play(begin, timeout=200)


def node_of(machine):
    return machine.node


def hang_disk(machine):
    """The node notices it with its next write."""
    machine._scheduler.machines.slow_disk(machine.number, HOUR_NS, machine._scheduler.after_ns(3600))


@pytest.mark.slow
@pytest.mark.parametrize("hung_role", ["leader", "follower"])
def test_new_groups_take_writes_beside_a_hung_disk(hung_role):
    async def script(write, leader, follower, sound):
        hung = leader if hung_role == "leader" else follower
        hang_disk(hung)
        await write(sound, "old")
        await asyncio.sleep(15)
        assert node_of(sound).status().failures_tolerated == 0
        for room in ("old", "a", "b", "c"):
            await write(sound, room)

    play(script)


@pytest.mark.slow
def test_a_hung_leader_hands_over_although_it_cannot_admit_a_follower_that_restarts():
    async def script(write, leader, restarted, sound):
        hang_disk(leader)
        await write(sound, "old")
        restarted.processes[0].kill()
        restarted.start()
        await asyncio.sleep(30)
        assert node_of(sound).status().leader not in (None, node_of(leader).id)
        await write(restarted, "old")

    play(script)
