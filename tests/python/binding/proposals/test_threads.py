"""Calls from many threads at once. `make test-pythons` also runs these tests without a GIL, where most races are."""

from __future__ import annotations

import contextlib
import contextvars
import gc
import subprocess
import sys
import sysconfig
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import aioraft
import aioraft.sync
from aioraft import raw
from aioraft.objects import Counter, Dict, Queue, Table
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import DEADLINE
from tests.support.machines import Kept

IS_FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
THREADS = 16
ROUNDS = 50 if IS_FREE_THREADED else 3

request = contextvars.ContextVar("request", default="none")


class Seats(aioraft.Replicated):
    taken: Table[int, str]

    @aioraft.command
    def take(self, count: int) -> None:
        for seat in range(count):
            self.taken[seat] = request.get()


def node_with(**objects: aioraft.Replicated) -> aioraft.sync.Node[int]:
    members = {1: "127.0.0.1:0"}
    return aioraft.sync.Node(
        id=1, members=members, data_dir=None, state_machine=Kept(), objects=objects, config=TEST_CONFIG
    )


def together(work: Callable[[int], Any], threads: int = THREADS) -> list[Any]:
    barrier = threading.Barrier(threads)

    def run(number: int) -> Any:
        barrier.wait(DEADLINE)
        return work(number)

    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(run, range(threads)))


@contextlib.contextmanager
def meanwhile(work: Callable[[], object]) -> Iterator[None]:
    """Repeat `work` on another thread."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(0 if IS_FREE_THREADED else 0.001):
            work()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        repeating.result()


@pytest.mark.skipif(not IS_FREE_THREADED, reason="this Python always has a GIL")
def test_no_module_switches_the_gil_on() -> None:
    program = "import sys, aioraft.raw, aioraft.sync, msgspec; sys.exit(sys._is_gil_enabled())"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
    assert not vars(sys)["_is_gil_enabled"](), "a dependency of the tests has, so they would find no race"


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
def test_every_call_is_applied_once_beside_scrapes_and_collections(is_client: bool) -> None:
    def work(number: int) -> list[tuple[int, int, int]]:
        hits, sums = cluster.object(Counter, "hits"), cluster.object(Dict[int], "sums")
        jobs, results = cluster.object(Queue[int], "jobs"), []
        for turn in range(ROUNDS):
            cluster.transact(lambda t: t.on(sums).put("plain", (t.on(sums).get("plain") or 0) + 1), timeout=DEADLINE)
            with cluster.lock("lock", ttl=DEADLINE, timeout=DEADLINE) as grant:
                sums.put("locked", (sums.get("locked") or 0) + 1, holding=grant)
            jobs.put(number * ROUNDS + turn + 1)
            job = jobs.get()
            assert jobs.done(job.lease)
            results.append((cluster.propose(b"1"), hits.add(), job.item))
        return results

    def scrape() -> None:
        assert node._per_process.runner().service.metrics().locks.lost == 0
        began = time.thread_time()
        gc.collect(0)  # without the GIL there are no generations: all threads stop while the whole heap is scanned
        time.sleep(0.02 + 4 * (time.thread_time() - began))

    with (
        node_with(hits=Counter(), sums=Dict[int](), jobs=Queue[int]()) as node,
        contextlib.closing(aioraft.sync.connect(node.address)) as client,  # the threads race to connect it
        meanwhile(scrape),
    ):
        cluster: Any = client if is_client else node
        calls = THREADS * ROUNDS
        for column in zip(*(row for rows in together(work) for row in rows), strict=True):
            assert sorted(column) == list(range(1, calls + 1))
        assert cluster.object(Dict[int], "sums").items() == {"plain": calls, "locked": calls}


@pytest.mark.parametrize("turn", range(ROUNDS))
def test_every_call_ends_with_a_true_outcome_when_its_node_closes(turn: int) -> None:
    def work(number: int) -> tuple[int, bool]:
        done = 0
        try:
            while True:
                node.propose(b"1") if number % 2 else node.object(Counter, "hits").add()
                done += 1
                if number == 0 and done > turn % 5:
                    node.close()
        except aioraft.NodeClosedError as error:
            return done, error.outcome is aioraft.Outcome.UNKNOWN

    hits = Counter()
    with node_with(hits=hits) as node:
        done, unknown = map(sum, zip(*together(work)[::2], strict=True))
    assert done <= hits.total <= done + unknown


def test_a_call_does_not_wait_on_a_lock() -> None:
    """Without the GIL, `Lock.acquire` yields the CPU 40 times before it sleeps."""
    called: list[str] = []
    with node_with() as node:
        gc.disable()  # the finalizers of other tests' objects may take locks
        sys.setprofile(lambda _, event, function: called.append(function.__name__) if event == "c_call" else None)
        try:
            node.propose(b"1")
        finally:
            sys.setprofile(None)
            gc.enable()
    assert called
    assert "acquire" not in called


def test_a_thread_that_reads_a_table_fails_no_command() -> None:
    class Slow(int):
        """A command runs while this key is being looked up."""

        def __hash__(self) -> int:
            proxy.take(2)
            return 0

    seats = Seats()
    with node_with(seats=seats) as node:
        proxy: Any = node.object(Seats, "seats")
        assert Slow(1) in seats.taken
        with meanwhile(lambda: seats.taken[1]):
            for _ in range(ROUNDS):
                proxy.take(1000)
        assert len(seats.taken) == 1000


def test_commands_do_not_run_in_the_context_of_the_first_caller() -> None:
    def serve() -> None:
        request.set("the first")
        with node_with(seats=seats) as node:
            proxy: Any = node.object(Seats, "seats")
            proxy.take(1)

    seats = Seats()
    contextvars.Context().run(serve)
    assert seats.taken[0] == "none"


@pytest.mark.slow
def test_threads_run_nodes_of_their_own_with_the_same_classes() -> None:
    def work(number: int) -> object:
        with node_with(lists=Dict[list[tuple[int, str]]]()) as node:
            lists: Any = node.object(Dict[list[tuple[int, str]]], "lists")
            for _ in range(ROUNDS):
                lists.put("own", [(number, "x")] * 100)
            node.snapshot()
            return set(lists.get("own"))

    assert together(work, 4) == [{(number, "x")} for number in range(4)]


def test_a_memory_storage_is_read_while_its_end_is_replaced() -> None:
    def replace() -> None:
        storage.append(entries)
        storage.append(entries[:1])

    storage, entries = raw.MemStorage(), [raw.Entry(index=index, term=1) for index in (1, 2, 3)]
    with meanwhile(replace):
        for _ in range(ROUNDS * 2000):
            with contextlib.suppress(raw.UnavailableError):
                assert storage.entries(1, 4) == entries
