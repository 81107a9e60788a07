"""The version of a state machine is upgraded when a call needs it and all members know it (rules E18, E20)."""

import asyncio
import dataclasses
import pickle
import shutil

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Objects
from aioraft.testing import TEST_CONFIG, Cluster, World
from aioraft.testing._world._faults import network_partition
from tests.support.machine_ways import WAYS, two_callers
from tests.support.processes import reserved_addresses
from tests.support.waiting import until
from tests.support.warehouses import Deployment, Stock, Stock2, Stock3, deployed

pytestmark = pytest.mark.virtual

TOO_OLD = r"upgraded to version 2, and .* knows only version 1: start .*version=2"


def format_of(folder):
    return int((folder / "FORMAT").read_text().split()[-1])


async def states(cluster):
    await cluster.wait_agreement()
    return [(node.state_machine.count, node.state_machine.upgrades) for node in cluster.nodes]


@pytest.mark.asyncio
@pytest.mark.parametrize("way", WAYS)
async def test_a_call_that_needs_a_version_is_applied_in_it(way, tmp_path):
    async with two_callers(way, Stock3, tmp_path) as (first, caller):
        assert await caller.propose(b"5") == 5
        assert await caller.propose(b"double", needs=2) == 10
        assert await caller.propose_many([b"double", b"1"], needs=2) == [20, 21]
        assert await caller.query(b"upgrades", needs=3) == [2, 3]
        # A new cluster has begun at its founders' version, and a group upgrades only as far as calls need.
        expected = [1, 2, 2, 2] if "group" in way else [3, 3, 3, 3]
        assert await first.query(b"versions") == expected
        entries = caller.commits(after=0)
        assert [(await anext(entries)).version for _ in expected] == expected
        await until(lambda: (caller.status().machine_version, caller.status().known_version) == (3, 3), "the status")


@pytest.mark.asyncio
@pytest.mark.real_time
@pytest.mark.slow
async def test_a_client_notices_that_a_restore_has_taken_the_version_back(tmp_path, monkeypatch):
    monkeypatch.setattr("aioraft._binding._log._version_gate._REPORT_VALID_S", 0.001)
    data, saved = tmp_path / "data", tmp_path / "saved"
    async with Deployment(1, Stock, data) as cluster, cluster.connect() as client:
        await cluster.nodes[0].propose(b"5")
        await cluster.crash(1)
        shutil.copytree(data, saved)
        await cluster.deploy(Stock2, 1)
        assert await client.query(b"upgrades", needs=2) == [2]

        await cluster.crash(1)
        shutil.rmtree(data)
        shutil.copytree(saved, data)
        await cluster.deploy(Stock, 1)
        assert await client.query(b"upgrades") == []
        with pytest.raises(aioraft.ProposalTimeoutError, match="knows only version 1") as raised:
            await client.propose(b"double", needs=2, timeout=0.5)
        assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED


@pytest.mark.asyncio
async def test_a_call_waits_for_the_last_member_while_other_calls_go_on(tmp_path):
    async with Deployment(3, Stock, tmp_path) as cluster, cluster.connect() as client:
        await cluster.nodes[0].propose(b"5")
        await cluster.deploy(Stock2, 1)
        node = cluster.nodes[0]
        for caller in node, client:
            with pytest.raises(aioraft.ProposalTimeoutError, match=r"node 2 and node 3 knows only version 1") as raised:
                await caller.propose(b"double", needs=2, timeout=1)
            assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED
        with pytest.raises(aioraft.ReadTimeoutError, match="node 2 and node 3"):
            await node.query(b"", needs=2, timeout=1)

        waiting = asyncio.create_task(node.propose(b"double", needs=2, timeout=None))
        await cluster.deploy(Stock2, 2)
        assert await node.propose(b"1") == 6
        status = node.status()
        assert (status.machine_version, status.known_version) == (1, 2)
        assert {peer.id: peer.known_version for peer in status.peers} == {2: 2, 3: 1}
        assert not waiting.done()

        await cluster.deploy(Stock2, 3)
        assert await waiting == 12
        assert await states(cluster) == [(12, [2])] * 3


