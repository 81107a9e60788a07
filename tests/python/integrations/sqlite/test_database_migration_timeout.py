"""By default, `migrate` waits while any process's migration progresses, and not for anything else."""

import asyncio
import dataclasses
import sys
import types

import pytest

import aioraft
import aioraft.sync
from aioraft.sqlite import Database, connect
from aioraft.sqlite._database._migration_timeout import MigrationTimeout
from aioraft.sqlite._database._migrator import Migrator
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.slow_migrations import FIRST, SECOND, delay_writes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]

CONFIG = dataclasses.replace(TEST_CONFIG, propose_timeout=0.5)
THIRD = SECOND | {"more": "INSERT INTO t VALUES (2)"}


async def begin(node, call):
    """Return the task of `call`, once its entry is committed."""
    commit = await node.read_barrier()
    task = asyncio.create_task(call)
    await until(lambda: node.status().commit > commit, "the commit")
    return task


@pytest.mark.parametrize("reports_migrations", [True, False], ids=["reported", "not reported"])
async def test_all_processes_wait_for_several_slow_migrations(reports_migrations, monkeypatch):
    if not reports_migrations:
        monkeypatch.delattr(Database, "_aioraft_migration_status")
    async with Cluster(3, Database, config=CONFIG) as cluster, cluster.connect(config=CONFIG) as client:
        leader = await cluster.leader()
        await connect(leader, migrations=FIRST).migrate()
        delay_writes(monkeypatch, 13)
        first = await begin(leader, connect(leader, migrations=THIRD).migrate())
        await asyncio.gather(first, *(connect(node, migrations=THIRD).migrate() for node in (*cluster.nodes, client)))
        assert len(await connect(client).fetch("SELECT * FROM t")) == 2


async def test_a_restarted_node_waits_for_the_migration_that_it_runs_again(monkeypatch, tmp_path):
    async with Cluster(1, Database, config=CONFIG, data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        await connect(node, migrations=FIRST).migrate()
        delay_writes(monkeypatch, 8)
        interrupted = await begin(node, connect(node, migrations=SECOND).migrate())
        await cluster.crash(1)
        await asyncio.gather(interrupted, return_exceptions=True)
        node = await cluster.restart(1)
        assert await connect(node).fetch("SELECT * FROM t", stale=True) == []
        await connect(node, migrations=SECOND).migrate()


@pytest.mark.parametrize(("duration_s", "warns"), [(1, False), (12, True)])
async def test_a_long_wait_under_gunicorn_is_logged(monkeypatch, caplog, duration_s, warns):
    monkeypatch.setitem(sys.modules, "gunicorn.arbiter", types.ModuleType("arbiter"))
    async with Cluster(1, Database) as cluster:
        delay_writes(monkeypatch, duration_s)
        await connect(cluster.nodes[0], migrations=FIRST).migrate()
        await asyncio.sleep(12)
    assert ("gunicorn kills" in caplog.text) == warns


async def test_it_waits_for_a_slow_write_only_behind_a_migration(monkeypatch):
    async with Cluster(1, Database, config=CONFIG) as cluster:
        node = await cluster.leader()
        db = connect(node, migrations=FIRST)
        await db.migrate()
        delay_writes(monkeypatch, 8)
        migrating = await begin(node, connect(node, migrations=SECOND).migrate())
        await asyncio.gather(migrating, db.execute("CREATE TABLE u (x)", timeout=None))

        writing = await begin(node, db.execute("CREATE TABLE v (x)", timeout=None))
        with pytest.raises(aioraft.ReadTimeoutError, match="continues"):
            await connect(node, migrations=THIRD).migrate()
        monkeypatch.undo()
        await writing


@pytest.mark.parametrize("has_proposed", [False, True])
async def test_it_times_out_without_a_quorum(has_proposed):
    async with Cluster(2, Database, config=CONFIG) as cluster:
        node = await cluster.leader()
        db = connect(node, migrations=FIRST)
        cluster.delay(0.04)
        migrating = asyncio.create_task(db.migrate())
        if has_proposed:
            await until(lambda: Migrator.of(node, db._migrations).is_running, "the proposal")
        cluster.isolate(node.id)
        with pytest.raises(aioraft.ReadTimeoutError, match="no leader"):
            await asyncio.wait_for(migrating, 3)


@pytest.mark.parametrize("sign", ["latest", "attempts", "proposal", None])
async def test_migrations_count_even_if_no_status_shows_one_running(sign):
    async with Cluster(1, Database) as cluster:
        node = await cluster.leader()
        await until(lambda: node.status().machine, "the first report")
        idle = dataclasses.replace(node.status(), commit=0)
    timeout = MigrationTimeout(1)
    for step in range(50):
        migrations = aioraft.MigrationStatus(latest=str(step) if sign == "latest" else None)
        status = dataclasses.replace(idle, machine=dataclasses.replace(idle.machine, migrations=migrations))
        timeout.update(status, step if sign == "attempts" else 0, is_proposing=sign == "proposal")
    assert timeout.has_expired == (sign is None)


@pytest.mark.parametrize(("role", "has_backlog"), [("follower", True), ("client", False)])
async def test_only_the_backlog_of_a_state_machine_extends_the_wait(role, has_backlog):
    async with Cluster(1, Database) as cluster:
        node = await cluster.leader()
        status = dataclasses.replace(node.status(), role=role, commit=9, applied=9, python_applied=5, machine=None)
    timeout = MigrationTimeout(1)
    for _ in range(50):
        timeout.update(status, 0, is_proposing=False)
    assert timeout.has_expired != has_backlog


@pytest.mark.real_time
async def test_a_blocking_worker_waits_for_the_migration_of_its_host(monkeypatch, tmp_path):
    settings = {"state_machine": Database, "data_dir": tmp_path, "config": CONFIG}

    def migrate_in_worker():
        with aioraft.sync.Node.from_env(**settings) as worker:
            connect(worker, migrations=SECOND).migrate()

    async with aioraft.Node.from_env(**settings) as host:
        await connect(host, migrations=FIRST).migrate(timeout=None)
        delay_writes(monkeypatch, 6)
        migrating = await begin(host, connect(host, migrations=SECOND).migrate())
        await asyncio.gather(migrating, asyncio.to_thread(migrate_in_worker))
