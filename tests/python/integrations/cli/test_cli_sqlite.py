"""`aioraft sql`, `import-sqlite` and `export-sqlite`."""

import asyncio
import contextlib
import json
import os
import sqlite3
import subprocess
import sys

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft.sqlite import Database, MigrationError, connect
from aioraft.testing import Cluster
from tests.support.databases import ACCOUNTS, Ledger, Statements, numbers, sql, write_files
from tests.support.moments import RETAINING, now, restored_node
from tests.support.typed import Typed

pytestmark = pytest.mark.slow

SHOP = """
    PRAGMA page_size = 1024; PRAGMA journal_mode = WAL;
    CREATE TABLE "the shop" (id INTEGER PRIMARY KEY AUTOINCREMENT, zone CHECK (zone IN ('cet', 'utc')));
    CREATE TABLE random (shop REFERENCES "the shop", data, at DEFAULT CURRENT_TIMESTAMP CHECK (at <= datetime()));
    CREATE VIEW lucky AS SELECT random();
    CREATE VIRTUAL TABLE docs USING fts5 (text);
    CREATE TRIGGER indexing AFTER INSERT ON "the shop" BEGIN INSERT INTO docs VALUES (new.zone); END;
    INSERT INTO "the shop" VALUES (1, 'utc'), (9, 'cet'); DELETE FROM "the shop" WHERE id = 9;
    PRAGMA ignore_check_constraints = ON;
    INSERT INTO random (rowid, shop, data) VALUES (5, 1, randomblob(3000000));
    ANALYZE;
"""


def tool(*arguments):
    return _cli.main(list(map(str, arguments)))


def rows_in(path, query):
    with contextlib.closing(sqlite3.connect(path)) as db:
        return db.execute(query).fetchall()


def create(path, script):
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.create_function("mine", 1, str, deterministic=True)
        db.create_collation("mine", lambda *_: 0)
        db.executescript(script)


@pytest.mark.asyncio
async def test_sql_prints_rows_and_writes_only_when_asked(capsys, tmp_path):
    async with Cluster(1, Database) as cluster:

        async def run(*arguments, **options):
            return await Typed(capsys)("sql", *arguments, "--node", cluster.nodes[0].address, **options)

        script = "BEGIN; CREATE TABLE t (x UNIQUE);\nINSERT INTO t VALUES ('ä' || char(27)), (x'00'), (NULL); COMMIT;"
        (file := tmp_path / "script.sql").write_text(script, encoding="utf-16", newline="\r\n")
        assert "--write" in await run("--file", str(file), status=ExitStatus.REFUSED)
        assert await run("--file", str(file), "--write") == "committed: 3 rows changed\n"
        assert "statement 2" in await run("DELETE FROM t; DROP TABLE u", "--write", status=ExitStatus.REFUSED)
        assert await run("SELECT x FROM t ORDER BY x") == "x\nNULL\nä\\x1b\nX'00'\n(3 rows)\n"
        [result] = json.loads(await run("SELECT max(x) AS x, 1e999 AS y FROM t", "--json", "--stale"))["results"]
        assert result["rows"] == [{"x": {"$bytes": "AA=="}, "y": {"$float": "inf"}}]
        assert (await run("PRAGMA integrity_check; PRAGMA foreign_key_check")).endswith("(1 row)\n(0 rows)\n")
        assert "no statement" in await run("/* to do */", "--write", status=ExitStatus.REFUSED)
        await run("--file", str(tmp_path), status=ExitStatus.UNREADABLE)


@pytest.mark.asyncio
async def test_a_file_survives_two_imports_and_exports(capsys, tmp_path):
    typed, migrations = Typed(capsys), {"add": """INSERT INTO "the shop" (zone) VALUES ('utc')"""}
    create(source := tmp_path / "a ?#%.db", SHOP)
    expected = rows_in(source, "SELECT rowid, * FROM random")
    for name in "bc":
        before = source.read_bytes()
        report = json.loads(await typed("import-sqlite", str(source), str(tmp_path / name), "--json"))
        assert report["rows"] == {"random": 1, "the shop": 1 if name == "b" else 2}
        assert (source.read_bytes(), [*tmp_path.glob("*.db-*")]) == (before, [])
        await typed("import-sqlite", str(source), str(tmp_path / name), status=ExitStatus.REFUSED)
        for of_start in (None, migrations, migrations):
            async with restored_node(tmp_path / name, state_machine=Database) as node:
                shops = await connect(node, migrations=of_start).fetch('SELECT id FROM "the shop"')
                await node.snapshot()
                await typed("backup", str(tmp_path / "backup"), "--node", node.address)
        assert shops == [{"id": 1}, {"id": 10}]
        assert tool("export-sqlite", tmp_path / "backup", source) == ExitStatus.REFUSED
        source = tmp_path / f"{name}.db"
        assert tool("export-sqlite", tmp_path / "backup", source) == ExitStatus.OK
        (tmp_path / "backup").unlink()
        assert rows_in(source, "SELECT rowid, * FROM random") == expected
        assert rows_in(source, "SELECT count(*) FROM docs('utc')") == [(2,)]
        assert rows_in(source, "PRAGMA journal_mode") == [("delete",)]
        assert not rows_in(source, "SELECT 1 FROM sqlite_master WHERE name IN ('aioraft_position', 'sqlite_stat1')")


