"""A full-text index may have blocks above the length limit, which these tests lower."""

import sqlite3

import pytest

from aioraft.sqlite import Database
from aioraft.sqlite._database import _fts3_indexes
from aioraft.sqlite._database._format import SQLITE_LIMITS
from aioraft.sqlite._database._import import prepare_state
from tests.support.sql_requests import copy_state, read, write

LIMIT = 10_000
INSERT = "INSERT INTO page VALUES (?)"
ROW = ["a " * 2000 + "fox"]
SEARCH = "SELECT count(*) FROM page WHERE page MATCH 'a'"


@pytest.fixture
def filled(opened, monkeypatch, tmp_path):
    monkeypatch.setitem(SQLITE_LIMITS, sqlite3.SQLITE_LIMIT_LENGTH, LIMIT)
    monkeypatch.setattr(_fts3_indexes, "_WARNING_BYTES", LIMIT // 2)
    monkeypatch.setattr(_fts3_indexes, "_CHANGES_PER_CHECK", 1)

    def fill(row_count, module="fts4"):
        machine = opened(Database, tmp_path)
        write(machine, f"CREATE VIRTUAL TABLE page USING {module} (body)")
        for _ in range(row_count):
            write(machine, INSERT, ROW)
        return machine

    return fill


@pytest.mark.parametrize("module", ["fts3", "fts4", "fts5"])
def test_a_merge_at_a_commit_keeps_the_index(filled, module):
    machine = filled(17, module)  # 16 segments are merged
    assert read(machine, SEARCH) == [[17]]
    write(machine, "INSERT INTO page (page) VALUES ('integrity-check')")


@pytest.mark.parametrize("command", ["optimize", "merge=100,2", "rebuild"])
def test_a_command_keeps_the_index_and_the_limit(filled, command):
    machine = filled(8)
    sql = f"INSERT INTO page (page) VALUES ('{command}')"
    write(machine, sql)
    assert read(machine, SEARCH) == [[8]]
    with pytest.raises(sqlite3.DataError):
        write(machine, f"{sql}; SELECT zeroblob({LIMIT + 1})")


@pytest.mark.parametrize(
    "schema",
    [
        f"CREATE TABLE t (t, big DEFAULT (zeroblob({LIMIT + 1})))",
        f"CREATE VIEW v AS SELECT 1 rowid, zeroblob({LIMIT + 1}) big; CREATE VIRTUAL TABLE t USING fts4 (content=v)",
    ],
)
def test_the_limit_holds_for_the_values_that_a_command_computes(filled, schema):
    machine = filled(0)
    write(machine, schema)
    with pytest.raises(sqlite3.DataError):
        write(machine, "INSERT INTO t (t) VALUES ('rebuild')")


def test_a_node_warns_once_before_the_limit(filled, caplog):
    machine = filled(2)
    assert "FTS5" not in caplog.text
    for _ in range(2):
        write(machine, INSERT, ROW)
    write(machine, "SELECT 1")
    assert caplog.text.count("FTS5") == 1


@pytest.mark.slow
def test_a_large_index_can_be_restored_with_another_page_size(filled, opened, caplog):
    class LargePages(Database):
        def configure(self, db):
            db.execute("PRAGMA page_size = 8192")

    source = filled(17)
    target = opened(LargePages)
    caplog.clear()
    copy_state(source, target)
    assert "quick_check" not in caplog.text
    assert read(target, SEARCH) == [[17]]
    assert target.comparable_state() == source.comparable_state()


def test_a_large_index_is_imported_with_a_warning(filled, tmp_path):
    filled(17)
    warnings = []
    prepare_state(tmp_path / "state.sqlite3", tmp_path / "imported", warnings.append)
    [warning] = warnings
    assert "FTS5" in warning
