"""`upgrade` decides whether an upgrade takes effect, and that outcome survives restarts and backups (rule E19)."""

import asyncio
import dataclasses
import json
import logging

import pytest

import aioraft
from aioraft import _cli
from aioraft.testing import TEST_CONFIG, Cluster, Simulation
from tests.support.warehouses import Deployment, Lenient, Stock, Stock2, Stock3, deployed, without_snapshots

pytestmark = pytest.mark.virtual


async def versions(cluster):
    await cluster.wait_agreement()
    return [(node.status().machine_version, node.state_machine.upgrades) for node in cluster.nodes]


@pytest.mark.asyncio
async def test_the_asker_gets_the_error_and_the_version_stays(tmp_path, caplog):
    async with deployed(tmp_path) as cluster, cluster.connect() as client:
        node = cluster.nodes[0]
        await node.propose(b"-7")
        for caller in node, client:
            with pytest.raises(aioraft.UpgradeError, match=r"upgrade\(2\) raised .*-2 is negative") as raised:
                await caller.propose(b"double", needs=2)
            assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED
            assert type(raised.value.__cause__) is ValueError
        assert await versions(cluster) == [(1, [])] * 3
        assert any(it.levelno == logging.ERROR and "stays at version 1" in it.message for it in caplog.records)

        await node.propose(b"3")
        assert await client.propose(b"double", needs=2) == 2
        assert await versions(cluster) == [(2, [2])] * 3


@pytest.mark.asyncio
async def test_the_versions_before_a_failed_one_stay(tmp_path):
    class Unfinished(Stock3):
        def upgrade(self, version):
            if version == 3:
                raise NotImplementedError
            super().upgrade(version)

    async with deployed(tmp_path, Unfinished) as cluster:
        with pytest.raises(aioraft.UpgradeError, match="version stays 2"):
            await cluster.nodes[0].query(b"", needs=3)
        assert await versions(cluster) == [(2, [2])] * 3


@pytest.mark.asyncio
@pytest.mark.parametrize("as_built", [lambda kind: kind, without_snapshots], ids=["snapshots", "only a log"])
@pytest.mark.parametrize("next_build", [Stock, Lenient])
async def test_a_failed_upgrade_stays_failed_with_an_older_or_a_mended_build(next_build, as_built, tmp_path):
    async with Deployment(3, as_built(Stock), tmp_path) as cluster:
        await cluster.nodes[0].propose(b"-1")
        await cluster.deploy(as_built(Stock2))
        with pytest.raises(aioraft.UpgradeError):
            await cluster.nodes[0].query(b"", needs=2)
        await cluster.nodes[0].propose(b"2")
        await cluster.wait_agreement()
        await cluster.crash(3)
        await cluster.deploy(as_built(next_build), 3, 2, 1)
        assert await versions(cluster) == [(1, [])] * 3
        assert await cluster.nodes[2].query(b"versions") == [1, 1]


@pytest.mark.asyncio
@pytest.mark.parametrize("as_built", [lambda kind: kind, without_snapshots], ids=["snapshots", "only a log"])
@pytest.mark.parametrize("next_build", [Stock, Lenient])
async def test_a_new_member_passes_a_failed_upgrade(next_build, as_built, tmp_path):
    async with Deployment(3, as_built(Stock), tmp_path) as cluster:
        await cluster.nodes[0].propose(b"-7")
        await cluster.deploy(as_built(Stock2))
        with pytest.raises(aioraft.UpgradeError):
            await cluster.nodes[0].query(b"", needs=2)
        cluster.build = as_built(next_build)
        await cluster.add()
        assert await versions(cluster) == [(1, [])] * 4


