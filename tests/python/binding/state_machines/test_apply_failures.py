"""Rule E16: nodes report it if `apply` has raised for an entry on only some of them."""

import asyncio
import logging

import pytest

import aioraft
from aioraft._binding._replica._checks import _state_comparison
from aioraft.testing import Cluster
from tests.support.deployments import builds
from tests.support.machine_forms import beside_objects, in_batches
from tests.support.machines import Kept
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

PERIOD_S = 1


@pytest.fixture(autouse=True)
def short_periods(monkeypatch):
    monkeypatch.setattr(_state_comparison, "PERIOD_NS", PERIOD_S * 10**9)
    monkeypatch.setattr(_state_comparison, "_OVERDUE_S", 0.5)


class Old(Kept):
    """No result shows its state."""

    def apply(self, entry):
        super().apply(entry)


class New(Old):
    def apply(self, entry):
        if entry.data != b"double":
            return super().apply(entry)
        self.total *= 2
        return None


def with_digest(kind):
    return type(kind.__name__, (kind,), {"state_digest": lambda self: self.total})


def differences(cluster):
    return [node.status().difference for node in cluster.nodes]


async def compare(cluster):
    """Return once all nodes have compared their states, and show the result."""
    for _ in range(3):
        await asyncio.sleep(PERIOD_S)
        await cluster.nodes[1].propose(b"0")
    await cluster.wait_agreement()


@pytest.mark.slow
@pytest.mark.parametrize("form", [lambda kind: kind, in_batches, beside_objects])
async def test_a_command_that_only_one_build_applies_is_reported_also_if_none_follows(form, caplog):
    async with Cluster(3, builds(form(New), form(Old))) as cluster:
        one, two, _ = cluster.nodes
        await one.propose(b"1")
        with pytest.raises(aioraft.ApplyError) as raised:
            await two.propose(b"double")
        await until(lambda: all(differences(cluster)), "all nodes show the difference")
        assert f"whether apply raised for entry {raised.value.index} differs on node 1" in two.status().difference
        assert "node 3" not in two.status().difference
        await compare(cluster)  # the nodes go on, and equal results do not hide it
        assert all(differences(cluster))
    assert [it.levelno for it in caplog.records if it.name == "aioraft.copies"] == [
        logging.ERROR
    ] * 5  # and the quarantine


@pytest.mark.slow
async def test_it_is_found_among_many_refusals():
    async with Cluster(3, builds(New, Old)) as cluster:
        await cluster.nodes[0].propose(b"double")
        await cluster.nodes[0].propose_many([b"fail"] * 100, return_exceptions=True)
        await until(lambda: all(differences(cluster)), "all nodes show the difference")


async def test_it_is_reported_in_a_quiet_group():
    async with Cluster(3) as cluster:
        for node, kind in zip(cluster.nodes, (New, Old, Old), strict=True):
            group = await node.groups("mixed", kind).open("ann")
        with pytest.raises(aioraft.ApplyError):
            await group.propose(b"double")
        await until(lambda: all(differences(cluster)), "all nodes show the difference")
        assert "in group 'mixed/ann'" in differences(cluster)[0]


@pytest.mark.slow
async def test_it_is_found_after_clean_restarts_and_shown_until_a_repair(tmp_path, monkeypatch):
    async with Cluster(3, builds(New, Old, Old, New), data_dir=tmp_path) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(_state_comparison.StateComparison, "_compare_at", lambda *_: None)
            await cluster.nodes[0].propose(b"1")
            await cluster.nodes[0].propose(b"double")
            for number in (1, 2, 3):
                await cluster.wait_agreement()
                await cluster.restart(number)
        await until(lambda: all(differences(cluster)), "all nodes show the difference")

        await cluster.crash(2)
        await cluster.restart(2)
        await compare(cluster)
        assert all(differences(cluster))

        await cluster.nodes[1]._core.repair(1, None)
        await until(lambda: not differences(cluster)[1], "node 2 has the state of node 1")
        await compare(cluster)
        assert "node 2" not in differences(cluster)[0]
        assert "node 3" in differences(cluster)[0]
        await cluster.nodes[2]._core.repair(1, None)
        await cluster.restart(3)
        await compare(cluster)
        assert differences(cluster) == [None] * 3
        assert [node.state_machine.total for node in cluster.nodes] == [2] * 3


