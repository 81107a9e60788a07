"""A snapshot of a database fails only if the file is corrupt or does not fit, and never stops its node."""

import contextlib
import dataclasses
import os
import shutil
import sqlite3
import types

import pytest

from aioraft._cli._command import ExitStatus
from aioraft.sqlite import _file_copies, _integrity
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.databases import Statements, fill, numbers, overwrite, run, sql, tamper
from tests.support.typed import Typed
from tests.support.waiting import until

COUNT = b"SELECT count(*) FROM shelf"


def snapshot(machine):
    return b"".join(machine.snapshot()())


def redefine(folder, old, new):
    """Make every release of SQLite complain about the existing rows."""
    tamper(folder, f"PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '{old}', '{new}')")


def test_the_false_alarms_of_sqlite_3_40_reject_no_snapshot(opened):
    machine = opened()
    run(
        machine,
        "CREATE TABLE setting (value TEXT NOT NULL, name TEXT PRIMARY KEY) WITHOUT ROWID",
        "INSERT INTO setting VALUES ('dark', 'theme')",
        fill(1),
        "ALTER TABLE shelf ADD COLUMN flag TEXT DEFAULT false",
    )
    assert snapshot(machine)


@pytest.mark.parametrize("definition", ["(v NOT NULL)", "(v BLOB) STRICT"])
def test_a_complaint_about_values_is_logged_once(definition, opened, tmp_path, caplog):
    machine = opened(Statements, tmp_path)
    run(machine, 'CREATE TABLE "t\n" (v)', f'{numbers(400)} INSERT INTO "t\n" SELECT nullif(i % 2, 0) FROM n')
    run(machine, "CREATE TABLE pragma_quick_check (x)")
    redefine(tmp_path, "(v)", definition)
    assert snapshot(machine)
    assert caplog.text.count(r"value in t\n.v") == 1
    assert "not checked" not in caplog.text


@pytest.mark.parametrize("is_deduplicated", [True, False])
def test_many_complaints_do_not_hide_corruption(is_deduplicated, opened, tmp_path, monkeypatch):
    if not is_deduplicated:
        monkeypatch.setattr(_integrity, "_unlimited_statement", lambda check: f"PRAGMA {check}({_integrity._NO_LIMIT})")
    machine = opened(Statements, tmp_path)
    run(machine, "CREATE TABLE t (v)", f"{numbers(200)} INSERT INTO t SELECT NULL FROM n")
    run(machine, "INSERT INTO t VALUES ('last')")
    redefine(tmp_path, "(v)", "(v NOT NULL)")
    machine.close_folder()
    overwrite(tmp_path, b"\x02\x15last", b"\x02\x7flast")  # the value is now longer than its row
    with pytest.raises(sqlite3.DatabaseError, match="is corrupt"):
        snapshot(opened(Statements, tmp_path))


@pytest.fixture
def volume(monkeypatch):
    volume = types.SimpleNamespace(total=1 << 40, free=1 << 40)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: volume)
    monkeypatch.setattr(_file_copies, "_COPY_STEP_BYTES", 1 << 16)
    return volume


def scratch_bytes(folder):
    return sum(path.stat().st_size for path in folder.rglob("copy"))


def test_a_snapshot_needs_space_for_two_copies_and_the_log(opened, tmp_path, volume):
    machine = opened(Statements, tmp_path)
    run(machine, fill(300))
    size_bytes = len(snapshot(machine))
    volume.free = int(2.25 * size_bytes)
    assert snapshot(machine)
    volume.free -= 1
    os.utime(tmp_path / "scratch", (0, 0))
    with pytest.raises(OSError, match="free disk space"):
        snapshot(machine)
    assert (tmp_path / "scratch").stat().st_mtime == 0, "no copy was begun"
    volume.total = volume.free = 0  # a file system that does not report its size
    assert snapshot(machine)


