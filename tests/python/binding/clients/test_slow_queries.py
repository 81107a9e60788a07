"""A client stays at the node that is running its query, so a slow query blocks only that node (rule H5)."""

import asyncio
import contextlib
import threading
import time

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]


class Reports(aioraft.StateMachine):
    """Records each run of a report. Only the first run blocks."""

    def __init__(self, runs, block):
        self.runs, self.block = runs, block

    def apply(self, entry):
        pass

    def query(self, question):
        if question == b"report":
            self.runs.append(self)
            if len(self.runs) == 1:
                self.block()
        return question


@pytest.mark.virtual
@pytest.mark.parametrize("is_stale", [False, True])
async def test_a_new_client_does_not_take_its_first_query_along_to_the_leader(is_stale):
    runs = []
    async with Cluster(3, lambda: Reports(runs, lambda: time.sleep(7))) as cluster:
        leader = await cluster.leader()
        async with cluster.connect(cluster.nodes[leader.id % 3].address) as client:
            assert await client.query(b"report", stale=is_stale) == b"report"
            await until(lambda: host_of(client) == leader.id, "the move to the leader")
        assert len(runs) == 1


@pytest.mark.virtual
async def test_a_client_that_always_has_queries_in_flight_still_moves_to_the_leader():
    async def ask_until_moved(delay_s):
        await asyncio.sleep(delay_s)
        while host_of(client) != leader.id:
            await client.query(b"")

    async with Cluster(3, lambda: Reports([], None)) as cluster:
        leader = await cluster.leader()
        cluster.delay(0.02)
        async with cluster.connect(cluster.nodes[leader.id % 3].address) as client, asyncio.timeout(20):
            await asyncio.gather(*(ask_until_moved(number / 200) for number in range(8)))


@pytest.mark.virtual
async def test_a_node_does_not_run_the_queued_query_of_a_client_that_has_left():
    runs = []
    async with Cluster(3, lambda: Reports(runs, lambda: None)) as cluster, cluster.connect() as client:
        leader = await cluster.leader()
        await until(lambda: host_of(client) == leader.id, "the move to the leader")
        with cluster.pause_loop(leader.id):
            await client.query(b"report", stale=True)
            await asyncio.sleep(1)
        await leader.propose(b"")
        assert len(runs) == 1


def host_of(client):
    return next((peer.id for peer in client.status().peers if peer.connected), None)


class ThreadedCluster:
    """Three nodes, each with an event loop of its own."""

    def __init__(self, members):
        self.members, self.nodes, self.runs = members, {}, []
        self.release, self.closing = threading.Event(), threading.Event()
        self.faults = aioraft._core.Faults(1)

    def make_machine(self):
        return Reports(self.runs, self.release.wait)

    async def serve(self, number):
        options = {"state_machine": self.make_machine, "config": TEST_CONFIG, "data_dir": None}
        node = aioraft.Node(id=number, members=self.members, **options)
        node._use_in_test(self.faults)
        node.groups("rooms", self.make_machine)
        with contextlib.suppress(aioraft.FatalError):
            async with node:
                self.nodes[number] = node
                await asyncio.to_thread(self.closing.wait)

    def connect(self):
        return aioraft.connect(list(self.members.values()), config=TEST_CONFIG, timeout=30)

    async def begin(self, report):
        task = asyncio.ensure_future(report)
        await until(lambda: bool(self.runs), "the report to begin")
        return task

    @property
    def blocked(self):
        return next(node for node in self.nodes.values() if node.state_machine is self.runs[0])


@contextlib.asynccontextmanager
async def threaded_cluster():
    """Yield the cluster and two clients, which have moved to the leader."""
    with reserved_addresses(3) as members:
        cluster = ThreadedCluster(members)
        serving = asyncio.gather(*(asyncio.to_thread(asyncio.run, cluster.serve(number)) for number in members))
        try:
            async with cluster.connect() as client, cluster.connect() as other:
                await until(
                    lambda: host_of(client) == host_of(other) == client.status().leader is not None, "the leader"
                )
                yield cluster, client, other
        finally:
            cluster.release.set()
            cluster.closing.set()
            await serving


@pytest.mark.parametrize("call", ["query", "watch", "query in a group"])
async def test_the_client_stays_and_another_one_fails_over(call):
    async with threaded_cluster() as (cluster, client, other):
        log = await client.groups("rooms", cluster.make_machine).open("lobby") if "group" in call else client
        report = await cluster.begin(anext(log.watch(b"report")) if call == "watch" else log.query(b"report"))
        await other.propose(b"")
        behind = asyncio.ensure_future(log.query(b""))
        await asyncio.sleep(2)  # three times as long as a client waits at a node that hangs
        assert (len(cluster.runs), report.done()) == (1, False)
        cluster.release.set()
        assert await asyncio.gather(report, behind) == [b"report", b""]


async def test_the_client_does_not_follow_the_leadership_that_its_query_has_moved():
    async with threaded_cluster() as (cluster, client, _):
        report = await cluster.begin(client.query(b"report", timeout=60))
        await until(lambda: client.status().leader not in (None, cluster.blocked.id), "the transfer")
        await asyncio.sleep(2)
        cluster.release.set()
        assert (await report, len(cluster.runs)) == (b"report", 1)


@pytest.mark.parametrize("end", ["cancelled", "timed out"])
async def test_the_client_leaves_without_a_query_that_has_ended(end):
    async with threaded_cluster() as (cluster, client, _):
        report = await cluster.begin(client.query(b"report", timeout=3 if end == "timed out" else 100))
        if end == "cancelled":
            report.cancel()
        (error,) = await asyncio.gather(report, return_exceptions=True)
        assert end == "cancelled" or "slow query" in str(error)
        assert (await client.query(b"other"), len(cluster.runs)) == (b"other", 1)


@pytest.mark.parametrize("fault", ["crash", "partition"])
async def test_the_query_moves_if_its_node_is_lost(fault):
    async with threaded_cluster() as (cluster, client, _):
        report = await cluster.begin(client.query(b"report", timeout=40))
        await asyncio.sleep(1)  # the client learns that its query is running
        if fault == "crash":
            cluster.faults.crash(cluster.blocked.id)
        else:
            for peer in cluster.members:
                cluster.faults.cut(peer, cluster.blocked.id, True)
        assert await report == b"report"
