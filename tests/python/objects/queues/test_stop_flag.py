"""Rule L7 for blocking jobs: `current_job().cancelled` tells a thread of every reason to stop."""

import concurrent.futures
import contextlib
import threading
import time

import pytest

import aioraft.sync
from aioraft.objects import Dict, Queue, current_job
from aioraft.objects._queues._running_job import HELD_JOB
from tests.support.processes import DEADLINE_S


def until_told():
    end = time.monotonic() + DEADLINE_S
    while not current_job().cancelled:
        assert time.monotonic() < end
        time.sleep(0.005)


class Site:
    """Two workers: one has the node and a job, and the other consumes that."""

    def __init__(self, node, client, threads):
        self.client, self.threads = client, threads
        self.jobs, self.rows = node.object(Queue[int], "jobs"), client.object(Dict[int], "rows")
        self.has_returned = threading.Event()

    def begin(self, work, **options):
        """Return the lease, once the handler runs."""

        def handler(_):
            lease.set_result(HELD_JOB.get().lease)
            result = work()
            self.has_returned.set()
            return result

        lease = concurrent.futures.Future()
        self.jobs.submit(0, id="a")
        self.threads.submit(self.client.object(Queue[int], "jobs").consume, handler, **options)
        return lease.result(DEADLINE_S)

    def ending(self):
        with contextlib.suppress(aioraft.JobError):
            self.jobs.result("a", timeout=DEADLINE_S)
        return self.jobs.status("a")


@pytest.fixture
def site(tmp_path):
    def worker():
        objects, config = {"jobs": Queue[int](attempts=1), "rows": Dict[int]()}, aioraft.Config(close_timeout=2)
        return aioraft.sync.Node.from_env(data_dir=tmp_path, objects=objects, config=config)

    with worker() as node, concurrent.futures.ThreadPoolExecutor() as threads, worker() as client:
        yield Site(node, client, threads)


def test_at_its_time_limit_it_has_failed(site):
    site.begin(until_told, time_limit=0.05)
    assert "time_limit" in site.ending().error


@pytest.mark.slow
def test_at_a_shutdown_it_is_given_back_without_an_attempt(site):
    site.begin(until_told)
    site.client.close()
    assert site.has_returned.is_set()
    assert site.jobs.status("a")[1:4] == ("waiting", 0, None)


@pytest.mark.parametrize("reason", ["a lost lease", "cancel"])
def test_it_is_told_of(site, reason):
    lease = site.begin(until_told, lease=1.5)
    assert site.jobs.cancel("a") if reason == "cancel" else site.jobs.give_back(lease)
    assert site.has_returned.wait(DEADLINE_S)


def test_it_is_done_if_it_has_not_looked(site):
    site.begin(lambda: time.sleep(0.2), time_limit=0.05)
    assert site.ending().state == "done"


@pytest.mark.parametrize("looks", ["before", "inside", "after"])
def test_its_transaction_commits_unless_the_function_itself_has_stopped(site, looks):
    @aioraft.sync.transactional
    def write(t):
        t.on(site.rows).put("half", 1)
        if looks == "inside":
            until_told()

    steps = {"before": [until_told, write], "inside": [write], "after": [write, until_told]}[looks]
    site.begin(lambda: [it() for it in steps], time_limit=0.05)
    assert (site.ending().state, site.rows.size()) == (("failed", 0) if looks == "inside" else ("done", 1))
