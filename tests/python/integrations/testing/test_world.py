"""`aioraft.testing.World`, and the fixture `raft_world`."""

import asyncio
import contextlib
import datetime
import functools
import os
import random
import re
import secrets
import shlex
import signal
import socket
import threading
import time
import uuid

import freezegun
import pydantic
import pytest

import aioraft
from aioraft.objects import Counter, Dict, Queue
from aioraft.testing import SimulationError, World
from aioraft.testing._builtin_patches import redirected


async def idle():
    async with aioraft.Node.from_env(objects={"hits": Counter()}) as node:
        await node.wait_stopped()


@pytest.mark.slow
def test_the_seed_decides_what_the_application_reads_and_the_real_world_comes_back():
    def run(seed):
        seen = []

        async def main():
            tasks = [asyncio.create_task(asyncio.sleep(1, it)) for it in range(20)]
            order = [it.result() for it in (await asyncio.wait(tasks))[0]]
            seen.append(
                (order, random.random(), uuid.uuid4(), secrets.token_hex(), time.time(), datetime.datetime.now())
            )
            await idle()

        return World(seed, main=main).run(seconds=3).digest, seen

    real = time.time, os.urandom, threading.Thread.start, random.getstate()
    first = run(1)
    assert first == run(1)
    assert first[0] != run(2)[0]
    assert real == (time.time, os.urandom, threading.Thread.start, random.getstate())


@pytest.mark.slow
def test_a_failure_tells_its_story_and_its_command_repeats_it(pytester):
    pytester.makepyfile(
        """
        import aioraft

        async def shop():
            async with aioraft.Node.from_env() as node:
                await node.wait_stopped()

        def has_never_restarted(node):
            assert node.status().boot == 1

        def test_shop(raft_world):
            raft_world(processes=3, main=shop).run(seconds=30, faults=["crash"], check=has_never_restarted)
        """
    )

    def run(*arguments):
        result = pytester.runpytest_inprocess("-p", "no:asyncio", *arguments)
        result.assert_outcomes(failed=1)
        return re.search(
            r"(?s)with seed 7 .*?has_never_restarted.*?is killed.*?again: pytest (.*?)\n", str(result.stdout)
        )

    first = run("--raft-seed", "7")
    assert run(*shlex.split(first[1]))[0] == first[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("word", "leave"),
    [
        ("socket", socket.socket),
        ("socket", lambda: asyncio.start_server(print, "127.0.0.1", 0)),
        ("thread", lambda: threading.Thread(target=int).start()),
        ("thread wait", lambda: asyncio.to_thread(threading.Event().wait, 1)),
        ("polls", lambda: asyncio.to_thread(lambda: [time.sleep(1) for _ in range(20_000)])),
        ("program", lambda: asyncio.create_subprocess_exec("true")),
        ("time.sleep", lambda: time.sleep(0)),
    ],
)
def test_code_that_leaves_the_simulation_fails_even_if_it_catches_the_error(word, leave):
    async def main():
        with contextlib.suppress(Exception):
            await leave()
        await idle()

    with pytest.raises(SimulationError, match=f"inside the simulation\nprocess 1 on machine 1 .*{word}"):
        World(1, main=main).run()


@pytest.mark.slow
def test_a_real_data_directory_is_refused(tmp_path):
    async def main(process):
        await aioraft.Node(**process.settings | {"data_dir": tmp_path}).start()

    with pytest.raises(SimulationError, match="not on the simulated disk"):
        World(1, main=main).run()
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_a_round_that_hangs_is_named():
    async def main(process):
        async with aioraft.Node(**process.settings):
            async for _ in process.rounds():
                await asyncio.Event().wait()

    with pytest.raises(SimulationError, match=r"(?s)no call hangs.*test_world.py:\d+ in main"):
        World(1, processes=1, main=main).run(seconds=1)


@pytest.mark.slow
def test_copies_that_differ_are_found_without_a_further_write():
    class Dice(aioraft.Replicated):
        last: float = 0.0

        @aioraft.command
        def roll(self) -> None:
            self.last = random.random()

    async def main(process):
        async with aioraft.Node(**process.settings, objects={"dice": Dice()}) as node:
            await node.objects["dice"].roll()
            await node.wait_stopped()

    with pytest.raises(
        SimulationError, match=r"dice\.last of the cluster's log differs.*\n  objects\['dice'\]\.last is 0\."
    ):
        World(1, processes=2, main=main).run(seconds=1, faults=[])