@pytest.mark.real_time
@pytest.mark.asyncio
async def test_a_snapshot_raises_the_format_of_a_new_member(tmp_path):
    async with deployed(tmp_path, n=1, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"double", needs=2)
        await node.snapshot()
        await (await cluster.add()).read_barrier()
        assert format_of(tmp_path / "node-2") == format_of(tmp_path / "node-1") == 10


@pytest.mark.asyncio
async def test_a_statement_ends_with_its_run(tmp_path):
    async with deployed(tmp_path) as cluster:
        node = cluster.nodes[0]
        await cluster.nodes[2].aclose()
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 3 must be connected"):
            await node.propose(b"double", needs=2, timeout=2)
        await cluster.deploy(Stock, 3)
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 3 knows only version 1"):
            await node.propose(b"double", needs=2, timeout=2)

        await cluster.deploy(Stock)
        assert await states(cluster) == [(5, [])] * 3


@pytest.mark.asyncio
async def test_a_learner_counts_while_it_is_connected_and_cannot_return_with_an_older_build(tmp_path):
    async with deployed(tmp_path) as cluster:
        node, cluster.build = cluster.nodes[0], Stock
        await (await cluster.add()).ready()
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 4 knows only version 1"):
            await node.propose(b"double", needs=2, timeout=2)
        await cluster.nodes[3].aclose()
        assert await node.propose(b"double", needs=2) == 10

        await cluster.wait_agreement()
        learner = await cluster.restart(4)
        with pytest.raises(aioraft.FatalError, match=TOO_OLD):
            await learner.read_barrier()
        assert learner.state_machine.count != 10
        await cluster.deploy(Stock2, 4)
        assert await states(cluster) == [(10, [2])] * 4


@pytest.mark.asyncio
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_an_older_build_does_not_start_after_the_upgrade(has_snapshot, tmp_path):
    async with deployed(tmp_path) as cluster:
        await cluster.nodes[0].query(b"", needs=2)
        await cluster.wait_agreement()
        if has_snapshot:
            await cluster.nodes[2].snapshot()
        await cluster.crash(3)
        cluster.build = Stock
        with pytest.raises(aioraft.FatalError, match=TOO_OLD):
            await cluster.restart(3)
        await cluster.deploy(Stock2, 3)
        assert await states(cluster) == [(5, [2])] * 3


@pytest.mark.asyncio
async def test_a_node_that_is_rolled_back_just_before_the_upgrade_stops_there(tmp_path):
    async with deployed(tmp_path) as cluster:
        node = await cluster.leader()
        late = next(it for it in cluster.nodes if it is not node)
        with cluster.pause_loop(late.id):  # it stores the upgrade, and does not apply it
            await node.propose(b"double", needs=2)
            await until(lambda: late.status().commit == node.status().commit, "the commit")
            await cluster.crash(late.id)
        cluster.isolate(late.id)
        cluster.build = Stock
        with pytest.raises(aioraft.FatalError, match=TOO_OLD):
            await (await cluster.restart(late.id)).read_barrier()
        cluster.heal()
        await cluster.deploy(Stock2, late.id)
        assert await states(cluster) == [(10, [2])] * 3


@pytest.mark.asyncio
async def test_a_snapshot_brings_the_version_without_an_upgrade(tmp_path):
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    async with deployed(tmp_path, config=config) as cluster:
        await cluster.nodes[0].propose(b"double", needs=2)
        await cluster.wait_agreement()
        await asyncio.gather(*(node.snapshot() for node in cluster.nodes))
        added = await cluster.add()
        await added.propose(b"double", needs=2)
        assert (added.state_machine.upgrades, added.state_machine.versions) == ([2], [1, 2, 2])


