"""Services and scripts that share the machines of a simulated cluster."""

import asyncio
import contextlib

import aioraft
from aioraft.testing import World
from aioraft.testing._world._machines import Process


class Program:
    """A process with a worker. Awaiting `program(function)` calls the function with that worker."""

    def __init__(self, machine, service, *, serves=False):
        self.started = asyncio.get_running_loop().create_future()

        async def main():
            self.worker = aioraft.Node.from_env(**service.arguments(machine.data_dir))
            if serves:
                self.worker._serve()
            try:
                await self.worker.start()
                self.started.set_result(None)
            except aioraft.FatalError as error:
                self.started.set_exception(error)
                await asyncio.Future()
            async with contextlib.aclosing(self.worker):
                await self.worker.wait_stopped()

        machine.main = main
        self.process = Process(machine)
        machine.processes.append(self.process)

    async def __call__(self, function):
        await self.started
        return await self.process.call(function, self.worker)

    @property
    def hosts(self):
        return self.process.node is not None


async def start(machines, service, **options):
    programs = [Program(machine, service, **options) for machine in machines]
    for program in programs:
        await program(lock)
    return programs


async def deploy(machine, service, **options):
    """Restart a machine with this service, and return its program once it works."""
    await machine.stop()
    [program] = await start([machine], service, **options)
    assert program.hosts
    return program


async def lead(machines, number):
    """Make the machine with this number the leader."""
    await machines[number - 1].call(lambda node: node.ready())
    [leader] = [machine for machine in machines if machine.node is not None and machine.node.status().role == "leader"]
    await leader.call(lambda node: node.transfer_leader(number))


async def lock(worker):
    async with worker.lock("cron", timeout=20):
        pass


async def hit(worker):
    return await worker.objects["hits"].add()


async def stop(programs):
    await asyncio.gather(*(program.process.stop() for program in programs))


def play(size, script, **options):
    world = World(1, processes=size, **options, main=lambda: asyncio.sleep(1e6))
    world.play(lambda: script(world.machines))
