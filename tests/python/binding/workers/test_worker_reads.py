"""The worker that runs the node reads that node's copy directly, and gets what any other worker gets."""

import asyncio

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.objects._replica._serving._client_queries import ClientQueries
from aioraft.testing import World


class Notes(aioraft.Replicated):
    lines: list[str]

    @aioraft.query
    def everything(self) -> list[str]:
        return self.lines

    @aioraft.query
    def refuse(self) -> None:
        raise Undeclared


class Undeclared(Exception):
    pass


def play(script, **size):
    workers = {}

    async def main(process):
        async with aioraft.Node.from_env(objects={"stock": Dict[int](), "notes": Notes()}) as workers[process]:
            await workers[process].wait_stopped()

    async def run():
        await asyncio.sleep(10)
        await script(world, workers)

    (world := World(1, main=main, **size)).play(run)


def put(worker, count):
    return worker.objects["stock"].put("bolt", count)


def get(worker):
    return worker.objects["stock"].get("bolt")


def get_in_transaction(worker):
    return worker.transact(lambda t: t.on(worker.objects["stock"]).get("bolt"))


@pytest.mark.slow
@pytest.mark.parametrize("read", [get, get_in_transaction])
def test_c6_a_direct_read_asks_no_question_but_needs_a_majority(read, monkeypatch):
    async def script(world, workers):
        writer, reader, third = workers
        await writer.call(put, workers[writer], 0)
        monkeypatch.delattr(ClientQueries, "answer")
        for count in range(5):
            await writer.call(put, workers[writer], count)
            assert await reader.call(read, workers[reader]) == count
        writer.kill()
        third.kill()
        with pytest.raises(TimeoutError):
            await reader.call(read, workers[reader])

    play(script, processes=3, workers=1)


@pytest.mark.slow
def test_all_workers_get_copies_and_the_same_errors():
    async def check(worker):
        notes = worker.objects["notes"]
        (await notes.everything()).append("mine")
        assert await notes.everything() == []
        with pytest.raises(aioraft.RemoteError, match="Undeclared"):
            await notes.refuse()
        with pytest.raises(aioraft.RemoteError, match="Undeclared"):
            await worker.transact(lambda t: t.on(notes).refuse())

    async def script(world, workers):
        for process, worker in workers.items():
            await process.call(check, worker)

    play(script, processes=1, workers=2)


@pytest.mark.asyncio
async def test_a_copy_answers_only_for_its_own_clients_and_while_it_is_current():
    place = {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": None}
    async with aioraft.Node(objects={"stock": Dict[int]()}, **place) as other:
        for _ in range(20):
            await put(other, 1)
        copy = other._log.route
        assert copy.backend.answers_at(copy.driver.applied) is not None
        assert copy.backend.answers_at(copy.driver.applied + 1) is None
        async with (
            aioraft.Node(objects={"stock": Dict[int]()}, **place) as host,
            aioraft.connect(host.address, objects={"stock": Dict[int]()}) as client,
        ):
            client._session.log_here = other._log  # as in a worker that has gone to another machine's node
            await put(client, 2)
            assert await get(client) == await get_in_transaction(client) == 2
    assert copy.backend.answers_at(0) is None
