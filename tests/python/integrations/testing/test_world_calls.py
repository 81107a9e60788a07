"""A `World` strikes at the application's calls, tells of them, and fails an application that does not recover."""

import asyncio
import contextlib
import gc
import inspect
import re
import sys
import time

import pytest

import aioraft
from aioraft._binding._log._log import Log
from aioraft.objects import Counter, Dict, List, Queue, current_job
from aioraft.testing import SimulationError, World


def run(main, fault=None, check=None, seconds=20, **size):
    world = World(1, main=main, **{"processes": 1} | size)
    return world.run(seconds=seconds, faults=[fault] if fault else [], check=check)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["node", "worker", "client", "group", "task", "transaction"])
def test_an_applied_write_loses_its_answer_until_the_deadline(way):
    seen = []

    async def main(process):
        node = aioraft.Node.from_env(objects={"hits": (hits := Counter())})
        rooms = node.groups("rooms", Counter)
        async with node:
            if way in ("worker", "client") and process.node is not None:
                await node.wait_stopped()
            if way == "group":
                hits = (await rooms.open("hall")).state
            async for number in process.rounds(0.3):
                before, began = await hits.value(), time.monotonic()
                try:
                    if way == "task":
                        await asyncio.gather(aioraft.using(hits, key=str(number)).add(timeout=1))
                    elif way == "transaction":
                        await asyncio.create_task(node.transact(lambda t: t.write(hits.add), timeout=1))
                    else:
                        await hits.add(timeout=1)
                except aioraft.OutcomeUnknownError:
                    seen.append((round(time.monotonic() - began, 1), await hits.value() - before))

    send = Log.send
    run(main, "lost answer", seconds=8, workers=1 + (way == "worker"), clients=int(way == "client"))
    assert (1.0, 1) in seen
    assert Log.send is send


@pytest.mark.slow
def test_a_rare_place_is_struck_like_a_frequent_one_and_a_request_is_lost_too():
    applied, unknown = [], []

    class Notes(aioraft.StateMachine):
        def apply(self, entry):
            applied.append(entry.data)

    async def main(process):
        async with aioraft.Node(**process.settings, state_machine=Notes()) as node:
            async for number in process.rounds(0.1):
                try:
                    await node.propose(data := b"%d" % number, timeout=1)
                except aioraft.OutcomeUnknownError:
                    unknown.append(data)
                if number % 20 == 0 and await node.propose_many([b"rare"], timeout=1, return_exceptions=True) != [None]:
                    unknown.append(b"rare")

    run(main, "lost answer", seconds=30)
    assert b"rare" in unknown
    assert {it in applied for it in unknown} == {True, False}
    assert len(unknown) < 10


@pytest.mark.slow
def test_a_call_without_a_deadline_is_only_late():
    async def main(process):
        async with aioraft.Node.from_env(objects={"hits": (hits := Counter())}):
            async for number in process.rounds():
                assert await hits.add(timeout=None) == number

    assert run(main, "lost answer", seconds=5).faults["lost answer"]


@pytest.mark.slow
def test_a_process_dies_between_two_writes_and_the_story_has_their_lines_without_values():
    line = inspect.currentframe().f_lineno

    async def main(process):
        async with aioraft.Node.from_env(objects={"paid": (paid := List[str]()), "sent": (sent := Counter())}):
            async for _ in process.rounds():
                await paid.append("a secret")
                await sent.add()

    async def all_is_sent(node):
        return await node.objects["paid"].size() == await node.objects["sent"].value()

    story = rf"calls List.append at \S*calls.py:{line + 5}\n.*\n.*dies just before Counter.add at \S*:{line + 6}\n"
    with pytest.raises(SimulationError, match=r"(?s)It returned False.*Preceding events") as caught:
        run(main, "crash at a call", all_is_sent)
    assert re.search(story, str(caught.value))
    assert "secret" not in str(caught.value)