@pytest.mark.asyncio
async def test_a_failed_migration_is_reported_and_retried_in_an_imported_cluster(capsys, tmp_path):
    """Its log is in a later epoch, where plain and qualified indexes differ."""
    create(tmp_path / "source.db", "CREATE TABLE t (x); INSERT INTO t VALUES (1), (1)")
    await Typed(capsys)("import-sqlite", str(tmp_path / "source.db"), str(tmp_path / "data"))
    migrations = {"unique": "CREATE UNIQUE INDEX one ON t (x)"}
    async with restored_node(tmp_path / "data", state_machine=Database) as node:
        async with aioraft.connect(node.address, cluster="aioraft.testing") as client:
            for caller in (node, client):
                with pytest.raises(MigrationError):
                    await connect(caller, migrations=migrations).migrate(timeout=10)
        await connect(node).execute("DELETE FROM t")
        await connect(node, migrations=migrations).migrate()


@pytest.mark.asyncio
async def test_one_command_records_the_migrations_that_an_imported_file_has_run(capsys, tmp_path):
    typed = Typed(capsys)
    history = "CREATE TABLE schema_migrations (version, dirty); INSERT INTO schema_migrations VALUES (1, 0)"
    create(tmp_path / "source.db", f"CREATE TABLE t AS SELECT 500 AS x; {history}")
    files = {"1_cents.up.sql": "UPDATE t SET x = x * 100", "2_fee.up.sql": "UPDATE t SET x = x + 1"}
    folder = write_files(tmp_path / "migrations", files)
    await typed("import-sqlite", str(tmp_path / "source.db"), str(tmp_path / "data"))
    async with restored_node(tmp_path / "data", state_machine=Database) as node:
        db = connect(node, migrations=folder)
        with pytest.raises(MigrationError, match=r"golang-migrate.*aioraft sql --write --record-migrations"):
            await db.migrate()
        record = "sql", "--node", node.address, "--record-migrations"
        assert "--write" in await typed(*record, str(folder), status=ExitStatus.REFUSED)
        await typed(*record, str(folder), "--write", "SELECT 1", status=ExitStatus.USAGE)
        await typed(*record, str(folder / "missing"), "--write", status=ExitStatus.REFUSED)
        assert "1_cents.up" in await typed(*record, str(folder), "--write")
        assert json.loads(await typed(*record, str(folder), "--write", "--json")) == {"recorded": []}
        await db.migrate()
        assert await db.fetch("SELECT x FROM t") == [{"x": 501}]
        at = "--node", node.address, "--cluster", "aioraft.testing"
        assert await asyncio.to_thread(tool, "log", "--sql", "--since", "5min", *at) == ExitStatus.OK
        assert "UPDATE t" in capsys.readouterr().out
        assert await typed("log", "--until", "99999d", "--node", node.address) == ""


def test_an_import_rolls_back_a_hot_journal_in_its_copy(capsys, tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "live.db", isolation_level=None)) as db:
        db.executescript(f"CREATE TABLE t AS {numbers(500)} SELECT zeroblob(999) FROM n; PRAGMA cache_size = 1")
        db.executescript("BEGIN; DELETE FROM t WHERE rowid > 1")
        crashed = {f"crashed.{end}": (tmp_path / f"live.{end}").read_bytes() for end in ("db", "db-journal")}
    for name, content in crashed.items():
        (tmp_path / name).write_bytes(content)
    assert tool("import-sqlite", tmp_path / "crashed.db", tmp_path / "data") == ExitStatus.OK
    assert "500 rows in 1 table" in capsys.readouterr().out
    assert {name: (tmp_path / name).read_bytes() for name in crashed} == crashed


