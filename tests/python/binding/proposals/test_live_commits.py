"""A reader of `commits()` that has caught up gets the entries that its loop has just applied."""

import asyncio

import pytest

import aioraft
from aioraft.objects import Counter, Objects
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class Single(aioraft.StateMachine[None]):
    def apply(self, entry):
        if entry.data == b"refused":
            raise ValueError

    def snapshot(self):
        return b""

    def restore(self, data): ...


class Batched(Single):
    def apply_batch(self, entries):
        return [None] * len(entries)


class CountingDriver:
    """Counts the reads from the log."""

    def __init__(self, driver):
        self._driver, self.log_reads = driver, 0

    def __getattr__(self, name):
        return getattr(self._driver, name)

    def read_applied(self, *arguments):
        self.log_reads += 1
        return self._driver.read_applied(*arguments)


async def live_reader(node):
    commits = node.commits(after=await node.read_barrier())
    commits._driver = CountingDriver(commits._driver)
    return commits


async def waiting_for(commits, count):
    """Return a task for the next entries, once it waits for the first."""

    async def read():
        return [await anext(commits) for _ in range(count)]

    task = asyncio.create_task(read())
    assert not (await asyncio.wait([task], timeout=1))[0]
    return task


def fields(entries):
    return [(entry.index, entry.term, entry.data, entry.timestamp_ns, entry.version) for entry in entries]


async def from_the_log(node, count):
    commits = node.commits(after=0)
    return [await anext(commits) for _ in range(count)]


@pytest.mark.parametrize("machine", [Single, Batched, lambda: Objects({"it": Counter()}, Single())])
async def test_live_readers_do_not_read_the_log_and_get_what_it_has(machine):
    async with Cluster(1, machine) as cluster:
        [node] = cluster.nodes
        readers = [await live_reader(node) for _ in range(3)]
        tasks = [await waiting_for(reader, 20) for reader in readers]
        log_reads = [reader._driver.log_reads for reader in readers]  # of the entries with which the node began
        for round in range(5):
            await node.propose_many([b"%d" % round] * 3)
            await asyncio.gather(node.propose(b"refused"), return_exceptions=True)
        seen = [fields(entries) for entries in await asyncio.gather(*tasks)]
        assert seen == [fields(await from_the_log(node, 20))] * 3
        assert [reader._driver.log_reads for reader in readers] == log_reads


async def test_entries_of_objects_and_locks_are_left_out_but_move_the_position():
    async with Cluster(1, lambda: Objects({"it": Counter()}, Single())) as cluster:
        [node] = cluster.nodes
        task = await waiting_for(reader := await live_reader(node), 1)
        before = reader.position
        await Counter.on(node, "it").add(1)
        async with node.lock("door"):
            pass
        await node.propose(b"own")
        [entry] = await task
        assert (entry.data, reader.position) == (b"own", entry.index)
        assert entry.index > before + 3


async def test_large_entries_are_not_kept_but_read_from_the_log():
    async with Cluster(1, Single) as cluster:
        [node] = cluster.nodes
        task = await waiting_for(reader := await live_reader(node), 3)
        commands = [b"first", bytes(300_000), b"last"]
        await asyncio.gather(*map(node.propose, commands))
        assert [entry.data for entry in await task] == commands
        assert reader._driver.log_reads > 0


async def test_readers_that_come_go_and_lag_each_get_every_entry_once():
    async def read(commits, pause_s):
        seen = []
        while len(seen) < 200:
            try:
                async with asyncio.timeout(0.003):
                    seen.append((await anext(commits)).data)
            except TimeoutError:
                await asyncio.sleep(pause_s)
        return seen

    async with Cluster(3, Single) as cluster, asyncio.TaskGroup() as tasks:
        readers = [
            tasks.create_task(read(await live_reader(node), pause_s))
            for node in cluster.nodes
            for pause_s in (0, 0.001, 0.02)
        ]
        commands = [b"%d" % number for number in range(200)]
        for number, command in enumerate(commands):
            await cluster.nodes[number % 3].propose(command)
            await asyncio.sleep(0.001 * (number % 7))
        assert await asyncio.gather(*readers) == [commands] * 9
