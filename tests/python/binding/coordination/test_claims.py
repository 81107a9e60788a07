"""aioraft._binding._log._claims: how long a node treats its claims as held, with a fake clock and a fake core.

A claim is a lock that a node holds or waits for. Tests rule L1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import collections
import functools
import gc
import math
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import pytest

import aioraft
from aioraft._binding._coordination._schedules import Interval
from aioraft._binding._coordination._timer import Timer
from aioraft._binding._log import _claims
from aioraft._binding._log._claims import Claim, Claims
from aioraft._binding._runtime import runtime
from tests.support.stub_driver import StubCore, log_over, settle

if TYPE_CHECKING:
    from aioraft._core import Claims as Table

pytestmark = [pytest.mark.asyncio, pytest.mark.unit]

TTL_S = 10.0


class TableCore(StubCore):
    """A fake core that records requests. The test answers them with `answer`."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[str, asyncio.Future[Any]]] = []

    def as_table(self) -> Table:
        return cast("Table", self)

    def status(self) -> dict[str, Any]:
        return {"id": 1, "clock_ahead_ns": 0}

    def answer(self, verb: str, value: Any = None) -> None:
        """Answer the oldest request of this kind."""
        place = [asked for asked, _ in self.asked].index(verb)
        _, future = self.asked.pop(place)
        if isinstance(value, Exception):
            future.set_exception(value)
        else:
            future.set_result(value)

    def _ask(self, verb: str) -> asyncio.Future[Any]:
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.asked.append((verb, future))
        return future

    def acquire(self, name: str, claim: int, permits: int, ttl: float, note: str = "") -> asyncio.Future[int]:
        return self._ask("acquire")

    def wait_granted(self, claim: int) -> asyncio.Future[int]:
        return self._ask("wait_granted")

    def finish(self) -> None:
        pass

    def renew(self) -> asyncio.Future[None]:
        return self._ask("renew")

    def release(self, claim: int) -> asyncio.Future[None]:
        return self._ask("release")

    def wait_lost(self, claim: int) -> asyncio.Future[None]:
        return self._ask("wait_lost")

    def tick(
        self, claim: int, at: int, replicated: bool, done: bool = False, keep: int = 0
    ) -> asyncio.Future[tuple[int, int, bool, int, bool]]:
        return self._ask("tick")


