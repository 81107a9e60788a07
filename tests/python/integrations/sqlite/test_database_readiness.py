"""A slow write of a `Database` does not make a ready node unready (rule H8)."""

import asyncio
import concurrent.futures
import contextlib
import itertools
import threading

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._replica._writer_thread import WriterThread
from aioraft._web._report import why_not_ready
from aioraft.sqlite import Database, connect
from aioraft.sqlite._slow_write_offload import SlowWrite
from aioraft.testing import Cluster, World
from tests.support.processes import DEADLINE_S
from tests.support.slow_migrations import FIRST, delay_writes
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SLOW_WRITE = "DELETE FROM t"


def in_virtual_time(test):
    return pytest.mark.asyncio(pytest.mark.virtual(always=True)(test))


async def probe(*nodes):
    """Return whether each node is ready. A load balancer waits a second for that."""
    async with asyncio.timeout(1):
        return [reason is None for reason in await asyncio.gather(*map(why_not_ready, nodes))]


async def migrated(cluster):
    db = connect(await cluster.leader(), migrations=FIRST)
    await db.migrate()
    await cluster.wait_agreement()
    return db


def begin_write(db):
    return asyncio.ensure_future(db.execute(SLOW_WRITE, timeout=None))


async def a_follower(cluster):
    return cluster.nodes[(await cluster.leader()).id % 3]


@in_virtual_time
async def test_nodes_and_clients_stay_ready_until_the_write_is_a_stall(monkeypatch):
    async with Cluster(3, Database) as cluster, cluster.connect() as client:
        db = await migrated(cluster)
        everyone = [*cluster.nodes, client]
        assert all(await probe(*everyone))
        delay_writes(monkeypatch, 16)
        writing = begin_write(db)
        loop = asyncio.get_running_loop()
        almost_stalled_s = loop.time() + 9
        in_turn = itertools.cycle(reversed(everyone))
        while loop.time() < almost_stalled_s:
            assert await probe(next(in_turn)) == [True]
            await asyncio.sleep(0.1)
        with pytest.raises(aioraft.ReadTimeoutError):  # it remains a read barrier
            await cluster.nodes[0].ready(timeout=0.1)
        await until(lambda: all(node.status().stall for node in cluster.nodes), "the stalls")
        assert not any(await probe(*everyone))
        await writing
        await cluster.wait_agreement()
        assert all(await probe(*cluster.nodes))


@in_virtual_time
async def test_a_node_stays_ready_through_successive_writes_unless_it_falls_behind(monkeypatch):
    async with Cluster(1, Database) as cluster:
        db = await migrated(cluster)
        assert await probe(*cluster.nodes) == [True]
        delay_writes(monkeypatch, 3)
        for _ in range(6):
            writing = begin_write(db)
            while not writing.done():
                await asyncio.sleep(0.1)
                assert await probe(*cluster.nodes) == [True]
        backlog = asyncio.gather(*(begin_write(db) for _ in range(8)))
        await asyncio.sleep(0.1)
        assert await probe(*cluster.nodes) == [True]
        await asyncio.sleep(11)
        assert cluster.nodes[0].status().stall is None
        assert await probe(*cluster.nodes) == [False]
        await backlog


@in_virtual_time
async def test_a_node_stays_ready_during_the_checkpoint_after_a_write(monkeypatch):
    def start_later(thread, name, work, start=WriterThread.start):
        asyncio.get_running_loop().call_later(3 if name == "aioraft-checkpoint" else 0, start, thread, name, work)

    async with Cluster(1, Database) as cluster:
        db = await migrated(cluster)
        assert await probe(*cluster.nodes) == [True]
        monkeypatch.setattr(WriterThread, "start", start_later)
        await db.execute("INSERT INTO t VALUES (zeroblob(15000000))")
        queued = asyncio.ensure_future(db.execute("INSERT INTO t VALUES (1)"))
        await asyncio.sleep(0.1)
        assert await probe(*cluster.nodes) == [True]
        assert not queued.done()
        await queued


@in_virtual_time
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_node_that_is_partitioned_during_a_write_is_unready_before_it_misses_its_leader(monkeypatch, role):
    async with Cluster(3, Database, config=aioraft.Config(election_timeout=3)) as cluster:
        db = await migrated(cluster)
        node = await (cluster.leader() if role == "leader" else a_follower(cluster))
        assert await probe(node) == [True]
        delay_writes(monkeypatch, 5)
        writing = begin_write(db)
        await asyncio.sleep(0.5)
        assert await probe(node) == [True]
        cluster.isolate(node.id)
        assert await probe(node) == [False]
        assert node.status().leader is not None
        cluster.heal()
        await writing


