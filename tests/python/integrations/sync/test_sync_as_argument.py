"""Whatever takes a node takes one of aioraft.sync, whose event loop runs on another thread than the caller's."""

import asyncio
import contextlib
import json
import queue

import fastapi
import limits
import limits.aio.strategies
import prometheus_client
import pytest
from aiohttp import test_utils, web
from fastapi.testclient import TestClient

import aioraft
import aioraft.aiohttp
import aioraft.asgi
import aioraft.limits
import aioraft.sync
from aioraft.coordination import DistributedLock, LeaderElection
from aioraft.objects import Counter, Dict, Queue
from aioraft.prometheus import RaftCollector
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

TOKEN = "a-token-that-is-long-enough"
AUTHORIZED = {"Authorization": f"Bearer {TOKEN}"}


def objects():
    return {"hits": Counter(), "jobs": Queue[str](), "limits": Dict[int]()}


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONASYNCIODEBUG", "1")  # the node's loop then refuses calls from other threads
    with contextlib.closing(aioraft.sync.Node.from_env(data_dir=tmp_path, objects=objects())) as node:
        yield node


def client_of(app):
    return test_utils.TestClient(test_utils.TestServer(app))


def test_a_collector_has_the_series_from_the_start_to_after_the_end(node):
    registry = prometheus_client.CollectorRegistry()
    registry.register(RaftCollector(node))
    assert b"aioraft_up{" not in prometheus_client.generate_latest(registry)
    node.ready()
    assert registry.get_sample_value("aioraft_up", {"cluster": node.cluster, "node": "1"}) == 1
    node.close()
    assert {it.value for family in registry.collect() for it in family.samples if it.name == "aioraft_up"} == {0}


def test_on_returns_a_blocking_object(node):
    assert Counter.on(node, "hits").add(2) == 2
    Dict[int].on(node, "limits").put("a", 3)
    assert aioraft.sync.Dict[int].on(node, "limits").get("a") == 3


@pytest.mark.slow
@pytest.mark.parametrize("way", ["from_env", "Node"])
def test_a_lifespan_runs_the_node_its_tasks_and_its_dashboard_twice(way, request, tmp_path):
    if way == "Node":
        node = aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=tmp_path, objects=objects())
    else:
        node = request.getfixturevalue("node")
    hits, jobs, done = node.object(Counter, "hits"), node.object(Queue[str], "jobs"), queue.SimpleQueue()

    async def awaited():
        done.put("awaited")
        await asyncio.Event().wait()

    tasks = [lambda: jobs.consume(done.put), awaited, lambda: awaited()]
    app = fastapi.FastAPI(lifespan=aioraft.asgi.lifespan(node, tasks=tasks))
    app.mount("/raft", aioraft.asgi.admin(node, token=TOKEN, open_to="anywhere"))
    for run in (1, 2):
        with TestClient(app) as client:
            assert hits.add() == run
            jobs.put("mail")
            assert sorted(done.get(timeout=DEADLINE_S) for _ in tasks) == ["awaited", "awaited", "mail"]
            for path in ("", "healthz", "readyz", "locks", "groups", "objects", "metrics"):
                assert client.get(f"/raft/{path}").status_code == 200, path
            assert client.get("/raft/status").json()["role"] == "leader"
            assert client.post("/raft/snapshot", headers=AUTHORIZED, json={}).status_code == 200
        with pytest.raises(aioraft.NodeClosedError):
            hits.add()
        assert TestClient(app).get("/raft/readyz").status_code == 503
        assert TestClient(app).post("/raft/snapshot", headers=AUTHORIZED, json={}).status_code == 503


