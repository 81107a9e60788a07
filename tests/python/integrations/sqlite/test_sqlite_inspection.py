"""The check of a stopped node's database separates damage from what this process lacks."""

import contextlib
import shutil
import sqlite3
import struct
import tempfile

import pytest

from aioraft.sqlite._inspection import Findings, inspect_database, read_applied_index
from tests.support.databases import FUTURE_VIEW, destroy_page, numbers, overwrite, set_writer_release, tamper

pytestmark = pytest.mark.unit

NEWER_RELEASE = 3_999_000

TABLES = f"""
    PRAGMA synchronous = OFF;
    CREATE TABLE aioraft_position (entry_index, entry_term);
    INSERT INTO aioraft_position VALUES (7, 1);
    CREATE TABLE plain (id INTEGER PRIMARY KEY AUTOINCREMENT, text TEXT UNIQUE);
    {numbers(30)} INSERT INTO plain (text) SELECT printf('%.*c', 200 * i, 'x') FROM n;
    CREATE TABLE "odd ""%s"" name" (a, b PRIMARY KEY, c UNIQUE) /* ) */ WITHOUT ROWID;
    INSERT INTO "odd ""%s"" name" VALUES (1, 2, 3), (4, 5, 6);
    CREATE TABLE quoting (a DEFAULT ') WITHOUT ROWID', "(" DEFAULT ''''); -- it's sound
    INSERT INTO quoting VALUES ('record', NULL);
    DELETE FROM plain WHERE id % 3 = 0;
    CREATE VIRTUAL TABLE boxes USING rtree (id, low, high);
    INSERT INTO boxes VALUES (1, 2, 3);
    ANALYZE;
"""


def rewritten(name, old, new):
    return f"PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '{old}', '{new}') WHERE name = '{name}'"


T = "CREATE TABLE t (k TEXT); INSERT INTO t VALUES (1), (2);"
FTS = "CREATE VIRTUAL TABLE search USING fts5 (k, tokenize = ascii); INSERT INTO search VALUES ('word');"

NEEDS_APPLICATION = {
    "collation of an index": f"{T} CREATE INDEX i ON t (k COLLATE mine)",
    "collation of a key": "CREATE TABLE t (k TEXT COLLATE mine PRIMARY KEY) WITHOUT ROWID; INSERT INTO t VALUES (1), (2)",
    "function in an index": f"{T} CREATE INDEX i ON t (mine(k)) WHERE mine(k)",
    "function in a check": "CREATE TABLE t (k CHECK (mine(k))); INSERT INTO t VALUES (1)",
    "function in a column": "CREATE TABLE t (k, v AS (mine(k)) NOT NULL, s AS (mine(k)) STORED); INSERT INTO t VALUES (1)",
    "module": T + FTS + rewritten("search", "fts5", "mine"),
    "tokenizer": T + FTS + rewritten("search", "ascii", "mine"),
}
NEEDS_NEWER_RELEASE = {
    "view": T + FUTURE_VIEW,
    "trigger": f"{T} CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END; {rewritten('g', 'SELECT', 'FORESEE')}",
    "table": f"{T} CREATE INDEX i ON t (k); {rewritten('t', ')', ') FUTURE')}",
    "index": f"{T} CREATE INDEX i ON t (k); {rewritten('i', ')', ') INCLUDE (k)')}",
}
SCHEMAS = {"nothing": T} | NEEDS_APPLICATION | NEEDS_NEWER_RELEASE


def connect(path):
    db = sqlite3.connect(path)
    db.create_collation("mine", lambda left, right: int(right) - int(left))
    db.create_function("mine", 1, str, deterministic=True)
    db.create_function("lower", 2, max, deterministic=True)
    return contextlib.closing(db)


def create(folder, script, settings=""):
    path = folder / "state.sqlite3"
    with connect(path) as db:
        db.executescript(f"{settings}; PRAGMA journal_mode = WAL; {TABLES} {script}")
    if script in NEEDS_NEWER_RELEASE.values():
        set_writer_release(path, NEWER_RELEASE)
    return path


@pytest.mark.parametrize(
    "settings", ["", "PRAGMA auto_vacuum = FULL; PRAGMA page_size = 512", "PRAGMA encoding = utf16"]
)
@pytest.mark.parametrize("need", SCHEMAS)
def test_a_sound_file_is_not_damaged(need, settings, tmp_path):
    findings = inspect_database(create(tmp_path, SCHEMAS[need], settings))
    assert (findings.applied_index, findings.corruption) == (7, None)
    assert (findings.unchecked is not None) == (need in NEEDS_NEWER_RELEASE)


@pytest.mark.parametrize("table", ["plain", "t"])
@pytest.mark.parametrize("need", SCHEMAS)
def test_a_damaged_table_is_found_and_named(need, table, tmp_path):
    path = create(tmp_path, SCHEMAS[need])
    destroy_page(path, table)
    findings = inspect_database(path)
    assert findings.applied_index == 7
    assert findings.corruption.startswith(f"table {table} has unreadable rows;")
    assert findings.corruption.count("table ") == 1