@pytest.mark.asyncio
async def test_a_new_cluster_upgrades_to_its_founders_lowest_version(tmp_path):
    builds = iter([Stock3, Stock2, Stock3])
    async with Cluster(3, lambda: next(builds)(), data_dir=tmp_path) as cluster:
        assert await asyncio.gather(*(node.query(b"upgrades") for node in cluster.nodes)) == [[2]] * 3
        await cluster.nodes[0].propose(b"1")
        assert await cluster.nodes[2].query(b"versions") == [2]


@pytest.mark.real_time
def test_a_first_leader_that_has_not_met_all_founders_knows_their_version():
    async def main(process):
        members = {machine.number: machine.address for machine in world.machines}
        place = {"id": process.machine.number, "members": members, "data_dir": process.machine.data_dir}
        async with aioraft.Node(**place, state_machine=Stock2()):
            await asyncio.Event().wait()

    async def script():
        one, two, _ = world.machines
        with network_partition(one._scheduler, [one], [two]):
            assert await one.call(lambda node: node.query(b"upgrades")) == [2]
            assert one.node.status().leader == 1

    (world := World(1, main=main)).play(script)


@pytest.mark.asyncio
async def test_a_cluster_without_a_command_is_not_new_for_its_next_deployment(tmp_path):
    async with Deployment(3, Stock, tmp_path) as cluster:
        await cluster.wait_agreement()
        await cluster.deploy(Stock2)
        await cluster.nodes[0].propose(b"1")
        assert await cluster.nodes[0].query(b"versions") == [1]


@pytest.mark.asyncio
async def test_callers_on_all_nodes_cause_one_upgrade_for_each_version(tmp_path):
    async with deployed(tmp_path, Stock3) as cluster:
        await asyncio.gather(*(node.propose(b"1", needs=needs) for node in cluster.nodes for needs in (2, 3)))
        assert await states(cluster) == [(11, [2, 3])] * 3
        await cluster.deploy(Stock3)
        assert await states(cluster) == [(11, [2, 3])] * 3


@pytest.mark.asyncio
async def test_a_state_machine_beside_objects_upgrades_and_the_objects_stay(tmp_path):
    async with Deployment(2, lambda: Objects({"hits": Counter()}, Stock()), tmp_path) as cluster:
        await cluster.nodes[0].objects["hits"].add(3)
        await cluster.deploy(lambda: Objects({"hits": Counter()}, Stock2()))
        assert await cluster.nodes[0].query(b"upgrades", needs=2) == [2]
        await cluster.deploy(cluster.build)
        assert await cluster.nodes[1].objects["hits"].add(1) == 4
        assert await cluster.nodes[1].query(b"upgrades") == [2]


@pytest.mark.asyncio
@pytest.mark.parametrize("as_given", [lambda kind: kind, lambda kind: lambda: kind()], ids=["class", "function"])
async def test_a_group_waits_for_members_without_a_copy_too(as_given, tmp_path):
    async with Cluster(3, data_dir=tmp_path) as cluster:

        async def run(number, kind):
            node = await cluster.restart(number)
            await node.ready()
            return node.groups("shops", as_given(kind), replicas=1)

        kinds = [await run(number, Stock) for number in (1, 2, 3)]
        shop = await kinds[0].open("north")
        await shop.propose(b"5")
        (home,) = [it.id for it in cluster.nodes if it._groups.kinds["shops"].local_replicas]
        near, last = {1, 2, 3} - {home}
        await run(home, Stock2)
        shop = await (await run(near, Stock2)).open("north")
        with pytest.raises(aioraft.ProposalTimeoutError, match=f"on node {last} knows only version 1"):
            await shop.propose(b"double", needs=2, timeout=3)
        shops = await run(last, Stock2)
        assert await shop.propose(b"double", needs=2) == 10
        assert await (await shops.open("south")).query(b"upgrades") == []
        assert cluster.nodes[0].status().machine_version == 1