@pytest.mark.slow
def test_only_the_error_of_a_call_restarts_a_process():
    async def main(process):
        raise aioraft.ReadTimeoutError("no leader") if process.pid < 3 else KeyError("a bug")

    with pytest.raises(SimulationError, match="process 3 on machine 1 raised KeyError") as caught:
        World(1, processes=1, main=main).run(faults=[])
    assert isinstance(caught.value.__cause__, KeyError)


@pytest.mark.slow
def test_a_killed_process_runs_no_finally_and_a_stopped_one_gets_sigterm():
    ended = []

    async def main(process):
        stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        try:
            async with aioraft.Node(**process.settings):
                await stop.wait()
        finally:
            ended.append((process.pid, stop.is_set()))

    async def script():
        await world.settle()
        world.machines[0].processes[0].kill()
        await world.machines[1].stop()
        await asyncio.sleep(60)
        assert ended == [(2, True)]

    (world := World(1, main=main)).play(script)


@pytest.mark.slow
def test_builds_are_deployed_and_rolled_back_while_a_spare_joins_and_leaves():
    sizes = set()

    async def old(process):
        async with aioraft.Node(**process.settings) as node:
            async for _ in process.rounds():
                sizes.add(len(node.members()))

    async def new(process):
        await old(process)

    def all_are_back():
        assert {it.main for it in world.machines} == {old}

    world = World(1, spares=1, main=old)
    report = world.run(seconds=45, faults=[], deploy=[new, old], check=all_are_back)
    assert any(it.endswith("starts new") for it in report.story)
    assert report.faults.keys() == {"deployment", "join", "leave"}
    assert sizes >= {3, 4}


@pytest.mark.slow
def test_the_memory_of_one_machine_limits_all():
    async def main(process):
        async with aioraft.Node(**process.settings, objects={"blobs": Dict[bytes]()}) as node:
            await node.wait_stopped()

    async def script():
        world.machines[2].memory = 33 << 20
        await world.settle()
        async with aioraft.connect(world.machines[0].address, objects={"blobs": Dict[bytes]()}) as client:
            with pytest.raises(aioraft.MemoryLimitError, match="node 3"):
                await client.objects["blobs"].put("large", bytes(1 << 20))

    (world := World(1, main=main)).play(script)


@pytest.mark.parametrize("wrong", [{"faults": ["flood"]}, {"seconds": 0}, {"check": 5}, {"deploy": ["v2"]}])
def test_a_wrong_argument_is_named(wrong):
    with pytest.raises((TypeError, ValueError), match=next(iter(wrong))):
        World(1, main=idle).run(**wrong)


def run_briefly(main, **options):
    return World(1, processes=1, main=main).run(seconds=3, faults=[], **options)


def inside_a_world(function):
    results = []

    async def main():
        results.append(function())
        await idle()

    run_briefly(functools.partial(main))
    return results[0]


@pytest.mark.slow
@pytest.mark.parametrize("place", ["timer", "consumer", "task"])
@pytest.mark.parametrize(
    "error", [AssertionError, pytest.fail.Exception, lambda text: ExceptionGroup("", [AssertionError(text)])]
)
def test_an_assertion_fails_the_test_although_the_process_survives_it(place, error):
    async def wrong(_):
        raise error("sold twice")

    async def main():
        async with aioraft.Node.from_env(objects={"jobs": (jobs := Queue[int]())}) as node:
            await jobs.put(1)
            if place == "timer":
                await node.every(1, name="audit").run(wrong)
            elif place == "consumer":
                await jobs.consume(wrong)
            await asyncio.gather(wrong(0), node.wait_stopped(), return_exceptions=True)

    with pytest.raises(SimulationError, match=r"every assertion holds\n.*process 1.*sold twice"):
        run_briefly(main)


@pytest.mark.slow
@pytest.mark.parametrize(("is_declared", "words"), [(True, "cannot be part of the transaction"), (False, "no node")])
def test_a_slip_in_the_handler_of_a_job_fails_the_test(is_declared, words):
    async def main():
        @aioraft.transactional
        async def count(t, _):
            await aioraft.using(hits, key="once").add()

        jobs, hits = Queue[int](), Counter()
        async with aioraft.Node.from_env(objects={"jobs": jobs, "hits": hits if is_declared else Counter()}):
            await jobs.put(1)
            await jobs.consume(count)

    with pytest.raises(SimulationError, match=f"used correctly\n.*{words}"):
        run_briefly(main)


