"""What makes a write a retry, and how a `Database` keeps outcomes although it replays nothing (rule S6)."""

import asyncio
import dataclasses
import os
import shutil
import signal
import sqlite3
import subprocess
import sys

import pytest

import aioraft
from aioraft import _cli
from aioraft.sqlite import Database, Statement, connect
from aioraft.testing import TEST_CONFIG, Cluster

pytestmark = pytest.mark.asyncio

MIGRATIONS = {"1": "CREATE TABLE sale (id INTEGER PRIMARY KEY, item UNIQUE, count)"}
INSERT = "INSERT INTO sale (item, count) VALUES (:item, :count)"
BOLTS = {"item": "bolt", "count": 5}


def db_of(node):
    return connect(node, migrations=MIGRATIONS)


def single_node(data_dir):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=Database())


async def sell(node, item):
    return (await db_of(node).execute(INSERT, {"item": item, "count": 1}, key=item)).lastrowid


@pytest.mark.virtual
async def test_a_retry_may_differ_in_layout_and_in_the_order_of_its_parameters():
    async with Cluster(1, Database) as cluster:
        db = db_of(cluster.nodes[0])
        first = await db.execute(INSERT, BOLTS, key="ann")
        reformatted = "insert into sale(item,count) -- a later build\n  values (:item, :count);"
        assert await db.execute(reformatted, {"count": 5, "unused": 1, "item": "bolt"}, key="ann") == first
        assert await db.batch(Statement(INSERT, BOLTS), key="ann") == [first]
        assert await db.executemany(INSERT, [BOLTS], key="ann") == first


@pytest.mark.virtual
@pytest.mark.parametrize(
    ("statements", "fingerprint"),
    [
        ([Statement(INSERT, BOLTS | {"count": 8})], None),
        ([Statement(INSERT, BOLTS, expect=2)], None),
        ([Statement(INSERT, BOLTS)], "another body"),
        ([Statement(INSERT, BOLTS), Statement("DELETE FROM sale")], "body"),
        ([Statement("UPDATE sale SET count = :count WHERE item = :item", BOLTS)], "body"),
    ],
)
async def test_another_write_is_refused_and_a_fingerprint_does_not_replace_its_statements(statements, fingerprint):
    async with Cluster(1, Database) as cluster:
        db = db_of(cluster.nodes[0])
        await db.execute(INSERT, BOLTS, key="ann", fingerprint="body")
        with pytest.raises(aioraft.KeyReusedError):
            await db.batch(*statements, key="ann", fingerprint=fingerprint)
        assert await db.fetch("SELECT item, count FROM sale") == [BOLTS]


@pytest.mark.virtual
async def test_text_in_a_statement_is_compared_exactly():
    async with Cluster(1, Database) as cluster:
        db = db_of(cluster.nodes[0])
        await db.execute("INSERT INTO sale (item) VALUES ('a b')", key="ann")
        for other in "'A b'", "'a  b'":
            with pytest.raises(aioraft.KeyReusedError):
                await db.execute(f"INSERT INTO sale (item) VALUES ({other})", key="ann")


@pytest.mark.virtual
async def test_a_result_that_is_too_large_leaves_its_verdict():
    async with Cluster(1, Database) as cluster:
        db = db_of(cluster.nodes[0])
        large = "INSERT INTO sale (item) VALUES (zeroblob(70000)) RETURNING item"
        await db.execute(large, key="ann")
        with pytest.raises(aioraft.AppliedWithoutResultError) as retry:
            await db.execute(large, key="ann")
        assert retry.value.accepted is True


KILLED_AT_COMMIT = f"""
import asyncio, os, signal, sys
import aioraft
from aioraft.sqlite import Database, _transactions, connect

async def main():
    async with aioraft.Node(id=1, members={{1: "127.0.0.1:0"}}, data_dir=sys.argv[1], state_machine=Database()) as node:
        db = connect(node, migrations={MIGRATIONS!r})
        await db.execute({INSERT!r}, {{"item": "bolt", "count": 1}}, key="bolt")
        commit = _transactions._Transaction.__exit__
        _transactions._Transaction.__exit__ = lambda *args: (commit(*args), os.kill(os.getpid(), signal.SIGKILL))
        await db.execute({INSERT!r}, {{"item": "nut", "count": 1}}, key="nut")

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGKILL")
async def test_s6_a_kill_right_after_a_commit_loses_no_outcome(tmp_path):
    killed = await asyncio.to_thread(subprocess.run, [sys.executable, "-c", KILLED_AT_COMMIT, tmp_path])
    assert killed.returncode == -signal.SIGKILL
    async with single_node(tmp_path) as node:
        assert [await sell(node, item) for item in ("bolt", "nut", "saw")] == [1, 2, 3]


async def test_a_member_that_began_with_a_snapshot_keeps_its_outcomes_through_a_crash(tmp_path):
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    async with Cluster(1, Database, data_dir=tmp_path, config=config) as cluster:
        [first] = cluster.nodes
        await sell(first, "bolt")
        with pytest.raises(sqlite3.IntegrityError):
            await db_of(first).execute(INSERT, BOLTS, key="second bolt")
        await first.snapshot()
        added = await cluster.add()
        await added.read_barrier()
        await cluster.crash(added.id)
        added = await cluster.restart(added.id)
        assert await sell(added, "bolt") == 1
        with pytest.raises(sqlite3.IntegrityError, match="UNIQUE"):
            await db_of(added).execute(INSERT, BOLTS, key="second bolt")


@pytest.mark.slow
@pytest.mark.parametrize("is_point_in_time", [False, True])
async def test_a_restored_backup_has_the_outcomes_of_its_keys(is_point_in_time, tmp_path):
    async def run(*arguments):
        assert await asyncio.to_thread(_cli.main, [*map(str, arguments)]) == 0

    async with single_node(tmp_path / "original") as node:
        await sell(node, "bolt")
        await run("backup", tmp_path / "base", "--node", node.address)
        await sell(node, "nut")
        options = ["--base", tmp_path / "base", "--at-index", await node.read_barrier()] * is_point_in_time
        await run("backup", tmp_path / "backup", "--node", node.address, *options)
    await run("restore", tmp_path / "backup", tmp_path / "restored", "--id", 1)
    for _ in range(2):
        async with single_node(tmp_path / "restored") as node:
            assert [await sell(node, item) for item in ("nut", "bolt")] == [2, 1]


async def test_outcomes_leave_the_disk_with_their_keys(tmp_path):
    async with Cluster(1, Database, data_dir=tmp_path) as cluster:
        [node] = cluster.nodes
        await sell(node, "bolt")
        assert os.listdir(tmp_path / "node-1/key-outcomes")
        await cluster.advance(TEST_CONFIG.key_lifetime + 1)
        await node.read_barrier()
        assert not os.listdir(tmp_path / "node-1/key-outcomes")


async def test_a_journal_that_cannot_be_written_stops_no_write_and_is_made_up_for(tmp_path, caplog):
    journal = tmp_path / "key-outcomes"
    async with single_node(tmp_path) as node:
        await sell(node, "bolt")
        shutil.rmtree(journal)
        journal.touch()
        assert [await sell(node, item) for item in ("nut", "saw", "nut")] == [2, 3, 2]
        assert caplog.text.count("key-outcomes cannot be written") == 1
        journal.unlink()
        await sell(node, "axe")
    async with single_node(tmp_path) as node:
        assert [await sell(node, item) for item in ("bolt", "nut", "axe")] == [1, 2, 4]
