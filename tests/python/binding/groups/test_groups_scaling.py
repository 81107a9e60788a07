"""Groups while members come, go and hang: drains, readiness, verdicts and revivals."""

import asyncio
import dataclasses
import json
import os

import pytest
import pytest_asyncio

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft._web._report import why_not_ready
from aioraft.objects import Dict
from tests.support.command_line import CLUSTER
from tests.support.processes import reserved_addresses
from tests.support.rooms import until_connected
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

RATE = 64 << 10
CONFIG = aioraft.Config(
    election_timeout=0.2,
    heartbeat_interval=0.02,
    propose_timeout=30,
    read_timeout=30,
    close_timeout=0,
    snapshot_rate=RATE,
    snapshot_trail=0,
)


class Site:
    """Nodes by their numbers. Their copies are slow to move, and a plain `aclose` hands nothing over."""

    def __init__(self, addresses, folder):
        self.addresses, self.folder = addresses, folder
        self.nodes, self.tenants = {}, {}

    async def start(self, *numbers, replicas=3, close_timeout=0, **settings):
        for it in numbers:
            self.nodes[it] = aioraft.Node.join(
                name=str(it),
                seeds=[self.addresses[seed] for seed in (1, 2, 3)],
                advertise=self.addresses[it],
                data_dir=self.folder / str(it),
                config=dataclasses.replace(CONFIG, close_timeout=close_timeout),
                **settings,
            )
            self.tenants[it] = self.nodes[it].groups("tenants", Dict[bytes], replicas=replicas)
        await asyncio.gather(*(self.nodes[it].start() for it in numbers))

    async def add_spare(self):
        await self.start(4, voters=3)
        await until(lambda: "aioraft.voters" in self.nodes[4].status().metadata, "it can take a vote")

    async def fill(self, move_s):
        """Return node 3's handle of a group whose copy takes this long to move."""
        copies = [await self.tenants[it].open("acme") for it in (1, 2, 3)]
        await copies[2].state.put("large", os.urandom(int(move_s * RATE)))
        for copy in copies:
            await copy.read_barrier()
            await copy.snapshot()
        return copies[2]

    async def run(self, number, *arguments):
        return await asyncio.to_thread(_cli.main, [*arguments, "--node", self.addresses[number]])

    async def lose_majority_in_a_move(self, replicas=3):
        """Leave node 3 with the only copy, and nodes 4 and 5 as voters of the cluster."""
        await self.start(1, 2, 3, replicas=replicas)
        group = await self.fill(move_s=30)
        await self.start(4, 5, replicas=replicas)
        await until(lambda: sum(it.votes for it in self.nodes[3].members().values()) == 5, "all vote")
        await self.nodes[3].demote(1)
        await until(lambda: len(group.status().peers) > 2, "the move has begun")
        await asyncio.gather(self.nodes[1].aclose(), self.nodes[2].aclose())
        return group

    async def aclose(self):
        nodes, self.nodes = self.nodes, {}
        await asyncio.gather(*(node.aclose() for node in nodes.values()))


@pytest_asyncio.fixture
async def site(tmp_path):
    with reserved_addresses(5) as addresses:
        site = Site(addresses, tmp_path)
        yield site
        await site.aclose()


def voters(group):
    return {it.id for it in (group.status(), *group.status().peers) if it.votes}


async def revive(node, *options):
    return await asyncio.to_thread(_cli.main, ["revive", "tenants/acme", "--node", node.address, *CLUSTER, *options])


@pytest.mark.slow
async def test_v3_a_node_that_leaves_waits_while_its_copy_moves(site):
    await site.start(1, 2, 3, voters=3, close_timeout=0.2)
    group = await site.fill(move_s=5)  # longer than a hand-over waits without progress
    await site.add_spare()
    await site.nodes[1].aclose(leave=True)
    await group.read_barrier()
    assert voters(group) == {2, 3, 4}
    await until(lambda: 1 not in site.nodes[3].members(), "it is removed")