@in_virtual_time
async def test_a_node_that_has_never_been_ready_must_finish_the_write(monkeypatch, tmp_path):
    async with Cluster(3, Database, data_dir=tmp_path) as cluster:
        db = await migrated(cluster)
        follower = await a_follower(cluster)
        assert await probe(follower) == [True]
        await follower.aclose()
        await db.execute(SLOW_WRITE)
        delay_writes(monkeypatch, 5)
        follower = await cluster.restart(follower.id)
        await follower.wait_for_leader()
        assert await probe(follower) == [False]
        await follower.read_barrier()
        assert await probe(follower) == [True]


@in_virtual_time
async def test_a_node_that_has_become_unready_must_finish_the_write_that_it_has_missed(monkeypatch):
    async with Cluster(3, Database) as cluster:
        db = await migrated(cluster)
        follower = await a_follower(cluster)
        assert await probe(follower) == [True]
        cluster.isolate(follower.id)
        await db.execute(SLOW_WRITE)
        await until(lambda: follower.status().leader is None, "the loss of the leader")
        assert await probe(follower) == [False]
        delay_writes(monkeypatch, 5)
        cluster.heal()
        await follower.wait_for_leader()
        assert await probe(follower) == [False]
        await follower.read_barrier()
        assert await probe(follower) == [True]


@pytest.mark.parametrize("probes_host", [False, True])
def test_all_workers_stay_ready_although_only_one_of_each_machine_was_probed(monkeypatch, probes_host):
    workers = {}

    async def main(process):
        async with aioraft.Node.from_env(state_machine=Database) as worker:
            workers[process] = worker
            await worker.wait_stopped()

    async def probe_in(process):
        return await process.call(probe, workers[process]._node_or_self()) == [True]

    async def write(worker):
        await connect(worker, migrations=FIRST).execute(SLOW_WRITE, timeout=None)

    async def script():
        await asyncio.sleep(8)
        writer = world.machines[0].processes[0]
        await writer.call(write, workers[writer])
        for machine in world.machines:
            hosts_first = sorted(machine.processes, key=lambda process: process.node is None)
            assert await probe_in(hosts_first[0 if probes_host else -1])
        guests = [process for process in workers if process.node is None]
        delay_writes(monkeypatch, 8)
        writing = asyncio.ensure_future(writer.call(write, workers[writer]))
        while not writing.done():
            await asyncio.sleep(0.1)
            assert all(await asyncio.gather(*map(probe_in, workers if probes_host else guests)))
        await writing

    world = World(1, workers=2, clients=1, main=main)
    world.play(script)
    assert len(workers) == 8


@contextlib.contextmanager
def held_write(db, monkeypatch, *, in_commit):
    """Keep the thread of a slow write waiting during the block: at its start, or once it may commit."""
    is_held = threading.Event()
    is_released = threading.Event()

    def hold():
        is_held.set()
        assert is_released.wait(DEADLINE_S)

    def run(write, request_commit, run=SlowWrite.run):
        def request_and_hold():
            request_commit()
            hold()

        if not in_commit:
            hold()
        run(write, request_and_hold if in_commit else request_commit)

    monkeypatch.setattr(SlowWrite, "run", run)
    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        writing = threads.submit(db.execute, SLOW_WRITE, timeout=None)
        try:
            assert is_held.wait(DEADLINE_S)
            yield
        finally:
            is_released.set()
        writing.result()


@pytest.mark.parametrize("in_commit", [False, True])
def test_a_wsgi_view_stays_ready_during_a_write_and_its_commit(tmp_path, monkeypatch, in_commit):
    with (
        aioraft.sync.Node.from_env(state_machine=Database, data_dir=tmp_path) as node,
        aioraft.sync.connect(node.address) as client,
    ):
        db = connect(node, migrations=FIRST)
        db.migrate()
        assert aioraft.sync.why_not_ready(node) is None
        with held_write(db, monkeypatch, in_commit=in_commit):
            assert [aioraft.sync.why_not_ready(node), aioraft.sync.why_not_ready(client)] == [None, None]


def test_a_wsgi_view_runs_pending_migrations_and_reports_a_failed_one(tmp_path):
    with aioraft.sync.Node.from_env(state_machine=Database, data_dir=tmp_path) as node:
        node.ready()
        connect(node, migrations={"bad": "DROP TABLE missing"})
        assert "migration 'bad'" in aioraft.sync.why_not_ready(node)
