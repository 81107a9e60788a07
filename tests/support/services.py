"""A service under `from_env` in virtual time, whose machines a script restarts with other builds."""

import asyncio
import functools
import inspect

import aioraft
from aioraft.testing import World


class Remote:
    """Calls the methods of an object in its process."""

    def __init__(self, process, worker, target):
        self.process, self.worker, self.target = process, worker, target

    def __getattr__(self, method):
        return functools.partial(self.process.call, getattr(self.target, method))


class Service(dict):
    """A build is the class of its one object. This has that object on each machine, by the machine's position."""

    def __init__(self, size):
        self.world = World(1, processes=size, main=self._idle)
        self.in_group = False
        self.groups = None
        """Those of the machine that has started last."""

    async def _idle(self):
        await asyncio.Event().wait()

    async def deploy(self, make, *numbers, crash=False):
        """Restart these machines, or all, in turn. Return the last one's object, or raise what has refused it."""
        numbers = numbers or range(len(self.world.machines))
        for batch in [[it] for it in numbers] if self else [numbers]:
            await asyncio.gather(*(self._start(make, it, crash) for it in batch))
        return self[numbers[-1]]

    async def _start(self, make, number, crash):
        machine, started = self.world.machines[number], asyncio.get_running_loop().create_future()

        async def main(process):
            try:
                async with aioraft.Node.from_env(objects={} if self.in_group else {"it": make()}) as worker:
                    self.groups = worker.groups("tenants", make) if self.in_group else None
                    group = await self.groups.open("a") if self.in_group else None
                    await worker.ready(timeout=30)
                    started.set_result(Remote(process, worker, group.state if group else worker.objects["it"]))
                    await worker.wait_stopped()
            except aioraft.FatalError as error:
                started.set_exception(error)
                await self._idle()

        for process in [*machine.processes] if crash else ():
            process.kill()
        await machine.stop()
        machine.start(main)
        self[number] = await started


def played(size):
    """Make a test of a script, which takes a `Service` before its fixtures."""

    def decorate(script):
        def test(**fixtures):
            service = Service(size)
            service.world.play(lambda: script(service, **fixtures))

        test.__signature__ = inspect.Signature([*inspect.signature(script).parameters.values()][1:])
        return test

    return decorate
