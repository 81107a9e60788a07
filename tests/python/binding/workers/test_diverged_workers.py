"""Rule H7 under `Node.from_env`: every worker of a diverged machine is unready."""

import asyncio

import pytest

import aioraft
from aioraft._web._report import why_not_ready
from aioraft.testing import World
from tests.support.machines import Kept


class Broken(Kept):
    def apply(self, entry):
        raise KeyError


@pytest.mark.slow
def test_all_workers_of_the_diverged_machine_are_unready():
    reasons = {}

    async def main(process):
        async with aioraft.Node.from_env(state_machine=Broken if process.machine.number == 1 else Kept) as node:
            await node.ready()
            if process.machine.number == 2:
                await asyncio.sleep(2)
                await node.propose(b"1")
            async for _ in process.rounds(0.02 if process.node is None else 1):
                reasons[process] = await why_not_ready(node)
                assert "inside apply" not in str(reasons[process])

    world = World(1, workers=2, main=main)
    world.play(lambda: asyncio.sleep(10))
    assert len(reasons) == 6
    assert [process.machine.number for process, reason in reasons.items() if "KeyError" in str(reason)] == [1, 1]
    assert list(reasons.values()).count(None) == 4
