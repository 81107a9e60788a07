"""`objects=` and `groups=` of `aioraft.testing`, and `advance`."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import pathlib
import shutil
import threading
from typing import Any

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient

import aioraft
import aioraft.asgi
import aioraft.sync
from aioraft import _core
from aioraft._binding._cluster._default_directory import default_directory
from aioraft.coordination import Grant, Tick
from aioraft.objects import Counter, Dict, Queue
from aioraft.testing import TEST_CONFIG, Simulation, advance, advance_sync
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import beside, for_ever
from tests.support.machines import Adder

ALONE: dict[str, Any] = {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": None, "config": TEST_CONFIG}
YEAR_S = 366 * 86_400
YEARLY = "17 3 5 7 *"


async def hold(calls: aioraft.Calls[Any], name: str, grants: asyncio.Queue[Grant], ttl: float = 50) -> None:
    with contextlib.suppress(aioraft.LockLostError):
        async with calls.lock(name, ttl=ttl) as grant:
            grants.put_nowait(grant)
            await for_ever()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_objects_groups_and_time_outlast_restarts(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    objects = {"jobs": Queue[tuple[int, int]](maxsize=1)}
    async with raft_cluster(3, objects=objects, groups={"carts": Dict[int]}, data_dir=tmp_path) as cluster:
        await Queue[Any].on(cluster.nodes[0], "jobs").put((1, 2), delay=1000)
        await (await cluster.groups(1, "carts").open("ada")).state.put("bolt", 1, ttl=1000)
        await cluster.advance(600)
        for number in (1, 2, 3):
            await cluster.crash(number)
        for number in (1, 2, 3):
            await cluster.restart(number)
        jobs, cart = Queue[Any].on(cluster.nodes[1], "jobs"), await cluster.groups(2, "carts").open("ada")
        with pytest.raises(aioraft.ApplyError, match="full"):
            await jobs.put((3, 4))
        assert (await jobs.take(), await cart.state.get("bolt")) == (None, 1)
        await cluster.advance(400)
        assert await cart.state.get("bolt", stale=True) is None
        assert (await jobs.get(timeout=0)).item == (1, 2)


@pytest.mark.slow
def test_a_simulation_takes_objects() -> None:
    assert (
        Simulation(1, 3, objects={"hits": Counter()}, command=[Counter.add.encode("hits", 5)]).run(seconds=10).entries
    )


@pytest.mark.asyncio
async def test_leases_and_keys_end_when_their_time_has_come(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, objects=lambda: {"jobs": Queue[str](), "hits": Counter()}) as cluster:
        [node] = cluster.nodes
        jobs, hits, lifetime = Queue[str].on(node, "jobs"), Counter.on(node, "hits"), node.config.key_lifetime
        await jobs.put("wash")
        await jobs.get(lease=lifetime)
        await aioraft.using(hits, key="once").add()
        await cluster.advance(lifetime - 60)
        assert (await aioraft.using(hits, key="once").add(), await jobs.take()) == (1, None)
        await cluster.advance(60)
        assert (await jobs.get(timeout=0)).item == "wash"
        assert await aioraft.using(hits, key="once").add() == 2
    async with aioraft.Node(state_machine=Adder(), **ALONE) as adding:
        await adding.propose(b"1", key="once")
        await advance(adding, lifetime)
        assert await adding.propose(b"1", key="once") == 2


@pytest.mark.slow
@pytest.mark.asyncio
async def test_timers_have_ticked_on_nodes_clients_and_groups(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, groups={"rooms": (Counter, 1)}) as cluster, cluster.connect() as client:
        rooms = [await cluster.groups(number, "rooms").open("lobby") for number in (1, 2, 3)]
        homes: list[aioraft.Calls[Any]] = [cluster.nodes[0], client, *rooms]
        homes.append(await client.groups("rooms", Counter).open("lobby"))
        every, cron, all_missed = (asyncio.Queue[Tick]() for _ in range(3))
        async with beside(
            *(home.every(3600, name=str(at)).run(every.put) for at, home in enumerate(homes)),
            *(home.cron(YEARLY, name=str(at)).run(cron.put) for at, home in enumerate(homes)),
            *(node.every(YEAR_S / 4, name="all", missed="run").run(all_missed.put) for node in cluster.nodes),
        ):
            for years in (1, 2):
                await cluster.advance(YEAR_S)
                assert (every.qsize(), cron.qsize(), all_missed.qsize()) == (6 + 6 * years, 6 * years, 1 + 4 * years)
        async with cluster.connect() as late, beside(late.cron(YEARLY, name="1").run(cron.put)):
            await cluster.advance(YEAR_S)
            assert cron.qsize() == 13


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("fault", ["crash", "isolate"])
async def test_only_the_locks_of_an_absent_node_expire(raft_cluster: RaftCluster, fault: str) -> None:
    async with raft_cluster(3) as cluster:
        absent = await cluster.leader()
        live = next(node for node in cluster.nodes if node is not absent)
        grants, ticks = asyncio.Queue[Grant](), asyncio.Queue[Tick]()
        async with (
            cluster.connect(live.address) as client,
            beside(hold(absent, "absent", grants, 500), hold(live, "node", grants), hold(client, "client", grants)),
        ):
            held, session = [await grants.get() for _ in range(3)], client.id
            await anext(timer := absent.every(300, name="timer", ttl=500))
            await cluster.crash(absent.id) if fault == "crash" else cluster.isolate(absent.id)
            async with beside(live.every(300, name=timer.name).run(ticks.put)):
                await cluster.advance(400)
                assert (len(await live.locks()), ticks.qsize()) == (4, 0)
                await cluster.advance(100)
                assert ticks.qsize() == 1
                assert {holder.name for holder in await live.locks()} == {"node", "client", "timer"}
            assert ([grant.name for grant in held if grant.lost], client.id) == (["absent"], session)
            cluster.heal()


@pytest.mark.asyncio
async def test_a_crashed_nodes_lock_expires_in_a_group_elsewhere(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, groups={"rooms": (Counter, 1)}) as cluster:
        rooms = {number: await cluster.groups(number, "rooms").open("lobby") for number in (1, 2, 3)}
        host, guest, _ = sorted(rooms, key=lambda number: rooms[number].id)
        grants = asyncio.Queue[Grant]()
        async with beside(hold(rooms[guest], "lock", grants)):
            await grants.get()
            await cluster.crash(guest)
            await cluster.advance(50)
            assert await rooms[host].locks() == []


@pytest.mark.asyncio
async def test_time_stays_after_a_peers_request_and_after_wrong_calls(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, objects={"keys": Dict[int]()}) as cluster, cluster.connect() as client:
        leader = await cluster.leader()
        await Dict[int].on(leader, "keys").put("key", 1, ttl=500)
        with pytest.raises(aioraft.NotCommittedError, match="own process"):
            await _core.Claims(cluster.nodes[2 - leader.id]._core).skip_time(10**12, [], [])
        with pytest.raises(aioraft.ConfigError, match="node"):
            await advance(client, 1000)
        with pytest.raises(aioraft.ConfigError, match="seconds"):
            await cluster.advance(-1)
        with pytest.raises(aioraft.ReentrantCallError):
            advance_sync(leader, 1000)
        cluster.isolate(1)
        with pytest.raises(TimeoutError, match="quorum"):
            await cluster.advance(1000, timeout=0.05)
        cluster.heal()
        await cluster.advance(0)
        assert await Dict[int].on(leader, "keys").get("key") == 1


@pytest.mark.slow
@pytest.mark.parametrize("from_env", [False, True])
def test_a_plain_test_moves_the_time_of_an_application(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, *, from_env: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    node: aioraft.Calls[Any] = aioraft.Node.from_env() if from_env else aioraft.Node(**ALONE)
    ticks = asyncio.Queue[Tick]()
    lifespan: Any = aioraft.asgi.lifespan(node, tasks=[lambda: node.cron(YEARLY, name="report").run(ticks.put)])
    for run in (1, 2):
        with TestClient(FastAPI(lifespan=lifespan)):
            advance_sync(node, YEAR_S)
            assert ticks.qsize() == run
        shutil.rmtree(default_directory(), ignore_errors=True)
    with pytest.raises(aioraft.RaftError):
        advance_sync(node, 1)


def test_a_blocking_client_follows_a_blocking_node() -> None:
    ticked = threading.Semaphore(0)
    with (
        concurrent.futures.ThreadPoolExecutor() as threads,
        aioraft.sync.Node(**ALONE) as node,
        aioraft.sync.connect(node.address) as client,
    ):
        running = threads.submit(client.every(600, name="report").run, lambda _: ticked.release())
        assert ticked.acquire(timeout=30)
        advance_sync(node, 600)
        assert ticked.acquire(blocking=False)
    running.result()