@pytest.mark.slow
@pytest.mark.real_time
async def test_v3_a_drain_says_whether_it_has_finished(site, capsys):
    await site.start(1, 2, 3, voters=3)
    group = await site.fill(move_s=3)
    await site.add_spare()
    assert await site.run(1, "drain", "--node", site.addresses[2]) == ExitStatus.USAGE
    assert await site.run(1, "drain", "--timeout", "0.2") != ExitStatus.OK
    assert await site.run(1, "drain", "--json") == ExitStatus.OK
    assert json.loads(capsys.readouterr().out) == {"drained": 1, "keeps_votes": False}
    await (await site.tenants[1].open("acme")).state.put("still", b"serves")
    await group.read_barrier()
    assert voters(group) == {2, 3, 4}
    assert await site.run(2, "drain") == ExitStatus.OK
    assert "must be restarted" in capsys.readouterr().out
    await site.run(2, "status")
    assert "drain --cancel" in capsys.readouterr().out
    assert await site.run(3, "drain") == ExitStatus.REFUSED
    assert "majority" in capsys.readouterr().err
    assert await site.run(2, "drain", "--cancel", "--json") == ExitStatus.OK
    assert json.loads(capsys.readouterr().out) == {"cancelled": 2}
    await site.run(2, "status", "--json")
    assert json.loads(capsys.readouterr().out)["drain"] is None


@pytest.mark.nightly
async def test_g2_a_member_that_could_not_hand_over_stays_and_can_come_back(site, capsys):
    group = await site.lose_majority_in_a_move()
    assert await site.run(3, "drain", "--leave") == ExitStatus.REFUSED
    assert "tenants/acme" in capsys.readouterr().err
    await site.nodes[3].aclose(leave=True)
    await site.start(2)
    await site.start(3)
    group = await site.tenants[2].open("acme")
    assert await group.state.size() == 1


async def test_a_new_member_is_ready_once_it_has_its_copies(site):
    await site.start(1, 2, 3, replicas=None)
    group = await site.fill(move_s=2)
    await site.start(4, replicas=None)
    while (reason := await why_not_ready(site.nodes[4])) is not None and "replicas" not in reason:
        await asyncio.sleep(0)
    assert reason is not None or site.tenants[4]["acme"].status().snapshot_index > 0
    await site.nodes[4].ready(timeout=30)
    await group.read_barrier()
    assert voters(group) == {1, 2, 3, 4}
    assert await why_not_ready(site.nodes[3]) is None


@pytest.mark.slow
@pytest.mark.real_time
async def test_a_worker_is_ready_once_its_node_has_its_copies(site, monkeypatch):
    await site.start(1, 2, 3, replicas=None)
    group = await site.fill(move_s=1.5)
    seeds = ",".join(site.addresses[it] for it in (1, 2, 3))
    settings = {"NAME": "4", "SEEDS": seeds, "ADVERTISE": site.addresses[4], "DATA_DIR": str(site.folder / "4")}
    for key, value in settings.items():
        monkeypatch.setenv(f"AIORAFT_SERVE_NODE_{key}", value)
    worker = aioraft.Node.from_env()
    worker.groups("tenants", Dict[bytes])
    async with worker:
        await worker.ready(timeout=30)
        await group.read_barrier()
        assert voters(group) == {1, 2, 3, 4}


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [3, pytest.param(None, marks=pytest.mark.nightly)])
@pytest.mark.real_time
async def test_a_group_that_dies_in_a_move_is_reported_holds_up_no_node_and_is_revived(site, replicas):
    group = await site.lose_majority_in_a_move(replicas)
    rest = [site.nodes[it] for it in (3, 4, 5)]
    await until(lambda: all(it.status().group_health.leaderless for it in rest), "all report it")
    await asyncio.gather(*(it.ready(timeout=20) for it in rest))
    assert await site.run(5, "revive", "tenants/acme", "--yes") == ExitStatus.OK
    await group.state.put("new", b"")
    assert await group.state.size() == 2


