"""Under `from_env`, a worker knows its machine's member, and changes the members as a `Node` does."""

import asyncio
import contextlib

import pytest

import aioraft
from aioraft._binding._cluster._workers import _worker
from aioraft.testing import TEST_CONFIG, World
from tests.support.machines import Kept
from tests.support.processes import reserved_addresses


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("leads", [False, True])
def test_a_machine_removes_its_own_member(workers, leads):
    started = {}

    async def main(process):
        async with aioraft.Node.from_env(state_machine=Kept) as worker:
            await worker.ready()
            started[process] = worker
            await asyncio.Event().wait()

    async def script():
        while len(started) < 3 * workers:
            await asyncio.sleep(0.1)

        async def describe(worker):
            await worker.read_barrier()
            return worker.member_id, worker.status().leader == worker.member_id, worker._node is None

        found = {process: await process.call(describe, worker) for process, worker in started.items()}
        assert sorted(member for member, _, _ in found.values()) == sorted([1, 2, 3] * workers)
        assert sum(is_leader for _, is_leader, _ in found.values()) == workers
        # With two workers, the one that does not run the node calls.
        process = next(it for it in found if found[it][1:] == (leads, workers > 1))
        worker, member = started[process], found[process][0]

        change = await process.call(lambda: worker.remove(member, timeout=5))
        assert (change.ids, set(change.members)) == ((member,), {1, 2, 3} - {member})
        with pytest.raises(aioraft.RemovedError):
            await process.call(lambda: worker.snapshot(timeout=60))

    World(1, processes=3, workers=workers, main=main).play(script)


@pytest.mark.asyncio
async def test_a_second_id_with_the_same_data_directory_is_named_as_the_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(_worker, "_START_S", 0.5)
    with reserved_addresses(3) as members:
        first, second = (
            aioraft.Node.from_env(id=id, members=members, data_dir=tmp_path, config=TEST_CONFIG) for id in (1, 2)
        )
        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(first)
            while first._node is None:
                await asyncio.sleep(0.01)
            with pytest.raises(
                aioraft.ConfigError, match=r"set up as node 2, but node 1 runs.*separate data directory"
            ):
                await second.start()
