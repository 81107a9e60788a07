"""`Node.from_env`: the loop on which its node runs, and a start that has to wait for better times."""

import asyncio
import dataclasses
import errno
import os
import pathlib
import sys
import tempfile
import threading
import time
from unittest import mock

import pytest
from aiohttp import test_utils

import aioraft
import aioraft.aiohttp
import aioraft.sync
from aioraft._binding._cluster._workers import _host_exit_wakeup, _node_supervisor, _worker
from aioraft._binding._runtime._os_abstraction import Runtime
from aioraft._binding._shortages import ThreadShortage
from aioraft._binding._system import server_detection
from aioraft.objects import Counter, Dict
from tests.support.certificates import Authority
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

from_env = aioraft.Node.from_env


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def node_threads():
    return [it for it in threading.enumerate() if it.name == "aioraft-node"]


class Where(aioraft.Replicated):
    @aioraft.query
    def thread(self) -> int:
        return threading.get_ident()


async def test_the_node_answers_while_its_workers_loop_is_blocked_and_its_thread_ends_with_it():
    async with from_env(objects={"hits": Counter()}) as worker:
        await worker.ready()
        with aioraft.sync.connect(worker.address) as client:
            assert client.object(Counter, "hits").add(2) == 2
    await until(lambda: not node_threads(), "the end of the thread")


async def test_a_loop_that_ends_without_aclose_closes_the_node():
    await asyncio.to_thread(asyncio.run, from_env().start())
    await until(lambda: not node_threads(), "the end of the thread")
    async with from_env(objects={"hits": (hits := Counter())}):
        assert await hits.add() == 1


async def test_the_nodes_loop_is_closed_if_its_thread_cannot_start(monkeypatch):
    loop = asyncio.SelectorEventLoop()
    monkeypatch.setattr(asyncio, "SelectorEventLoop" if sys.platform == "win32" else "new_event_loop", lambda: loop)
    monkeypatch.setattr(Runtime, "start_thread", mock.Mock(side_effect=ThreadShortage))
    with pytest.raises(ThreadShortage):
        await from_env().start()
    assert loop.is_closed()


@pytest.mark.skipif(sys.platform == "win32", reason="its workers poll")
@pytest.mark.parametrize("has_bell", [True, False])
async def test_a_waiting_worker_polls_only_if_the_holder_has_no_bell(monkeypatch, has_bell):
    monkeypatch.setattr(_node_supervisor, "_REVIEW_S", 3600)
    if not has_bell:
        monkeypatch.setattr(_host_exit_wakeup.TakeoverSignal, "hold", lambda _: None)
    async with from_env() as first, from_env() as second:
        assert second._node is None
        if has_bell:
            await until(lambda: second._supervisor._takeover_signal._connection, "the wait for the bell")
            assert not server_detection._is_listener(first._supervisor._takeover_signal._listener), (
                "a script would count as a server"
            )
        await first.aclose()
        await until(lambda: second._node, "the takeover")


async def test_the_applications_code_runs_on_its_own_loop():
    class Machine(Kept):
        def apply(self, entry):
            return threading.get_ident()

    async with from_env(objects={"where": (where := Where())}, data_dir="objects"):
        assert await where.thread() == threading.get_ident()
    async with from_env(state_machine=Machine, data_dir="machine") as worker:
        assert await worker.propose(b"") == threading.get_ident()


@pytest.mark.slow
async def test_kinds_of_groups_that_come_later_move_the_node_only_if_they_bring_code():
    async with from_env(objects={"hits": (hits := Counter())}) as worker, worker.lock("kept") as grant:
        node = worker._node
        for kind in "abcde":
            await (await worker.groups(kind, Dict[int]).open("north")).state.put("bolt", 1)
        assert worker._node is node
        assert await (await worker.groups("places", Where).open("here")).state.thread() == threading.get_ident()
        assert await hits.add(holding=grant) == 1


async def test_a_library_that_brings_code_later_moves_the_node():
    async with from_env(objects={"hits": (hits := Counter())}), from_env(objects={"where": (where := Where())}):
        assert (await where.thread(), await hits.add()) == (threading.get_ident(), 1)


@pytest.mark.slow
async def test_the_admin_application_reaches_the_node_on_its_thread():
    worker, token = from_env(objects={"hits": Counter()}), "a long and secret token"
    admin = aioraft.aiohttp.admin(worker, token=token, open_to="loopback")
    async with worker, test_utils.TestClient(test_utils.TestServer(admin)) as http, worker.lock("export"):
        await worker.groups("shops", Counter).open("north")
        for path, word in ("locks", "export"), ("groups", "north"), ("objects", "hits"), ("metrics", '"hits"'):
            assert word in await (await http.get(f"/{path}")).text()
        async with http.get("/events") as events, asyncio.timeout(DEADLINE_S):
            while b"export" not in await events.content.readline():
                pass
            while (await http.get("/readyz")).status != 200:
                pass
        assert (await http.post("/snapshot", headers={"Authorization": f"Bearer {token}"})).status == 200


@pytest.mark.slow
async def test_a_node_on_a_busy_loop_gets_more_of_each_turn_while_it_is_behind():
    class Slow(Kept):
        def apply(self, entry):
            time.sleep(0.0005)

    async with from_env(state_machine=Slow) as worker:
        await worker.ready()
        applying, turns = asyncio.ensure_future(worker.propose_many([b""] * 400, timeout=None)), 0
        while not applying.done():
            time.sleep(0.2)
            await asyncio.sleep(0)
            assert (turns := turns + 1) < 70  # a short slice has at most four entries
        await applying


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["TLS", "full"])
async def test_a_members_worker_boots_although_its_node_cannot_start_just_now(trouble, tmp_path, monkeypatch):
    def no_room(**_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with reserved_addresses(1) as members:
        config, hits = aioraft.Config(tls=Authority(tmp_path).tls("node")), Counter()
        async with (worker := from_env(id=1, members=members, data_dir="data", config=config, objects={"hits": hits})):
            await hits.add()
        key = pathlib.Path(config.tls.key)
        whole, make_file = key.read_bytes(), tempfile.TemporaryFile
        key.write_bytes(whole[:50]) if trouble == "TLS" else monkeypatch.setattr(tempfile, "TemporaryFile", no_room)
        monkeypatch.setattr(_worker, "_START_S", 1)
        async with (
            worker,
            test_utils.TestClient(test_utils.TestServer(aioraft.aiohttp.admin(worker, open_to="anywhere"))) as http,
        ):
            await until(worker._why_down, "the first attempt")
            answer = await http.get("/healthz")
            assert (answer.status, trouble in await answer.text()) == (503, True)
            key.write_bytes(whole), monkeypatch.setattr(tempfile, "TemporaryFile", make_file)
            assert await hits.add(timeout=DEADLINE_S) == 2
        monkeypatch.setattr(_worker, "_START_S", DEADLINE_S)
        wrong = aioraft.Config(tls=dataclasses.replace(config.tls, key="misspelt.key"))
        with pytest.raises(aioraft.ConfigError, match="misspelt"):
            await from_env(id=1, members=members, data_dir="data", config=wrong).start()


async def test_a_new_state_machine_that_cannot_start_fails_the_boot_of_a_member():
    class Wrong(Kept):
        def durable_applied(self):
            return 7

    settings = {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": "data"}
    async with from_env(state_machine=Kept, **settings) as worker:
        await until(lambda: worker._node, "the start")
    with pytest.raises(aioraft.ConfigError, match="returned 7"):
        async with from_env(state_machine=Wrong, **settings):
            pass
