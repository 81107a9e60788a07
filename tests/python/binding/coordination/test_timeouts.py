"""`Timeouts`, the cheap timers of jobs and locks."""

import asyncio
import contextvars
import functools
from unittest import mock

import pytest

from aioraft._binding._runtime._coalesced_timeouts import Timeouts

pytestmark = pytest.mark.unit


def test_timeouts_that_are_cancelled_share_one_timer():
    loop = mock.Mock(time=functools.partial(next, iter(range(100))))
    timeouts = Timeouts(loop)
    for _ in range(100):
        timeouts.start(500, print)
        timeouts.cancel(print)
    assert loop.call_at.call_count == 1


@pytest.mark.asyncio
async def test_each_runs_in_its_context_unless_it_is_cancelled():
    timeouts, name, ran = Timeouts(asyncio.get_running_loop()), contextvars.ContextVar("name"), asyncio.Queue()

    def start(text, seconds, cancels=None):
        def run():
            ran.put_nowait(name.get())
            timeouts.cancel(cancels)

        name.set(text)
        timeouts.start(seconds, run)
        return run

    start("far", 3600)
    timeouts.cancel(start("cancelled early", 0))
    start("first", -3600, cancels=start("cancelled late", 0))
    start("second", 0.001)
    assert [await ran.get(), await ran.get()] == ["first", "second"]
    start("third", 0)
    assert await ran.get() == "third"
