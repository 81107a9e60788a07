"""`Queue.consume`, `Timer.run`, `Election.run`, and the `tasks=` of web applications."""

from __future__ import annotations

import asyncio
import concurrent.futures
import dataclasses
import pathlib
import threading
import time
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

import aioraft
import aioraft.aiohttp
import aioraft.sync
from aioraft.coordination import Grant
from aioraft.objects import Queue
from aioraft.testing import TEST_CONFIG, Cluster, _time_listeners
from tests.support.beside import Gate, beside, for_ever
from tests.support.single_nodes import ALONE, PATIENT
from tests.support.waiting import until

pytestmark = pytest.mark.virtual

JOBS = {"jobs": Queue[int](attempts=3)}


def jobs_of(home: aioraft.Calls[Any]) -> Queue[int]:
    return home.state if isinstance(home, aioraft.Group) else Queue[int].on(home, "jobs")


@pytest.mark.asyncio
@pytest.mark.parametrize("error", [ConnectionError(), asyncio.CancelledError(), aioraft.NodeClosedError("another")])
async def test_loops_outlive_exceptions(error: BaseException, caplog: pytest.LogCaptureFixture) -> None:
    async def fail(_: object) -> None:
        raise error

    async with Cluster(1, objects=JOBS) as cluster:
        [node] = cluster.nodes
        await jobs_of(node).put(7)
        async with beside(jobs_of(node).consume(fail, retry_after=100)):
            for failures in (2, 2, 3):  # the second pause is twice as long
                await cluster.advance(100)
                assert node.metrics().tasks == aioraft.TaskMetrics(running=1, failures=failures)
        assert await jobs_of(node).failed() == [7]
        async with beside(node.every(100, name="report").run(fail)):
            await cluster.advance(100)
        assert [it.exc_info[1] for it in caplog.records if it.exc_info] == [error] * 5
        async with beside(node.election("scheduler").run(fail)):
            await until(lambda: node.metrics().tasks.failures >= 7, "it stands again")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_loops_outlive_an_outage(tmp_path: pathlib.Path) -> None:
    hasty = dataclasses.replace(TEST_CONFIG, propose_timeout=0.2, read_timeout=0.2)
    async with (
        Cluster(2, objects=JOBS, groups={"shops": Queue[int]}, config=hasty, data_dir=tmp_path) as cluster,
        cluster.connect() as client,
    ):
        homes: list[aioraft.Calls[Any]] = [cluster.nodes[0], client]
        homes.append(await cluster.groups(1, "shops").open("a", timeout=None))
        homes.append(await client.groups("shops", Queue[int]).open("b", timeout=None))
        work, lead, ticks = Gate(), Gate(), [asyncio.Queue[Any]() for _ in homes]
        async with beside(
            *(jobs_of(home).consume(work) for home in homes),
            *(home.election(str(at), ttl=1).run(lead) for at, home in enumerate(homes)),
            *(home.every(600, name=str(at), ttl=1, missed="run").run(ticks[at].put) for at, home in enumerate(homes)),
        ):
            for item, home in enumerate(homes * 2):
                await jobs_of(home).put(item, timeout=None)
            await until(lambda: work.begun.qsize() == 4 <= lead.begun.qsize(), "all work")
            await cluster.crash(2)
            work.open.set()
            await until(lambda: lead.ended.qsize() == lead.begun.qsize(), "the elections are lost")
            await cluster.restart(2)
            await until(lambda: lead.begun.qsize() == lead.ended.qsize() + 4, "all are elected again")
            assert sorted([await work.begun.get() for _ in range(8)]) == list(range(8))
            await cluster.advance(600)
            assert work.begun.empty()
            assert all(queue.qsize() >= 2 for queue in ticks)
            assert [await jobs_of(home).size(timeout=None) for home in homes] == [0] * 4


@pytest.mark.asyncio
@pytest.mark.parametrize("end", ["cancel", "node", "client", "group"])
async def test_work_under_way_finishes_at_the_end(end: str) -> None:
    async with (
        Cluster(3, objects=JOBS, groups={"shops": Queue[int]}, config=PATIENT) as cluster,
        cluster.connect(cluster.nodes[1].address) as client,
    ):
        home: aioraft.Calls[Any] = client if end == "client" else cluster.nodes[0]
        jobs, work, lead = jobs_of(cluster.nodes[1]), Gate(), Gate()
        if end == "group":
            home = await client.groups("shops", Queue[int]).open("a")
            jobs = jobs_of(await cluster.groups(2, "shops").open("a"))
        for item in range(3):
            await jobs.put(item)
        loops = (
            jobs_of(home).consume(work, concurrency=2),
            home.every(99, name="a").run(work),
            home.election("a").run(lead),
        )
        tasks = list(map(asyncio.create_task, loops))
        await until(lambda: (work.begun.qsize(), lead.begun.qsize()) == (3, 1), "all work")
        if end == "cancel":
            assert all(task.cancel() for task in tasks)
        else:
            tasks.append(asyncio.create_task(home.aclose()))
        assert await lead.ended.get() == "cancelled"
        assert await jobs.size() == 3
        work.open.set()
        await asyncio.wait(tasks)
        assert all(task.cancelled() if end == "cancel" else task.result() is None for task in tasks)
        assert [work.ended.get_nowait() for _ in range(3)] == ["finished"] * 3
        assert (await jobs.size(), home.metrics().locks.held) == (1, 0)


