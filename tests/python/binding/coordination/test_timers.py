"""Node.every and Node.cron: each tick runs once, on one node, and another node takes over when that node ends.

Tests rule L2 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import time
import types
from typing import Any

import pytest

import aioraft
from aioraft._binding._coordination import _tick_retention, _timer
from aioraft._binding._coordination._schedules import Interval
from aioraft._binding._log._claims import Claims
from aioraft._binding._runtime import runtime
from aioraft.coordination import Missed, Tick
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import beside, for_ever
from tests.support.driver_help import DEADLINE, outcome
from tests.support.machines import Adder
from tests.support.shops import PLACES, shops
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

LONG_S = 1000.0
INTERVAL_S = 0.05


class Ticks:
    """Runs a timer on several nodes, and collects its ticks."""

    def __init__(self, missed: Missed, ttl: float = LONG_S) -> None:
        self.missed = missed
        self.ttl = ttl
        self.queue: asyncio.Queue[tuple[int, Tick]] = asyncio.Queue()
        self.body_hangs = False
        """If true, the body of a tick never finishes."""

    async def run(self, node: aioraft.Node[int]) -> None:
        async for tick in node.every(INTERVAL_S, name="beat", missed=self.missed, ttl=self.ttl):
            async with tick:
                self.queue.put_nowait((node.id, tick))
                if self.body_hangs:
                    await for_ever()

    async def next(self) -> tuple[int, Tick]:
        return await asyncio.wait_for(self.queue.get(), DEADLINE)


def steps(ticks: list[Tick]) -> list[int]:
    """Return the number of intervals between consecutive ticks."""
    moments = [tick.scheduled for tick in ticks]
    return [round((later - one) / INTERVAL_S) for one, later in itertools.pairwise(moments)]


async def test_one_node_ticks_at_each_interval(raft_cluster: RaftCluster) -> None:
    ticks = Ticks("run")
    async with raft_cluster(3, Adder) as cluster, beside(*map(ticks.run, cluster.nodes)):
        came = [await ticks.next() for _ in range(10)]
        assert len({number for number, _ in came}) == 1
        assert steps([tick for _, tick in came]) == [1] * 9
        tokens = [tick.token for _, tick in came]
        assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("missed", ["run", "skip"])
async def test_another_node_takes_over_when_a_node_closes_during_a_tick(
    raft_cluster: RaftCluster, missed: Missed
) -> None:
    ticks = Ticks(missed)
    async with raft_cluster(3, Adder) as cluster, beside(*map(ticks.run, cluster.nodes)):
        ticks.body_hangs = True
        number, last = await ticks.next()
        await cluster.nodes[number - 1].aclose()
        other, tick = await ticks.next()
        assert other != number
        if missed == "run":
            assert (tick.token, tick.scheduled) == (last.token, last.scheduled)
        else:
            assert tick.token > last.token
            assert tick.scheduled > last.scheduled


async def test_missed_ticks_are_run_or_skipped(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        missed: Missed
        for missed in ("run", "skip"):
            timer = node.every(INTERVAL_S, name=missed, missed=missed)
            first = await anext(timer)
            async with first:
                await asyncio.sleep(4.5 * INTERVAL_S)  # work that takes longer than an interval
            later = []
            for _ in range(3):
                async with await anext(timer) as tick:
                    later.append(tick)
            found = steps([first, *later])
            assert found == [1, 1, 1] if missed == "run" else found[0] >= 4  # a busy machine may skip more


async def test_a_loop_that_was_left_does_not_keep_the_timer(raft_cluster: RaftCluster) -> None:
    ticks = Ticks("run")
    async with raft_cluster(2, Adder) as cluster:
        one, other = cluster.nodes
        timer = one.every(INTERVAL_S, name="beat", ttl=0.2)
        async for tick in timer:
            async with tick:
                break
        async with beside(ticks.run(other)):
            _, later = await ticks.next()
            assert later.token > tick.token
            assert tick.lost
            with pytest.raises(RuntimeError, match="entered once"):
                await tick.__aenter__()


async def test_leaving_the_loop_does_not_count_as_a_lost_lock(
    raft_cluster: RaftCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def once(node: aioraft.Node[int]) -> int:
        async for tick in node.every(INTERVAL_S, name="beat", ttl=LONG_S):
            async with tick:
                return tick.token
        raise AssertionError("the node has ended")

    async with raft_cluster(2, Adder) as cluster:
        one, other = cluster.nodes
        token = await once(one)  # returning drops the timer, so `other` need not wait for its `ttl`
        assert await asyncio.wait_for(once(other), DEADLINE) > token
        async for tick in (timer := one.every(INTERVAL_S, name="another", ttl=0.2)):
            async with tick:
                break
        await until(lambda: not timer._records, "the timer to be let go")
        assert tick.lost
        assert one.metrics().locks == aioraft.LockMetrics(held=0, waiting=0, lost=0)
    assert "is lost" not in caplog.text


async def test_the_last_tick_is_remembered_until_the_next_one_is_due() -> None:
    """If the cluster forgot the last tick sooner, the timer would count as new and tick early."""
    for seconds in (0.001, 3600.0, 1e9):
        interval_ns = round(seconds * 1e9)
        keep_ns = _tick_retention.keep_ns(Interval(seconds), runs_missed=False)
        assert interval_ns < keep_ns <= interval_ns + 60 * 10**9


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError])
async def test_a_tick_is_done_when_its_work_raised_and_not_when_it_was_cancelled(
    raft_cluster: RaftCluster, error: type[BaseException]
) -> None:
    async with raft_cluster(2, Adder) as cluster:
        one, other = cluster.nodes
        with pytest.raises(error):
            async with await anext(one.every(INTERVAL_S, name="beat", missed="run", ttl=LONG_S)) as first:
                raise error
        second = await asyncio.wait_for(anext(other.every(INTERVAL_S, name="beat", missed="run")), DEADLINE)
        assert (second.token == first.token) is (error is asyncio.CancelledError)


async def test_a_lost_tick_is_not_marked_done_and_runs_again(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        timer = cluster.nodes[0].every(INTERVAL_S, name="beat", missed="run", ttl=0.3)
        async with await anext(timer) as first:
            time.sleep(0.3)
            assert first.lost
        async with await anext(timer) as again:
            assert again.token == first.token
        async with await anext(timer) as later:
            assert steps([first, later]) == [1]


async def test_a_node_isolated_during_a_tick_is_cancelled_and_queues_again(raft_cluster: RaftCluster) -> None:
    ticks = Ticks("run", ttl=0.5)
    ticks.body_hangs = True
    async with raft_cluster(3, Adder) as cluster, beside(*map(ticks.run, cluster.nodes[:2])):
        number, first = await ticks.next()
        cluster.isolate(number)
        other, second = await ticks.next()
        assert (other, second.token) == (3 - number, first.token)
        assert first.lost
        cluster.heal()
        await cluster.nodes[other - 1].aclose()
        again, third = await ticks.next()
        assert (again, third.token) == (number, first.token)


async def test_a_timer_ends_with_its_node_and_is_for_one_task(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        timer = node.every(1000, name="beat")
        async with await anext(timer):  # the first tick comes at once
            pass
        waiting = asyncio.ensure_future(anext(timer))
        await asyncio.sleep(0)
        with pytest.raises(aioraft.ReentrantCallError):
            await anext(timer)
        await node.aclose()
        assert type(await outcome(waiting)) is StopAsyncIteration
        with pytest.raises(aioraft.NodeClosedError):
            node.every(1, name="beat")


async def test_invalid_arguments_are_refused_at_once(raft_cluster: RaftCluster) -> None:
    wrong: dict[str, dict[str, Any]] = {
        "interval = 0:": {"interval": 0},
        "missed = 'never'": {"missed": "never"},
        "name = ''": {"name": ""},
        "ttl = -1": {"ttl": -1},
    }
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        for said, arguments in wrong.items():
            with pytest.raises(aioraft.ConfigError, match=said):
                node.every(**{"interval": 1, "name": "beat", **arguments})
        with pytest.raises(aioraft.ConfigError, match="tz = 'UTC'"):
            node.cron("* * * * *", name="beat", tz="UTC")


# By the wall clock


async def test_cron_ticks_once_a_second_on_one_node(raft_cluster: RaftCluster) -> None:
    async def run(node: aioraft.Node[int]) -> None:
        async for tick in node.cron("* * * * * *", name="second", missed="run"):
            async with tick:
                came.put_nowait(tick.scheduled)

    came: asyncio.Queue[float] = asyncio.Queue()
    async with raft_cluster(3, Adder) as cluster, beside(*map(run, cluster.nodes)):
        first, second = [await asyncio.wait_for(came.get(), DEADLINE) for _ in range(2)]
        assert first == round(first)
        assert second - first == 1
        assert came.empty()


@pytest.mark.parametrize("missed", ["run", "skip"])
async def test_the_very_first_cron_tick_is_not_lost_with_the_node_that_waits_for_it(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch, missed: Missed
) -> None:
    due_s = 20_000 * 86_400 + 3 * 3600
    async with raft_cluster(2, Adder) as cluster:
        one, other = (node.cron("0 3 * * *", name="nightly", missed=missed, ttl=LONG_S) for node in cluster.nodes)
        monkeypatch.setattr(time, "time_ns", lambda: (due_s - 60) * 10**9)
        waiting = asyncio.ensure_future(anext(one))
        await until(lambda: any(record.last for record in one._records), "the timer to begin")
        waiting.cancel()
        assert type(await outcome(waiting)) is asyncio.CancelledError
        monkeypatch.setattr(time, "time_ns", lambda: (due_s + 60) * 10**9)
        tick = await asyncio.wait_for(anext(other), DEADLINE)
        assert tick.scheduled == due_s


DAY_S = 86_400


class Date:
    """Replaces `time.time_ns` for all nodes of a test with a clock that is `ahead_s` ahead."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.ahead_s = 0.0
        self.true_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", self)
        monkeypatch.setattr(_timer, "_LOOK_INTERVAL_S", 0.05)

    def __call__(self) -> int:
        return self.true_ns() + round(self.ahead_s * 1e9)


