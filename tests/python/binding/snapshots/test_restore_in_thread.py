"""`restore` may return a function for a thread. Calls wait meanwhile, and none sees half a state (rule C9)."""

import asyncio
import contextlib
import dataclasses
import threading
import time

import pytest

import aioraft
from aioraft.objects import Counter, Objects
from aioraft.testing import TEST_CONFIG, Cluster, Simulation
from tests.support.waiting import until

CONFIG = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)


class Pair(aioraft.StateMachine[None]):
    """Its two numbers are always equal, except in the middle of a restore."""

    def __init__(self):
        self.left = self.right = 0
        self.is_halfway, self.may_go_on, self.error = threading.Event(), threading.Event(), None
        self.may_go_on.set()

    def apply(self, entry):
        self.left = self.right = int(entry.data)

    def query(self, question):
        return [self.left, self.right]

    def snapshot(self):
        return [b"%d" % self.left, b"%d" % self.right]

    def restore(self, data):
        def read():
            self.left = int(next(data))
            self.is_halfway.set()
            self.may_go_on.wait(30)
            if self.error:
                raise self.error
            self.right = int(next(data))

        return read


@contextlib.asynccontextmanager
async def halfway():
    """Yield a node whose restore has paused in the middle, a watch that it began before, and its state machine."""
    async with Cluster(3, Pair, config=CONFIG) as cluster:
        leader = await cluster.leader()
        node = next(it for it in cluster.nodes if it is not leader)
        machine, watch = node.state_machine, node.watch(b"")
        assert await anext(watch) == [0, 0]
        machine.may_go_on.clear()
        cluster.isolate(node.id)
        while leader.status().first_index <= node.status().last_index + 1:
            await leader.propose(b"7")
            await leader.snapshot()
        cluster.heal()
        try:
            await until(machine.is_halfway.is_set, "the restore")
            yield node, watch, machine
        finally:
            machine.may_go_on.set()


@pytest.mark.asyncio
async def test_the_loop_goes_on_and_calls_wait_or_time_out():
    async with halfway() as (node, watch, machine):
        calls = [node.query(b""), node.query(b"", stale=True), anext(watch)]
        waiting = asyncio.gather(*calls)
        cpu_before_s = time.thread_time()
        for stale in False, True:
            with pytest.raises(aioraft.ReadTimeoutError):
                await node.query(b"", stale=stale, timeout=0.3)
        assert time.thread_time() - cpu_before_s < 0.3, "the event loop has not rested"
        machine.may_go_on.set()
        assert await waiting == [[7, 7]] * 3
        await node.propose(b"8")
        assert machine.right == 8


@pytest.mark.asyncio
async def test_an_error_in_the_thread_stops_the_node_and_its_waiting_calls():
    async with halfway() as (node, _, machine):
        waiting = asyncio.ensure_future(node.query(b"", stale=True))
        await asyncio.sleep(0)
        machine.error = KeyError("damaged")
        machine.may_go_on.set()
        with pytest.raises(aioraft.FatalError, match=r"restore raised .*damaged"):
            await waiting


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_node_ends_only_after_the_thread_and_gives_it_no_more_chunks():
    async with halfway() as (node, _, machine):
        closing = asyncio.ensure_future(node.aclose())
        assert not (await asyncio.wait([closing], timeout=2 * CONFIG.close_timeout))[0]
        machine.may_go_on.set()
        await closing
        assert machine.right == 0


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_it_works_at_a_start_in_a_group_and_beside_objects(tmp_path):
    class Quick(Pair):
        def restore(self, data):
            self.may_go_on.wait = lambda _: None  # a simulated thread must not wait
            return super().restore(data)

    for name, make in ("plain", Quick), ("beside", lambda: Objects({"hits": Counter()}, Quick())):
        async with Cluster(1, make, groups={"pairs": Quick}, data_dir=tmp_path / name) as cluster:
            for caller in cluster.nodes[0], await cluster.groups(1, "pairs").open("a"):
                await caller.propose(b"7")
            for caller in await cluster.restart(1), await cluster.groups(1, "pairs").open("a"):
                assert await caller.query(b"") == [7, 7]
                assert caller.state_machine.is_halfway.is_set()


@pytest.mark.slow
def test_the_simulation_calls_the_function():
    assert Simulation(1, 3, Pair, command=[b"1", b"2"]).run().snapshots
