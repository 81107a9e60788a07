"""Rule H7 under `Node.from_env`: the workers of a diverged machine are unready, and never read its replica."""

import asyncio

import pytest

import aioraft
from aioraft._web._report import why_not_serving
from aioraft.testing import World
from tests.support.machines import Kept

pytestmark = pytest.mark.slow


class Till(Kept):
    def query(self, question):
        return self.total

    def state_digest(self):
        return self.total


class Broken(Till):
    def apply(self, entry):
        raise KeyError


def play(first_build, on_first_machine=lambda node: None):
    """Return for each worker its machine's number, why it is not ready, and what its last read gave."""
    seen = {}

    async def main(process):
        async with aioraft.Node.from_env(state_machine=first_build if process.machine.number == 1 else Till) as node:
            await node.ready()
            if process.machine.number == 1 and process.node is not None:
                on_first_machine(process.node)
            if process.machine.number == 2:
                await asyncio.sleep(2)
                await node.propose(b"1")
            async for _ in process.rounds(1):
                [read] = await asyncio.gather(node.query(b"", timeout=1), return_exceptions=True)
                seen[process] = process.machine.number, await why_not_serving(node, node), read

    World(1, workers=2, main=main).play(lambda: asyncio.sleep(40))
    assert sorted(number for number, _, _ in seen.values()) == [1, 1, 2, 2, 3, 3]
    assert [it[1:] for it in seen.values() if it[0] != 1] == [(None, 2)] * 4
    return [it[1:] for it in seen.values() if it[0] == 1]


def test_workers_whose_code_no_other_member_runs_fail_with_the_cause():
    for reason, read in play(Broken):
        assert "node 1 has diverged" in reason
        assert isinstance(read, aioraft.ReadTimeoutError)
        assert "node 1 has diverged" in str(read)


def test_workers_use_another_member_that_runs_their_code():
    def corrupt(node):
        node.state_machine.total += 100

    for reason, read in play(Till, corrupt):
        assert reason is not None
        assert read == 2
