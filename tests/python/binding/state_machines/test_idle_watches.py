"""A watch that waits holds no large answer on its node, and logs no error when that node closes."""

import asyncio
import gc
import tracemalloc

import pytest

import aioraft
from aioraft.objects import Dict, watch_query
from aioraft.testing import Cluster
from tests.support.warehouses import Stock

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]

ANSWER_BYTES, WATCHES = 256 << 10, 10


class Pages(Stock):
    def query(self, question):
        return [question.ljust(ANSWER_BYTES + self.count)]


class Book(aioraft.Replicated):
    count: int = 0

    @aioraft.command
    def add(self, count: bytes) -> None:
        self.count += int(count)

    @aioraft.query
    def page(self, title: bytes) -> list[bytes]:
        return [title.ljust(ANSWER_BYTES + self.count)]


@pytest.fixture
def traced():
    tracemalloc.start()
    yield
    tracemalloc.stop()


def large_allocations():
    gc.collect()
    return sum(ANSWER_BYTES <= trace.size < 2 * ANSWER_BYTES for trace in tracemalloc.take_snapshot().traces)


@pytest.mark.slow
@pytest.mark.parametrize("is_object", [False, True])
async def test_a_large_answer_is_dropped_and_computed_again_for_a_new_watcher(is_object, traced):
    async with Cluster(1, Pages, objects={"book": Book()}) as cluster:
        (node,) = cluster.nodes
        book = Book.on(node, "book")
        watch = (lambda title: watch_query(book.page, title)) if is_object else node.watch
        write = book.add if is_object else node.propose
        before = large_allocations()
        watches = [watch(b"%d" % number) for number in range(WATCHES)]
        for each in watches:
            await anext(each)
        waiting = asyncio.gather(*map(anext, watches))
        for _ in range(20):  # commands that change no answer do not keep it in memory
            await asyncio.sleep(0.1)
            await write(b"0")
        assert large_allocations() - before < WATCHES / 2
        assert await anext(watch(b"0")) == [b"0".ljust(ANSWER_BYTES)]
        assert not waiting.done()
        await write(b"1")
        assert [len(page) for (page,) in await waiting] == [ANSWER_BYTES + 1] * WATCHES


async def test_closing_after_a_cancelled_wait_logs_nothing(monkeypatch):
    """`asyncio.shield` would log from Python 3.14 on. Without it, this test also fails on earlier versions."""
    monkeypatch.delattr(asyncio, "shield")
    logged = []
    monkeypatch.setattr(asyncio.get_running_loop(), "call_exception_handler", logged.append)
    async with Cluster(1, objects={"prices": Dict[int]()}) as cluster, cluster.connect() as client:
        for watch in Dict[int].on(client, "prices").watch(), client.presence("web").watch():
            await anext(watch)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.1)
    await asyncio.sleep(0.1)
    assert logged == []
