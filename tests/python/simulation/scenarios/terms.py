"""Each leader's work writes the number of its term, many times at once. Leaders are cut off with such calls under way,
return with or without a snapshot, and hand over. No write follows that of a later term, and every outcome is true.
"""

import asyncio
import itertools
import json
import random
from unittest import mock

import aioraft
from aioraft._binding._log._fences import claim_of
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults


def check_without_fence(log, driver, holding):
    claim_of(holding, log)
    return [], None


BUGS = {
    "term-not-sent": (
        mock.patch("aioraft._binding._log._fences.fences_of", check_without_fence),
        "after its successor",
    ),
}

WRITERS, FAULTS = 3, 5


class Assignments(aioraft.StateMachine[None]):
    def __init__(self):
        self.writes = []

    def apply(self, entry):
        self.writes.append([*json.loads(entry.data), entry.term])

    def snapshot(self):
        return json.dumps(self.writes).encode()

    def restore(self, data):
        self.writes = json.loads(data)


def run(seed):
    outcomes, rng, numbers = Outcomes(), random.Random(seed), itertools.count()

    async def write(node, term):
        with outcomes.of(number := next(numbers)):
            await node.propose(json.dumps([number, term.number]).encode(), holding=term, timeout=30)

    async def main(process):
        async def assign(term):
            while True:
                # These calls outlive the work, so that their outcomes are checked too.
                await asyncio.wait([writes.create_task(write(node, term)) for _ in range(WRITERS)], timeout=0.5)
                await asyncio.sleep(0.1)
                if rng.random() < 0.02:
                    raise ConnectionResetError("another service is down")

        node = aioraft.Node(**process.settings, state_machine=Assignments(), config=config_of(seed))
        async with node, asyncio.TaskGroup() as writes:
            await node.lead(assign)

    async def find_leader(node):
        await node.ready()
        return world.machines[(await node.wait_for_leader()).leader - 1]

    async def cut_off(leader):
        with world.isolate(leader):
            await asyncio.sleep(rng.uniform(1, 8))

    async def hand_over(leader):
        with despite_faults():
            await leader.call(lambda node: node.transfer_leader())

    async def check(node):
        before = len(node.state_machine.writes)
        await asyncio.sleep(10)
        await node.read_barrier()
        writes = node.state_machine.writes
        late = [number for number, term, applied_in in writes if term != applied_in]
        assert not late, f"a leader has written after its successor: {late}"
        assert len(writes) > before, "the leader's work has ended"
        return [number for number, _, _ in writes]

    async def script():
        for fault in [cut_off, *rng.choices([cut_off, hand_over], k=FAULTS - 1)]:
            await asyncio.sleep(rng.uniform(1, 3))
            await fault(await world.machines[0].call(find_leader))
        await world.settle()
        acknowledged = set(outcomes.applied)
        found = await world.machines[0].call(check)
        outcomes.applied = acknowledged
        outcomes.check(found)

    return (world := World(seed, main=main)).play(script)
