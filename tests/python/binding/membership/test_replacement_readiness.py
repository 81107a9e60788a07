"""A node that replaces a lost member is first ready when it has that member's vote (rule H9)."""

import asyncio

import pytest

import aioraft
from aioraft.testing import World
from tests.support.machines import Kept

pytestmark = pytest.mark.slow

GAVE_UP = "still has its vote"


def plain_node(process, **settings):
    return aioraft.Node(**process.settings, **settings)


def worker(process, **settings):
    return aioraft.Node.from_env(**settings)


class Service:
    """Records how long each process waits in its first `ready()`, and which members it knows then."""

    def __init__(self, make_node, *, processes=3, workers=1, spares=0, **settings):
        self.make_node = make_node
        self.settings = settings
        self.first_ready = {}
        self.world = World(1, main=self.main, processes=processes, workers=workers, spares=spares)

    async def main(self, process):
        async with self.make_node(process, **self.settings) as node:
            await node.read_barrier(timeout=None)
            loop = asyncio.get_running_loop()
            caught_up_s = loop.time()
            await node.ready()
            self.first_ready[process] = loop.time() - caught_up_s, process.machine.node.status()
            await node.wait_stopped()

    async def start(self, machine):
        """Start the machine, and return the wait and the node's status of the first process that is ready."""
        machine.start()
        while not (results := [self.first_ready[it] for it in machine.processes if it in self.first_ready]):
            await asyncio.sleep(0.01)
        return results[0]

    async def replace(self, machine):
        await machine.stop()
        machine.wipe()
        return await self.start(machine)

    def play(self, script):
        async def run():
            await asyncio.sleep(8)
            await script(self.world.machines)

        self.world.play(run, timeout=300)


@pytest.mark.parametrize(("make_node", "workers"), [(plain_node, 1), (worker, 2)])
def test_a_rollout_that_loses_every_disk_keeps_the_quorum(make_node, workers):
    async def script(machines):
        for machine in machines * 2:
            _, status = await service.replace(machine)
            assert status.votes
            assert status.voters == 3

    service = Service(make_node, workers=workers, state_machine=Kept)
    service.play(script)


def test_a_replacement_gets_its_vote_while_another_member_is_down():
    async def script(machines):
        machines[0].cut_power()
        _, status = await service.replace(machines[1])
        assert status.votes
        assert status.voters == 5

    service = Service(plain_node, processes=5, state_machine=Kept)
    service.play(script)


@pytest.mark.parametrize(("make_node", "workers"), [(plain_node, 1), (worker, 2)])
def test_a_replacement_that_the_leader_does_not_promote_is_ready_after_a_warning(make_node, workers, caplog):
    async def script(machines):
        service.settings = {}  # a node without the state machine gets no vote
        waited_s, status = await service.replace(machines[0])
        assert not status.votes
        assert 9 < waited_s < 12

    service = Service(make_node, workers=workers, state_machine=Kept)
    service.play(script)
    assert caplog.text.count(GAVE_UP) == 1


def test_a_replacement_with_a_number_of_voters_does_not_wait_for_a_vote():
    async def script(machines):
        waited_s, _ = await service.replace(machines[0])
        assert waited_s < 1

    service = Service(plain_node, voters=3, state_machine=Kept)
    service.play(script)


def test_a_new_member_that_replaces_nobody_does_not_wait_for_a_vote():
    async def script(machines):
        service.settings = {}
        waited_s, status = await service.start(machines[3])
        assert not status.votes
        assert waited_s < 1

    service = Service(plain_node, spares=1, state_machine=Kept)
    service.play(script)
