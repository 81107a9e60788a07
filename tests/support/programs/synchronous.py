"""Programs without an event loop, which fork or end while threads use a client: `python synchronous.py HOW ADDRESS`."""

from __future__ import annotations

import multiprocessing
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import aioraft.sync
from aioraft.objects import Counter, List

CHILDREN = 4
CALLS = 5


def forks(cluster: aioraft.sync.Client) -> None:
    """Fork under load, as gunicorn with a preloaded application and Celery do; each child increments a counter."""
    hits = cluster.object(Counter, "hits")
    lock = cluster.lock("shared")  # created before the fork, entered after it
    ended = threading.Event()

    def use() -> None:
        while not ended.is_set():
            hits.value()

    using = [threading.Thread(target=use) for _ in range(4)]
    for thread in using:
        thread.start()

    def count() -> None:
        for _ in range(CALLS):
            with lock:
                hits.add()

    hits.value()
    with cluster.lock("the parent's") as grant:
        forked = os.fork()
        if forked == 0:
            count()
            sys.exit()  # leaves the `with` block, and runs the interpreter's exit handlers
        children = [multiprocessing.get_context("fork").Process(target=count) for _ in range(CHILDREN)]
        for child in children:
            child.start()
        for child in children:
            child.join()
            assert child.exitcode == 0, child.exitcode
        assert os.waitpid(forked, 0)[1] == 0
        grant.check()
    ended.set()
    for thread in using:
        thread.join()
    sys.stdout.write(str(hits.value()))


def forks_holders(cluster: aioraft.sync.Client) -> None:
    """Fork a child that exits while its daemon thread holds a lock. The child runs no `atexit` handlers."""

    def work() -> None:
        held = threading.Event()

        def hold() -> None:
            with cluster.lock("held"):
                held.set()
                threading.Event().wait()

        # Many programs never shut down their executors. The idle thread of this one must not block the child's exit.
        ThreadPoolExecutor(1).submit(int)
        threading.Thread(target=hold, daemon=True).start()
        held.wait()

    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
    assert child.exitcode == 0, child.exitcode


def ends(cluster: aioraft.sync.Client) -> None:
    """Exit while daemon threads hold a lock, wait for that lock, send commands, and iterate over commits."""
    working = threading.Barrier(5)
    hits = cluster.object(Counter, "hits")

    def hold() -> None:
        with cluster.lock("held"):
            working.wait()
            threading.Event().wait()

    def wait() -> None:
        working.wait()
        with cluster.lock("held", timeout=None):
            pass

    def call() -> None:
        working.wait()
        while True:
            hits.add()

    def iterate() -> None:
        working.wait()
        for _ in cluster.commits():
            pass

    for target in (hold, wait, call, iterate):
        threading.Thread(target=target, daemon=True).start()
    working.wait()
    cluster.object(List[str], "seen").append("all at work")


if __name__ == "__main__":
    {"forks": forks, "forks_holders": forks_holders, "ends": ends}[sys.argv[1]](aioraft.sync.connect(sys.argv[2]))
