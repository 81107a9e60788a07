"""Nodes that have run a migration at different indexes come to one state, also if a node is down or a repair fails."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses

import pytest

from aioraft._binding._replica._checks._state_comparison import StateComparison
from aioraft.objects import Objects
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.deployments import builds
from tests.support.records import till
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def holding(kind):
    return lambda: Objects({"till": kind()})


def tills(cluster):
    return [node.state_machine._aioraft_targets["till"] for node in cluster.nodes]


@contextlib.asynccontextmanager
async def half_upgraded(data_dir):
    """Nodes 1 and 2 have run the migration at a total of 10, and node 2 leads. Node 3 has the former build, and 20."""
    factory = builds(*[holding(till(is_migrated=False))] * 3, holding(till(is_migrated=True)))
    config = dataclasses.replace(TEST_CONFIG, close_timeout=20)  # time for the last snapshot, also on a busy disk
    async with Cluster(3, factory, config=config, data_dir=data_dir) as cluster:
        await tills(cluster)[2].add(10)
        for number in (1, 2):
            await cluster.wait_agreement()
            await cluster.restart(number)
        await tills(cluster)[2].add(10)
        await cluster.wait_agreement()
        await (await cluster.leader()).transfer_leader(2)
        yield cluster


async def test_a_node_that_needs_the_leaders_snapshot_gets_the_leaders_index(tmp_path):
    async with half_upgraded(tmp_path) as cluster:
        one, two, three = cluster.nodes
        await three.aclose()
        await tills(cluster)[0].add(10)
        await cluster.wait_agreement()
        await one._core.repair(two.id, 30)  # a repair compacts the log
        await two._core.repair(one.id, 30)
        await cluster.restart(3)
        await until(lambda: [(it.opening, it.total) for it in tills(cluster)] == [(10, 30)] * 3, "one state")


@pytest.mark.slow
async def test_an_idle_cluster_repeats_a_repair_that_has_failed(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("aioraft._binding._replica._checks._post_migration_check._BACKOFF_FIRST_S", 0.01)
    async with half_upgraded(tmp_path) as cluster:
        with monkeypatch.context() as failing:
            take_state, stranger = StateComparison._adopt_state, 9
            failing.setattr(StateComparison, "_adopt_state", lambda self, _, index: take_state(self, stranger, index))
            await cluster.restart(3)
            await until(lambda: caplog.text.count("node 1 adopts the state") >= 6, "further tries")
        await until(lambda: [it.opening for it in tills(cluster)] == [20] * 3, "one state")


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["requests", "own reports", "the peers' reports"])
async def test_a_node_shows_its_doubt_and_asks_until_it_knows(tmp_path, monkeypatch, lost):
    monkeypatch.setattr("aioraft._binding._replica._checks._post_migration_check._BACKOFF_FIRST_S", 0.05)
    propose = StateComparison._propose

    def lose(self, core, index, digests):
        what = "requests" if index == 0 else "own reports" if self.node == 3 else "the peers' reports"
        return asyncio.ensure_future(asyncio.sleep(0)) if what == lost else propose(self, core, index, digests)

    def shown():
        return [node.status().difference for node in cluster.nodes]

    async with half_upgraded(tmp_path) as cluster:
        copies = [node.state_machine._aioraft_copies for node in cluster.nodes[:2]]
        await until(
            lambda: all(it._migration_check and not it.is_in_doubt for it in copies), "the first nodes have asked"
        )
        with monkeypatch.context() as losing:
            losing.setattr(StateComparison, "_propose", lose)
            await cluster.restart(3)
            await until(lambda: shown()[2] is not None, "the doubt is shown")
        await until(lambda: [it.opening for it in tills(cluster)] == [20] * 3 and not any(shown()), "one state")