@pytest.mark.asyncio
async def test_a_job_keeps_its_lease_and_is_given_back_if_it_outlasts_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_time_listeners, "_HANDLER_S", 0)
    async with Cluster(1, objects=JOBS) as cluster, cluster.connect() as client:
        jobs, work = jobs_of(cluster.nodes[0]), Gate()
        async with beside(jobs_of(client).consume(work, lease=1)):
            await jobs.put(1)
            await work.begun.get()
            await jobs.clear()
            assert await work.ended.get() == "cancelled"
            await jobs.put(2)
            await work.begun.get()
            await cluster.advance(600)
            with pytest.raises(aioraft.ReadTimeoutError):
                await jobs.get(timeout=1.2)
            await client.aclose()
        assert await jobs.attempts((await jobs.get(timeout=0)).lease) == 1


@pytest.mark.asyncio
async def test_a_loop_raises_what_no_retry_can_mend() -> None:
    with pytest.raises(aioraft.RaftError):
        await Queue[int]().consume(Gate())
    async with Cluster(1, objects=JOBS) as cluster:
        [node] = cluster.nodes
        starts: list[Any] = [jobs_of(node).consume, node.every(99, name="a").run, node.election("a").run]
        for start in starts:
            with pytest.raises(aioraft.ConfigError, match="takes"):
                await start(for_ever)
        for name in ("concurrency", "lease", "retry_after"):
            with pytest.raises(aioraft.ConfigError, match=name):
                await starts[0](Gate(), **{name: 0})
        running = asyncio.gather(*(start(Gate()) for start in starts), return_exceptions=True)
        await until(lambda: node.metrics().locks.held == 2, "they run")
        cluster._faults.crash(1)
        assert [type(error) for error in await running] == [aioraft.FatalError] * 3


@pytest.mark.asyncio
@pytest.mark.parametrize("from_env", [False, True])
@pytest.mark.real_time
async def test_tasks_run_within_their_node_and_an_ended_one_shows(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, *, from_env: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    jobs, fails, sizes = Queue[int](), asyncio.Event(), list[int]()
    objects, app = {"jobs": jobs}, web.Application()
    node: Any = aioraft.Node.from_env(objects=objects) if from_env else aioraft.Node(objects=objects, **ALONE)

    async def lasting() -> None:
        try:
            await jobs.put(1)
            await for_ever()
        finally:
            sizes.append(await jobs.size())

    async def fragile() -> None:
        await fails.wait()
        raise ConnectionError

    with pytest.raises(aioraft.ConfigError, match="lambda"):
        aioraft.aiohttp.setup(app, node, tasks=[lasting()])
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, open_to="anywhere"))
    aioraft.aiohttp.setup(app, node, tasks=[lasting, fragile])
    async with TestClient(TestServer(app)) as http:
        await jobs.get()
        assert (await http.get("/raft/readyz")).status == 200
        fails.set()
        answer = await http.get("/raft/readyz")
        assert (answer.status, "fragile" in await answer.text()) == (503, True)
        assert 'state="ended"} 1.0' in await (await http.get("/raft/metrics")).text()
    assert (sizes, node.metrics().tasks.ended) == ([1], 1)


def test_blocking_handlers_run_on_threads_and_finish_before_the_client_closes() -> None:
    together, resigned, failures = threading.Barrier(4, timeout=30), threading.Event(), [SystemExit(), StopIteration()]

    def work(item: int) -> None:
        if item == 0 and failures:
            raise failures.pop()
        together.wait()
        assert resigned.wait(30)
        client.read_barrier()

    def lead(grant: Grant) -> None:
        together.wait()
        while not grant.lost:
            time.sleep(0.01)
        resigned.set()

    with (
        concurrent.futures.ThreadPoolExecutor() as pool,
        aioraft.sync.Node(objects={"jobs": Queue[int]()}, **ALONE) as node,
    ):
        with aioraft.sync.connect(node.address, config=PATIENT) as client:
            jobs = client.object(Queue[int], "jobs")
            with pytest.raises(aioraft.ConfigError, match="synchronous"):
                jobs.consume(asyncio.sleep)
            consuming = pool.submit(jobs.consume, work, concurrency=2, retry_after=0.01)
            leading = pool.submit(client.election("a").run, lead)
            jobs.put(0)
            jobs.put(1)
            together.wait()
            assert client.metrics().tasks.failures == 2
        assert (consuming.exception(), leading.exception()) == (None, None)
        assert (node.object(Queue[int], "jobs").size(), node.locks()) == (0, [])
