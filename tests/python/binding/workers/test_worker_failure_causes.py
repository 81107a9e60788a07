"""If a command stops a machine's node, the errors of all its workers name the cause."""

import asyncio

import pytest

import aioraft
from aioraft.objects import Counter, Dict
from aioraft.testing import World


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
