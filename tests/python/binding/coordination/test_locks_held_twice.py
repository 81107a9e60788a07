"""A task that waits for a lock which it holds gets a warning, and no other waiter does."""

import asyncio

import pytest

import aioraft
import aioraft.sync
from aioraft.testing import Cluster
from tests.support.single_nodes import ALONE


def warnings_in(caplog):
    return [it.getMessage() for it in caplog.records if "already holds" in it.getMessage()]


async def enter(lock):
    async with lock:
        pass


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_a_task_that_waits_for_itself_is_logged_after_a_second_and_goes_on_waiting(caplog):
    async with Cluster(1) as cluster, cluster.connect() as client:
        for home in cluster.nodes[0], client:
            caplog.clear()
            async with home.lock("printer"):
                with pytest.raises(aioraft.LockTimeoutError):
                    await enter(home.lock("printer", timeout=0.5))
                await asyncio.sleep(1)
                assert not warnings_in(caplog)
                with pytest.raises(aioraft.LockTimeoutError, match="in 3 s"):
                    await enter(home.lock("printer", timeout=3))
            [warning] = warnings_in(caplog)
            assert f"{__file__}:{enter.__code__.co_firstlineno + 1} is waiting for the lock 'printer'" in warning


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_waits_that_another_task_can_end_are_not_logged(caplog):
    async def hold_a_permit():
        async with node.semaphore("pool", 2):
            await asyncio.sleep(3)

    async with Cluster(1) as cluster, asyncio.TaskGroup() as tasks:
        node = cluster.nodes[0]
        async with node.lock("printer"):
            tasks.create_task(enter(node.lock("printer")))
            await asyncio.sleep(2)
        tasks.create_task(hold_a_permit())
        async with node.semaphore("pool", 2):
            await enter(node.semaphore("pool", 2))
    assert not warnings_in(caplog)


@pytest.mark.slow
def test_a_thread_that_waits_for_itself_is_logged(caplog):
    with aioraft.sync.Node(**ALONE) as node, node.lock("printer"), pytest.raises(aioraft.LockTimeoutError):
        node.lock("printer", timeout=1.5).__enter__()
    [warning] = warnings_in(caplog)
    assert __file__ in warning
