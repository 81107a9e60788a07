"""Workers in a `World`, for tests of what a worker does while its machine's node is unavailable."""

import asyncio
import functools
import types

import aioraft
from aioraft.testing import World


class Tally(aioraft.Replicated):
    """An own class keeps the node on the loop of its process, which `Process.block` stops."""

    total: int = 0

    @aioraft.command
    def add(self) -> int:
        self.total += 1
        return self.total

    @aioraft.query
    def get(self) -> int:
        return self.total


def room():
    return Tally()


class Scene:
    """Three machines. On the first, `host` runs the node, and `guest` is the worker under test."""

    def __init__(self, replicas=None):
        self.apps, self.replicas = {}, replicas
        self.world = World(1, processes=3, workers=2, main=self.main)

    async def main(self, process, make=room):
        worker = aioraft.Node.from_env(objects={"tally": Tally()}, config=aioraft.Config(release_locks_on_exit=True))
        rooms = worker.groups("rooms", make, replicas=self.replicas)
        async with worker:
            lobby = await rooms.open("lobby")
            tallies = [worker.objects["tally"], lobby.state]
            self.apps[process] = types.SimpleNamespace(worker=worker, logs=[worker, lobby], tallies=tallies)
            await worker.wait_stopped()

    def play(self, script):
        async def run():
            await asyncio.sleep(8)
            self.machine, *self.others = self.world.machines
            self.cast()
            await script()

        self.world.play(run)

    def cast(self):
        self.host, self.guest = sorted(self.machine.processes, key=lambda it: it.node is None)

    @property
    def app(self):
        return self.apps[self.guest]

    def at_home(self):
        return [it._log.driver().has_local_host for it in self.app.logs]

    async def add(self):
        return await asyncio.gather(*(self.guest.call(it.add) for it in self.app.tallies))

    async def lock(self, ttl):
        async def hold(log):
            async with log.lock("one", ttl=ttl):
                await asyncio.Event().wait()

        tasks = await self.guest.call(lambda: [asyncio.create_task(hold(it)) for it in self.app.logs])
        await asyncio.sleep(1)
        return tasks

    async def locks(self):
        process = self.others[0].processes[0]
        return [len(await process.call(it.locks)) for it in self.apps[process].logs]

    async def lead(self, machine):
        if (leader := self.world.machines[machine.node.status().leader - 1]) is not machine:
            await leader.call(lambda node: node.transfer_leader(machine.number))

    async def deploy(self, machine, make):
        await machine.stop()
        machine.start(functools.partial(self.main, make=make))
        await asyncio.sleep(8)

    async def waits_for_its_node(self):
        self.host.block(8)
        adding = asyncio.ensure_future(self.add())
        await asyncio.sleep(7)
        waits = self.at_home() == [True, True] and not adding.done()
        await adding
        await asyncio.sleep(4)
        return waits