@pytest.mark.slow
@pytest.mark.real_time
async def test_g10_a_revived_group_continues_with_higher_numbers(raft_cluster, capsys, tmp_path):
    async with raft_cluster(5, data_dir=tmp_path) as cluster:
        kinds = [node.groups("tenants", Dict[int], replicas=3) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        first, _, survivor, elsewhere = [await it.open("acme") for it in kinds[:4]]
        await elsewhere.state.put("kept", 1)
        await survivor.read_barrier()
        asked = cluster.nodes[4]
        assert await revive(asked, "--yes") == ExitStatus.REFUSED
        assert "needs no revival" in capsys.readouterr().err

        cluster.isolate(3)
        for count in range(30):
            await first.state.put("lost", count)
        async with first.lock("mail") as lost_grant:
            lost_index = await first.read_barrier()
        await cluster.crash(1)
        await cluster.crash(2)
        await until_connected(cluster.nodes[-3:])  # no entry is on its way to the survivor any more
        cluster.heal()
        await until(lambda: asked.status().group_health.leaderless, "it is reported")
        assert await revive(asked) == ExitStatus.REFUSED
        assert "only node 1 and node 2 had, are lost" in capsys.readouterr().out
        assert all(it.votes for it in asked.members().values()), "nothing is changed without --yes"

        assert await revive(asked, "--yes") == ExitStatus.OK
        assert await survivor.read_barrier() > lost_index
        async with survivor.lock("mail") as grant:
            assert grant.token > lost_grant.token
        await until(lambda: list(asked.members()) == [3, 4, 5], "the lost members are removed")
        await elsewhere.state.put("new", 2)
        await cluster.crash(3)
        assert await elsewhere.state.items() == {"kept": 1, "new": 2}
        again = (await cluster.restart(3)).groups("tenants", Dict[int], replicas=3)
        assert await (await again.open("acme")).state.get("new") == 2

        await again.remove("acme", force=True)
        async with (await again.open("acme")).lock("mail") as later:
            assert later.token > grant.token


@pytest.mark.slow
@pytest.mark.real_time
async def test_g10_the_best_of_several_copies_continues(raft_cluster, capsys):
    async with raft_cluster(5) as cluster, cluster.connect() as client:
        kinds = [node.groups("tenants", Dict[int], replicas=4) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        first, _, behind, best = [await it.open("acme") for it in kinds[:4]]
        remote = await client.groups("tenants", Dict[int]).open("acme")
        await remote.state.put("old", 0)
        cluster.isolate(3)
        await first.state.put("late", 1)
        asked = cluster.nodes[2]
        await cluster.crash(1)
        await cluster.crash(2)
        await until(lambda: best.status().leader is None, "no leader can send the entry")
        cluster.heal()
        await until_connected(cluster.nodes[-3:])
        assert await revive(asked, "--yes", "--json") == ExitStatus.OK
        assert json.loads(capsys.readouterr().out)["node"] == 4
        assert await behind.state.get("late") == await remote.state.get("late") == 1
        await remote.state.put("new", 2)


@pytest.mark.slow
async def test_g11_a_hung_node_holds_up_no_other_and_gets_no_new_copy(raft_cluster):
    async with raft_cluster(4) as cluster:
        everywhere = [node.groups("carts", Dict[int]) for node in cluster.nodes]
        placed = [node.groups("tenants", Dict[int], replicas=3) for node in cluster.nodes]
        healthy = cluster.nodes[1]
        await (await everywhere[0].open("old")).state.put("k", 0)
        with cluster.pause_loop(1):
            await (await everywhere[1].open("new")).state.put("k", 1, timeout=30)
            await until(lambda: "node 1 hangs" in str(healthy.status().group_health.trouble), "it is reported")
            await (await placed[1].open("new")).state.put("k", 1)
            assert list((await healthy.list_groups("tenants"))[0].members) == [2, 3, 4]
        assert await (await everywhere[0].open("new")).state.get("k") == 1
        await until(lambda: healthy.status().group_health.trouble is None, "it is well again")