def test_an_import_includes_the_rows_in_the_wal(capsys, tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "live.db")) as db:
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 1")
        assert tool("import-sqlite", tmp_path / "live.db", tmp_path / "data") == ExitStatus.OK
    assert "1 row in 1 table" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("script", "word"),
    [
        ("CREATE TABLE t (x DEFAULT (hex(randomblob(8))))", "table t: randomblob"),
        ("CREATE TABLE t (x DEFAULT (datetime('now', 'LocalTime')))", "time zone"),
        ("CREATE TABLE t (x PRIMARY KEY REFERENCES t DEFERRABLE INITIALLY DEFERRED)", "deferred"),
        ("CREATE TABLE t (x UNIQUE ON CONFLICT ROLLBACK)", "ABORT"),
        ("CREATE TABLE t (x COLLATE mine)", "collation"),
        ("CREATE TABLE t (x DEFAULT (mine(1)))", "function"),
        ("CREATE TABLE t (x); CREATE TRIGGER r AFTER DELETE ON t BEGIN SELECT mine(1); END", "function"),
        ("CREATE VIEW v AS SELECT 1; CREATE TRIGGER r INSTEAD OF DELETE ON v BEGIN SELECT mine(1); END", "function"),
        (
            "CREATE VIRTUAL TABLE t USING fts5 (x, tokenize=porter); PRAGMA writable_schema = ON; "
            "UPDATE sqlite_master SET sql = replace(sql, 'porter', 'mine')",
            "tokenizer",
        ),
        ("CREATE VIEW v AS SELECT mine(1)", "function"),
        ("CREATE VIRTUAL TABLE t USING fts3tokenize", "module"),
        ("CREATE TABLE aioraft_mine (x)", "reserved"),
        ("CREATE TABLE t (x PRIMARY KEY, y REFERENCES t); INSERT INTO t VALUES (1, 2)", "no parent"),
        ("CREATE TABLE t (x INTEGER PRIMARY KEY); INSERT INTO t VALUES (9223372036854775807)", "at random"),
        ("CREATE TABLE t AS SELECT zeroblob(17000000) AS x", "16 MiB"),
        ("PRAGMA encoding = 'UTF-16'; CREATE TABLE t (x)", "UTF-16"),
    ],
)
def test_a_database_that_cannot_be_replicated_is_rejected(script, word, capsys, tmp_path):
    create(tmp_path / "source.db", script)
    assert tool("import-sqlite", tmp_path / "source.db", tmp_path / "data") == ExitStatus.REFUSED
    assert word in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


def test_an_import_fails_if_the_file_changes_without_a_lock(capsys, tmp_path, monkeypatch):
    create(source := tmp_path / "source.db", "PRAGMA journal_mode = WAL; CREATE TABLE t (x)")
    plain_connect = sqlite3.connect

    def touch_and_connect(path, **options):
        if "immutable" in str(path):
            os.utime(source, (1, 1))
        return plain_connect(path, **options)

    monkeypatch.setattr(sqlite3, "connect", touch_and_connect)
    assert tool("import-sqlite", source, tmp_path / "data") == ExitStatus.UNREADABLE
    assert "has changed" in capsys.readouterr().err


@pytest.mark.asyncio
async def test_a_schema_with_cluster_time_survives_a_replay_an_export_and_an_import(capsys, tmp_path):
    schema = """
        CREATE TABLE lease (renewed DEFAULT (cluster_time()), copied);
        CREATE VIEW age AS SELECT cluster_time() - renewed AS seconds FROM lease;
        CREATE TRIGGER copy AFTER INSERT ON lease BEGIN UPDATE lease SET copied = cluster_time(); END
    """
    typed, exported = Typed(capsys), tmp_path / "exported.db"
    async with Cluster(1, Database, data_dir=tmp_path / "data", config=RETAINING) as cluster:
        [node] = cluster.nodes
        db = connect(node, migrations={"schema": schema})
        await db.migrate()
        await node.snapshot()
        await typed("backup", str(tmp_path / "base"), "--node", node.address)
        await db.execute("INSERT INTO lease DEFAULT VALUES")
        assert "seconds" in await typed("sql", "SELECT * FROM age", "--node", node.address)
        [lease] = await db.fetch("SELECT * FROM lease")
        target = ("--base", str(tmp_path / "base"), "--at-index", str(await node.read_barrier()))
        await typed("backup", str(tmp_path / "later"), "--node", node.address, *target)
    assert tool("inspect", tmp_path / "data/node-1") == ExitStatus.OK
    assert tool("export-sqlite", tmp_path / "later", exported) == ExitStatus.OK
    assert rows_in(exported, "SELECT * FROM lease") == [(lease["renewed"], lease["renewed"])]
    assert rows_in(exported, "PRAGMA integrity_check") == [("ok",)]
    assert rows_in(exported, "VACUUM") == []
    assert tool("import-sqlite", exported, tmp_path / "imported") == ExitStatus.OK

    with contextlib.closing(sqlite3.connect(exported)) as plain:
        plain.create_function("cluster_time", 0, float, deterministic=True)
        plain.execute("CREATE INDEX unsafe ON lease (renewed - cluster_time())")
    assert tool("import-sqlite", exported, tmp_path / "refused") == ExitStatus.REFUSED


