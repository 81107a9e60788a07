"""The samples for the dashboard's plot count the application's writes, and no internal entries."""

import asyncio

import pytest

from aioraft._web._status_history import Recorder
from aioraft.objects import Counter
from aioraft.sqlite import Database, connect
from aioraft.testing import Cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]


def sample(node):
    recorder = Recorder()
    recorder._record_sample(node)
    return recorder._samples[-1]


async def test_consistency_checks_and_renewals_are_not_writes():
    async with Cluster(3, Database) as cluster, cluster.connect() as client, client.lock("held"):
        await connect(client).execute("CREATE TABLE t (x)", key="once")
        await connect(client).execute("INSERT INTO t VALUES (1)")
        commit = await client.read_barrier()
        await asyncio.sleep(30)
        for node in (*cluster.nodes, client):
            assert sample(node)["commit"] > commit
            assert sample(node)["writes"] == 3  # with the lock's acquisition


async def test_the_commands_of_objects_are_writes():
    async with Cluster(1, objects={"hits": Counter()}) as cluster:
        node = await cluster.leader()
        before = sample(node)["writes"]
        for _ in range(20):
            await Counter.on(node, "hits").add()
        await until(lambda: sample(node)["writes"] >= before + 20, "the count")