@pytest.mark.slow
def test_a_process_dies_after_a_handler_that_makes_no_call_but_not_at_its_next_attempt():
    attempts = set()

    async def send_mail(_):
        attempts.add(current_job().attempt)
        for _ in range(50 if current_job().attempt > 1 else 0):
            await queues[-1].give_back(0)

    async def main():
        queues.append(jobs := Queue[int]())
        async with aioraft.Node.from_env(objects={"jobs": jobs}):
            while not attempts and await jobs.size() < 8:
                await jobs.put(1)
            await asyncio.sleep(3)
            await jobs.consume(send_mail, lease=1)

    queues = []
    story = "\n".join(run(main, "crash at a call").story)
    assert "dies at the end of the handler" in story
    assert "give_back" not in story
    assert attempts == {1, 2}


@pytest.mark.slow
@pytest.mark.parametrize("is_fenced", [False, True])
def test_a_frozen_holder_writes_after_its_successor_only_without_the_fence(is_fenced):
    async def main(process):
        async with aioraft.Node.from_env(objects={"sold": (sold := List[int]())}) as node:
            async for _ in process.rounds(0.5):
                with contextlib.suppress(aioraft.LockLostError):
                    async with node.lock("box office", ttl=2):
                        with contextlib.nullcontext() if is_fenced else aioraft.unfenced():
                            await sold.append(await sold.size())

    async def check(node):
        seats = await node.objects["sold"].items()
        assert (len(seats) == len(set(seats))) == is_fenced

    assert run(main, "frozen holder", check, seconds=10, workers=2).faults["frozen holder"]


@pytest.mark.slow
@pytest.mark.parametrize("is_safe", [False, True])
def test_a_frozen_handler_writes_after_its_job_has_gone_to_another(is_safe):
    async def main(process):
        jobs, done = Queue[str](), List[str]()
        async with aioraft.Node.from_env(objects={"jobs": jobs, "done": done}):
            for number in range(3):
                await jobs.put(f"{process.pid}.{number}")
            safe = aioraft.transactional(lambda t, job: t.write(done.append, job))
            await jobs.consume(safe if is_safe else lambda job: done.append(job), lease=1)

    async def check(node):
        return (await node.objects["done"].size() == 6) == is_safe

    story = run(main, "frozen holder", check, seconds=8, workers=2).story
    assert any(re.search(r"freezes .*test_world_calls\.py", it) for it in story)


@pytest.mark.slow
@pytest.mark.parametrize("fails", ["before its node", "in its first round", "in its second round"])
def test_a_rollback_that_keeps_failing_fails_the_test_with_its_exception(fails):
    builds = set()

    async def old(process):
        if builds and fails == "before its node":
            await Dict[int]().put("forgotten", 1)
        async with aioraft.Node(**process.settings):
            async for number in process.rounds(8 if "first" in fails else 0.7):
                if builds and number > ("second" in fails):
                    await Dict[int]().put("forgotten", 1)

    async def new(process):
        builds.add(new)
        async with aioraft.Node(**process.settings) as node:
            await node.wait_stopped()

    with pytest.raises(SimulationError, match=r"no process keeps failing\n.*machine 1.*NodeClosedError") as caught:
        World(1, processes=1, main=old).run(seconds=1, faults=[], deploy=[new, old])
    assert isinstance(caught.value.__cause__, aioraft.NodeClosedError)


@pytest.mark.slow
def test_a_process_may_fail_for_a_while_after_the_faults():
    async def main(process):
        async with aioraft.Node(**process.settings):
            async for _ in process.rounds(2):
                if time.monotonic() < 40:
                    raise aioraft.LockTimeoutError("a dead process still has the lock")

    assert sum("ends with" in it for it in run(main, seconds=1).story) > 5


def test_a_killed_process_leaves_no_coroutine_to_the_garbage_collector(monkeypatch):
    ignored, kept = [], []

    async def clean_up_twice():
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(2):
                stack.push_async_callback(asyncio.sleep, 1)
            await asyncio.sleep(100)

    async def main():
        kept.append(clean_up_twice())
        await kept[-1]

    async def script():
        await asyncio.sleep(1)
        world.machines[0].cut_power()

    monkeypatch.setattr(sys, "unraisablehook", ignored.append)
    (world := World(1, processes=1, main=main)).play(script)
    assert inspect.getcoroutinestate(kept.pop()) == inspect.CORO_CLOSED
    gc.collect(1)
    assert not ignored