class Clock:
    """A fake of the clock that measures leases."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setitem(vars(runtime), "steady", clock)
    return clock


def acquire(claims: Claims) -> asyncio.Task[Claim]:
    return asyncio.create_task(claims.acquire("the lock 'one'", "one", 1, TTL_S, None))


async def held(core: TableCore, *, session_ttl: float = math.inf) -> tuple[Claims, Claim]:
    claims = Claims(core.as_core(), core.as_table(), None, session_ttl)
    acquiring = acquire(claims)
    await settle()
    core.answer("acquire", 7)
    return claims, await acquiring


def advance(claims: Claims, clock: Clock, seconds: float) -> None:
    """Advance the clock by `seconds`, with regular checks, as on an event loop that is not delayed."""
    until = clock.now + seconds
    while clock.now < until:
        clock.now = min(clock.now + 0.25, until)
        claims._check()


async def test_a_lease_counts_from_before_it_was_asked_for(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    clock.now += 5
    core.answer("acquire", 7)
    claim = await acquiring
    assert claim.token == 7
    clock.now += 3.9
    assert not claim.is_lost
    clock.now += 0.1  # 9 s after the request: the lease is nine tenths of the ttl, less a margin for clock drift
    assert claim.is_lost
    await claim.release()


async def test_a_lease_granted_almost_expired_is_renewed_before_acquire_returns(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    clock.now += 8.9
    core.answer("acquire", 7)
    await settle()
    assert not acquiring.done()
    core.answer("renew")
    await settle()
    core.answer("wait_granted", 7)
    claim = await acquiring
    clock.now += 8.9
    assert not claim.is_lost
    claims.drop(claim)


async def test_a_body_begins_though_every_answer_is_slow(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    clock.now += 8.9
    core.answer("acquire", 7)
    await settle()
    for _ in range(10):
        if acquiring.done():
            break
        clock.now += 8.9
        core.answer("renew")
        await settle()
        core.answer("wait_granted", 7)
        await settle()
    claims.drop(await asyncio.wait_for(acquiring, 0))


async def test_a_clients_lease_is_no_longer_than_its_session(clock: Clock) -> None:
    core = TableCore()
    claims, claim = await held(core, session_ttl=6)
    clock.now += 2.1
    claims._check()
    assert [verb for verb, _ in core.asked] == ["renew"]
    clock.now += 3
    assert not claim.is_lost
    clock.now += 0.3
    assert claim.is_lost
    claims.drop(claim)


async def test_a_lease_is_renewed_after_a_third_of_its_ttl_and_counts_from_that_request(clock: Clock) -> None:
    core = TableCore()
    claims, claim = await held(core)
    advance(claims, clock, 3.3)
    assert core.asked == []
    advance(claims, clock, 0.1)
    claims._check()  # only one renewal is in flight at a time
    assert [verb for verb, _ in core.asked] == ["renew"]
    clock.now += 5
    core.answer("renew")
    await settle()
    clock.now += 3.5  # 12 seconds after the grant
    assert not claim.is_lost
    clock.now += 1
    assert claim.is_lost
    claims.drop(claim)


async def test_a_loop_that_is_late_at_times_renews_sooner(clock: Clock) -> None:
    core = TableCore()
    claims, claim = await held(core)
    advance(claims, clock, 3)
    assert core.asked == []
    clock.now += 3  # the process did not run during this time
    claims._check()
    core.answer("renew")
    await settle()
    advance(claims, clock, 1)
    core.answer("renew")
    await settle()
    clock.now += 8.5  # the process is paused again
    assert not claim.is_lost
    claims.drop(claim)


async def test_unanswered_renewals_are_retried_with_backoff(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    core.answer("acquire", 0)  # token 0: the claim is queued, and not granted
    await settle()
    began = clock.now
    sent: list[int] = []
    for _ in range(800):
        clock.now += 0.125
        claims._check()
        if [verb for verb, _ in core.asked].count("renew") > len(sent):
            sent.append(round(clock.now - began))
    assert sent == [3, 7, 14, 27, 54]
    acquiring.cancel()
    await settle()


async def test_a_late_answer_to_a_renewal_does_not_revive_the_claim(clock: Clock) -> None:
    core = TableCore()
    claims, claim = await held(core)
    lost = asyncio.Event()
    claim.on_lost = lost.set
    clock.now += 5
    claims._check()
    clock.now += 4.5  # the loop has not run meanwhile, and another node may have got the lock
    core.answer("renew")
    await asyncio.sleep(0)
    assert claim.is_lost
    await lost.wait()
    claims.drop(claim)


async def watched(core: TableCore, clock: Clock) -> tuple[Claims, Claim]:
    """Return a claim that has been held long enough for the node to call `wait_lost` for it."""
    claims, claim = await held(core)
    clock.now += 4
    claims._check()
    assert [verb for verb, _ in core.asked] == ["renew"]  # "wait_lost" is called only after a renewal
    core.answer("renew")
    await settle()
    for _ in range(2):
        claims._check()
        assert [verb for verb, _ in core.asked] == ["wait_lost"]
    return claims, claim


async def test_a_revoked_claim_is_lost_regardless_of_the_local_clock(clock: Clock) -> None:
    core = TableCore()
    claims, claim = await watched(core, clock)
    lost = asyncio.Event()
    claim.on_lost = lost.set
    assert not claim.is_lost
    core.answer("wait_lost", aioraft.LockLostError("it has lapsed"))
    await settle()
    assert lost.is_set()
    assert claim.is_lost
    claims.drop(claim)


async def test_dropping_a_claim_cancels_wait_lost(clock: Clock) -> None:
    core = TableCore()
    claims, claim = await watched(core, clock)
    [(_, watching)] = core.asked
    claims.drop(claim)
    await settle()
    assert watching.cancelled()
    assert not claim.is_lost


async def test_a_grant_that_may_have_lapsed_is_asked_for_again(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    core.answer("acquire", 0)
    await settle()
    clock.now += 20
    core.answer("wait_granted", 8)
    await settle()
    assert [verb for verb, _ in core.asked] == ["renew"]
    core.answer("renew")
    await settle()
    core.answer("wait_granted", aioraft.LockLostError("it has"))
    await settle()
    core.answer("release")  # of the lost claim, which is harmless
    core.answer("acquire", 9)
    claim = await acquiring
    assert (claim.number, claim.token) == (2, 9)
    claims.drop(claim)


async def test_a_claim_is_released_only_when_the_cluster_knows_it(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    acquiring.cancel()
    await settle()
    assert acquiring.cancelled()
    assert [verb for verb, _ in core.asked] == ["acquire"]
    core.answer("acquire", 7)
    await settle()
    assert [verb for verb, _ in core.asked] == ["release"]


async def test_a_lost_answer_is_no_refusal_and_is_asked_for_again(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = asyncio.create_task(claims.acquire("the lock 'one'", "one", 1, TTL_S, 0))  # without waiting
    for _ in range(2):
        await settle()
        core.answer("acquire", aioraft.AppliedWithoutResultError("through another node", 7))
    await settle()
    assert [verb for verb, _ in core.asked] == ["acquire"]
    core.answer("acquire", 7)
    claim = await acquiring
    assert (claim.number, claim.token) == (1, 7)
    releasing = asyncio.create_task(claim.release())
    await settle()
    core.answer("release", aioraft.AppliedWithoutResultError("in a snapshot", 9))
    await releasing


async def test_a_claim_whose_outcome_is_unknown_is_released(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    acquiring = acquire(claims)
    await settle()
    core.answer("acquire", aioraft.OutcomeUnknownError("refused by one node, and sent through another before"))
    with pytest.raises(aioraft.NotCommittedError, match="the lock 'one' was not acquired: refused by one node"):
        await acquiring
    assert [verb for verb, _ in core.asked] == ["release"]


async def test_a_grant_that_later_renewals_have_overtaken_is_asked_for_again(clock: Clock) -> None:
    core = TableCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    long = asyncio.create_task(claims.acquire("the lock 'two'", "two", 1, 10 * TTL_S, None))
    await settle()
    core.answer("acquire", 6)
    acquiring = acquire(claims)
    await settle()
    clock.now += 4 * TTL_S  # the answer to `acquire` is late, as if the state machine had a backlog
    claims._check()
    core.answer("renew")
    await settle()
    core.answer("acquire", 7)
    await settle()
    assert not acquiring.done()
    core.answer("renew")
    await settle()
    core.answer("wait_granted", 7)
    for claim in (await long, await acquiring):
        assert not claim.is_lost
        claims.drop(claim)


class CountingCore(TableCore):
    """Counts requests, and answers each in the loop's next iteration, except those that wait for a loss."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: collections.Counter[str] = collections.Counter()
        self.is_cut_off = False

    def _ask(self, verb: str) -> asyncio.Future[Any]:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Any] = loop.create_future()
        self.counts[verb] += 1
        if self.is_cut_off:
            self.asked.append((verb, future))
        elif verb != "wait_lost":
            loop.call_soon(_answer, future, 7)
        return future

    def heal(self) -> None:
        self.is_cut_off = False
        asked, self.asked = self.asked, []
        for _, future in asked:
            _answer(future, 7)


