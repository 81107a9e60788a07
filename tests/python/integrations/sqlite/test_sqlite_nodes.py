"""A `SQLiteStateMachine` on nodes, and in the tools for tests."""

import contextlib
import dataclasses
import itertools
import sqlite3
from unittest import mock

import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft.testing import TEST_CONFIG, Cluster, Simulation, SimulationError
from tests.support.databases import Statements, sql, with_versions
from tests.support.warehouses import Deployment

pytestmark = pytest.mark.virtual

NAMES = b"SELECT name FROM shelf ORDER BY name"
CONFIG = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)


def add(name):
    return sql(f"INSERT INTO shelf (name) VALUES ('{name}')")


def outside(folder):
    return contextlib.closing(sqlite3.connect(folder / "state-machine/state.sqlite3", isolation_level=None))


@pytest.mark.asyncio
async def test_a_version_whose_sql_fails_on_the_rows_stays_and_leaves_the_way_back(tmp_path):
    newer = with_versions("ALTER TABLE shelf ADD size DEFAULT 3; CREATE UNIQUE INDEX lower_name ON shelf (lower(name))")
    async with Deployment(3, Statements, tmp_path, config=CONFIG) as cluster:
        await cluster.nodes[0].propose_many([add("a"), add("A")])
        await cluster.deploy(newer)
        with pytest.raises(aioraft.UpgradeError, match="UNIQUE constraint failed"):
            await cluster.nodes[0].query(b"SELECT size FROM shelf", needs=2)
        await cluster.wait_agreement()
        await cluster.deploy(Statements)
        await cluster.nodes[0].propose(sql("DELETE FROM shelf WHERE name = 'A'"))

        await cluster.deploy(newer)
        assert await cluster.nodes[0].query(b"SELECT name, size FROM shelf", needs=2) == [("a", 3)]
        await cluster.wait_agreement()
        await cluster.crash(2)
        await cluster.deploy(newer, 2)
        assert await (await cluster.add()).query(b"SELECT name, size FROM shelf") == [("a", 3)]
        await cluster.wait_agreement()


@pytest.mark.asyncio
async def test_another_program_reads_through_commands_and_a_restore(tmp_path):
    async with Cluster(3, Statements, data_dir=tmp_path, config=CONFIG) as cluster:
        leader = await cluster.leader()
        node = next(it for it in cluster.nodes if it is not leader)
        await node.propose(add("a"))
        with outside(tmp_path / f"node-{node.id}") as reader:
            assert reader.execute(NAMES.decode()).fetchall() == [("a",)]
            cluster.isolate(node.id)
            await leader.propose(add("b"))
            while leader.status().first_index <= node.status().last_index + 1:
                await leader.propose(sql("SELECT 1"))
                await leader.snapshot()
            cluster.heal()
            assert await node.query(NAMES) == reader.execute(NAMES.decode()).fetchall() == [("a",), ("b",)]
            assert reader.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert not any((tmp_path / f"node-{node.id}/state-machine/scratch").iterdir())


@pytest.mark.asyncio
async def test_a_write_lock_of_another_program_stops_the_node_and_no_command_is_skipped(tmp_path):
    with mock.patch("aioraft.sqlite._connections.LOCK_WAIT_S", 0.05):
        async with Cluster(3, Statements, data_dir=tmp_path) as cluster:
            await cluster.wait_agreement()
            with outside(tmp_path / "node-3") as other:
                other.execute("BEGIN IMMEDIATE")
                await cluster.nodes[0].propose(add("a"))
                with pytest.raises(aioraft.FatalError, match="database is locked"):
                    await cluster.nodes[2].wait_stopped()
            assert await (await cluster.restart(3)).query(NAMES) == [("a",)]


@pytest.mark.asyncio
async def test_a_write_of_another_program_is_logged_and_fails_a_test(tmp_path, caplog):
    async def edit_one_copy():
        async with Cluster(2, Statements, data_dir=tmp_path) as cluster:
            await cluster.nodes[0].propose(add("a"))
            await cluster.wait_agreement()
            assert "another program" not in caplog.text
            with outside(tmp_path / "node-2") as other:
                other.execute("UPDATE shelf SET made = 'by hand'")
            await cluster.nodes[0].propose(add("b"))
            with pytest.raises(AssertionError, match="node 1 and node 2 differ"):
                await cluster.wait_agreement()

    with pytest.raises(AssertionError, match="by hand"):  # the end of the cluster compares them too
        await edit_one_copy()
    assert "another program has written to" in caplog.text


@pytest.mark.asyncio
async def test_it_is_no_group():
    async with Cluster(1, Statements) as cluster:
        with pytest.raises(aioraft.RaftError, match="cannot manage its own durability"):
            await cluster.nodes[0].groups("shops", Statements).open("a")


@pytest.mark.real_time
def test_it_runs_under_from_env_with_a_schedule_a_watch_and_a_model(tmp_path):
    class Row(pydantic.BaseModel):
        name: str

    class Clearing(Statements):
        def query(self, question):
            return [Row(name=name) for (name,) in super().query(question)]

        def scheduled_command(self):
            is_due = self.db.execute("SELECT 1 FROM shelf WHERE name = 'old'").fetchone()
            return is_due and (0, sql("UPDATE shelf SET name = 'new'"))

    with aioraft.sync.Node.from_env(state_machine=Clearing, data_dir=tmp_path) as node:
        node.propose(add("old"))
        assert next(it for it in node.watch(NAMES, result=list[Row]) if it[0].name != "old") == [Row(name="new")]


def random_command(rng):
    name = rng.randrange(8)
    statements = [
        f"INSERT INTO shelf (name) VALUES ({name})",
        f"INSERT INTO item (shelf, name) SELECT id, 'bolt' FROM shelf WHERE name = {name}",
        f"DELETE FROM shelf WHERE name = {name}",
        "SELECT last_insert_rowid(), changes()",
        "raise",
    ]
    return sql(*rng.choices(statements, [3, 3, 2, 1, 1], k=2))


@pytest.mark.slow
@pytest.mark.real_time
def test_it_passes_the_simulation_which_compares_rows_that_no_result_shows():
    counter = itertools.count()

    class Leaky(Statements):
        def apply(self, entry):
            self.db.execute("UPDATE item SET name = ?", [next(counter)])

            return super().apply(entry)

    assert Simulation(1, 3, with_versions("ALTER TABLE item ADD size"), command=random_command).run().snapshots
    with pytest.raises(SimulationError, match="replicas agree on the state"):
        Simulation(1, 3, Leaky, command=random_command).run()