@pytest.mark.slow
@pytest.mark.asyncio
async def test_aiohttp_serves_a_node_that_has_started_before_and_hands_over(node):
    @aioraft.aiohttp.on_leader
    @aioraft.aiohttp.linearizable
    async def reads(request):
        return web.json_response(request.app[key].metrics().reads.answered)

    node.ready()
    app = web.Application()
    app.router.add_get("/", reads)
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, open_to="anywhere"))
    key = aioraft.aiohttp.setup(app, node)
    async with asyncio.timeout(DEADLINE_S), client_of(app) as client:
        first, second = [await (await client.get("/")).json() for _ in range(2)]
        assert first < second
        events = await client.get("/raft/events")
        assert json.loads((await events.content.readuntil(b"\n\n")).partition(b"data: ")[2])["node"]["leader"] == 1
        await aioraft.aiohttp.hand_over(node)
        await events.read()
        assert (await client.get("/raft/readyz")).status == 503
    with pytest.raises(aioraft.NodeClosedError):
        node.ready()


@pytest.mark.asyncio
async def test_a_blocking_task_that_raises_is_reported(node, caplog):
    app = web.Application()
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, open_to="anywhere"))
    aioraft.aiohttp.setup(app, node, tasks=[lambda: node.ready() or 1 / 0])
    async with client_of(app) as client:
        await until(lambda: "ZeroDivisionError" in caplog.text, "the task's end is logged")
        assert "tasks[0]" in await (await client.get("/raft/readyz")).text()


@pytest.mark.asyncio
async def test_a_request_starts_the_node_and_its_end_ends_the_events(node):
    async with asyncio.timeout(DEADLINE_S), client_of(aioraft.aiohttp.admin(node, open_to="anywhere")) as client:
        events = await client.get("/events")
        while b'"role":"leader"' not in await events.content.readuntil(b"\n\n"):
            assert not events.content.at_eof()
        node.close()
        await events.read()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_another_worker_shows_a_node_that_ran_before_it_had_a_dashboard(node, tmp_path):
    node.ready()
    aioraft.asgi.admin(node, open_to="anywhere")
    with aioraft.sync.Node.from_env(data_dir=tmp_path) as other:
        client = TestClient(aioraft.asgi.admin(other, open_to="anywhere"))
        await until(lambda: client.get("/status").json()["role"] == "leader", "the node's worker answers")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_distributed_lock_excludes_and_a_cancelled_waiter_leaves_the_line(node):
    lock = DistributedLock("door", node)
    async with lock as first:
        waiter = asyncio.create_task(lock.__aenter__())
        await until(lambda: node.metrics().locks.waiting == 1, "it waits")
        waiter.cancel()
        with pytest.raises(aioraft.LockTimeoutError):
            await DistributedLock("door", node, timeout=0.05).__aenter__()
    async with asyncio.timeout(DEADLINE_S), lock as second:
        assert second.token > first.token
    assert node.metrics().locks.held == 0


@pytest.mark.asyncio
async def test_a_lost_distributed_lock_cancels_its_body(node):
    with pytest.raises(aioraft.LockLostError) as raised:
        async with asyncio.timeout(DEADLINE_S), DistributedLock("door", node):
            closing = asyncio.create_task(asyncio.to_thread(node.close))
            await asyncio.Event().wait()
    assert isinstance(raised.value, TimeoutError)
    assert not asyncio.current_task().cancelling()
    await closing


@pytest.mark.asyncio
async def test_a_leader_election_passes_on_when_it_is_stopped(node):
    first, second = LeaderElection(node, "manager"), LeaderElection(node, "manager")
    await first.start()
    await until(lambda: first.is_leader, "the first leads")
    await second.start()
    await first.stop()
    assert not first.is_leader
    await until(lambda: second.is_leader, "the second leads")
    await second.stop()


@pytest.mark.asyncio
@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window"])
async def test_the_asynchronous_storage_of_limits_counts(node, strategy):
    limiter = limits.aio.strategies.STRATEGIES[strategy](aioraft.limits.AsyncStorage("async+aioraft://", node))
    assert [await limiter.hit(limits.parse("2/hour")) for _ in range(3)] == [True, True, False]
