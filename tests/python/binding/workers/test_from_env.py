"""`Node.from_env`: its variables, takeovers between workers, and applications that are started twice."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import re
import tempfile
from typing import Any

import fastapi
import pytest
from aiohttp import test_utils
from fastapi.testclient import TestClient

import aioraft
import aioraft.aiohttp
import aioraft.asgi
import aioraft.sync
from aioraft._binding._cluster._workers import _socket
from aioraft.objects import Counter, Dict, Queue
from tests.support.machines import Kept
from tests.support.processes import reserved_addresses
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("variables", "named"),
    [
        ({"SERVE_NODE_SEDS": "a:1"}, "NODE_SEDS.*NODE_SEEDS"),
        ({"SEED": "a:1"}, "AIORAFT_SEED:.*AIORAFT_SEEDS"),
        ({"SERV_CONFIG_READ_TIMEOUT": "1"}, "SERV_CONFIG.*SERVE_CONFIG_READ_TIMEOUT"),
        ({"SERVE_NODE_NAME": "a"}, "NODE_SEEDS"),
        ({"SERVE_NODE_SEEDS": "a:1"}, "NODE_NAME"),
        ({"SERVE_NODE_SEEDS": "a:1", "SERVE_NODE_NAME": "a"}, "NODE_DATA_DIR"),
        ({"NAME": "a"}, "AIORAFT_SEEDS"),
        ({"SEEDS": "a:1"}, "AIORAFT_NAME"),
        ({"MEMBERS": "1=a:1"}, "AIORAFT_ID"),
        ({"SEEDS": "a:1", "NAME": "a"}, "AIORAFT_DATA_DIR"),
        ({"NODE_CERT": "a.pem"}, "AIORAFT_NODE_CA"),
        ({"SERVE_TLS_CERT": "a.pem"}, "AIORAFT_SERVE_TLS_CA"),
        ({"SERVE_CONFIG_READ_TIMEOUT": "soon"}, "read_timeout"),
        ({"SERVE_TLS_CA": "ca.pem"}, "cert"),
        ({"SERVE_NODE_DATA_DIR": '""'}, "empty.*DATA_DIR"),
        ({"SERVE_NODE_SEEDS": " , "}, "empty.*SEEDS"),
        ({"CONNECT": ""}, "empty.*CONNECT"),
        ({"SERVE_NODE_DATA_DIR": "$HOME/data"}, "DATA_DIR.*plain path"),
        ({"SERVE_NODE_DATA_DIR": '"/data" # the volume'}, "DATA_DIR.*plain path"),
        ({"SERVE_NODE_MEMBERS": "1=a:1,2=b:1,02=c:1"}, "MEMBERS.*twice"),
    ],
)
def test_a_wrong_variable_is_named(variables: dict[str, str], named: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, text in variables.items():
        monkeypatch.setenv(f"AIORAFT_{name}", text)
    with pytest.raises(aioraft.ConfigError, match=named):
        aioraft.Node.from_env()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_each_start_follows_the_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AIORAFT_CLUSTER", "of the command line")
    hits = Counter()
    worker = aioraft.Node.from_env(objects={"hits": hits})
    assert not os.listdir()
    for total in (1, 2):
        async with worker:
            assert await hits.add() == total
            assert worker._node is not None
            assert worker._node.address.startswith("127.0.0.1:")
    monkeypatch.setenv("AIORAFT_SERVE_NODE_DATA_DIR", "too long for a socket" * 6)
    monkeypatch.setenv("AIORAFT_SERVE_CONFIG_READ_TIMEOUT", "17")
    async with worker:
        assert await hits.add() == 1
        assert worker.config.read_timeout == worker._node_or_self().config.read_timeout == 17


@pytest.mark.asyncio
async def test_a_socket_is_not_put_where_others_can_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AIORAFT_SERVE_NODE_DATA_DIR", "long" * 30)
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # a longer path would be refused for its length
        os.chmod(folder, 0o777)
        monkeypatch.setattr(_socket, "sockets_folder", lambda: folder)
        with pytest.raises(aioraft.ConfigError, match=r"does not belong to this user.*CLIENT_SOCKET"):
            await aioraft.Node.from_env().start()


@pytest.mark.asyncio
async def test_a_start_raises_the_error_of_its_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async with aioraft.Node.from_env(state_machine=Kept) as worker:
        await worker.propose(b"1")
    monkeypatch.setenv("AIORAFT_SERVE_NODE_CLUSTER", "another")
    with pytest.raises(aioraft.ConfigError, match="another"):
        await worker.start()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_member_has_the_policy_of_its_variables_and_joins_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    with reserved_addresses(2) as addresses:
        policy = {"VOTERS": "1", "ZONE": "eu-1a", "PRIORITY": "1", "FORGET_AFTER": "3600"}
        own = {"NAME": "b", "SEEDS": addresses[1], "LISTEN": addresses[2], "DATA_DIR": "b"}
        for key, text in (own | policy).items():
            monkeypatch.setenv(f"AIORAFT_SERVE_NODE_{key}", text)
        founder = aioraft.Node.join(
            name="a", seeds=[addresses[1]], advertise=addresses[1], bootstrap_expect=1, data_dir="a", voters=1
        )
        async with founder, aioraft.Node.from_env() as worker:
            await until(lambda: worker._node is not None, "the start")
            (former,) = founder.members().keys() - {founder.id}
            await until(lambda: "eu-1a" in founder.members()[former].metadata.values(), "the zone")
            await founder.remove(former)
            await until(lambda: worker._node is not None and worker._node.id != former, "a new id")
            await worker.ready()
            await worker.aclose(leave=True)
            await until(lambda: len(founder.members()) == 1, "it has left")


class Fragile(aioraft.Replicated):
    @aioraft.command
    def fail(self) -> None:
        raise OSError("this stops the node")


@pytest.mark.asyncio
async def test_a_worker_reports_that_its_node_has_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AIORAFT_SERVE_CONFIG_CLOSE_TIMEOUT", "0")
    fragile = Fragile()
    async with aioraft.Node.from_env(objects={"it": fragile}) as worker:
        call = asyncio.create_task(fragile.fail())
        with pytest.raises(aioraft.FatalError):
            await worker.wait_stopped()
        call.cancel()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_calls_locks_groups_watches_and_transactions_continue_across_takeovers() -> None:
    workers = [aioraft.Node.from_env(objects={"hits": Counter(), "keys": Dict[int]()}) for _ in range(5)]
    rooms = {it: it.groups("rooms", Counter) for it in workers}
    results: dict[str, list[int]] = {"command": [], "group": [], "transaction": []}
    user = workers[-1]
    hits, keys = Counter.on(user, "hits"), Dict[int].on(user, "keys")
    is_over = False

    async def increase(t: aioraft.Transaction) -> int:
        total = (await t.on(keys).get("n") or 0) + 1
        await t.on(keys).put("n", total)
        return total

    async def repeat(name: str, call: Any) -> None:
        while not is_over:
            results[name].append(await call())

    async def progress() -> None:
        before = {name: len(it) for name, it in results.items()}
        await until(lambda: all(len(results[it]) > before[it] + 10 for it in results), "calls of each kind")

    async with contextlib.AsyncExitStack() as stack:
        for worker in workers:
            await stack.enter_async_context(worker)
        room = await rooms[user].open("lobby")
        seen: list[int] = []

        async def watch() -> None:
            async for update in keys.watch():
                assert update.is_whole or update.items["n"] == seen[-1] + 1
                seen.append(update.items["n"])

        await keys.put("n", 0)
        watching = asyncio.create_task(watch())
        stack.callback(watching.cancel)
        await until(lambda: bool(seen), "the watch")
        async with user.lock("one") as grant, room.lock("other"), asyncio.TaskGroup() as tasks:
            for _ in range(4):
                tasks.create_task(repeat("command", hits.add))
                tasks.create_task(repeat("group", room.state.add))
            tasks.create_task(repeat("transaction", lambda: user.transact(increase, holding=grant)))
            await progress()
            while user._node is None:
                (host,) = [it for it in workers if it._node is not None]
                with pytest.raises(aioraft.LockTimeoutError):
                    await stack.enter_async_context(host.lock("one", timeout=0))
                await host.aclose()
                await progress()
            is_over = True
        for totals in results.values():
            assert sorted(totals) == list(range(1, len(totals) + 1))
        await until(lambda: seen[-1] == results["transaction"][-1], "the last update")
        assert seen == sorted(seen)


def test_the_node_gets_objects_with_the_same_arguments_and_later_kinds_of_groups(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("aioraft.sync._names.close_at_sigterm", lambda: None)  # it would stay for all later tests
    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node.from_env(
            id=1, members=members, data_dir="data", objects={"jobs": Queue[str](maxsize=1)}
        ) as worker,
    ):
        jobs = worker.object(Queue[str], "jobs")
        jobs.put("first")
        with pytest.raises(aioraft.ApplyError):
            jobs.put("second")
        assert worker.groups("rooms", aioraft.sync.Counter, replicas=1).open("lobby").state.add() == 1


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["from_env", "on disk", "in memory"])
def test_two_tests_start_the_same_application(kind: str) -> None:
    hits, keys = Counter(), Dict[int]()
    objects = {"hits": hits, "keys": keys}
    data_dir = "data" if kind == "on disk" else None
    node: aioraft.Worker | aioraft.Node[Any] = (
        aioraft.Node.from_env(objects=objects)
        if kind == "from_env"
        else aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, objects=objects)
    )
    rooms, lock = node.groups("rooms", Counter), node.lock("one")
    app = fastapi.FastAPI(lifespan=aioraft.asgi.lifespan(node))
    app.mount("/raft", aioraft.asgi.admin(node, open_to="anywhere"))

    @app.post("/")
    async def hit(key: str) -> list[int]:
        async with lock:
            await keys.put(key, 1, ttl=600)
            return [await hits.add(), len(await keys.items()), await (await rooms.open("lobby")).state.add()]

    for run in (1, 2):
        with TestClient(app) as client:
            assert client.post(f"/?key={run}").json() == [1 if kind == "in memory" else run] * 3
            assert client.get("/raft/status").json()["role"] == "leader"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_admin_application_of_each_worker_shows_the_node() -> None:
    host, worker, token = aioraft.Node.from_env(), aioraft.Node.from_env(), "sixteen characters"
    rooms = [it.groups("rooms", Counter) for it in (host, worker)]
    aioraft.aiohttp.admin(host, token="that of another application")
    server = test_utils.TestServer(aioraft.aiohttp.admin(worker, token=token, shows_values=True))
    async with host, worker, test_utils.TestClient(server, headers={"Authorization": f"Bearer {token}"}) as http:
        await rooms[1].open("lobby")
        assert worker._node is None
        assert (await (await http.get("/status")).json())["role"] == "leader"
        assert (await (await http.get("/groups?search=lob")).json())["found"] == 1
        listed = await (await http.get("/objects")).json()
        assert (listed["objects"][0]["group"], listed["shows_values"]) == ("rooms/lobby", True)
        page = await (await http.post("/rows", json={"object": "state", "group": "rooms/lobby"})).json()
        assert page["rows"][0]["key"] == "total"
        metrics = await (await http.get("/metrics")).text()
        assert len(re.findall(r'aioraft_object_entries{.*group_kind="rooms"', metrics)) == 1
        for series in ("aioraft_up", "aioraft_locks_lost_total"):
            assert re.findall(rf'{series}{{.*node="(.*)"', metrics) == [f"client-pid{os.getpid()}", "1"]
        assert (await http.post("/snapshot", headers={"Authorization": "Bearer wrong"})).status == 401
        assert (await http.post("/snapshot", data=b" " * 100_000 + b"{}")).status == 400
        assert (await http.post("/snapshot", json={})).status == 200
        events = await http.get("/events")
        await events.content.readuntil(b'"role":"leader"')
        await host.aclose()
        await events.read()
        await until(lambda: worker._node is not None, "the takeover")
        assert (await (await http.get("/status")).json())["id"] == 1