@pytest.mark.mostly_slow
@pytest.mark.asyncio
@pytest.mark.parametrize("in_group", [False, True])
async def test_a_mended_upgrade_is_tried_only_once_all_members_have_it(in_group, tmp_path):
    async with Deployment(3, Stock, tmp_path) as cluster:

        async def deploy(kind, *numbers):
            for number in numbers:
                await cluster.deploy(Stock if in_group else kind, number)
                node = cluster.nodes[number - 1]
                callers[number] = await node.groups("shops", kind).open("a") if in_group else node

        callers = {}
        await cluster.wait_agreement()
        await deploy(Stock2, 1, 2, 3)
        await callers[1].propose(b"-1")
        with pytest.raises(aioraft.UpgradeError):
            await callers[1].propose(b"double", needs=2)
        await asyncio.gather(*(caller.read_barrier() for caller in callers.values()))

        await deploy(Lenient, 1)
        for caller in callers.values():
            with pytest.raises(aioraft.ProposalTimeoutError, match=r"upgrade\(\) has raised before, and now its code"):
                await caller.propose(b"double", needs=2)
        await deploy(Lenient, 2, 3)
        assert await callers[2].propose(b"double", needs=2) == -2
        assert [await caller.query(b"upgrades") for caller in callers.values()] == [[2]] * 3


@pytest.mark.asyncio
async def test_a_restart_with_the_same_code_does_not_hold_the_next_try_back(tmp_path):
    async with deployed(tmp_path) as cluster:
        await cluster.nodes[0].propose(b"-7")
        with pytest.raises(aioraft.UpgradeError):
            await cluster.nodes[0].query(b"", needs=2)
        await cluster.deploy(Stock2, 2)
        await cluster.nodes[1].propose(b"3")
        assert await cluster.nodes[1].propose(b"double", needs=2) == 2


@pytest.mark.asyncio
async def test_callers_that_insist_do_not_fill_the_log(tmp_path):
    async with deployed(tmp_path, n=1) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"-7")
        before, end = node.status().commit, asyncio.get_running_loop().time() + 20

        async def insist():
            while asyncio.get_running_loop().time() < end:
                with pytest.raises(aioraft.UpgradeError):
                    await node.propose(b"double", needs=2)

        await asyncio.gather(*(insist() for _ in range(20)))
        assert node.status().commit - before < 40


@pytest.mark.asyncio
async def test_a_fault_of_the_machine_in_upgrade_stops_only_that_node(tmp_path):
    class FullDisk(Stock2):
        def upgrade(self, version):
            raise OSError("no space")

    async with deployed(tmp_path) as cluster:
        await cluster.deploy(FullDisk, 3)
        assert await cluster.nodes[0].propose(b"double", needs=2) == 10
        with pytest.raises(aioraft.FatalError, match="no space"):
            await cluster.nodes[2].read_barrier()
        await cluster.deploy(Stock2, 3)
        assert await versions(cluster) == [(2, [2])] * 3


@pytest.mark.asyncio
async def test_an_upgrade_that_no_longer_succeeds_in_a_replay_stops_the_start(tmp_path):
    class Broken(without_snapshots(Stock2)):
        def upgrade(self, version):
            raise KeyError(version)

    async with Deployment(1, without_snapshots(Stock2), tmp_path) as cluster:
        await cluster.nodes[0].propose(b"1")
        with pytest.raises(aioraft.FatalError, match=r"upgrade\(2\) raised .* succeeded before"):
            await cluster.deploy(Broken)


class Database(aioraft.StateMachine[None], version=2):
    """Its durable state is the caller's list of `[index, term, what]`."""

    def __init__(self, rows):
        self.rows = rows

    def apply(self, entry):
        self.rows.append([entry.index, entry.term, f"command in {entry.version}"])

    def upgrade(self, version, entry):
        self.rows.append([entry.index, entry.term, f"upgrade to {version}"])

    def durable_applied(self):
        return tuple(self.rows[-1][:2]) if self.rows else None


class FirstDatabase(Database, version=1):
    pass