@pytest.mark.slow
async def test_it_outlasts_snapshots_that_the_equal_nodes_send_each_other(tmp_path):
    config = aioraft.Config(snapshot_trail=0)
    async with Cluster(3, builds(New, Old, Old, Old), data_dir=tmp_path, config=config) as cluster:
        await cluster.nodes[0].propose_many([b"1", b"double"])
        await until(lambda: all(differences(cluster)), "all nodes show the difference")
        for away, sender in (2, 3), (3, 2):
            await (await cluster.leader()).transfer_leader(sender)
            await cluster.crash(away)
            await cluster.nodes[sender - 1].propose_many([b"0"] * 10)
            await cluster.nodes[sender - 1].snapshot()
            await cluster.restart(away)
            await compare(cluster)
            assert cluster.nodes[away - 1]._log.route.copies.raised.history.source == sender
            assert all(differences(cluster))
        for node in cluster.nodes[:2]:
            await node._core.repair(3, None)
        await compare(cluster)
        assert differences(cluster) == [None] * 3


@pytest.mark.slow
@pytest.mark.parametrize("total", [0, 1])
async def test_a_build_with_a_digest_ends_it_if_the_states_are_equal(total, tmp_path):
    async with Cluster(3, builds(New, Old, Old, with_digest(New)), data_dir=tmp_path, check_replicas=False) as cluster:
        await cluster.nodes[0].propose(b"%d" % total)
        await cluster.nodes[0].propose(b"double")
        await until(lambda: all(differences(cluster)), "all nodes show the difference")
        for number in (1, 2, 3):
            await cluster.restart(number)
        await compare(cluster)
        assert [bool(it) for it in differences(cluster)] == [total != 0] * 3


@pytest.mark.slow
async def test_a_state_that_is_durable_by_itself_remembers_it_too(tmp_path, monkeypatch):
    databases = {number: {} for number in (1, 2, 3)}

    def durable(kind, number):
        class Durable(kind):
            def apply(self, entry):
                super().apply(entry)
                databases[number]["position"] = entry.index, entry.term

            def durable_applied(self):
                return databases[number].get("position")

        return Durable

    kinds = durable(New, 1), durable(Old, 2), durable(Old, 3), durable(New, 2), durable(New, 3)
    async with Cluster(3, builds(*kinds), data_dir=tmp_path) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(_state_comparison.StateComparison, "_compare_at", lambda *_: None)
            for command in b"double", b"1":
                await cluster.nodes[0].propose(command)
            for number in (2, 3):
                await cluster.wait_agreement()
                await cluster.restart(number)
        await until(lambda: all(differences(cluster)), "all nodes show the difference")


@pytest.mark.slow
async def test_equal_builds_never_differ_through_crashes_snapshots_and_new_members(tmp_path, caplog):
    config = aioraft.Config(election_timeout=0.3, heartbeat_interval=0.03, snapshot_entries=60, snapshot_trail=5)
    async with Cluster(3, Old, data_dir=tmp_path, config=config) as cluster:

        async def propose(node, count):
            await node.propose_many([b"fail", b"1", b"fail"] * count, return_exceptions=True)

        for turn, count in enumerate([1, 40, 3, 60, 20]):
            down, up = cluster.nodes[turn % 3], cluster.nodes[(turn + 1) % 3]
            await propose(up, count)
            await (cluster.crash(down.id) if turn % 2 else down.aclose())
            await propose(up, count)
            await cluster.restart(down.id)
            await asyncio.sleep(PERIOD_S)
        await propose(await cluster.add(), 2)
        await compare(cluster)
        assert differences(cluster) == [None] * 4
    assert not [it for it in caplog.records if it.name == "aioraft.copies"]
