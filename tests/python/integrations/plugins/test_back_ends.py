"""The back ends for limits and python-socketio. tests/frameworks has them in real services."""

import asyncio
import json
from unittest import mock

import limits
import pytest

import aioraft.limits
import aioraft.socketio
import aioraft.sync
from aioraft._binding._runtime import runtime
from aioraft.objects import Dict, Topic
from aioraft.objects._topics import _topic
from aioraft.testing import Cluster
from tests.support.deployments import Deployment
from tests.support.machines import Kept
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio
FIVE = limits.parse("5/hour")


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.parametrize(
    ("strategy", "later"), [("fixed-window", 5), ("moving-window", 2), ("sliding-window-counter", 1)]
)
async def test_a_limit_holds_for_all_nodes_together(strategy, later):
    async with Cluster(2, objects={"limits": Dict[int]()}) as cluster:
        storages = [limits.storage.storage_from_string("async+aioraft://", node=it) for it in cluster.nodes]
        one, two = map(limits.aio.strategies.STRATEGIES[strategy], storages)

        async def allowed():
            return sum(await asyncio.gather(*(it.hit(FIVE, "ann") for it in (one, two) * 4)))

        assert await one.hit(FIVE, "ann/5/1/hour\0m\udcff")
        assert await one.hit(FIVE, "ann", cost=2)
        await cluster.advance(1800)
        assert await allowed() == 3
        await cluster.advance(2000)
        assert (await two.get_window_stats(FIVE, "ann")).remaining == later
        assert await allowed() == later
        await two.clear(FIVE, "ann")
        assert await allowed() == 5
        await cluster.advance(7201)
        assert await storages[0].reset() == 0
    assert not await storages[0].check()


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window"])
async def test_a_limit_has_a_timeout_and_fails_at_once_in_an_outage(strategy):
    async with Cluster(3, objects={"limits": Dict[int]()}) as cluster:
        storage = limits.storage.storage_from_string("async+aioraft://", node=cluster.nodes[0], timeout=0.5)
        limiter, clock = limits.aio.strategies.STRATEGIES[strategy](storage), asyncio.get_running_loop().time
        assert await limiter.hit(FIVE)
        for node in cluster.nodes[1:]:
            await node.aclose()
        for expected_s in (0.5, 0):
            began = clock()
            with pytest.raises(aioraft.RaftError):
                await limiter.hit(FIVE)
            assert clock() - began == pytest.approx(expected_s, abs=0.05)
            await asyncio.sleep(8)
        assert not await storage.check()


async def test_the_blocking_storage_fails_at_once_while_its_client_tries_to_connect_again(tmp_path):
    with reserved_addresses(1) as at:
        client = aioraft.sync.connect(at[1], timeout=0.5)
        storage = limits.storage.storage_from_string("aioraft://limits", node=client)
        try:
            with pytest.raises(aioraft.ReadTimeoutError):
                await asyncio.to_thread(storage.get, "ann")
            with pytest.raises(aioraft.ProposalTimeoutError, match="is retrying"):
                storage.get("ann")
            async with aioraft.Node(id=1, members=at, data_dir=tmp_path, objects={"limits": Dict[int]()}):
                while not await asyncio.to_thread(storage.check):
                    await asyncio.sleep(0.05)
                assert await asyncio.to_thread(storage.incr, "ann", 60) == 1
        finally:
            await asyncio.to_thread(client.close)


async def test_the_blocking_storage_works_on_threads_and_refuses_the_nodes_loop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    blocking = aioraft.sync.Node.from_env(objects={"limits": Dict[int]()})
    async with aioraft.Node.from_env(state_machine=Kept) as node:
        with pytest.raises(aioraft.ConfigError, match="sync"):
            limits.storage.storage_from_string("aioraft://", node=node)
        storage = limits.storage.storage_from_string("aioraft://limits", node=blocking)
        try:
            for limiter in (it(storage) for it in limits.strategies.STRATEGIES.values()):
                assert [await asyncio.to_thread(limiter.hit, FIVE, cost=3) for _ in range(2)] == [True, False]
                with pytest.raises(aioraft.ReentrantCallError):
                    limiter.hit(FIVE)
        finally:
            await asyncio.to_thread(blocking.close)


@pytest.mark.virtual
async def test_a_manager_listens_before_its_first_client_and_reports_a_gap(caplog):
    async with Deployment(None, it=lambda: Topic[str](keep=2, max_bytes=1 << 20)) as cluster:
        manager, got = aioraft.socketio.AsyncManager(cluster[1]), asyncio.Queue()
        manager.set_server(mock.Mock(start_background_task=lambda run: asyncio.create_task(run())))
        manager.json, manager._handle_emit = json, got.put
        script = aioraft.socketio.AsyncManager(cluster[1], write_only=True)
        await script.emit("too early", 0)
        manager.initialize()
        await manager.pre_connect("a", "/")
        assert manager._cursor.position
        await script.emit("first", 1)
        assert (await got.get())["event"] == "first"

        await cluster.nodes[0].transact(
            lambda t: asyncio.gather(*(t.on(cluster[1]).publish("{}", "socketio") for _ in range(3)))
        )
        await until(lambda: "is not receiving" in caplog.text and manager._cursor.position, "it listens again")
        await script.emit("later", 2)
        assert (await got.get())["event"] == "later"
        manager.thread.cancel()
        await manager.thread


