"""How a snapshot shares the event loop, and the warning about one that blocks it."""

import asyncio
import logging
import time

import pytest

import aioraft
from aioraft._binding._replica._slow_snapshot_log import SlowSnapshotLog
from aioraft._binding._replica._snapshot_pace import SnapshotPace
from aioraft.testing import Cluster

pytestmark = pytest.mark.asyncio

SLOW_S = 0.11


def slow_value():
    time.sleep(SLOW_S)
    return b"state"


def computed_value():
    end = time.thread_time() + SLOW_S
    while time.thread_time() < end:
        pass
    return b"state"


def slow_chunk():
    yield b"first"
    yield slow_value()


class Machine(aioraft.StateMachine[None]):
    aioraft_snapshot_copies_state = True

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
    monkeypatch.setattr("aioraft._binding._replica._snapshots.slow_snapshots", SlowSnapshotLog())


async def warnings_of_snapshots(takes, caplog):
    """Take one snapshot with each function in `takes`."""
    remaining = list(takes)
    async with Cluster(1, lambda: Machine(lambda: remaining.pop(0)() if remaining else b"state")) as cluster:
        node = await cluster.leader()
        for _ in takes:
            await node.propose(b"command")
            await node.snapshot()
    return [
        text for name, level, text in caplog.record_tuples if (name, level) == ("aioraft.snapshot", logging.WARNING)
    ]


@pytest.mark.parametrize("takes", [[computed_value], [slow_value] * 3, [slow_chunk] * 2])
async def test_a_snapshot_that_blocks_the_loop_is_logged_once_with_the_remedy(takes, caplog):
    [warning] = await warnings_of_snapshots(takes, caplog)
    assert "blocked the event loop" in warning
    assert "chunks" in warning
    assert "aioraft_snapshot_copies_state" in warning


async def test_a_slow_snapshot_in_a_thread_is_not_logged(caplog):
    assert await warnings_of_snapshots([lambda: slow_value] * 2, caplog) == []


async def test_a_single_wait_is_not_blamed_on_the_snapshot(caplog):
    """Another thread may have held the GIL, or another process the processor."""
    assert await warnings_of_snapshots([slow_value, bytes, slow_value], caplog) == []


@pytest.mark.virtual(always=True)
@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_snapshot_pauses_between_its_chunks_only_while_commands_are_applied(is_busy):
    chunk_count, chunk_s, times = 50, 0.0005, []

    def chunks():
        for _ in range(chunk_count):
            time.sleep(chunk_s)
            times.append(asyncio.get_running_loop().time())
            yield bytes(10_000)

    async with Cluster(1, lambda: Machine(chunks)) as cluster:
        node = await cluster.leader()
        await node.propose(b"first")
        snapshot = asyncio.ensure_future(node.snapshot())
        while is_busy and not snapshot.done():
            await node.propose(b"command")
        await snapshot
    share_of_loop = (chunk_count - 1) * chunk_s / (times[chunk_count - 1] - times[0])
    assert (share_of_loop < 0.7) == is_busy


async def test_a_snapshot_makes_no_pauses_while_the_log_outgrows_it(tmp_path, monkeypatch):
    """In real time, because a simulated log has no size."""
    pauses, end_slice, begun, is_writing = [], SnapshotPace.end_slice, asyncio.Event(), True

    def recording_end_slice(pace):
        pauses.append(end_slice(pace))
        return pauses[-1]

    def chunks():
        begun.set()
        while is_writing:
            time.sleep(0.0005)
            yield b"x"

    monkeypatch.setattr(SnapshotPace, "end_slice", recording_end_slice)
    async with Cluster(1, lambda: Machine(chunks), data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        await node.propose(b"first")
        snapshot = asyncio.ensure_future(node.snapshot())
        await begun.wait()
        for number in range(10):
            if number == 5:  # the log's growth has reached the status by now
                pauses.clear()
            await node.propose(bytes(50_000))
        is_writing = False
        await snapshot
    assert set(pauses) == {0}
