"""What `configure` may do, and how snapshots are checked and converted."""

import contextlib
import shutil
import sqlite3
from unittest import mock

import pytest

import aioraft
from tests.support.databases import Statements, configured, fill, run

pytestmark = [pytest.mark.unit, pytest.mark.slow]

USUAL = [
    "journal_mode=WAL",
    "main.Journal_Mode('wal')",
    "synchronous=OFF",
    "synchronous=FULL",
    "busy_timeout=5000",
    "cache_size=-64000",
    "foreign_keys=OFF",
    "temp_store=MEMORY",
    "mmap_size=268435456",
    "journal_size_limit=-1",
    "wal_autocheckpoint=0",
    "page_size=8192",
    "auto_vacuum=FULL",
    "auto_vacuum=INCREMENTAL",
    "incremental_vacuum",
    "trusted_schema=OFF",
    "analysis_limit=400",
    "optimize",
    "optimize=0x10002",
    "wal_checkpoint(TRUNCATE)",
    "user_version=7",
    "application_id=7",
    "secure_delete=ON",
    "cell_size_check=ON",
    "locking_mode=NORMAL",
    "encoding='UTF-8'",
    "threads=2",
    "cache_spill=OFF",
    "defer_foreign_keys=ON",
    "query_only=ON",
    "quick_check",
]
SCRIPT = ";".join(f"PRAGMA {it}" for it in USUAL)
WITH_GAPS = [
    "CREATE TABLE loose (a)",
    " INSERT INTO loose VALUES (1), (2), (3)",
    " DELETE FROM loose WHERE a < 3",
    " CREATE TABLE pair (a PRIMARY KEY) WITHOUT ROWID",
    " CREATE VIRTUAL TABLE words USING fts5(a)",
    " INSERT INTO words VALUES ('bolt')",
]


def as_in_a_tutorial(db):
    assert db.execute("PRAGMA journal_mode=WAL").fetchone()[0] == "wal"
    with db:
        db.cursor().executescript(SCRIPT.replace(";", "; -- a comment\n"))
    with contextlib.suppress(sqlite3.OperationalError):
        db.execute("PRAGMA locking_mode=EXCLUSIVE")
    db.commit()


def transfer(sender, receiver):
    receiver.restore(sender.snapshot()())()
    assert receiver.comparable_state() == sender.comparable_state()


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("setup", [*(f"PRAGMA {it}" for it in USUAL), SCRIPT, "ANALYZE", "VACUUM", as_in_a_tutorial])
def test_a_usual_setting_survives_restarts_and_restores_and_changes_no_row(setup, is_new, opened, tmp_path, caplog):
    plain, kind = opened(), configured(setup)
    first = opened(kind if is_new else Statements, tmp_path)
    for machine in plain, first:
        run(machine, fill(30), *WITH_GAPS)
    first.close_folder()
    restarted = opened(kind, tmp_path)
    for machine in plain, restarted:
        with pytest.raises(sqlite3.IntegrityError):
            run(machine, "INSERT INTO item (shelf) VALUES (99)")
        run(machine, "INSERT INTO shelf DEFAULT VALUES")
    assert restarted.comparable_state() == plain.comparable_state()
    transfer(restarted, plain)
    transfer(plain, restarted)
    assert run(restarted, "INSERT INTO loose VALUES (4) RETURNING rowid") == [(4,)]
    assert restarted.query(b"SELECT count(*) FROM words('bolt')") == [(1,)]
    warnings = [record.message for record in caplog.records if record.levelname != "INFO"]
    assert all("is skipped" in warning for warning in warnings)


@pytest.mark.parametrize(
    ("setup", "reason"),
    [
        ("PRAGMA journal_mode = Memory", "need WAL"),
        ('pragma main.locking_mode("exclusive")', "separate connections"),
        ("PRAGMA encoding='UTF-16'", "UTF-8"),
        ("BEGIN", "leaves a transaction open"),
    ],
)
def test_an_impossible_setting_is_rejected_and_leaves_a_usable_folder(setup, reason, opened, tmp_path):
    with pytest.raises(aioraft.ConfigError, match=reason):
        opened(configured(setup), tmp_path)
    assert run(opened(Statements, tmp_path), "SELECT 1") == [(1,)]