def _answer(future: asyncio.Future[Any], value: int) -> None:
    if not future.done():
        future.set_result(value)


class IterationTimer:
    """Measures the length of the event loop's iterations, with the garbage collector off."""

    def __init__(self) -> None:
        self._lengths: list[float] = []

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            began = time.thread_time()
            await asyncio.sleep(0)
            self._lengths.append(time.thread_time() - began)

    def check(self) -> None:
        # Allow two slow iterations on a busy machine. Handling all locks at once would take ten times as long.
        assert sorted(self._lengths)[-3] < 0.01

    def __enter__(self) -> IterationTimer:
        gc.collect()
        gc.disable()
        return self

    def __exit__(self, *_: object) -> None:
        gc.enable()


@pytest.mark.slow
async def test_fifty_thousand_locks_do_not_block_the_event_loop(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_claims._log, "disabled", True)  # logging is not measured
    core = CountingCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    many = 50_000
    held: list[Claim] = []
    lost: list[Claim] = []
    with IterationTimer() as iterations:
        while len(held) < many:  # acquire the locks in batches of 100
            held += await asyncio.gather(*(acquire(claims) for _ in range(100)))
        for claim in held:
            claim.on_lost = functools.partial(lost.append, claim)
        for _ in range(3):
            clock.now += 4
            claims._check()
            await iterations.until(lambda: claims._renewing is None)
            assert not held[0].is_lost
        claims._check()
        await iterations.until(lambda: core.counts["wait_lost"] == many)
        assert core.counts["renew"] == 3
        core.is_cut_off = True
        clock.now += TTL_S
        assert held[0].is_lost
        assert held[-1].is_lost
        claims._check()
        await iterations.until(lambda: len(lost) == many)
        assert claims.metrics().held == many
        assert claims.metrics().lost == many
    iterations.check()


