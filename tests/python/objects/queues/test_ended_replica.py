"""The waiters of a queue whose replica has ended, as when its group moves to other nodes."""

import asyncio

import pytest

from aioraft.objects import Queue
from aioraft.objects._classes._stale_read_guard import hide_state
from tests.support.deployments import Deployment

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def test_the_timer_of_an_unused_turn_raises_nothing_once_the_state_is_gone():
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    async with Deployment(None, it=Queue[int]) as cluster:
        queue = cluster[1]
        waits = [asyncio.ensure_future(queue._wait_for_turn("_has_ready", None)) for _ in range(2)]
        await queue.put(1)
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)  # its turn ends in half a second
        await cluster.nodes[0].aclose()
        hide_state(queue)
        await asyncio.gather(*waits, return_exceptions=True)
        await asyncio.sleep(1)
    assert errors == []