@pytest.mark.slow
@pytest.mark.parametrize("is_in_group", [False, True])
def test_the_check_waits_for_an_abandoned_job_and_for_its_retry(is_in_group):
    attempts = []

    async def handle(item):
        attempts.append(item)
        if len(attempts) == 1:
            raise TimeoutError

    async def main():
        async with aioraft.Node.from_env(objects={"jobs": (jobs := Queue[int]())}) as node:
            if is_in_group:
                jobs = (await node.groups("shops", Queue[int]).open("a")).state
            await jobs.put(1)
            await jobs.get(lease=15)
            await jobs.consume(handle, retry_after=5)

    run_briefly(main, check=lambda: attempts == [1, 1])


@pytest.mark.slow
def test_an_endless_job_delays_the_check_by_only_two_leases():
    async def main():
        async with aioraft.Node.from_env(objects={"jobs": (jobs := Queue[int]())}):
            await jobs.put(1000)
            await jobs.consume(asyncio.sleep, lease=3)

    run_briefly(main, check=lambda: 12 <= asyncio.get_running_loop().time() < 15)


@pytest.mark.slow
@pytest.mark.parametrize("check", [lambda: False, lambda _: False, lambda: asyncio.sleep(0, False), lambda _: (yield)])
def test_a_check_that_returns_false_or_does_not_run_fails(check):
    with pytest.raises(SimulationError, match=r"It returned (False|a generator)"):
        run_briefly(idle, check=check)


@pytest.mark.slow
@pytest.mark.parametrize("define", [lambda it: it(), inside_a_world], ids=["before", "in an earlier world"])
def test_functions_that_are_kept_follow_each_world_and_are_real_afterwards(define):
    def module():
        class Order(pydantic.BaseModel):
            at: datetime.datetime = pydantic.Field(default_factory=datetime.datetime.now)
            day: datetime.date = pydantic.Field(default_factory=datetime.date.today)
            seconds: float = pydantic.Field(default_factory=time.time)
            token: bytes = pydantic.Field(default_factory=functools.partial(os.urandom, 16))

        return Order, time.sleep, socket.getaddrinfo

    make_order, sleep, look_up = define(module)
    order, now = inside_a_world(lambda: (make_order(), (datetime.datetime.now(), time.time())))
    assert (order.at, order.seconds) == now
    assert order.day == order.at.date() == inside_a_world(lambda: datetime.date.today())
    assert order == inside_a_world(make_order)
    with pytest.raises(SimulationError, match=r"calls time\.sleep"):
        inside_a_world(lambda: sleep(0))

    sleep(0)
    assert look_up("127.0.0.1", 0, flags=socket.AI_NUMERICHOST)
    assert make_order().at.year > order.at.year
    assert make_order().day.year > order.day.year
    assert make_order().seconds > order.seconds + 86400


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(uuid, "uuid7"), reason="uuid7 came in Python 3.14")
def test_uuid7_follows_the_clock_and_the_seed_of_a_world():
    before = uuid.uuid7()
    inside, now_ns = inside_a_world(lambda: (uuid.uuid7(), time.time_ns()))
    assert inside.time == now_ns // 1_000_000
    assert inside == inside_a_world(uuid.uuid7)
    assert uuid.uuid7() > before


@pytest.mark.slow
def test_freezegun_sets_the_date_around_a_world_and_inside_it():
    def read():
        return time.time(), datetime.datetime.now(datetime.UTC).timestamp()

    def freeze():
        before = read()
        with freezegun.freeze_time("2020-01-01"):
            frozen = read()
        assert read() == before
        return frozen

    with freezegun.freeze_time("2020-01-01"):
        around = inside_a_world(read)
    assert around == inside_a_world(freeze) == (1577836800, 1577836800)


@pytest.mark.slow
def test_another_thread_may_call_a_function_while_it_is_redirected():
    def read():
        while not done.is_set():
            time.time()

    done = threading.Event()
    (thread := threading.Thread(target=read)).start()
    try:
        for _ in range(5000):
            with redirected(time.time, lambda real: lambda: real()):
                assert time.time() > 0
    finally:
        done.set()
        thread.join()


@pytest.mark.slow
def test_a_node_that_all_processes_share_is_named_as_the_mistake(raft_world):
    node = aioraft.Node.from_env()

    async def main():
        async with node:
            await node.wait_stopped()

    with pytest.raises(SimulationError, match=r"(?s)no process fails.*make it inside `main`"):
        raft_world(processes=3, main=main).run(seconds=5)