@pytest.mark.slow
async def test_claims_that_wait_for_a_renewal_are_woken_in_small_batches(clock: Clock) -> None:
    core = CountingCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    core.is_cut_off = True
    acquiring = [acquire(claims) for _ in range(5000)]
    await settle()
    clock.now += 12
    with IterationTimer() as iterations:
        asked, core.asked = core.asked, []
        for index, (_, future) in enumerate(asked, 1):
            _answer(future, 7)
            if index % 100 == 0:  # answers come in slices
                await iterations.until(lambda count=index: len(claims._awaiting_renewal) == count)
        core.heal()
        await iterations.until(lambda: claims.metrics().held == len(acquiring))
    iterations.check()
    for claim in await asyncio.gather(*acquiring):
        claims.drop(claim)


async def test_claims_that_waited_through_an_outage_share_one_renewal(clock: Clock) -> None:
    core = CountingCore()
    claims = Claims(core.as_core(), core.as_table(), None)
    core.is_cut_off = True
    acquiring = [acquire(claims) for _ in range(1000)]
    await settle()
    clock.now += 12
    core.heal()
    held = await asyncio.gather(*acquiring)
    assert not any(claim.is_lost for claim in held)
    assert core.counts == {"acquire": 1000, "renew": 1, "wait_granted": 1000}
    for claim in held:
        claims.drop(claim)


async def test_a_node_that_stops_loses_its_claims_at_once(clock: Clock) -> None:
    core = TableCore()
    _, claim = await held(core)
    lost = asyncio.Event()
    claim.on_lost = lost.set
    core.end(aioraft.FatalError("the disk failed"))
    await lost.wait()
    assert claim.is_lost


async def test_a_tick_whose_answer_arrives_after_its_lease_is_claimed_again(clock: Clock) -> None:
    core = TableCore()
    log = log_over(core.as_core())
    log.route.held = Claims(core.as_core(), core.as_table(), None)
    timer = Timer(log, "beat", Interval(1), missed="run", ttl=TTL_S)
    ticking = asyncio.ensure_future(anext(timer))
    for token, late_s in ((7, TTL_S), (8, 0)):
        await settle()
        core.answer("acquire", token)
        await settle()
        clock.now += late_s
        core.answer("tick", (1, 5, False, 2, False))
    await settle()
    assert [verb for verb, _ in core.asked] == ["release"]
    assert not (await ticking).lost


async def test_a_release_waits_no_longer_than_the_lease_lasts(clock: Clock) -> None:
    _, claim = await held(TableCore())
    clock.now += claim.seconds_left() - 0.001
    releasing = asyncio.create_task(claim.release())
    await asyncio.wait([releasing], timeout=TTL_S)
    assert releasing.result() is None
    assert not claim.is_lost