@pytest.mark.parametrize("need", SCHEMAS)
def test_a_damaged_record_is_found(need, tmp_path):
    path = create(tmp_path, SCHEMAS[need])
    overwrite(tmp_path, b"\x03\x19\x00record", b"\x03\x7f\x00record")  # a value that is longer than its record
    assert "table quoting has unreadable rows" in inspect_database(path).corruption


@pytest.mark.parametrize("need", ["nothing", "collation of an index", "view"])
@pytest.mark.parametrize(
    ("damaged", "are_rows_readable"),
    [("sqlite_autoindex_plain_1", True), ('sqlite_autoindex_odd "%s" name_2', True), ('odd "%s" name', False)],
)
def test_a_damaged_index_is_distinguished_from_its_table(damaged, are_rows_readable, need, tmp_path):
    path = create(tmp_path, SCHEMAS[need])
    destroy_page(path, damaged)
    assert ("a scan of its rows succeeds" in inspect_database(path).corruption) == are_rows_readable


def test_an_overloaded_function_is_no_damage(tmp_path):
    findings = inspect_database(create(tmp_path, f"{T} CREATE INDEX i ON t (lower(k, k))"))
    assert (findings.applied_index, findings.corruption) == (7, None)


@pytest.mark.parametrize("release", [None, 3_030_000])
def test_a_syntax_error_is_damage_unless_a_newer_release_has_written_it(release, tmp_path):
    path = create(tmp_path, FUTURE_VIEW)
    if release is not None:
        set_writer_release(path, release)
    assert "malformed database schema" in inspect_database(path).corruption


@pytest.mark.parametrize(
    "garbled",
    [
        b"CREATE \xffABLE t (k TEXT)",
        b"BREATE TABLE t (k TEXT)",
        b"CREATE TABLE u (k TEXT)",
        b"CREATE TABLE t (k TEXT ",
        b"CREATE TABLE t (k 'EXT)",
        b"CREATE TABLE t (k T\0\0T)",
    ],
)
def test_a_garbled_schema_is_damage_even_from_a_newer_release(garbled, tmp_path):
    path = create(tmp_path, NEEDS_NEWER_RELEASE["view"])
    overwrite(tmp_path, b"CREATE TABLE t (k TEXT)", garbled)
    assert "malformed database schema" in inspect_database(path).corruption


def test_an_invalid_root_page_is_damage_even_from_a_newer_release(tmp_path):
    path = create(tmp_path, NEEDS_NEWER_RELEASE["view"])
    tamper(tmp_path, "PRAGMA writable_schema = ON; UPDATE sqlite_master SET rootpage = 9999 WHERE name = 't'")
    set_writer_release(path, NEWER_RELEASE)
    assert inspect_database(path).corruption is not None


def test_a_garbled_name_in_the_position_table_is_damage(tmp_path):
    path = create(tmp_path, T)
    overwrite(tmp_path, b"entry_index", b"entry_inbex")
    assert inspect_database(path).corruption is not None


def test_an_invalid_format_number_is_damage(tmp_path):
    path = create(tmp_path, T)
    with path.open("r+b") as file:
        file.seek(47)
        file.write(b"\x63")
    assert inspect_database(path).corruption is not None


def wal_checksum(data, sums):
    """Continue the checksum of a WAL over `data`: https://sqlite.org/fileformat.html#checksum_algorithm."""
    first, second = sums
    for even, odd in struct.iter_unpack("=II", data):
        first = (first + even + second) % 2**32
        second = (second + odd + first) % 2**32
    return first, second


def test_the_release_that_has_written_the_wal_counts(tmp_path):
    path = create(tmp_path, T)
    killed = tmp_path / "killed"
    killed.mkdir()
    with connect(path) as db:
        db.executescript(f"{FUTURE_VIEW}; PRAGMA user_version = 1")
        shutil.copy(path, killed)
        wal = bytearray((tmp_path / "state.sqlite3-wal").read_bytes())
    sums = struct.unpack_from(">II", wal, 24)
    for frame in range(32, len(wal), 24 + 4096):
        page = frame + 24
        if struct.unpack_from(">I", wal, frame) == (1,):
            struct.pack_into(">I", wal, page + 96, NEWER_RELEASE)
        sums = wal_checksum(wal[frame : frame + 8] + wal[page : page + 4096], sums)
        struct.pack_into(">II", wal, frame + 16, *sums)
    (killed / "state.sqlite3-wal").write_bytes(wal)
    findings = inspect_database(killed / path.name)
    assert findings.corruption is None
    assert "3.999.0" in findings.unchecked


def test_the_position_is_read_despite_a_newer_schema(tmp_path):
    """`aioraft replay --skip` relies on it, to refuse an entry that the database has applied."""
    assert read_applied_index(create(tmp_path, NEEDS_NEWER_RELEASE["view"])) == 7


def test_a_lack_of_temporary_space_is_no_damage(tmp_path, monkeypatch):
    full = shutil.disk_usage(tmp_path)._replace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: full)
    findings = inspect_database(create(tmp_path, NEEDS_APPLICATION["collation of a key"]))
    assert (findings.applied_index, findings.corruption) == (7, None)
    assert "TMPDIR" in findings.unchecked


def test_an_ordinary_schema_needs_no_temporary_space(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert inspect_database(create(tmp_path, T + FTS)) == Findings(applied_index=7)
