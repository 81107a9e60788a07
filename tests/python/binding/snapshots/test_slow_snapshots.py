"""How a snapshot shares the event loop, and the warning about one that blocks it."""

import asyncio
import logging
import math
import time

import pytest

import aioraft
from aioraft._binding._replica._slow_snapshot_log import slow_snapshots
from aioraft.testing import Cluster

pytestmark = pytest.mark.asyncio

SLOW_S = 0.11


def slow_value():
    time.sleep(SLOW_S)
    return b"state"


def slow_chunk():
    yield b"first"
    yield slow_value()


class Machine(aioraft.StateMachine[None]):
    def __init__(self, take):
        self.take = take

    def apply(self, entry):
        pass

    def snapshot(self):
        return self.take()

    def restore(self, data):
        pass


@pytest.fixture(autouse=True)
def no_earlier_warning(monkeypatch):
    monkeypatch.setattr(slow_snapshots, "_next_warning_at", -math.inf)


async def warnings_of_two_snapshots(take, caplog):
    async with Cluster(1, lambda: Machine(take)) as cluster:
        node = await cluster.leader()
        for _ in range(2):
            await node.propose(b"command")
            await node.snapshot()
    return [
        text for name, level, text in caplog.record_tuples if (name, level) == ("aioraft.snapshot", logging.WARNING)
    ]


@pytest.mark.parametrize("take", [slow_value, slow_chunk])
async def test_a_snapshot_that_blocks_the_loop_is_logged_once_with_the_remedy(take, caplog):
    [warning] = await warnings_of_two_snapshots(take, caplog)
    assert "blocked the event loop" in warning
    assert "chunks" in warning


async def test_a_slow_snapshot_in_a_thread_is_not_logged(caplog):
    assert await warnings_of_two_snapshots(lambda: slow_value, caplog) == []


@pytest.mark.virtual(always=True)
@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_snapshot_pauses_between_its_chunks_only_while_commands_are_applied(is_busy):
    chunk_count, chunk_s, times = 50, 0.0005, []

    def chunks():
        for _ in range(chunk_count):
            time.sleep(chunk_s)
            times.append(asyncio.get_running_loop().time())
            yield b"chunk"

    async with Cluster(1, lambda: Machine(chunks)) as cluster:
        node = await cluster.leader()
        await node.propose(b"command")
        snapshot = asyncio.ensure_future(node.snapshot())
        while is_busy and not snapshot.done():
            await node.propose(b"command")
        await snapshot
        share = (chunk_count - 1) * chunk_s / (times[chunk_count - 1] - times[0])
    assert share < 0.6 if is_busy else share > 0.9
