"""`aioraft.sync`: nodes and clients that threads use, without an event loop of their own."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Dict, Queue
from aioraft.sync import _wrapping
from aioraft.sync._process import process_state
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import DEADLINE
from tests.support.machines import Kept
from tests.support.processes import make_random, reserved_addresses
from tests.support.thorough import rounds

THREADS = 16


class Asked(Kept):
    """Answers queries with its total. On `b"again"` it calls its own node from `apply`, which is not allowed."""

    node: aioraft.sync.Node[int]

    def apply(self, entry: aioraft.Entry) -> int:
        return self.node.propose(b"1") if entry.data == b"again" else super().apply(entry)

    def query(self, question: bytes) -> int:
        return self.total


@contextlib.contextmanager
def running(address: str) -> Iterator[aioraft.sync.Node[int]]:
    machine = Asked()
    objects = {"hits": Counter(), "prices": Dict[float](), "jobs": Queue[str]()}
    with aioraft.sync.Node(
        id=1, members={1: address}, data_dir=None, state_machine=machine, objects=objects, config=TEST_CONFIG
    ) as node:
        machine.node = node
        node.ready()
        yield node


@pytest.fixture(scope="module")
def node() -> Iterator[aioraft.sync.Node[int]]:
    with reserved_addresses(1) as members, running(members[1]) as node:
        yield node


@pytest.fixture
def client(node: aioraft.sync.Node[int]) -> Iterator[aioraft.sync.Client]:
    with aioraft.sync.connect(node.address) as client:
        yield client


@pytest.fixture(params=["client", "node"])
def cluster(request: pytest.FixtureRequest) -> aioraft.sync.Calls[int]:
    found: aioraft.sync.Calls[int] = request.getfixturevalue(request.param)
    return found


def until(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < end, what
        time.sleep(0.005)


def test_all_kinds_of_calls(cluster: aioraft.sync.Calls[int]) -> None:
    commits = cluster.commits()
    total = cluster.propose(b"1")
    assert cluster.propose_many([b"1", b"2"]) == [total + 1, total + 3]
    assert cluster.query(b"total") == total + 3
    assert [entry.data for entry in itertools.islice(commits, 3)] == [b"1", b"1", b"2"]
    assert commits.position <= cluster.read_barrier()  # renewals of a client's session have entries, too
    cluster.propose(b"0")
    assert [entry.data for entry in next(commits.batches())] == [b"0"]
    assert next(cluster.leadership()) == cluster.wait_for_leader()
    assert cluster.cluster == "default"
    assert cluster.status().leader == 1
    assert cluster.metrics().proposals is not None
    with pytest.raises(aioraft.ApplyError) as failed:
        cluster.propose(b"fail")
    assert isinstance(failed.value.__cause__, ValueError)
    with pytest.raises(TypeError, match="str"):
        cluster.propose("1")


def test_calls_that_only_nodes_have(node: aioraft.sync.Node[int]) -> None:
    assert list(node.members()) == [node.id] == [1]
    assert node.snapshot() > 0
    term = next(node.leading())
    with term as entered:
        assert entered.number == node.status().term
        assert not term.ended
    assert isinstance(node.state_machine, Asked)


def test_objects(cluster: aioraft.sync.Calls[int]) -> None:
    prices = cluster.object(Dict[float], "prices")
    prices.clear()
    prices.put("bolt", 0.25)
    assert cluster.object(aioraft.sync.Dict[float], "prices").get("bolt") == 0.25
    updates = prices.watch("n")
    assert next(updates).is_whole
    prices.put("nut", 0.5, ttl=60, timeout=DEADLINE)
    assert next(updates).items == {"nut": 0.5}
    jobs = cluster.object(Queue[str], "jobs")
    jobs.put("wash")
    assert jobs.done(jobs.get().lease)
    with pytest.raises(AttributeError, match="read it with a query"):
        prices._items  # noqa: B018
    with pytest.raises(aioraft.ConfigError, match="that is a "):
        cluster.object(Counter, "prices").add()
    with pytest.raises(aioraft.ConfigError, match="it must be a Replicated class"):
        cluster.object(dict, "prices")


def test_any_number_of_threads(node: aioraft.sync.Node[int]) -> None:
    """All threads make their first calls concurrently, and each call is applied once."""
    with aioraft.sync.connect(node.address) as client, ThreadPoolExecutor(THREADS) as threads:
        hits = client.object(Counter, "hits")
        before = client.object(Counter, "hits").value()
        totals = list(threads.map(lambda _: hits.add(), range(THREADS * 10)))
    assert sorted(totals) == list(range(before + 1, before + THREADS * 10 + 1))


def test_one_thread_at_a_time_holds_a_lock(client: aioraft.sync.Client) -> None:
    lock = client.lock("one")
    assert lock.name == "one"
    inside: list[int] = []
    tokens: list[int] = []

    def enter(_: int) -> None:
        with lock as grant:
            inside.append(1)
            assert len(inside) == 1
            grant.check()
            tokens.append(grant.token)
            inside.pop()

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(enter, range(12)))
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 12


def test_a_body_learns_that_its_lock_is_lost(node: aioraft.sync.Node[int]) -> None:
    client = aioraft.sync.connect(node.address)
    with (
        ThreadPoolExecutor(1) as other,
        pytest.raises(aioraft.LockLostError, match="before the code that it protects had finished"),
        client.lock("one") as grant,
    ):
        closing = other.submit(client.close)
        until(lambda: grant.lost, "the lock was lost")
        with pytest.raises(aioraft.LockLostError, match="another node may hold it by now"):
            grant.check()
    closing.result(DEADLINE)
    with pytest.raises(aioraft.LockLostError), node.lock("one") as grant:
        grant._claim.mark_lost()
        grant.check()
    with node.lock("one", timeout=DEADLINE):
        pass  # the lost lock was still released


def test_a_leader_resigns_from_another_thread(node: aioraft.sync.Node[int], client: aioraft.sync.Client) -> None:
    election = node.election("one")
    with ThreadPoolExecutor(1) as other:
        with election as grant:
            assert election.is_leader
            assert client.election("one").leader().token == grant.token
            resigning = other.submit(election.resign)
            while True:
                grant.check()  # raises after the resignation, and `with election` suppresses the error
        resigning.result(DEADLINE)
    assert not election.is_leader


def test_a_leader_resigns_from_inside(node: aioraft.sync.Node[int], client: aioraft.sync.Client) -> None:
    election = node.election("scheduler")
    with election:
        election.resign()
        raise AssertionError("the body goes on")
    with client.election("scheduler"):
        assert not election.is_leader


def test_ticks(cluster: aioraft.sync.Calls[int]) -> None:
    timer = cluster.every(0.01, name="beat")
    for tick in itertools.islice(timer, 2):
        with tick as entered:
            assert not entered.lost
    del timer, tick, entered  # frees the timer, so the next test can tick at once


@contextlib.contextmanager
def interrupted_when(condition: Callable[[], bool]) -> Iterator[None]:
    """Send SIGINT once `condition` holds, and expect `KeyboardInterrupt` from the body."""

    def press() -> None:
        until(condition, "it waits")
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    pressing = threading.Thread(target=press)
    pressing.start()
    try:
        with pytest.raises(KeyboardInterrupt):
            yield
    finally:
        pressing.join()


def test_ctrl_c_ends_a_wait_for_a_lock_and_leaves_no_claim(
    node: aioraft.sync.Node[int], client: aioraft.sync.Client
) -> None:
    lock = client.lock("one", timeout=None)
    with node.lock("one"), interrupted_when(lambda: client.metrics().locks.waiting == 1), lock:
        pytest.fail("the lock was granted while the node held it")
    until(lambda: client.metrics().locks.waiting == 0, "the line is empty")
    at_work = threading.Event()
    with lock, interrupted_when(at_work.is_set):  # Ctrl-C also interrupts the body of a lock
        at_work.set()
        until(lambda: False, "Ctrl-C arrives")  # one long wait would miss a signal that comes just before it blocks
    with node.lock("one", timeout=DEADLINE):
        pass


@pytest.mark.slow
def test_ctrl_c_at_any_moment_leaves_no_lock_behind(
    monkeypatch: pytest.MonkeyPatch, node: aioraft.sync.Node[int], client: aioraft.sync.Client
) -> None:
    # Python cannot raise a KeyboardInterrupt that arrives in a finaliser, and reports it to this hook instead.
    monkeypatch.setattr(sys, "unraisablehook", lambda _: None)
    lock, hits = client.lock("one", timeout=DEADLINE), client.object(Counter, "hits")
    left = rounds(100, nightly=3000)
    random = make_random()

    def press() -> None:
        nonlocal left
        while left > 0:
            time.sleep(random.uniform(0, 0.01))
            left -= 1
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    is_expected = False

    def interrupt(_: int, frame: Any) -> None:
        nonlocal is_expected
        if frame.f_code.co_name in ("__exit__", "_leave") and frame.f_lineno == frame.f_code.co_firstlineno:
            return  # no `try` can cover the entry of a function: see docs/reference/workers.md#synchronous-api
        if is_expected:  # outside `suppress`, the exception would end the test run
            is_expected = False
            raise KeyboardInterrupt

    before = signal.signal(signal.SIGINT, interrupt)
    pressing = threading.Thread(target=press)
    try:
        pressing.start()
        while pressing.is_alive():
            with contextlib.suppress(KeyboardInterrupt):
                is_expected = True
                with lock:  # raises LockTimeoutError if an interrupt has left the lock held
                    hits.add()
                is_expected = False
    finally:
        is_expected, left = False, 0
        pressing.join()
        signal.signal(signal.SIGINT, before)
    with node.lock("one", timeout=DEADLINE):
        pass


def test_ctrl_c_interrupts_next_and_loses_no_entry(node: aioraft.sync.Node[int]) -> None:
    commits = node.commits()
    with interrupted_when(lambda: bool(node._per_process.runner().thread._calls)):
        next(commits)
    node.propose(b"0")
    assert next(commits).data == b"0"


def test_ctrl_c_after_an_item_has_arrived_loses_nothing(
    monkeypatch: pytest.MonkeyPatch, cluster: aioraft.sync.Calls[int]
) -> None:
    commits = cluster.commits()
    batches = cluster.commits().batches()
    cluster.propose(b"7")
    call = _wrapping.LoopThread.call

    def interrupted(*args: Any, **kwargs: Any) -> None:
        call(*args, **kwargs)
        raise KeyboardInterrupt

    before = commits.position
    with monkeypatch.context() as patched:
        patched.setattr(_wrapping.LoopThread, "call", interrupted)
        for steps in (commits, batches):
            with pytest.raises(KeyboardInterrupt):
                next(steps)
    assert commits.position >= before
    entry = next(commits)
    assert (entry.data, commits.position) == (b"7", entry.index)
    assert [entry.data for entry in next(batches)] == [b"7"]


def test_an_asynchronous_generator_of_the_application_is_an_iterator() -> None:
    class Stock(Counter):
        async def twice(self) -> AsyncIterator[int]:
            yield await self.value()
            yield await self.value()

    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(id=1, members=members, data_dir=None, objects={"stock": Stock()}, config=TEST_CONFIG) as node,
    ):
        stock: Any = node.object(Stock, "stock")
        stock.add(4)
        assert list(stock.twice()) == [4, 4]


def test_a_proposal_that_a_thread_has_sent_may_be_committed_when_its_loop_ends() -> None:
    async def aclose() -> None:
        pass

    def begin(_: object) -> bool:
        sent.set()
        return True

    thread, sent = _wrapping.LoopThread(aclose), threading.Event()
    thread.call(int)  # starts the loop
    with ThreadPoolExecutor(1) as other:
        waiting = other.submit(thread.call, int, begin=begin)
        assert sent.wait(DEADLINE)
        thread.close()
        with pytest.raises(aioraft.NodeClosedError) as raised:
            waiting.result(DEADLINE)
    assert raised.value.outcome is aioraft.Outcome.UNKNOWN


def test_no_call_waits_for_ever(monkeypatch: pytest.MonkeyPatch, node: aioraft.sync.Node[int]) -> None:
    monkeypatch.setattr(_wrapping, "WAIT_S", 0.05)
    with node.lock("one", timeout=60), ThreadPoolExecutor(1) as other:
        with pytest.raises(aioraft.LockTimeoutError, match=r"in 0\.05 s"):
            other.submit(node.lock("one").__enter__).result(DEADLINE)
        with pytest.raises(aioraft.LockTimeoutError, match=r"in 0\.02 s"):
            other.submit(node.lock("one", 10, 0.02).__enter__).result(DEADLINE)
    with pytest.raises(aioraft.ReadTimeoutError, match="there was no item"):
        node.object(Queue[str], "jobs").get()


def test_a_client_connects_when_there_is_a_cluster() -> None:
    with reserved_addresses(1) as members:
        client = aioraft.sync.connect(members.values(), timeout=0.05)
        hits = client.object(Counter, "hits")
        with pytest.raises(aioraft.ReadTimeoutError, match="was not connected within"):
            hits.add()
        with running(members[1]):
            until(lambda: _connects(client), "it connects")
            assert hits.add() == 1
            client.close()
    with pytest.raises(aioraft.NodeClosedError):
        hits.add()
    with pytest.raises(aioraft.ConfigError):
        aioraft.sync.connect("nowhere")


def _connects(client: aioraft.sync.Client) -> bool:
    with contextlib.suppress(aioraft.ReadTimeoutError):
        return client.id > 0
    return False


def test_calls_work_inside_a_running_event_loop(client: aioraft.sync.Client) -> None:
    """A Jupyter notebook, for example, runs its cells inside an event loop."""

    async def cell() -> Any:
        return client.propose(b"0")

    assert asyncio.run(cell()) == client.query(b"total")


def test_a_call_from_the_loops_own_thread_is_refused(node: aioraft.sync.Node[int]) -> None:
    with pytest.raises(aioraft.ApplyError) as failed:
        node.propose(b"again")
    assert isinstance(failed.value.__cause__, aioraft.ReentrantCallError)


def test_a_daemon_thread_that_calls_during_interpreter_shutdown_exits_silently(
    client: aioraft.sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread exits silently even if the client is already closed when the call begins."""
    ends: list[type[BaseException]] = []
    monkeypatch.setattr(threading, "excepthook", lambda raised: ends.append(raised.exc_type))
    client.ready()
    client.close()
    with monkeypatch.context() as ending:
        ending.setattr(process_state(), "is_ending", True)
        ending.setattr(_wrapping, "_STOPPED_WITHIN_S", 0)
        calling = threading.Thread(target=client.ready, daemon=True)
        calling.start()
        calling.join(DEADLINE)
    assert ends == [SystemExit], "the thread must end with SystemExit, which prints no traceback"
    with pytest.raises(aioraft.NodeClosedError):
        client.ready()


def test_dropping_a_client_ends_its_thread(node: aioraft.sync.Node[int]) -> None:
    client = aioraft.sync.connect(node.address)
    client.ready()
    thread = client._per_process.runner().thread._thread
    del client
    assert thread is not None
    thread.join(DEADLINE)
    assert not thread.is_alive()
