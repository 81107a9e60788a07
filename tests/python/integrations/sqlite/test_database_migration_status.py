"""The status names the latest migration of a `Database`, and one that is running or has failed."""

import asyncio
import dataclasses
import json
import sqlite3

import pytest

import aioraft
from aioraft import MigrationStatus
from aioraft._cli._cluster._members import NodeMigrations
from aioraft.sqlite import Database, MigrationError, connect
from aioraft.sqlite._database._migration_status import MigrationTracker
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.slow_migrations import FIRST, SECOND, delay_writes
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]


def shown(node):
    machine = node.status().machine
    return machine and machine.migrations


async def until_shown(nodes, **names):
    def matches(node):
        return shown(node) and dataclasses.replace(shown(node), index=None) == MigrationStatus(**names)

    await until(lambda: all(map(matches, nodes)), f"{names}")


def stall_warnings(caplog):
    return [message for message in caplog.messages if "is stalled in" in message]


async def test_nodes_peers_and_clients_name_a_slow_migration(monkeypatch, caplog):
    async with Cluster(3, Database) as cluster, cluster.connect() as client:
        everyone = [*cluster.nodes, client]
        await until_shown(cluster.nodes)
        await connect(client, migrations=FIRST).migrate()
        index = await client.read_barrier() + 1
        delay_writes(monkeypatch, 16)
        migrating = asyncio.create_task(connect(client, migrations=SECOND).migrate())
        await until_shown(everyone, latest="table", running="fill")
        assert shown(client).index == index
        stall = f'migration "fill" at entry {index}'
        await until(lambda: {peer.stall for node in everyone for peer in node.status().peers} == {stall}, stall)
        await migrating
        await until_shown(cluster.nodes, latest="fill")
        assert ["#a-database-migration-hangs" in warning for warning in stall_warnings(caplog)] == [True] * 9


async def test_the_advice_for_another_stall_does_not_mention_a_migration(monkeypatch, caplog):
    async with Cluster(1, Database) as cluster:
        db = connect(await cluster.leader(), migrations=FIRST)
        await db.migrate()
        with cluster.pause_loop(1):
            await until(lambda: stall_warnings(caplog), "the stall")
        await until(lambda: not cluster.nodes[0].status().stall, "its end")
        delay_writes(monkeypatch, 13)
        await db.execute("DROP TABLE t", timeout=None)
        of_loop, of_write = stall_warnings(caplog)
        assert "py-spy" in of_loop
        assert "#a-database-write-hangs" in of_write
        assert "migration" not in of_loop + of_write


@pytest.mark.parametrize("sql", ["INSERT INTO t VALUES ('secret')", "DROP TABLE secret"])
async def test_a_failure_is_shown_without_its_text_until_the_next_migration(sql, caplog):
    async with Cluster(2, Database) as cluster:
        node = await cluster.leader()
        with pytest.raises(MigrationError):
            await connect(node, migrations=SECOND | {"bad": sql}).migrate()
        await connect(node).execute("INSERT INTO t VALUES (1)")
        await until_shown(cluster.nodes, latest="fill", failed="bad")
        assert "secret" not in repr(node.status())
        await connect(node, migrations=SECOND | {"good": "DELETE FROM t"}).migrate()
        await until_shown(cluster.nodes, latest="good")
    assert "raises=" not in caplog.text


async def test_nodes_log_a_failed_write_without_its_values(caplog):
    async with Cluster(2, Database) as cluster:
        db = connect(await cluster.leader(), migrations={"index": "CREATE VIRTUAL TABLE words USING fts5(text)"})
        with pytest.raises(sqlite3.OperationalError, match="secret"):
            await db.execute("DELETE FROM words WHERE words MATCH ?", ["secret:x"])
        with pytest.raises(sqlite3.OperationalError):
            await db.execute("INSERT INTO words VALUES (missing('secret'))")
        await until(lambda: caplog.text.count("has changed nothing") == 2, "the follower's log")
    assert "no such function: missing" in caplog.text
    assert "secret" not in caplog.text


async def test_the_latest_is_right_after_a_snapshot_and_a_restart(tmp_path):
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    async with Cluster(3, Database, data_dir=tmp_path, config=config) as cluster:
        leader = await cluster.leader()
        lagging = cluster.nodes[leader.id % 3]
        with pytest.raises(MigrationError):
            await connect(leader, migrations=FIRST | {"bad": "DROP TABLE u"}).migrate()
        await until_shown([lagging], latest="table", failed="bad")
        cluster.isolate(lagging.id)
        await connect(leader, migrations=SECOND).migrate()
        await leader.snapshot()
        cluster.heal()
        await until_shown([lagging], latest="fill")
        assert lagging.metrics().snapshots.installed
        await until_shown([await cluster.restart(lagging.id)], latest="fill")


async def test_any_name_is_shown_as_short_and_plain_text():
    async with Cluster(1, Database) as cluster:
        node = await cluster.leader()
        with pytest.raises(MigrationError):
            await connect(node, migrations={"é" * 5000: "SELECT 1", "x" * 5000: "DROP TABLE u"}).migrate()
        failed = "x" * 77 + "..."
        await until_shown([node], latest="é" * 77 + "...", failed=failed)
        await connect(node).execute("UPDATE aioraft_migration SET name = ?", [b"a\n\x1b[2J\xff"])
        node.state_machine.db.row_factory = lambda *_: None
        await until_shown([node], latest="a??[2J\ufffd", failed=failed)


async def test_an_unreadable_database_does_not_turn_a_success_into_a_failure(opened):
    def unavailable():
        raise sqlite3.ProgrammingError

    tracker = MigrationTracker()
    tracker.begin(opened(Database).db, "fill", 5)
    assert tracker.status(unavailable, 4).running == "fill"
    assert tracker.status(unavailable, 5) == MigrationStatus()


async def test_a_status_that_the_previous_release_pickled_has_all_fields():
    status = object.__new__(aioraft.MachineStatus)
    status.__setstate__([9, 0, None, False, None, None, {}])
    assert (status.folder_bytes, status.snapshot_trouble, status.migrations) == (9, None, None)


@pytest.mark.real_time
async def test_the_command_line_shows_the_same(capsys):
    typed = Typed(capsys)
    async with Cluster(1, Database) as cluster:
        node = await cluster.leader()
        with pytest.raises(MigrationError):
            await connect(node, migrations=FIRST | {"bad": "DROP TABLE secret"}).migrate()
        await until_shown([node], latest="table", failed="bad")
        text = await typed("status", "--node", node.address)
        assert "latest is 'table'" in text
        assert f"'bad' failed at entry {shown(node).index}" in text
        assert "secret" not in text
        answer = json.loads(await typed("status", "--json", "--node", node.address))
        assert answer["machine"]["migrations"] == dataclasses.asdict(shown(node))
        assert set(answer["machine"]["migrations"]) == set(NodeMigrations.__annotations__)
