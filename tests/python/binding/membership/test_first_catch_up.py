"""Stale reads and watches wait until a new replica has caught up once (rule C14)."""

import asyncio

import pytest

import aioraft
from aioraft._binding._runtime._deadline import Deadline
from aioraft.objects import Dict, watch_query
from aioraft.sqlite import Database, connect
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual(always=True)]


class Log(aioraft.StateMachine):
    """It has no snapshots, so a new replica catches up from the log."""

    def __init__(self):
        self.commands = []

    def apply(self, entry):
        self.commands.append(bytes(entry.data))

    def query(self, question):
        return self.commands


async def write_object(node):
    await Dict.on(node, "keys").put("a", 1)


async def read_object(node):
    return await Dict.on(node, "keys").get("a", stale=True, timeout=1) == 1


async def write_machine(node):
    await node.propose(b"a")


async def read_machine(node):
    return await node.query(b"", stale=True, timeout=1) == [b"a"]


async def write_database(node):
    await connect(node).execute("CREATE TABLE keys (name TEXT)")


async def read_database(node):
    return bool(await connect(node).fetch("SELECT 1 FROM sqlite_schema WHERE name = 'keys'", stale=True, timeout=1))


STATES = [
    pytest.param({"objects": {"keys": Dict()}}, write_object, read_object, id="objects", marks=pytest.mark.slow),
    pytest.param({"factory": Log}, write_machine, read_machine, id="state machine"),
    pytest.param({"factory": Database}, write_database, read_database, id="database", marks=pytest.mark.slow),
]


async def add_unreachable_member(cluster):
    """Add node 2 to a cluster of one node. It has no contact with the leader until `cluster.heal()`."""
    cluster._cut(1, 2)
    cluster._cut(2, 1)
    return await cluster.add(2)


@pytest.mark.parametrize(("state", "write", "has_write"), STATES)
async def test_a_stale_read_needs_the_cluster_only_until_the_first_catch_up(tmp_path, state, write, has_write):
    async with Cluster(1, data_dir=tmp_path, **state) as cluster:
        await write(cluster.nodes[0])
        new = await add_unreachable_member(cluster)
        for _ in range(2):
            with pytest.raises(aioraft.ReadTimeoutError, match=r"caught up|no leader"):
                await has_write(new)
            new = await cluster.restart(2)

        # The replica catches up without any read.
        cluster.heal()
        while new.status().applied < cluster.nodes[0].status().applied:
            await asyncio.sleep(0.01)
        cluster.isolate(2)
        assert await has_write(new)
        await cluster.crash(2)
        assert await has_write(await cluster.restart(2))


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_the_first_result_of_a_watch_has_the_data(has_snapshot):
    async with Cluster(1, objects={"keys": Dict()}, config=aioraft.Config(snapshot_trail=0)) as cluster:
        [leader] = cluster.nodes
        await Dict.on(leader, "keys").put("a", 1)
        if has_snapshot:
            await leader.snapshot()
        await Dict.on(leader, "keys").put("b", 2)
        keys = Dict.on(await add_unreachable_member(cluster), "keys")
        first = asyncio.gather(anext(keys.watch()), anext(watch_query(keys.size)))
        await asyncio.sleep(1)
        cluster.heal()
        update, size = await first
        assert (update.items, size) == ({"a": 1, "b": 2}, 2)


@pytest.mark.slow
async def test_a_new_replica_answers_a_client_without_a_session_only_about_itself():
    async with Cluster(1, objects={"keys": Dict()}) as cluster:
        await write_object(cluster.nodes[0])
        client = cluster.connect([(await add_unreachable_member(cluster)).address])
        connected = client._start_for_stale_queries(keeps_host=True)
        try:
            with pytest.raises(aioraft.ReadTimeoutError):
                await read_object(client)
            assert await client._session.key_lifetime(Deadline(1)) > 0
            reading = asyncio.ensure_future(Dict.on(client, "keys").get("a", stale=True, timeout=None))
            cluster.heal()
            assert await reading == 1
            await connected
        finally:
            await client.aclose()


@pytest.mark.slow
async def test_a_group_that_was_created_during_a_nodes_absence_is_not_read_empty(tmp_path):
    async with Cluster(3, groups={"logs": Log}, data_dir=tmp_path) as cluster:
        await cluster.crash(3)
        await write_machine(await cluster.groups(1, "logs").open("a"))
        cluster.delay(0.02, target=3)
        await cluster.restart(3)
        groups = cluster.groups(3, "logs")
        while "a" not in groups:
            await asyncio.sleep(0.001)
        assert await groups["a"].query(b"", stale=True) == [b"a"]
        cluster.isolate(3)
        await cluster.restart(3)
        assert await read_machine(await cluster.groups(3, "logs").open("a"))
