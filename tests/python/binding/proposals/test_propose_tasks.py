"""A task that awaits `propose` behaves as with an `asyncio.Future`, although one callback resumes many such tasks."""

from __future__ import annotations

import asyncio
import contextvars
import copy
import gc
import logging
import time
import traceback
import weakref
from typing import Any

import pytest

import aioraft
from aioraft.testing import Cluster
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder

TASKS = 50  # enough that one callback of the event loop resumes several tasks
number_of_task = contextvars.ContextVar[int]("number_of_task")


@pytest.mark.asyncio
@pytest.mark.parametrize("task_class", [asyncio.Task, vars(asyncio.tasks)["_PyTask"]])
async def test_each_task_resumes_in_its_own_context_and_in_the_order_of_the_log(task_class: Any) -> None:
    async def propose(number: int) -> Any:
        number_of_task.set(number)
        task = asyncio.current_task()
        totals.append(await node.propose(b"1"))
        return number_of_task.get(), asyncio.current_task() is task

    totals: list[int] = []
    async with Cluster(1, Adder) as cluster:
        node = await cluster.leader()
        resumed = await asyncio.gather(*(task_class(propose(number)) for number in range(TASKS)))
    assert resumed == [(number, True) for number in range(TASKS)]
    assert totals == list(range(1, TASKS + 1))


@pytest.mark.asyncio
async def test_failed_proposals_keep_their_place_among_the_others() -> None:
    async def propose(number: int) -> Any:
        try:
            await node.propose(b"1" if number % 3 else b"no number")
        finally:
            ended.append(number)

    ended: list[int] = []
    async with Cluster(1, Adder) as cluster:
        node = await cluster.leader()
        results = await asyncio.gather(*map(propose, range(TASKS)), return_exceptions=True)
    assert ended == list(range(TASKS))
    assert [isinstance(it, aioraft.ApplyError) for it in results] == [not number % 3 for number in range(TASKS)]


@pytest.mark.asyncio
async def test_an_entry_that_the_application_keeps_never_changes() -> None:
    """The object of an entry that nothing refers to is used again for the next one."""

    class Keeping(aioraft.StateMachine[object]):
        def apply(self, entry: aioraft.Entry) -> object:
            number = int(entry.data)
            originals[number] = copy.copy(entry)
            if number % 5 == 1:
                kept[number] = entry
            if number % 5 == 2:
                raise ValueError("its traceback keeps the entry")
            return entry if number % 5 == 3 else entry.data

    originals: dict[int, aioraft.Entry] = {}
    kept: dict[int, aioraft.Entry] = {}
    commands = [b"%d" % number for number in range(TASKS)]
    async with Cluster(1, Keeping) as cluster:
        results = await (await cluster.leader()).propose_many(commands, return_exceptions=True)
    for number in range(0, TASKS, 5):
        assert results[number] == commands[number]
        assert kept[number + 1] == originals[number + 1]
        *_, (frame, _) = traceback.walk_tb(results[number + 2].__cause__.__traceback__)
        assert frame.f_locals["entry"] == originals[number + 2]
        assert results[number + 3] == originals[number + 3]
    with pytest.raises(TypeError):
        weakref.ref(kept[1])
    assert not hasattr(kept[1], "__dict__")


@pytest.mark.asyncio
async def test_a_cancelled_task_gets_the_message_and_its_proposal_goes_on() -> None:
    async with Cluster(1, Adder) as cluster:
        node = await cluster.leader()
        task = asyncio.create_task(node.propose(b"5"))
        await asyncio.sleep(0)
        task.cancel("enough")
        with pytest.raises(asyncio.CancelledError, match="enough"):
            await task
        assert await node.propose(b"1") == 6


@pytest.mark.asyncio
async def test_a_task_can_cancel_others_whose_results_have_come() -> None:
    async def propose(number: int) -> Any:
        await node.propose(b"1")
        if number == TASKS // 2:
            for task in tasks[number + 1 :]:
                task.cancel()

    async with Cluster(1, Adder) as cluster:
        node = await cluster.leader()
        tasks = [asyncio.create_task(propose(number)) for number in range(TASKS)]
        await asyncio.wait(tasks, timeout=DEADLINE)
    assert [task.cancelled() for task in tasks] == [number > TASKS // 2 for number in range(TASKS)]


@pytest.mark.parametrize("ending", [KeyboardInterrupt, SystemExit])
def test_the_other_tasks_resume_after_one_has_stopped_the_loop(ending: type[BaseException]) -> None:
    async def propose(number: int) -> Any:
        total = await node.propose(b"1")
        if number == TASKS // 2:
            raise ending
        return total

    async def propose_all() -> None:
        tasks.extend(asyncio.create_task(propose(number)) for number in range(TASKS))
        await asyncio.wait(tasks, timeout=DEADLINE)

    tasks, cluster = list[asyncio.Task[int]](), Cluster(1, Adder)
    with asyncio.Runner() as runner:
        runner.run(cluster.__aenter__())
        try:
            node = runner.run(cluster.leader())
            with pytest.raises(ending):
                runner.run(propose_all())
            _, pending = runner.run(asyncio.wait(tasks, timeout=DEADLINE))
        finally:
            runner.run(cluster.__aexit__(None, None, None))
    assert not pending
    assert isinstance(tasks[TASKS // 2].exception(), ending)
    assert tasks[-1].result() == TASKS


def test_debug_mode_names_the_task_that_blocks_the_loop(caplog: pytest.LogCaptureFixture) -> None:
    async def block(node: aioraft.Node[int]) -> None:
        await node.propose(b"1")
        time.sleep(asyncio.get_running_loop().slow_callback_duration)

    async def main() -> None:
        async with Cluster(1, Adder) as cluster:
            await asyncio.create_task(block(await cluster.leader()), name="the slow one")

    with caplog.at_level(logging.WARNING, "asyncio"):
        asyncio.run(main(), debug=True)
    assert "the slow one" in caplog.text


@pytest.mark.asyncio
async def test_a_result_that_refers_to_its_future_is_collected() -> None:
    class Result:
        future: object = None

    class Making(aioraft.StateMachine[Result]):
        def apply(self, entry: aioraft.Entry) -> Result:
            return Result()

    async with Cluster(1, Making) as cluster:
        future = (await cluster.leader())._core.propose_in_task(b"", None)
        result = await future
        result.future, alive = future, weakref.ref(result)
        del result, future
        await asyncio.sleep(0)  # the callback that resumed this task refers to the future until it returns
        gc.collect()
        assert alive() is None