@pytest.mark.virtual
@pytest.mark.parametrize(
    ("max_bytes", "level", "retained"),
    [(0, 10, 2), (1 << 20, 10, 5), (0, 255, 5)],
    ids=["by default", "a declared limit wins", "not before the gate"],
)
async def test_a_manager_bounds_its_topic(monkeypatch, max_bytes, level, retained):
    monkeypatch.setattr(_topic, "_BOUNDED_BYTES", 3000)
    monkeypatch.setattr(_topic, "RELEASE_LEVEL", level)
    async with Deployment(None, it=lambda: Topic[str](max_bytes=max_bytes)) as cluster, cluster.connect() as client:
        manager = aioraft.socketio.AsyncManager(Topic[str].on(client, "it"), write_only=True)
        for _ in range(5):
            await manager.emit("tick", "x" * 1000)
        assert await cluster[1].size() == retained


@pytest.mark.virtual
async def test_an_emit_without_a_majority_logs_and_returns(caplog):
    async with Deployment(None, 2, it=lambda: Topic[str](max_bytes=1000)) as cluster:
        await cluster.nodes[1].aclose()
        await aioraft.socketio.AsyncManager(cluster[1], write_only=True).emit("tick", 1)
    assert "may not receive an event" in caplog.text


@pytest.mark.virtual
async def test_clients_connect_without_a_majority_and_only_the_first_waits():
    async with Deployment(None, 2, it=lambda: Topic[str](max_bytes=1000)) as cluster:
        await cluster.nodes[1].aclose()
        manager = aioraft.socketio.AsyncManager(cluster[1])
        manager.set_server(mock.Mock(start_background_task=lambda run: asyncio.create_task(run())))
        manager.initialize()
        assert await asyncio.wait_for(manager.pre_connect("a", "/"), 4)
        assert await asyncio.wait_for(manager.pre_connect("b", "/"), 0.1)
        manager.thread.cancel()
        await manager.thread


async def test_clients_connect_to_a_server_with_threads_that_does_not_listen_yet(monkeypatch):
    manager = aioraft.socketio.Manager(mock.Mock())
    manager.set_server(mock.Mock())
    for client, seconds in (("a", 0), ("b", 3600)):
        monkeypatch.setattr(aioraft.socketio, "_FIRST_WAIT_S", seconds)
        assert manager.pre_connect(client, "/")


class CountsWithoutDates(Dict[int]):
    @aioraft.command
    def touch(self) -> None:
        pass


@pytest.mark.slow
@pytest.mark.virtual(always=True)
@pytest.mark.parametrize("strategy", limits.aio.strategies.STRATEGIES)
async def test_a_window_of_a_minute_ends_while_the_cluster_is_down(strategy, tmp_path):
    def limiter():
        storage = limits.storage.storage_from_string("async+aioraft://it", node=cluster.nodes[0])
        return limits.aio.strategies.STRATEGIES[strategy](storage)

    limit = limits.parse("1/minute")
    async with Deployment(tmp_path, it=Dict[int]) as cluster:
        assert [await limiter().hit(limit) for _ in range(2)] == [True, False]
        await cluster.nodes[0].aclose()
        await asyncio.sleep(121)
        await cluster.deploy(snapshot=False, it=Dict[int])
        assert [await limiter().hit(limit) for _ in range(2)] == [True, False]


@pytest.mark.virtual(always=True)
async def test_a_short_window_holds_for_a_worker_whose_clock_is_behind(monkeypatch):
    async with Deployment(None, it=Dict[int]) as cluster:
        behind = mock.Mock(wall_ns=lambda: runtime.wall_ns() - 20 * 10**9)
        monkeypatch.setattr("aioraft._expiry_dates.runtime", behind)
        storage = limits.storage.storage_from_string("async+aioraft://it", node=cluster.nodes[0])
        assert [await storage.incr("ann", 10) for _ in range(2)] == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window"])
@pytest.mark.parametrize("kind", [Dict[int], CountsWithoutDates])
async def test_a_limit_uses_dates_where_its_dict_takes_them(strategy, kind):
    with reserved_addresses(1) as members:
        node = aioraft.sync.Node(id=1, members=members, data_dir=None, objects={"it": (counts := kind())})
        await asyncio.to_thread(node.start)
        try:
            blocking = limits.storage.storage_from_string("aioraft://it", node=node)
            awaited = limits.storage.storage_from_string("async+aioraft://it", node=node)
            assert await asyncio.to_thread(limits.strategies.STRATEGIES[strategy](blocking).hit, FIVE, "ann")
            assert await limits.aio.strategies.STRATEGIES[strategy](awaited).hit(FIVE, "bob")
            assert (len(counts._end_dates), len(counts._ends)) == ((0, 2) if kind is CountsWithoutDates else (2, 0))
        finally:
            await asyncio.to_thread(node.close)
