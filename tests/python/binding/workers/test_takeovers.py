"""The workers of one machine, in virtual time: the locks of killed ones, and workers that hang or cannot start."""

import asyncio
import contextlib
import pathlib
import shutil

import pytest

import aioraft
from aioraft._binding._cluster._workers import _orphaned_sessions
from aioraft._binding._cluster._workers._declared_state import Build
from aioraft.objects import Counter
from aioraft.testing import World
from tests.support.machines import Kept


def host_of(machine):
    return next(it for it in machine.processes if it.node is not None)


@pytest.mark.slow
@pytest.mark.parametrize("case", ["killed", "work outlives it", "marks of another log"])
def test_l4_only_the_locks_of_a_killed_worker_are_freed(case, monkeypatch):
    monkeypatch.setattr(_orphaned_sessions, "_SPARE_MARKS", 1)
    logs = {}

    async def main(process):
        config = aioraft.Config(release_locks_on_exit=case != "work outlives it")
        async with aioraft.Node.from_env(config=config) as worker, contextlib.AsyncExitStack() as stack:
            logs[process] = [worker, await worker.groups("rooms", Counter).open("lobby")]
            for log in logs[process]:
                await stack.enter_async_context(log.lock(str(process.pid), ttl=50))
            await worker.wait_stopped()

    async def script():
        (machine,) = world.machines
        await asyncio.sleep(5)
        (killed := host_of(machine)).kill()
        blocked, other = machine.processes
        blocked.block(10)
        if case == "marks of another log":
            (marks,) = pathlib.Path(machine.data_dir).glob(f"*/{killed.pid}-*.sessions")
            marks.write_text(marks.read_text().replace("<", "<0"))
        if case == "killed":  # as in a copy of the directory, where no file is locked
            (marks,) = pathlib.Path(machine.data_dir).glob(f"*/{blocked.pid}-*.sessions")
            shutil.copy(marks, marks.with_stem("copy"))
        await asyncio.sleep(5)
        for log in logs[other]:
            held = {int(it.name) for it in await other.call(log.locks)}
            assert held == {blocked.pid, other.pid} | (set() if case == "killed" else {killed.pid})

    (world := World(1, processes=1, workers=3, main=main)).play(script)


@pytest.mark.slow
def test_a_server_that_hangs_does_not_keep_the_node_from_a_script():
    async def main(process):
        worker = aioraft.Node.from_env(state_machine=Kept)  # so the node needs the loop
        if process.pid > 1:
            worker._serve()
        async with worker:
            await worker.wait_stopped()

    async def script():
        (machine,) = world.machines
        await asyncio.sleep(5)
        host_of(machine).kill()
        job, server = machine.processes
        server.block(20)
        await asyncio.sleep(3)
        node = job.node
        await asyncio.sleep(15)
        assert job.node is node is not None
        await asyncio.sleep(5)
        assert host_of(machine) is server

    (world := World(1, processes=1, workers=3, main=main)).play(script)


@pytest.mark.slow
def test_a_script_that_cannot_run_the_node_gives_it_back_and_uses_it():
    attempts, totals = [], []

    def broken():
        attempts.append(1)
        raise aioraft.ConfigError("it lacks a file")

    async def main(process):
        await asyncio.sleep(5 * process.pid)
        hits = Counter()
        async with aioraft.Node.from_env(objects={"hits": hits}, state_machine=broken if totals else None) as worker:
            totals.append(await hits.add())
            await worker.wait_stopped()

    World(1, processes=1, workers=2, main=main).play(lambda: asyncio.sleep(40))
    assert (attempts, totals) == ([1], [1, 2])


def test_a_server_that_lacks_code_uses_the_node_of_a_job_process(monkeypatch):
    attempts, totals, make = [], [], Build.make

    def make_with_all_objects(build, *arguments):
        attempts.append(len(build.code))
        if len(build.code) < 2:
            raise aioraft.FatalError("the snapshot holds an object that this node was not given")
        return make(build, *arguments)

    async def main(process):
        await asyncio.sleep(5 * process.pid)
        hits = Counter()
        worker = aioraft.Node.from_env(objects={"hits": hits} | ({} if totals else {"jobs": Counter()}))
        if totals:
            worker._serve()
        async with worker:
            totals.append(await hits.add())
            await worker.wait_stopped()

    monkeypatch.setattr(Build, "make", make_with_all_objects)
    World(1, processes=1, workers=2, main=main).play(lambda: asyncio.sleep(40))
    assert (attempts, totals) == ([2, 1, 2], [1, 2])


@pytest.mark.slow
def test_all_workers_open_groups_with_their_own_code_right_after_their_start(monkeypatch):
    totals, close = [], aioraft.Node.aclose

    async def close_slowly(node):
        await asyncio.sleep(0.5)
        await close(node)

    monkeypatch.setattr(aioraft.Node, "aclose", close_slowly)

    async def main(process):
        assert process.pid <= 6, "a worker has failed, and starts again"
        async with aioraft.Node.from_env(voters=3) as worker:
            await worker.ready()
            await asyncio.sleep(20 - asyncio.get_running_loop().time())
            rooms = worker.groups("rooms", lambda: Counter())
            await asyncio.sleep(0.1)
            totals.append(await (await rooms.open("lobby")).state.add())
            await worker.wait_stopped()

    World(1, processes=3, workers=2, main=main).play(lambda: asyncio.sleep(29))
    assert sorted(totals) == [1, 2, 3, 4, 5, 6]


@pytest.mark.slow
def test_a_worker_creates_no_empty_store_in_place_of_a_directory_that_was_moved(caplog):
    counters = {}

    async def main(process):
        counters[process] = Counter()
        async with aioraft.Node.from_env(objects={"hits": counters[process]}):
            await asyncio.Future()

    async def script():
        (machine,) = world.machines
        await asyncio.sleep(5)
        host = host_of(machine)
        await host.call(lambda: counters[host].add(100))
        data_dir = pathlib.Path(machine.data_dir)
        moved = data_dir.rename(data_dir.with_name("moved"))
        host.kill()
        (other,) = machine.processes
        with pytest.raises(aioraft.ReadTimeoutError):
            await other.call(lambda: counters[other].value(timeout=10))
        assert "deleted or moved while this worker ran" in caplog.text
        moved.rename(data_dir)
        assert await other.call(lambda: counters[other].add(timeout=60)) == 101

    (world := World(1, processes=1, workers=2, main=main)).play(script)