def test_a_table_of_configure_is_rejected_with_the_remedy(opened):
    with pytest.raises(aioraft.FatalError, match=r"create them there, not in configure\(\)"):
        opened(configured("CREATE TABLE IF NOT EXISTS t (a)"))


@pytest.mark.parametrize("mode", ["FULL", "incremental"])
@pytest.mark.parametrize("origin", ["new", "existing", "restored"])
def test_auto_vacuum_returns_space(mode, origin, opened, tmp_path):
    if origin == "existing":
        opened(Statements, tmp_path).close_folder()
    machine = opened(
        configured(f"PRAGMA journal_mode=WAL; PRAGMA secure_delete=0; PRAGMA auto_vacuum={mode}"), tmp_path
    )
    if origin == "restored":
        transfer(opened(), machine)
    run(machine, "CREATE TABLE large AS SELECT zeroblob(9000000)")
    assert (tmp_path / "state.sqlite3").stat().st_size > 9e6
    run(machine, "DELETE FROM large")
    assert (tmp_path / "state.sqlite3").stat().st_size < 1e5


def test_a_file_is_not_rebuilt_without_room_or_with_other_rowids(opened, tmp_path, caplog):
    @contextlib.contextmanager
    def renumbering(readers, path, real=aioraft.sqlite._readers.Readers.for_maintenance, **options):
        if path.name == "copy":
            with contextlib.closing(sqlite3.connect(path)) as copy:
                copy.execute("VACUUM")
        with real(readers, path, **options) as cursor:
            yield cursor

    run(opened(Statements, tmp_path), *WITH_GAPS)
    for obstacle, reason in (
        (mock.patch.object(shutil, "disk_usage", return_value=mock.Mock(free=1000)), "free disk space"),
        (mock.patch("aioraft.sqlite._readers.Readers.for_maintenance", renumbering), "renumbers rows"),
    ):
        with obstacle:
            machine = opened(configured("PRAGMA auto_vacuum=FULL"), tmp_path)
        assert machine.query(b"SELECT loose.rowid, auto_vacuum FROM loose, pragma_auto_vacuum") == [(3, 0)]
        assert reason in caplog.text


def customise(db):
    db.create_function("twice", 1, lambda it: 2 * it, deterministic=True)
    db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
    if db.execute("PRAGMA query_only").fetchone()[0]:
        db.set_progress_handler(lambda: True, 1)
        db.set_authorizer(lambda *_: sqlite3.SQLITE_DENY)
    db.text_factory, db.row_factory = bytes, lambda *_: None


@pytest.mark.parametrize("page", [None, 1, 50])
def test_a_snapshot_is_checked_with_the_functions_but_not_the_limits_of_configure(page, opened, tmp_path, caplog):
    machine = opened(configured(customise), tmp_path)
    columns = "a TEXT COLLATE backwards UNIQUE, b AS (twice(a)) NOT NULL, CHECK (a COLLATE BINARY > CURRENT_DATE)"
    run(machine, f"CREATE TABLE t ({columns})", "INSERT INTO t VALUES ('2002')", fill(300))
    machine.close_folder()
    machine = opened(configured(customise), tmp_path)
    if page is not None:
        with (tmp_path / "state.sqlite3").open("r+b") as file:
            file.seek(page * 4096)
            file.write(bytes(4096))
    with contextlib.nullcontext() if page is None else pytest.raises(sqlite3.DatabaseError, match="is corrupt"):
        assert next(machine.snapshot()()).startswith(b"SQLite format 3")
    assert "not checked" not in caplog.text


def test_only_corruption_rejects_a_snapshot(opened, tmp_path, caplog):
    machine = opened(configured(customise), tmp_path)
    run(machine, *WITH_GAPS, "DELETE FROM words_content")
    run(machine, "CREATE VIRTUAL TABLE area USING rtree(id, a, b)", "INSERT INTO area_rowid VALUES (5, 1)")
    assert list(machine.snapshot()())
    run(machine, "CREATE TABLE t (a, b AS (twice(a)) NOT NULL)")
    assert list(opened(Statements, tmp_path).snapshot()())
    assert "is not checked for corruption" in caplog.text
