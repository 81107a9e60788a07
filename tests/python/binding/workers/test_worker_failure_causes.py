"""If a command stops a machine's node, the errors of all its workers name the cause."""

import asyncio

import pytest
from aiohttp import test_utils

import aioraft
import aioraft.aiohttp
from aioraft._web._report import why_not_serving
from aioraft.objects import Counter, Dict
from aioraft.sqlite import connect
from aioraft.testing import Cluster, World
from tests.support.waiting import until


class Importer(aioraft.StateMachine):
    def apply(self, entry):
        if entry.data == b"import":
            raise FileNotFoundError(2, "prices.csv is missing")

    def query(self, question):
        return None

    def snapshot(self):
        return b""

    def restore(self, data):
        pass


async def enter(lock):
    async with lock:
        pass


async def message_of(call):
    with pytest.raises(TimeoutError) as raised:
        await call
    return str(raised.value)


@pytest.mark.slow
def test_the_timeouts_of_every_worker_name_the_exception():
    workers = {}

    async def main(process):
        worker = aioraft.Node.from_env(state_machine=Importer, objects={"hits": Counter(), "unused": Dict[int]()})
        rooms = worker.groups("rooms", Counter)
        async with worker:
            workers[process] = worker, rooms, await rooms.open("lobby")
            await asyncio.Event().wait()

    async def failing_calls(worker, rooms, lobby, data):
        return [
            await message_of(worker.propose(data, timeout=0.2)),
            await message_of(worker.propose(b"", key="once", timeout=0.2)),
            await message_of(worker.query(b"", timeout=0.2)),
            await message_of(worker.objects["hits"].add(timeout=0.2)),
            await message_of(aioraft.using(worker.objects["hits"], key="once").add(timeout=0.2)),
            await message_of(worker.objects["unused"].put("a", 1, timeout=0.2)),
            await message_of(rooms.open("hall", timeout=0.2)),
            await message_of(rooms.remove("hall", timeout=0.2)),
            await message_of(lobby.state.add(timeout=0.2)),
            await message_of(worker.locks()),
            await message_of(enter(worker.lock("printer", timeout=0.2))),
        ]

    async def script():
        await asyncio.sleep(8)
        host, guest = sorted(workers, key=lambda process: process.node is None)
        messages = await guest.call(failing_calls, *workers[guest], b"import")
        await asyncio.sleep(200)  # the node fails at each of its starts
        messages += await host.call(failing_calls, *workers[host], b"")
        assert [message for message in messages if "prices.csv is missing" not in message] == []

    World(1, processes=1, workers=2, main=main, restarts_after=[aioraft.FatalError]).play(script)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_probe_shows_the_class_of_the_exception_but_not_its_text(tmp_path):
    worker = aioraft.Node.from_env(state_machine=Importer, data_dir=tmp_path)
    async with (
        worker,
        test_utils.TestClient(test_utils.TestServer(aioraft.aiohttp.admin(worker, open_to="anywhere"))) as http,
    ):
        await message_of(worker.propose(b"import", timeout=0.2))
        text = ""
        async with asyncio.timeout(30):
            while "FileNotFoundError" not in text:  # the node may be starting again
                await until(worker._why_down, "the node has stopped")
                text = await (await http.get("/healthz")).text()
    assert "prices.csv" not in text


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_list_of_locks_does_not_show_the_exception(tmp_path):
    worker = aioraft.Node.from_env(state_machine=Importer, data_dir=tmp_path, config=aioraft.Config(read_timeout=0.2))
    async with (
        worker,
        test_utils.TestClient(test_utils.TestServer(aioraft.aiohttp.admin(worker, open_to="anywhere"))) as http,
    ):
        await message_of(worker.propose(b"import", timeout=0.2))
        text = ""
        async with asyncio.timeout(30):
            while "no node responded" not in text:  # the node may be starting again
                await until(worker._why_down, "the node has stopped")
                text = await (await http.get("/locks")).text()
    assert "prices.csv" not in text


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_a_probe_that_is_waiting_when_the_node_stops_does_not_show_the_exception():
    async with Cluster(3, Importer) as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        cluster.isolate(follower.id)
        await asyncio.gather(leader.propose(b"import"), return_exceptions=True)
        probe = asyncio.create_task(why_not_serving(follower, follower))
        cluster.heal()
        reason = await probe
    assert ("FileNotFoundError" in reason, "prices.csv" in reason) == (True, False), reason


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_readiness_check_of_migrations_does_not_show_the_exception():
    async with Cluster(1, Importer) as cluster:
        [node] = cluster.nodes
        connect(node, migrations={"1_items": "CREATE TABLE items (name TEXT)"})
        with pytest.raises(aioraft.FatalError, match=r"prices\.csv"):
            await node.propose(b"import")
        [check] = node._aioraft_readiness_checks.values()
        reason = await check(node)
    assert ("FileNotFoundError" in reason, "prices.csv" in reason) == (True, False), reason