def test_an_export_is_not_written_beside_an_old_wal(capsys, tmp_path):
    (tmp_path / "out.db-wal").touch()
    assert tool("export-sqlite", tmp_path / "backup", tmp_path / "out.db") == ExitStatus.REFUSED
    assert "out.db-wal" in capsys.readouterr().err


def test_the_help_needs_no_sqlite():
    program = "import sys; sys.modules['_sqlite3'] = None; from aioraft import _cli; _cli.main(['--help'])"
    assert "backup" in subprocess.check_output([sys.executable, "-c", program], text=True)


def test_a_damaged_file_is_rejected(tmp_path):
    create(source := tmp_path / "source.db", "CREATE TABLE t (x UNIQUE); INSERT INTO t VALUES ('right')")
    intact = source.read_bytes()
    for content in (b"", b"CREATE TABLE t (x);", intact[:5000], intact.replace(b"right", b"wrong", 1)):
        source.write_bytes(content)
        assert tool("import-sqlite", source, tmp_path / "data") == ExitStatus.UNREADABLE
        assert tool("export-sqlite", source, tmp_path / "out.db") == ExitStatus.UNREADABLE
        assert list(tmp_path.iterdir()) == [source]


def test_complaints_about_values_are_warnings_that_hide_no_damage(tmp_path, capsys):
    create(
        source := tmp_path / "source.db",
        f"""
        CREATE TABLE "t\x1b" (a, b);
        CREATE INDEX "\nNULL value in t.b" ON "t\x1b" (b);
        {numbers(200)} INSERT INTO "t\x1b" SELECT NULL, i FROM n;
        INSERT INTO "t\x1b" VALUES (1, 'right');
        PRAGMA writable_schema = ON;
        UPDATE sqlite_master SET sql = replace(sql, '(a,', '(a NOT NULL,');
        """,
    )
    assert tool("import-sqlite", source, tmp_path / "data") == ExitStatus.OK
    assert capsys.readouterr().err.count(r"NULL value in t\x1b.a") == 1
    source.write_bytes(source.read_bytes().replace(b"right", b"wrong", 1))
    assert tool("import-sqlite", source, tmp_path / "other") == ExitStatus.UNREADABLE
    assert "missing from index" in capsys.readouterr().err


async def back_up_around(write, node, typed, folder):
    """Write the backups `base` and `moment`, from before and after the write."""
    await typed("backup", str(folder / "base"), "--node", node.address)
    await write
    await typed("backup", str(folder / "moment"), "--base", str(folder / "base"), "--at", now(), "--node", node.address)


@pytest.mark.asyncio
async def test_a_point_in_time_backup_is_replayed(capsys, tmp_path):
    async with Cluster(1, Database, config=RETAINING, data_dir=tmp_path / "data") as cluster:
        db = connect(cluster.nodes[0], migrations=ACCOUNTS)

        async def write():
            for name in ("datetime()", "missing()"):
                with contextlib.suppress(sqlite3.OperationalError):
                    await db.execute(f"INSERT INTO account (name) VALUES ({name})")

        await back_up_around(write(), cluster.nodes[0], Typed(capsys), tmp_path)
        [row] = await db.fetch("SELECT name FROM account")
    assert tool("export-sqlite", tmp_path / "moment", tmp_path / "out.db") == ExitStatus.OK
    assert "no such function" in capsys.readouterr().err
    assert rows_in(tmp_path / "out.db", "SELECT name FROM account") == [(row["name"],)]


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("kind", "command", "status"), [(Statements, sql("SELECT 1"), ExitStatus.OK), (Ledger, b"1", ExitStatus.REFUSED)]
)
async def test_the_commands_of_another_state_machine_are_not_replayed(kind, command, status, capsys, tmp_path):
    async with Cluster(1, kind, config=RETAINING, data_dir=tmp_path / "data") as cluster:
        await back_up_around(cluster.nodes[0].propose(command), cluster.nodes[0], Typed(capsys), tmp_path)
    assert tool("export-sqlite", tmp_path / "moment", tmp_path / "out.db") == ExitStatus.REFUSED
    assert tool("export-sqlite", tmp_path / "base", tmp_path / "out.db") == status