@pytest.mark.slow
async def test_cron_continues_after_a_fast_clock_is_corrected_and_runs_nothing_twice(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run(node: aioraft.Node[int]) -> None:
        async for tick in node.cron("* * * * * *", name="second", ttl=LONG_S):
            async with tick:
                came.put_nowait((node.id, tick.scheduled))

    async def next_tick(*, after: float = 0, before: float = math.inf) -> tuple[int, float]:
        while True:
            number, scheduled = await asyncio.wait_for(came.get(), DEADLINE)
            worked.append(scheduled)
            if after < scheduled < before:
                return number, scheduled

    date = Date(monkeypatch)
    came: asyncio.Queue[tuple[int, float]] = asyncio.Queue()
    worked: list[float] = []
    async with raft_cluster(3, Adder) as cluster, beside(*map(run, cluster.nodes[:2])):
        await next_tick()
        date.ahead_s = DAY_S
        tomorrow = date() / 1e9 - DAY_S / 2
        _, first = await next_tick(after=tomorrow)
        await next_tick(after=first)
        date.ahead_s = 0
        number, corrected = await next_tick(before=tomorrow)
        assert abs(corrected - date() / 1e9) < 5, "the next one by the true date"
        # Another node continues from the corrected date.
        await cluster.nodes[number - 1].aclose()
        other, after = await next_tick(after=corrected)
        assert (other, after < tomorrow) == (3 - number, True)
        # The date now reaches the ticks that ran early. They must not run again.
        date.ahead_s = first - 2 - date.true_ns() / 1e9
        await next_tick(after=max(worked))
        assert len(set(worked)) == len(worked)


async def test_cron_follows_the_clock_of_the_majority(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    date = Date(monkeypatch)
    date.ahead_s = DAY_S
    monkeypatch.setattr(Claims, "clock_ahead_ns", lambda _: DAY_S * 10**9)
    async with raft_cluster(1, Adder) as cluster:
        tick = await asyncio.wait_for(anext(cluster.nodes[0].cron("* * * * * *", name="second")), DEADLINE)
        assert abs(tick.scheduled - date.true_ns() / 1e9) < 5


async def test_a_client_whose_clock_is_far_behind_repeats_no_cron_tick(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def next_tick(calls: aioraft.Calls[int]) -> float:
        timer = calls.cron("* * * * * *", name="second")
        async with await asyncio.wait_for(anext(timer), DEADLINE) as tick:
            pass
        timer._release()
        return tick.scheduled

    date = Date(monkeypatch)
    async with raft_cluster(1, Adder) as cluster, cluster.connect() as client:
        await next_tick(client)
        date.ahead_s = DAY_S
        last = await next_tick(client)
        # Only the timer reads this clock, so the node's stays correct.
        lagging = types.SimpleNamespace(wall_ns=lambda: date() - DAY_S * 10**9, steady_ns=runtime.steady_ns)
        monkeypatch.setattr(_timer, "runtime", lagging)
        assert await next_tick(client) > last


# Schedules that share a name


async def work(tick: Tick) -> None:
    pass


@pytest.mark.parametrize("place", [pytest.param(place, marks=pytest.mark.slow) for place in PLACES[1:]] + PLACES[:1])
async def test_a_second_schedule_under_a_running_name_raises(place: str) -> None:
    async with shops(place) as it:
        calls = it.own.calls
        running = [calls.every(60, name="report"), calls.cron("0 3 * * *", name="report")]
        running += [
            calls.every(60, name="report"),
            it.other.calls.every(5, name="report"),
            calls.every(5, name="other"),
        ]
        async with beside(*(timer.run(work) for timer in running)):
            await asyncio.sleep(1)
            with pytest.raises(aioraft.ConfigError, match="'report'"):
                await calls.every(5, name="report").run(work)
            with pytest.raises(aioraft.ConfigError, match="'report'"):
                await anext(calls.cron("0 4 * * *", name="report"))


async def test_another_schedule_may_follow_one_that_was_cancelled_or_left(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        node = cluster.nodes[0]
        old = asyncio.create_task(node.every(60, name="report").run(work))
        await asyncio.sleep(0.1)
        old.cancel()
        left = node.every(0.1, name="report", ttl=1)
        await asyncio.wait_for(anext(left), DEADLINE)
        await asyncio.wait_for(anext(node.every(0.2, name="report")), DEADLINE)
        assert old.cancelled()
