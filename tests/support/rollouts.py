"""A service under `Node.from_env` in a `World`, whose machines get other builds."""

import asyncio

import aioraft
from aioraft.testing import World


class Rollout:
    """A build is given as the class of its one object. Calls come from a worker that does not run the node."""

    def __init__(self, kind, size):
        self._objects, self._refusals = {}, []
        self.world = World(1, processes=size, workers=2, main=self._main(kind))

    def _main(self, kind):
        async def main(process):
            try:
                async with aioraft.Node.from_env(objects={"it": (it := kind())}) as node:
                    self._objects[process] = it
                    await node.wait_stopped()
            except aioraft.FatalError as error:
                self._refusals.append(error)
                await asyncio.Event().wait()

        return main

    async def __call__(self, call, number=1):
        processes = self.world.machines[number - 1].processes
        while not self._objects.keys() >= {*processes}:
            await asyncio.sleep(0.1)
        process = next(it for it in processes if it.node is None)
        return await process.call(call, self._objects[process])

    async def deploy(self, kind, *numbers):
        """Restart these machines, or all, in turn. Raises the `FatalError` of one that refuses the build."""
        for machine in [self.world.machines[it - 1] for it in numbers] or self.world.machines:
            await machine.stop()
            self._refusals.clear()
            machine.start(self._main(kind))
            await asyncio.sleep(5)
            for refusal in self._refusals:
                raise refusal


def play(script, kind, size=1):
    rollout = Rollout(kind, size)
    rollout.world.play(lambda: script(rollout), timeout=600)
