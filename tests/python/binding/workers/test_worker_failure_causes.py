"""If a command stops a machine's node, the errors of all its workers name the cause."""

import asyncio

import pytest
from aiohttp import test_utils

import aioraft
import aioraft.aiohttp
from aioraft._web._report import why_not_serving
from aioraft.objects import Counter, Dict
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
    async with worker, test_utils.TestClient(test_utils.TestServer(aioraft.aiohttp.admin(worker))) as http:
        await message_of(worker.propose(b"import", timeout=0.2))
        text = ""
        async with asyncio.timeout(30):
            while "FileNotFoundError" not in text:  # the node may be starting again
                await until(worker._why_down, "the node has stopped")
                text = await (await http.get("/healthz")).text()
    assert "prices.csv" not in text


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_readiness_check_that_has_timed_out_does_not_show_the_exception(tmp_path):
    async with aioraft.Node.from_env(state_machine=Importer, data_dir=tmp_path) as worker:
        await message_of(worker.propose(b"import", timeout=0.2))
        await until(worker._why_down, "the node has stopped")
        message = ""
        async with asyncio.timeout(30):
            while "prices.csv" not in message:
                message = await message_of(worker.query(b"", timeout=0.2))

    async def check(_):
        return message

    async with Cluster(1) as cluster:
        await cluster.nodes[0].ready()
        cluster.nodes[0]._aioraft_readiness_checks["migrations"] = check
        reason = await why_not_serving(cluster.nodes[0], cluster.nodes[0])
    assert (message.startswith(reason), "prices.csv" in reason) == (True, False)
