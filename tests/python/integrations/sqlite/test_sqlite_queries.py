"""Slow queries are interrupted, or run in threads (rules C11, H6). These tests need real threads."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import dataclasses
import queue
import sqlite3
import threading
import time
from unittest import mock

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.databases import Statements, fill, numbers, sql
from tests.support.leaders import STEADY
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until
from tests.support.warehouses import Deployment

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

ADD, COUNT = sql(fill(1)), "SELECT count(*) FROM shelf"
ENDLESS = f"{numbers()} SELECT count(*) FROM n"
REQUEST = contextvars.ContextVar("request", default=None)


class Reports(Statements):
    """A question is SQL, or begins with the name of a method."""

    def __init__(self):
        self.running, self.begun, self.gate = [], [], threading.Semaphore(0)

    def query(self, question):
        self.last_thread = threading.current_thread().name
        self.running.append(question)
        try:
            method = getattr(self, question.decode().split()[0], None)
            return super().query(question) if method is None else method()
        finally:
            self.running.remove(question)

    def endless(self):
        self.db.execute(f"{ENDLESS}, (SELECT count(*) FROM shelf)").fetchall()

    def many_statements(self):
        cursor = self.db.cursor()
        cursor.execute(COUNT).fetchall()
        while not self.db.is_aborted:  # SQLite itself ignores an interrupt that arrives between two statements
            time.sleep(0.001)
        cursor.execute(COUNT)
        self.begun.append("not interrupted")

    def careless(self):
        with contextlib.suppress(sqlite3.Error):
            self.endless()
        return "a partial result"

    def count_in_thread(self):
        if threading.current_thread().name != "aioraft-query":
            self.endless()
        self.db.execute("BEGIN")
        with self.db:
            [(count,)] = self.db.execute(COUNT)
        self.begun.append(count)
        return count

    def gated(self):
        before = self.count_in_thread()
        assert self.gate.acquire(timeout=DEADLINE_S)
        assert self.db.execute(COUNT).fetchall() == [(before,)]
        return before

    def endless_if_empty(self):
        return self.count_in_thread() or self.endless()

    def endless_in_thread(self):
        self.count_in_thread()
        self.endless()

    def failing_unless_empty(self):
        if self.count_in_thread():
            raise KeyError(REQUEST.get())


class Threaded(Reports, query_threads=2):
    pass


@contextlib.asynccontextmanager
async def serving(kind=Threaded, caller="node", **options):
    """Yield the node, its state machine, and the node again or a client."""
    async with Cluster(1, kind, config=STEADY, **options) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        yield node, node.state_machine, client if caller == "client" else node


async def begun(machine, call, count=1):
    task = asyncio.ensure_future(call)
    await until(lambda: len(machine.begun) == count, "the query to begin")
    return task


on_node_and_client = pytest.mark.parametrize("caller", ["node", "client"])


@pytest.mark.parametrize("question", [b"endless", b"many_statements", b"careless"])
@pytest.mark.parametrize(("kind", "caller"), [(Reports, "client"), (Threaded, "client"), (Threaded, "node")])
async def test_a_query_is_interrupted_at_its_deadline(kind, caller, question):
    async with serving(kind, caller) as (node, machine, calls):
        with pytest.raises(aioraft.ReadTimeoutError):
            await calls.query(question, timeout=0.2)
        await until(lambda: not machine.running, "the interrupt")
        assert (await node.query(COUNT.encode()), machine.begun) == ([(0,)], [])


async def test_a_worker_is_interrupted_too(tmp_path):
    async with aioraft.Node.from_env(state_machine=Reports, data_dir=tmp_path) as worker:
        with pytest.raises(aioraft.ReadTimeoutError):
            await worker.query(b"endless", timeout=0.2)
        assert await worker.query(COUNT.encode()) == [[0]]


@pytest.mark.parametrize("kind", [Reports, Threaded])
@pytest.mark.parametrize(
    "call", [lambda it: it.query(b"endless", timeout=None), lambda it: anext(it.watch(b"endless"))]
)
async def test_a_query_ends_when_its_client_has_cancelled_it(kind, call):
    async def on_another_loop():
        async with aioraft.connect([node.address], cluster="aioraft.testing") as client:
            task = asyncio.ensure_future(call(client))
            await until(lambda: machine.running, "the query to begin")
            if kind is Threaded:  # its first attempt, on the loop, is interrupted in any case
                await until(lambda: machine.last_thread == "aioraft-query" and machine.running, "the second attempt")
            task.cancel()
            await until(lambda: not machine.running, "the interrupt")
            return await client.query(COUNT.encode())

    async with serving(kind) as (node, machine, _):
        assert await asyncio.to_thread(asyncio.run, on_another_loop()) == [[0]]


async def test_without_threads_a_nodes_own_query_runs_to_its_end():
    async with serving(Reports) as (node, _, _):
        question = f"{numbers(10**6)} SELECT count(*) FROM n".encode()
        assert await node.query(question, stale=True, timeout=0.01) == await anext(node.watch(question)) == [(10**6,)]


@on_node_and_client
@pytest.mark.parametrize("base", [Reports, Threaded])
async def test_a_progress_handler_still_limits_queries(base, caller):
    class Limited(base):
        steps_left = 0

        def configure(self, db):
            if db.execute("PRAGMA query_only").fetchone()[0]:
                db.set_progress_handler(self.step, 1)

        def step(self):
            self.steps_left -= 1
            return self.steps_left < 0

        def query(self, question):
            self.steps_left = 10**6
            try:
                return super().query(question)
            except sqlite3.OperationalError:
                return self.steps_left < 0
            finally:
                self.steps_left = 0

    async with serving(Limited, caller) as (_, _, calls):
        assert await calls.query(b"endless", timeout=None) is True


@on_node_and_client
async def test_reports_see_one_state_while_writes_and_point_reads_continue(caller):
    async with serving(caller=caller) as (_, machine, calls):
        reports = []
        for count in 1, 2:
            await calls.propose(ADD)
            reports.append(await begun(machine, calls.query(b"gated"), count))
        await calls.propose(ADD)
        with mock.patch("aioraft._binding._replica._database_queries.WAITING_MAX", 1):
            queued, rejected, point = (
                asyncio.ensure_future(calls.query(it)) for it in (b"gated", b"gated", b"SELECT 7")
            )
            with pytest.raises(aioraft.ReadTimeoutError, match="already waiting for a thread"):
                await rejected
            assert (await point)[0][0] == 7
        assert machine.begun == [1, 2]
        machine.gate.release(3)
        assert await asyncio.gather(*reports, queued) == [1, 2, 3]


async def test_a_question_that_is_known_to_be_slow_does_not_touch_the_loop():
    class InPython(Threaded):
        def query(self, question):
            self.begun.append(threading.current_thread().name)
            return sum(1 for _ in range(3 * 10**6))

    async with serving(InPython) as (node, machine, _):
        assert await node.query(b"") == await node.query(b"") == 3 * 10**6
        assert machine.begun == ["MainThread", "aioraft-query", "aioraft-query"]


@on_node_and_client
async def test_an_exception_in_a_thread_reaches_callers_and_watchers(caller):
    async with serving(caller=caller) as (node, _, calls):
        watch = calls.watch(b"failing_unless_empty")
        assert await anext(watch) is None
        change = asyncio.ensure_future(anext(watch))
        await calls.read_barrier()
        await node.propose(ADD)
        with pytest.raises(KeyError):
            await change
        REQUEST.set("mine")
        with pytest.raises(KeyError, match="mine" if caller == "node" else "None"):
            await calls.query(b"failing_unless_empty")


@on_node_and_client
async def test_a_watch_keeps_up_in_order_and_a_new_watcher_gets_no_older_run(caller):
    async with serving(caller=caller) as (node, machine, calls):
        watch = calls.watch(b"gated")
        first = await begun(machine, anext(watch))
        await node.propose(ADD)
        late = asyncio.ensure_future(anext(calls.watch(b"gated")))
        assert not (await asyncio.wait([first, late], timeout=0.2))[0]
        assert machine.begun == [0]
        machine.gate.release()
        assert await first == 0
        second = await begun(machine, anext(watch), 2)
        await calls.query(b"SELECT 1")
        await node.propose(ADD)
        machine.gate.release()
        assert await asyncio.gather(second, late) == [1, 1]
        machine.gate.release()
        assert await anext(watch) == 2

        # This run has no news, and the entry that has some is applied meanwhile.
        await node.propose(sql())
        last = await begun(machine, anext(watch), 4)
        await node.propose(ADD)
        machine.gate.release(2)
        assert await last == 3

        # The same for a run that an entry has begun, while the watcher was already waiting.
        last = asyncio.ensure_future(anext(watch))
        assert not (await asyncio.wait([last], timeout=0.2))[0]
        await (await begun(machine, node.propose(sql()), 6))
        await node.propose(ADD)
        await node.read_barrier()
        machine.gate.release(2)
        assert await last == 4


def is_at(client, node):
    return any(peer.connected and peer.id == node.id for peer in client.status().peers)


async def test_a_client_stays_at_the_node_whose_thread_runs_its_query():
    async with Cluster(3, Threaded) as cluster, cluster.connect() as client:
        leader = await cluster.leader()
        await until(lambda: is_at(client, leader), "the move")
        report = await begun(leader.state_machine, client.query(b"gated", timeout=None))
        await leader.transfer_leader()
        # A second client leaves a node that really hangs. By then, the first has waited for longer than that takes.
        new_leader = await cluster.leader()
        async with cluster.connect() as second:
            await until(lambda: is_at(second, new_leader), "the move")
            with cluster.pause_loop(new_leader.id):
                assert await second.query(COUNT.encode(), timeout=None) == [[0]]
        [machine] = [it.state_machine for it in cluster.nodes if it.state_machine.begun]
        machine.gate.release()
        assert await report == 0


async def test_a_client_leaves_a_hanging_node_whose_thread_has_its_query():
    async with Cluster(3, Threaded) as cluster, cluster.connect() as client:
        report = asyncio.ensure_future(client.query(b"endless_if_empty", timeout=None))
        await until(lambda: any(it.state_machine.begun for it in cluster.nodes), "the query to begin")
        [host] = [it for it in cluster.nodes if it.state_machine.begun]
        with cluster.pause_loop(host.id):
            await client.propose(ADD, timeout=None)
            assert await report == 1


async def test_many_slow_queries_of_a_client_do_not_hold_up_its_point_reads():
    async with serving(caller="client") as (_, machine, client):
        reports = await begun(machine, asyncio.gather(*(client.query(b"gated", timeout=None) for _ in range(99))), 2)
        assert await client.query(COUNT.encode()) == [[0]]
        machine.gate.release(99)
        assert await reports == [0] * 99


async def test_closing_interrupts_reads_and_a_client_asks_another_node():
    async with Cluster(3, Threaded, config=STEADY) as cluster:
        node = await cluster.leader()
        machine = node.state_machine
        async with cluster.connect(node.address) as client:
            remote = await begun(machine, client.query(b"endless_if_empty", timeout=None))
            in_python = await begun(machine, node.query(b"gated", timeout=None), 2)
            queued = asyncio.ensure_future(node.query(b"endless", timeout=None))
            direct = asyncio.ensure_future(asyncio.to_thread(machine.query, ENDLESS.encode()))
            await until(lambda: len(machine.running) == 3, "the direct read")
            await node.propose(ADD)
            await node.aclose()
            errors = await asyncio.gather(in_python, queued, direct, return_exceptions=True)
            assert [*map(type, errors)] == [aioraft.NodeClosedError, aioraft.NodeClosedError, sqlite3.OperationalError]
            assert await remote == 1
        machine.gate.release()
        await until(lambda: not machine.running, "the end of the threads")


async def test_a_restore_interrupts_a_query_which_then_reads_the_new_state():
    async with Cluster(3, Threaded, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        node = cluster.nodes[(await cluster.leader()).id % 3]
        report = await begun(node.state_machine, node.query(b"endless_if_empty", timeout=None))
        cluster.isolate(node.id)
        others = [it for it in cluster.nodes if it is not node]
        await others[0].propose(ADD)
        for other in others:
            while other.status().first_index <= node.status().last_index + 1:
                await other.propose(sql())
                await other.snapshot()
        cluster.heal()
        assert await report == 1


async def test_a_queued_query_does_not_see_an_undecided_upgrade(tmp_path):
    class Newer(Threaded, query_threads=1):
        schema = {**Threaded.schema, 2: fill(1)}  # noqa: RUF012

    async with Deployment(2, Threaded, tmp_path) as cluster:
        await cluster.nodes[0].propose(sql())
        await cluster.deploy(Newer)
        node = await cluster.leader()
        machine = node.state_machine
        running = await begun(machine, node.query(b"gated"))
        queued = asyncio.ensure_future(node.query(b"count_in_thread", stale=True))
        with cluster.pause_loop(3 - node.id):
            upgrade = asyncio.ensure_future(node.upgrade_to(2))
            await until(lambda: machine.db.execute(COUNT).fetchall() == [(1,)], "the attempt")
            machine.gate.release()
            assert await running == 0
            assert not (await asyncio.wait([queued], timeout=0.2))[0]
        await upgrade
        assert await queued == 1


@pytest.mark.parametrize(
    "limit",
    [
        mock.patch("aioraft.sqlite._wal.BYTES_MAX", 8 << 20),
        mock.patch("shutil.disk_usage", lambda _: mock.Mock(free=0)),
    ],
)
async def test_a_query_cannot_grow_the_wal_beyond_its_limit(limit, tmp_path):
    with limit, mock.patch("aioraft.sqlite._wal.PATIENT_BYTES", 6 << 20):
        async with serving(data_dir=tmp_path) as (node, machine, _):
            report = await begun(machine, node.query(b"endless_in_thread", timeout=None))
            while not report.done():
                await node.propose(sql(fill(500)))
                assert (tmp_path / "node-1/state-machine/state.sqlite3-wal").stat().st_size < 14 << 20
            with pytest.raises(aioraft.ReadTimeoutError, match="WAL reached its limit"):
                await report
            assert len(machine.begun) == 2


async def test_each_thread_reads_through_its_own_connection_even_during_a_command():
    class Pausing(Reports):
        def apply(self, entry):
            super().apply(entry)
            self.gate.release()
            return seen.get(timeout=DEADLINE_S)

    def read(of_loop):
        half_read = of_loop.execute(f"{numbers(3)} SELECT * FROM n")
        machine.begun.append(half_read.connection)
        assert machine.gate.acquire(timeout=DEADLINE_S)
        seen.put([half_read.fetchall(), machine.db.execute(COUNT).fetchall()])
        machine.db.execute("DELETE FROM shelf")

    seen = queue.Queue()
    async with serving(Pausing) as (node, machine, _):
        reading = await begun(machine, asyncio.to_thread(read, machine.db))
        assert await node.propose(ADD) == [[(1,), (2,), (3,)], [(0,)]]
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            await reading
        with pytest.raises(sqlite3.ProgrammingError, match="same thread"):
            await asyncio.to_thread(machine.db.execute(COUNT).fetchall)


async def test_a_thread_closes_its_connection_at_its_end_unless_a_cursor_has_escaped(opened):
    def in_new_thread(function):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            return pool.submit(function).result()

    machine = opened()
    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        in_new_thread(lambda: machine.db).interrupt()
    assert in_new_thread(lambda: machine.db.execute(COUNT)).fetchall() == [(0,)]