@pytest.mark.asyncio
@pytest.mark.parametrize("end", ["inside upgrade", "before upgrade is durable", "after the next command"])
async def test_a_database_is_upgraded_once_wherever_its_node_ends(end, tmp_path):
    class Killed(Database):
        def upgrade(self, version, entry):
            super().upgrade(version, entry)
            raise OSError("the process ends here, before the node has recorded the outcome")

    rows = []
    async with Deployment(1, lambda: FirstDatabase(rows), tmp_path) as cluster:
        await cluster.nodes[0].propose(b"")
        if end == "inside upgrade":
            await cluster.deploy(lambda: Killed(rows))
            with pytest.raises(aioraft.FatalError):
                await cluster.nodes[0].propose(b"", needs=2)
            with pytest.raises(aioraft.FatalError, match="upgraded to version 2"):
                await cluster.deploy(lambda: FirstDatabase(rows))
        else:
            await cluster.deploy(lambda: Database(rows))
            await cluster.nodes[0].propose(b"", needs=2)
            await cluster.crash(1)
        if end == "before upgrade is durable":
            del rows[1:]
        await cluster.deploy(lambda: Database(rows))
        await cluster.nodes[0].propose(b"")
    later = ["command in 2"] * (1 if end == "inside upgrade" else 2)
    assert [what for _, _, what in rows] == ["command in 1", "upgrade to 2", *later]


@pytest.mark.parametrize(
    ("base", "upgrade", "reason"),
    [
        (Stock2, lambda self: None, r"must be a method upgrade\(self, version\)"),
        (Stock2, lambda self, version: (yield), "without async and yield"),
        (Database, lambda self, version: None, r"could run its upgrade twice: define upgrade\(self, version, entry\)"),
    ],
)
def test_an_upgrade_that_cannot_work_is_refused_at_the_start(base, upgrade, reason):
    machine = type("Wrong", (base,), {"upgrade": upgrade})(*([[]] if base is Database else []))
    with pytest.raises(aioraft.ConfigError, match=reason):
        aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=machine)


@pytest.mark.asyncio
async def test_a_program_without_versions_keeps_its_own_method_of_that_name():
    class Bookings(Stock):
        async def upgrade(self, passenger, cabin):
            raise AssertionError

    async with Cluster(1, Bookings) as cluster:
        assert await cluster.nodes[0].propose(b"1") == 1


@pytest.mark.real_time
@pytest.mark.asyncio
@pytest.mark.parametrize("of_a_moment", [False, True])
async def test_a_backup_has_the_version_of_its_moment(of_a_moment, tmp_path, capsys):
    def node_of(kind, folder):
        config = dataclasses.replace(TEST_CONFIG, log_retention=3600)
        place = {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": tmp_path / folder}
        return aioraft.Node(**place, state_machine=kind(), config=config)

    async def back_up(node, name):
        moment = ["--base", str(tmp_path / "base.backup"), "--at-index", str(await node.read_barrier())]
        arguments = ["backup", str(tmp_path / f"{name}.backup"), "--node", node.address]
        assert await asyncio.to_thread(_cli.main, arguments + moment * (of_a_moment and name != "base")) == 0
        assert _cli.main(["restore", str(tmp_path / f"{name}.backup"), str(tmp_path / name)]) == 0

    async with node_of(Stock, "data") as node:
        await back_up(node, "base")
        await node.propose(b"5")
    async with node_of(Stock2, "data") as node:
        await back_up(node, "before")
        await node.propose(b"double", needs=2)
        await back_up(node, "after")
        capsys.readouterr()
        assert await asyncio.to_thread(_cli.main, ["status", "--json", "--node", node.address]) == 0
        assert json.loads(capsys.readouterr().out)["machine_version"] == 2
        assert await asyncio.to_thread(_cli.main, ["status", "--node", node.address]) == 0
        assert "state machine: version 2 is in effect; newest supported by node 1: 2" in capsys.readouterr().out

    async with node_of(Stock, "before") as node:
        assert await node.query(b"") == 5
    with pytest.raises(aioraft.FatalError, match="this build knows only version 1"):
        async with node_of(Stock, "after") as node:
            await node.ready()
    for _ in range(2):
        async with node_of(Stock2, "after") as node:
            await node.propose(b"0")
            assert (node.state_machine.count, node.state_machine.upgrades) == (10, [2])
            assert node.state_machine.versions[-1] == node.status().machine_version == 2


@pytest.mark.slow
@pytest.mark.real_time
def test_the_simulation_begins_at_the_version_of_the_class():
    class Checked(Stock3):
        def apply(self, entry):
            if (entry.version, self.upgrades) != (3, [2, 3]):
                raise OSError("not upgraded")
            return super().apply(entry)

    assert Simulation(1, 3, Checked, command=[b"1", b"double", b"-1"]).run().applied
