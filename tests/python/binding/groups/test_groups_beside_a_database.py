"""Groups on a node whose own log has only a state machine, and states that no group can have."""

import pytest

import aioraft
from aioraft.objects import Objects, Queue
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster
from tests.support.warehouses import Deployment, Stock

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]


class Notes(SQLiteStateMachine):
    schema = {1: "CREATE TABLE note (text)"}  # noqa: RUF012

    def apply(self, entry):
        pass


class Asynchronous(Stock):
    async def apply(self, entry):
        pass


class Incomplete(aioraft.Replicated):
    count: int


@pytest.mark.parametrize("make", [Notes, lambda: Notes(), Asynchronous, Incomplete, dict, lambda: 1 / 0])
async def test_an_unfit_state_is_rejected_before_its_group_is_created(make):
    async with Cluster(2, Stock, groups={"tenants": (make, 1)}) as cluster, cluster.connect() as client:
        for tenants in cluster.groups(1, "tenants"), client.groups("tenants", make):
            with pytest.raises(aioraft.ConfigError):
                await tenants.open("ann")
        await cluster.wait_agreement()
        assert await cluster.nodes[0].list_groups() == []


async def test_a_client_with_another_class_cannot_create_a_group_of_databases(caplog):
    async with Cluster(1, Stock, groups={"tenants": Notes}) as cluster, cluster.connect() as client:
        with pytest.raises(aioraft.NotCommittedError):
            await client.groups("tenants", Stock).open("ann")
        assert await cluster.nodes[0].list_groups() == []
    assert "cannot manage its own durability" in caplog.text


async def test_a_leftover_group_can_be_removed(tmp_path):
    async with Cluster(1, Stock, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].groups("tenants", Stock).open("ann")
        node = await cluster.restart(1)
        await node.groups("tenants", Notes).remove("ann")
        assert await node.list_groups() == []


async def test_each_new_group_gets_the_state_that_was_checked_for_it():
    states = [Stock(), Stock()]
    async with Cluster(1, Stock, groups={"tenants": iter(states * 2).__next__}) as cluster:
        assert [(await cluster.groups(1, "tenants").open(name)).state for name in ("ann", "bob")] == states
        with pytest.raises(aioraft.ConfigError, match="in use"):
            await cluster.groups(1, "tenants").open("cid")
        assert len(await cluster.nodes[0].list_groups()) == 2


@pytest.mark.real_time
async def test_objects_live_in_a_group_beside_a_database_without_a_switch():
    with pytest.raises(aioraft.ConfigError, match="into a group"):
        aioraft.Node(
            id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Notes, objects={"jobs": Queue[str]()}
        )
    async with Cluster(3, Notes, groups={"queues": Queue[str]}) as cluster, cluster.connect() as client:
        await cluster.crash(3)
        for name, queues in ("mail", cluster.groups(1, "queues")), ("print", client.groups("queues", Queue[str])):
            jobs = (await queues.open(name)).state
            await jobs.submit("a", id="first")
            assert (await jobs.get()).item == "a"


async def test_objects_that_are_added_after_a_snapshot_need_no_switch(tmp_path):
    async with Deployment(3, Stock, tmp_path) as cluster:
        for node in cluster.nodes:
            await node.propose(b"1")
            await node.snapshot()
        await cluster.deploy(lambda: Objects({"jobs": Queue[str]()}, Stock()))
        await Queue[str].on(cluster.nodes[0], "jobs").submit("a", id="first")
        assert (await Queue[str].on(cluster.nodes[2], "jobs").get()).item == "a"
        assert await cluster.nodes[1].query(b"") == 3