@pytest.mark.asyncio
async def test_an_older_build_does_not_apply_a_group_that_was_upgraded(tmp_path):
    async with Cluster(1, data_dir=tmp_path) as cluster:
        shop = await cluster.nodes[0].groups("shops", Stock2).open("north")
        await shop.propose(b"5", needs=2)
        with pytest.raises(aioraft.FatalError, match=TOO_OLD):
            await (await (await cluster.restart(1)).groups("shops", Stock).open("north")).query(b"")
        assert await (await (await cluster.restart(1)).groups("shops", Stock2).open("north")).query(b"") == 5


@pytest.mark.real_time
@pytest.mark.asyncio
async def test_an_older_build_does_not_join(tmp_path):
    with reserved_addresses(2) as addresses:

        def member(number, kind):
            place = {"listen": addresses[number], "advertise": addresses[number], "data_dir": tmp_path / str(number)}
            return aioraft.Node.join(
                name=f"app-{number}", seeds=[addresses[1]], bootstrap_expect=1, state_machine=kind(), **place
            )

        async with member(1, Stock2) as first:
            await first.propose(b"5")
            with pytest.raises(aioraft.FatalError, match=TOO_OLD):
                await member(2, Stock).start()
            assert [*first.members()] == [1]
            async with member(2, Stock3) as second:
                assert await second.query(b"upgrades") == [2]


@pytest.mark.real_time
def test_a_blocking_node_has_versions(tmp_path):
    for kind, command, needs, count in (Stock, b"5", None, 5), (Stock2, b"double", 2, 10):
        with aioraft.sync.Node.from_env(state_machine=kind, data_dir=tmp_path) as node:
            assert node.propose(command, needs=needs) == count


@pytest.mark.asyncio
async def test_wrong_versions_are_refused_at_once():
    async with Cluster(1, Stock2) as cluster:
        node = cluster.nodes[0]
        with pytest.raises(aioraft.ConfigError, match=r"Stock2 knows only version 2: .*version=3"):
            await node.propose(b"1", needs=3, timeout=None)
        for wrong in 0, "2", 2.0, True, 10**30:
            with pytest.raises(aioraft.ConfigError, match="whole number"):
                await node.query(b"", needs=wrong)
            with pytest.raises(aioraft.ConfigError, match="whole number"):
                type("Wrong", (Stock,), {}, version=wrong)


def test_an_entry_keeps_its_version_and_that_of_a_subclass_is_inherited():
    entry = aioraft.Entry(1, 1, b"", version=3)
    assert pickle.loads(pickle.dumps(entry)) == entry != aioraft.Entry(1, 1, b"")
    assert type("Branch", (Stock2,), {})._aioraft_version == 2


@pytest.mark.asyncio
@pytest.mark.parametrize("way", WAYS)
async def test_a_watch_that_needs_a_version_is_answered_in_it(way, tmp_path):
    async with two_callers(way, Stock3, tmp_path) as (_, caller):
        assert await anext(caller.watch(b"upgrades", needs=3)) == [2, 3]


@pytest.mark.mostly_slow
@pytest.mark.asyncio
@pytest.mark.parametrize("is_client", [False, True])
async def test_a_watch_waits_for_the_deployment_and_continues_after_a_failed_upgrade(is_client, tmp_path):
    async with Deployment(3, Stock, tmp_path) as cluster, cluster.connect() as client:
        await client.propose(b"-1")
        await cluster.deploy(Stock2, 1, 2)
        watch = (client if is_client else cluster.nodes[0]).watch(b"upgrades", needs=2)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 30)
        at_closing_node = asyncio.ensure_future(anext(cluster.nodes[1].watch(b"", needs=2), "ended"))
        await cluster.deploy(Stock2, 2, 3)
        assert await at_closing_node == "ended"
        with pytest.raises(aioraft.UpgradeError):
            await anext(watch)
        await client.propose(b"1")
        assert await anext(watch) == [2]