@pytest.mark.parametrize("is_copied", [False, True])
def test_a_snapshot_releases_its_space_if_the_volume_fills_meanwhile(is_copied, opened, tmp_path, volume, monkeypatch):
    def disk_usage(_):
        sizes.append(scratch_bytes(tmp_path))
        if sizes[-1] and not is_copied:
            volume.free = 0
        return volume

    machine = opened(Statements, tmp_path)
    run(machine, fill(3000))
    sizes = []
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    chunks = machine.snapshot()()
    if is_copied:
        next(chunks)
        volume.free = 0
    with pytest.raises(OSError, match="free disk space"):
        next(chunks)
    assert (max(sizes) > 3e6) == is_copied
    assert not list((tmp_path / "scratch").iterdir())
    with contextlib.closing(sqlite3.connect(tmp_path / "state.sqlite3", timeout=0)) as db:
        assert db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall() == [(0, 0, 0)]


def test_writes_between_the_steps_of_a_copy_do_not_change_it(opened, tmp_path, volume, monkeypatch):
    def write(_):
        run(machine, "DELETE FROM shelf", fill(10))
        tamper(tmp_path / "sender", "PRAGMA wal_checkpoint")
        return volume

    (tmp_path / "sender").mkdir()
    machine = opened(Statements, tmp_path / "sender")
    run(machine, fill(300))
    receiver = opened()
    monkeypatch.setattr(shutil, "disk_usage", write)
    receiver.restore(snapshot(machine))()
    assert receiver.query(COUNT) == [(300,)]


def test_the_reported_need_includes_the_growth_of_the_wal(opened, volume):
    machine = opened()
    run(machine, fill(1100))
    chunks = machine.snapshot()()
    next(chunks)
    run(machine, fill(2000))
    volume.free = 0
    with pytest.raises(OSError, match="free disk space"):
        next(chunks)
    volume.free = 4 << 20
    assert machine._aioraft_database().snapshot_trouble()
    volume.free = 6 << 20
    assert not machine._aioraft_database().snapshot_trouble()


def test_a_start_deletes_the_copy_of_a_killed_process(opened, tmp_path):
    (tmp_path / "scratch/old").mkdir(parents=True)
    (tmp_path / "scratch/old/copy").write_bytes(b"half")
    opened(Statements, tmp_path)
    assert scratch_bytes(tmp_path) == 0


def trouble(node):
    return node.status().machine and node.status().machine.snapshot_trouble


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_a_leader_without_space_serves_and_reports_that_until_there_is_some(volume, tmp_path):
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    async with Cluster(3, Statements, data_dir=tmp_path, config=config) as cluster:
        await cluster.nodes[2].aclose()
        leader = await cluster.leader()
        await leader.propose(sql(fill(1)))
        await cluster.wait_agreement()
        for node in cluster.nodes[:2]:
            await node.snapshot()
        volume.free = 1000
        follower = await cluster.restart(3)
        await until(lambda: all(map(trouble, cluster.nodes)), "the report on all nodes")
        assert f"node {leader.id} " in trouble(follower)
        await leader.propose(sql(fill(1)))
        volume.free = volume.total
        assert await follower.query(COUNT, timeout=60) == [(2,)]
        await until(lambda: not any(map(trouble, cluster.nodes)), "the end of the report")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_report_of_a_failed_backup_ends_without_another_backup(volume, tmp_path, capsys):
    typed = Typed(capsys)
    async with Cluster(1, Statements) as cluster:
        node = await cluster.leader()
        await node.propose(sql(fill(1)))
        backup = "backup", str(tmp_path / "backup"), "--node", node.address
        volume.free = 1000
        assert "free disk space" in await typed(*backup, status=ExitStatus.REFUSED)
        await until(lambda: trouble(node), "the report")
        assert trouble(node) in await typed("status", "--node", node.address)
        volume.free = volume.total
        await until(lambda: not trouble(node), "the end of the report")
        await typed(*backup)
