"""The migrations of other tools run as their authors meant, or not at all (rule E28)."""

import re

import pytest

import aioraft
from aioraft.sqlite import Database, MigrationError, connect
from aioraft.sqlite._database._migrations import load_migrations
from aioraft.testing import Cluster
from tests.support.databases import connected, write_files

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

CREATE = "CREATE TABLE IF NOT EXISTS t (x);"
INSERT = "INSERT INTO t VALUES (1);"
DROP = "DROP TABLE IF EXISTS t;"


def directory(folder, names, sql=CREATE):
    return write_files(folder, dict.fromkeys(names.split(), sql))


def accepted(source):
    """The migrations that a new database would run."""
    plan = load_migrations(source)
    plan.first_pending({})
    return plan.migrations


async def applied(node):
    return [row["name"] for row in await connect(node).fetch("SELECT name FROM aioraft_migration ORDER BY rowid")]


def warnings(caplog):
    return [record.message for record in caplog.records if record.name == "aioraft.sqlite"]


# Directories


@pytest.mark.parametrize(
    "names",
    [
        "001_init_down.sql 001_init_up.sql",
        "001-init-DOWN.SQL 001-init-up.sql",
        "001_InitDown.sql 001_Init.sql",
        "001_init_rollback.sql 001_init.sql",
        "001_revert_users.sql 001_create_users.sql",
        "rollback_001.sql 001_init.sql",
        "001_add_t_down.sql 001_drop_t_up.sql",
        "004_cool_down_down.sql 004_cool_down.sql",
        "001.undo.init.sql 001.do.init.js",
        "U1_init.sql V1_init.sql",
        "down.sql 001_init.sql",
        "schema_down.sql schema.sql",
        "V1_1__b.sql V1__a.sql",
        "V1.1__b.sql V1__a.sql",
        "1.1_b.sql 1_a.sql",
        "20240102_b.sql 20240101120000_a.sql",
        "R__views.sql V1__a.sql",
        "01_a.postgres.up.sql 01_a.sqlite.up.sql",
        "02_b.sql.sqlite 01_a.sql",
        "01_a.sql.sqlite",
        "02_b 01_a.sql",
        "02_b.go 01_a.sql 03_c.sql",
        "02_b.sql.j2 01_a.sql",
        "02_b.py 01_a/up.sql",
        "02_b/up.sql 01_a.sql",
        "02_b/down.sql 01_a/up.sql",
        "01_a/data.sql 01_a/up.sql",
    ],
)
async def test_a_directory_that_would_be_misread_is_rejected_with_the_file(names, tmp_path_factory):
    culprit = re.split("[ /]", names)[0]
    with pytest.raises(aioraft.ConfigError, match=re.escape(culprit)):
        accepted(directory(tmp_path_factory.mktemp("m"), names))


@pytest.mark.parametrize("name", ["001_remove_rollback.sql", "rollback_all.sql", "001.prev.sql", "reset.sql"])
async def test_a_doubtful_name_is_judged_by_its_sql(name, tmp_path):
    assert len(accepted(write_files(tmp_path, {"001_init.sql": CREATE, name: INSERT}))) == 2
    with pytest.raises(aioraft.ConfigError, match="undo script"):
        accepted(write_files(tmp_path, {name: DROP}))


@pytest.mark.parametrize(
    ("names", "ignored"),
    [
        ("003_add_cool.sql 004_add_cool_down.sql 005_revert_cool.sql 006_rollback.sql", "004_add_cool_down.down.sql"),
        ("003_scale_up.sql 004_scale_down.sql 005_a.sql 005_shutdown.sql", ""),
        ("20240101_cool_down.up.sql 20240101_users.up.sql", ""),
        ("001_2fa.sql 001_users.sql 002_from_mysql.sql seed.sql", ""),
        ("V1_0__a.sql V1_1__b.sql V1_10__c.sql V2__d.sql", "U2__d.sql"),
        ("20240101_2_a.sql 20240101_10_b.sql", ""),
        ("1_a.sql", "1_a.js 2.sql.bak 2.sql.postgres 2.md __init__.py dev.sqlite old/0.sql 2024/notes ..data/up.sql"),
        ("2_a/up.sql 10_b/UP.SQL", "2_a/down.sql 2_a/metadata.toml 2_a/._up.sql .keep"),
        ("20170101120000_a/up.sql 2018-01-01_090000_b/up.sql 2018-01-01-100000_c/up.sql", ""),
        ("0_init/migration.sql 20240101120000_a/migration.sql 20240102_b/migration.sql c/migration.sql", "lock.toml"),
    ],
)
async def test_a_sound_directory_is_read_in_order(names, ignored, tmp_path):
    found = accepted(directory(tmp_path, f"{names} {ignored}", DROP))
    assert [migration.name for migration in found] == re.sub(r"/\S+|\.sql", "", names).split()


async def test_only_a_migration_of_its_own_may_undo_another(tmp_path):
    sound = {"1_t_up.sql": CREATE, "2_revert_t.sql": DROP, "20240101_add_t.sql": CREATE, "20240101_drop_t.sql": DROP}
    assert len(accepted(write_files(tmp_path, sound))) == 4
    with pytest.raises(aioraft.ConfigError, match="3_t_down"):
        accepted(write_files(tmp_path, {"3_t_down.sql": DROP}))


CREATE_OTHER = "CREATE TABLE u (x);"
INDEX = "CREATE INDEX i ON t (x);"
REINDEX = f"DROP INDEX i; {INDEX}"
REBUILD = f"CREATE TABLE new (x); INSERT INTO new SELECT x FROM t; {DROP} ALTER TABLE new RENAME TO t;"


@pytest.mark.parametrize(
    ("partner", "name", "sql"),
    [
        ("2024-03-01_sign_up", "2024-03-01_drill_down_reports", CREATE_OTHER),
        ("20240301_add_sign_up", "20240301_add_cool_down", CREATE_OTHER),
        ("V20240301__SignUp", "V20240301__CoolDown", CREATE_OTHER),
        ("20240301_apply_discounts", "20240301_reverse_charge", CREATE_OTHER),
        ("20240301_to_do_lists", "20240301_undo_history", CREATE_OTHER),
        ("20240301_users.up", "20240301_rollback_log", CREATE_OTHER),
        ("20240301_hosts", "20240301_reverse_lookup_index", REINDEX),
        ("20240301_host_index", "20240301_add_reverse_lookup_index", REINDEX),
        ("20240301_hosts", "20240301_add_cool_down", REBUILD),
        ("20240301_follow_up", "20240301_refresh_drop_down_options", f"DELETE FROM t; {INSERT}"),
        ("20240301_hosts", "20240301_drop_undo_history", "DROP TABLE history"),
        ("005_sign_up", "005_drill_down_reports", CREATE_OTHER),
        ("005_to_do_lists", "005_undo_history", CREATE_OTHER),
        ("sign_up", "drill_down_reports", CREATE_OTHER),
    ],
)
async def test_unrelated_migrations_may_share_a_version(partner, name, sql, tmp_path):
    assert len(accepted(write_files(tmp_path, {f"{partner}.sql": CREATE + INDEX, f"{name}.sql": sql}))) == 2


@pytest.mark.parametrize("version", ["001", "V1_", "20240301", "V2024.03.01_", "20240301120000"])
@pytest.mark.parametrize(
    ("partner", "name", "sql"),
    [
        ("users", "users_down", INSERT),
        ("users_up_sqlite", "users_down_sqlite", INSERT),
        ("drop_users_up", "restore_users_down", CREATE_OTHER),
        ("up_drop_users", "down_restore_users", CREATE_OTHER),
        ("init", "schema_rollback_script", DROP),
        ("seed", "undo_seeding", "DELETE FROM t"),
        ("speed", "drop_index_rollback", "DROP INDEX i"),
        ("add_index", "index_rollback_script", "DROP INDEX i"),
        ("unique_index", "revert_index_change", REINDEX),
        ("add_email", "remove_email_rollback", REBUILD),
        ("add_email", "add_email_rollback_script", REBUILD),
        ("add_email_up", "restore_schema_down", REBUILD),
    ],
)
async def test_an_undo_script_is_rejected_with_any_kind_of_version(version, partner, name, sql, tmp_path):
    files = {f"{version}_{partner}.sql": CREATE + INDEX, f"{version}_{name}.sql": sql}
    with pytest.raises(aioraft.ConfigError, match=rf"{name}\.sql' looks like an undo script"):
        accepted(write_files(tmp_path, files))


async def test_nothing_runs_before_a_directory_is_rejected(tmp_path):
    async with connected(directory(tmp_path, "1_a.sql 2_b_down.sql 2_b_up.sql")) as db:
        with pytest.raises(MigrationError, match=r"2_b_down\.sql") as raised:
            await db.execute(CREATE)
        assert isinstance(raised.value, aioraft.ConfigError)
        assert (raised.value.name, raised.value.outcome) == ("2_b_down", aioraft.Outcome.NOT_COMMITTED)
        assert await applied(db._node) == []


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("names", "history"),
    [
        ("1_down.sql 1_up.sql", ["1_down", "1_up"]),
        ("V1_1__b.sql V1__a.sql", ["V1_1__b", "V1__a"]),
        ("2.sql.sqlite 1.sql 3.sql", ["1", "3"]),
        ("2/up.sql 1.sql 3.sql", ["1", "3"]),
    ],
)
async def test_a_database_that_is_past_a_defect_warns_and_takes_new_migrations(names, history, tmp_path, caplog):
    async with connected(dict.fromkeys(history, CREATE)) as old:
        await old.migrate()
        db = connect(old._node, migrations=directory(tmp_path, names))
        await db.migrate()
        await db.migrate()
        [warning] = warnings(caplog)
        assert repr(re.split("[ /]", names)[0]) in warning

        await connect(old._node, migrations=directory(tmp_path, "V4__c.sql")).migrate()
        with pytest.raises(aioraft.ConfigError, match="undo script"):
            await connect(old._node, migrations=directory(tmp_path, "V4__a_down.sql", DROP)).migrate()
        assert await applied(old._node) == [*history, "V4__c"]


async def test_no_new_migration_passes_a_skipped_file(tmp_path):
    plan = load_migrations(directory(tmp_path, "1.sql 2.sql.sqlite"))
    history = {"1": plan.migrations[0].digest}
    assert plan.first_pending(history) is None
    with pytest.raises(aioraft.ConfigError, match=r"2\.sql\.sqlite"):
        load_migrations(directory(tmp_path, "3.sql")).first_pending(history)


@pytest.mark.slow
async def test_a_lagging_replica_does_not_reject_what_the_cluster_has_run(tmp_path):
    async with Cluster(3, Database) as cluster:
        leader = await cluster.leader()
        await cluster.wait_agreement()
        follower = next(node for node in cluster.nodes if node is not leader)
        cluster.isolate(follower.id)
        await connect(leader, migrations={"1_down": CREATE, "1_up": CREATE}).migrate()
        db = connect(follower, migrations=directory(tmp_path, "1_down.sql 1_up.sql"))
        with pytest.raises(aioraft.ReadTimeoutError):
            await db.migrate(timeout=1)
        cluster.heal()
        assert await db.fetch("SELECT * FROM t") == []


# Prisma's order


def prisma_directory(folder, names, lock="migration_lock.toml"):
    return write_files(folder, {lock: "", **{f"{name}/migration.sql": CREATE for name in names.split()}})


@pytest.mark.parametrize("lock", ["migration_lock.toml", "Migration_Lock.TOML"])
@pytest.mark.parametrize("names", ["20240105_b 20240105093000_a", "9_a 10_b", "0_init 0001_a", "v1_a seed"])
async def test_folders_that_prisma_orders_differently_are_rejected_only_beside_its_lock_file(names, lock, tmp_path):
    assert [migration.name for migration in accepted(prisma_directory(tmp_path, names, "other.toml"))] == names.split()
    with pytest.raises(aioraft.ConfigError, match=".*".join([*names.split(), "Prisma"])):
        accepted(prisma_directory(tmp_path, names, lock))


async def test_folders_in_prismas_order_have_no_defect(tmp_path):
    names = "0_init 20240105093000_B 20240105093000_a 20240106_c 20240107080000 seed"
    plan = load_migrations(prisma_directory(tmp_path, names))
    assert [migration.name for migration in plan.migrations] == names.split()
    assert plan.defects == ()


@pytest.mark.parametrize("history", [["9_a"], ["9_a", "10_b"]])
async def test_a_database_that_has_left_prismas_order_warns_and_takes_new_migrations(history, tmp_path, caplog):
    async with connected(dict.fromkeys(history, CREATE)) as old:
        await old.migrate()
        await connect(old._node, migrations=prisma_directory(tmp_path, "9_a 10_b 11_c")).migrate()
        assert await applied(old._node) == ["9_a", "10_b", "11_c"]
        [warning] = warnings(caplog)
        assert "Prisma" in warning

        # Neither folder of this pair has run, so they can still be renamed.
        with pytest.raises(aioraft.ConfigError, match="99_d"):
            await connect(old._node, migrations=prisma_directory(tmp_path, "99_d 100_e")).migrate()


# Programs


@pytest.mark.parametrize(
    "names",
    [
        "2_fill.py 2_add.sql",
        "2_add.PY 2_add.sql",
        "V2__Fill.java V2__add.sql",
        "2024-03-02_fill.go 20240302_add.up.sql",
        "2_fill.sql.j2 2_add.sql",
        "2_fill_latest.rb 2_add.sql",
        "3_fill.exs 2_add.sql",
        "2_fill.ts 2_add/migration.sql",
        "2_add/data-migration.ts 2_add/migration.sql",
        "2_fill/main.go 2_add.sql",
    ],
)
async def test_a_program_beside_a_script_is_reported_but_not_rejected(names, tmp_path):
    plan = load_migrations(directory(tmp_path, names))
    assert plan.skipped_programs == (names.split()[0],)
    assert plan.defects == ()


@pytest.mark.parametrize(
    "names",
    [
        "1_a.sql README.md 1_a.md atlas.sum 1_a.sql.sha256 1_snapshot.json meta/1_snapshot.json embed.go __init__.py",
        "1_a.sql 1_a.sql~ 1_a.py~ 1_a.py.bak 1_a.sql.orig .1_a.py.swp #1_a.py# 1_a.pyc __pycache__/1_a.cpython-311.pyc",
        "1_a.sql 1_a.sql.j2 1_a.tmpl 1_a.sql.gz 1_a_test.go 1_a.spec.ts 1_a.sql.d.ts 1_a.down.js",
        "1_a/up.sql 1_a/up.sql.j2 1_a/README.md 1_a/metadata.toml 1_a/__init__.py 1_a/test_up.py 1_a/down.ts 1_a/.x.js",
    ],
)
async def test_a_file_that_migrates_nothing_is_not_reported(names, tmp_path):
    plan = load_migrations(directory(tmp_path, names))
    assert (plan.skipped_programs, plan.defects) == ((), ())


async def test_a_rejected_program_is_not_reported_twice(tmp_path):
    plan = load_migrations(directory(tmp_path, "1_a.sql 2_fill.py"))
    assert [defect.name for defect in plan.defects] == ["2_fill.py"]
    assert plan.skipped_programs == ()


@pytest.mark.parametrize("name", ["1_fill.py", "1_a%s_größe.py"])
async def test_a_skipped_program_is_logged_once(name, tmp_path, caplog):
    async with connected(directory(tmp_path, f"1_a.sql {name}")) as db:
        await db.execute(INSERT)
        await db.migrate()
        await connect(db._node, migrations=tmp_path).execute(INSERT)
    [warning] = warnings(caplog)
    assert name in warning


async def test_a_skipped_program_is_logged_even_if_a_migration_fails(tmp_path, caplog):
    async with connected(directory(tmp_path, "1_a.sql 1_fill.py", INSERT)) as db:
        for _ in range(2):
            with pytest.raises(MigrationError, match="no such table"):
                await db.migrate()
    assert sum("1_fill.py" in warning for warning in warnings(caplog)) == 1


# Scripts


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "script",
    [
        f"-- +goose Up\n-- +goose StatementBegin\n{CREATE}\n-- +goose StatementEnd\n{INSERT}\n-- +goose Down\n{DROP}",
        f"-- +goose Down\n{DROP}\n  -- +goose Up\n{CREATE}{INSERT}",
        f"\ufeff--migrate:up\n{CREATE}{INSERT}\n --migrate:down transaction:false\n{DROP}\n-- migrate:down\nVACUUM",
        f"-- migrate:up\n{CREATE[:-1]}\n-- migrate:down\n{DROP}\n-- migrate:up\n{INSERT}\n-- migrate:down",
        f"-- +migrate Up\n{CREATE}{INSERT}\n-- +migrate Down notransaction\n-- Down\n{DROP}",
        f"-- migrate:up\n{CREATE}\n-- migrate:down cannot restore this\n{INSERT}\n-- migrate:down\n{DROP}",
        f"{CREATE}\n-- keep the rows that we drop below\n{INSERT}",
        f"{CREATE}\n-- this must not slow the server\n-- down\n{INSERT}",
        f"{CREATE}\n/*\n-- Down\n{DROP}\n*/{INSERT}",
        f"{CREATE}{INSERT}\n-- Down\n-- {DROP}",
        f"CREATE TABLE IF NOT EXISTS t (\n-- down\nx);{INSERT}",
    ],
)
async def test_exactly_the_up_sections_run(script, newline):
    [migration] = accepted({"1": script.replace("\n", newline)})
    assert migration.digest == accepted({"1": CREATE + INSERT})[0].digest


@pytest.mark.parametrize(
    "script",
    [
        f"-- +goose Up\nINSERT INTO t VALUES ('Download\n-- +goose Down\n');{DROP}",
        f"-- Rollback\n{DROP}",
        f"{CREATE} INSERT INTO u SELECT * FROM t;\n-- tear down the scratch table\n{DROP}",
        f"{CREATE}\n-- roll back if this fails\n{INSERT}{DROP}",
        f"{INSERT}\n-- Rollback:\n-- {CREATE}\n{DROP}",
    ],
)
async def test_a_migration_may_drop_a_table_after_text_that_resembles_a_marker(script):
    assert DROP.encode() in accepted({"1": script})[0].command


@pytest.mark.parametrize(
    "script",
    [
        *(
            f"{DROP} -- unused\n{marker}\n{CREATE}"
            for marker in ("-- down", "-- Down Migration", "# --- !Downs", "-- //@UNDO", "-- +goose Down")
        ),
        f"{DROP}\n---- create above / drop below ----\n{CREATE}",
        f"-- up\n-- nothing to do\n-- down\n{INSERT}",
        f"{CREATE}\n-- that is all\n-- down\n{DROP}",
        f"-- +goose Up\n{DROP}\n-- +goose Down to restore it\n{CREATE}",
        f"-- +goose Up\n{DROP}\n-- +goose  Down\n{CREATE}",
        f"-- migrate:up\n{DROP} -- migrate:down\n{CREATE}",
        f"-- migrate:up\n{CREATE}\n-- migrate:down\n-- migrate:up has created it\n{DROP}",
        f"{CREATE}\n-- =====\n-- ROLLBACK\n-- =====\n{DROP}",
        f"{CREATE}{INSERT}\n-- To roll back, run:\n{DROP}",
        'ALTER TABLE t ADD y;\n-- name: down\nALTER TABLE "T" DROP COLUMN y',
        f"/* Up */ {DROP} /* Down */ {CREATE}",
    ],
)
async def test_any_other_down_section_is_rejected(script):
    with pytest.raises(aioraft.ConfigError, match="down section"):
        accepted({"1": script})


ASSERTIONS = [
    "CREATE TABLE a (holds CHECK (holds)); INSERT INTO a SELECT count(*) = 0 FROM t;",
    'CREATE TABLE "A" (n CHECK (n = 0)); INSERT OR ABORT INTO "A"(n) VALUES ((SELECT count(*) FROM t));',
    "CREATE TABLE a (x UNIQUE NOT NULL); WITH known AS (SELECT x FROM t) INSERT INTO a SELECT x FROM known;",
]


@pytest.mark.parametrize("assertion", ASSERTIONS)
@pytest.mark.parametrize(
    "remark",
    [
        "-- If an account has no email, the CHECK has made the whole migration roll back by now.",
        "-- no rollback so far, so the rows are fine",
        "-- Tear down the scratch table",
        "/* A violation would undo\n   the whole migration. */",
        "-- A violation makes the migration\n-- roll back before this line.",
        "-- A violation has already caused a\n-- rollback.",
    ],
)
async def test_a_remark_may_precede_the_drop_of_an_assertion_table(remark, assertion):
    assert b"DROP TABLE a" in accepted({"1": f"{assertion}\n{remark}\nDROP TABLE a;"})[0].command


@pytest.mark.parametrize(
    "marker",
    [
        "-- === ROLLBACK ===",
        "-- name: down",
        "-- Manual rollback steps",
        "-- Revert the changes of this migration.",
        "-- Roll back this migration",
        "-- Run this to undo the migration.",
        "-- The statements below revert this migration.",
        "-- This file should undo anything in `up.sql`",
        "-- Add down migration script here",
        "-- If the release fails, roll back with:",
    ],
)
async def test_a_down_section_may_not_drop_a_table_that_was_filled_from_a_query(marker):
    with pytest.raises(aioraft.ConfigError, match="down section"):
        accepted({"1": f"{ASSERTIONS[0]}\n{marker}\nDROP TABLE a;"})


@pytest.mark.parametrize(
    "script",
    [
        *(
            f"CREATE TABLE t ({columns}); INSERT INTO t {rows};\n-- A rollback only needs a drop.\n{DROP}"
            for columns, rows in [
                ("x CHECK (x)", "VALUES (1)"),
                ("x", "SELECT x FROM u"),
                ("x PRIMARY KEY CHECK (x)", "SELECT x FROM u"),
            ]
        ),
        f"{CREATE}{ASSERTIONS[0]} CREATE TABLE u (x);\n-- These will undo it all.\nDROP TABLE a; DROP TABLE u;",
        f"{INSERT}\n-- that is all\n-- Rollback.\nDELETE FROM t;",
    ],
)
async def test_a_sentence_does_not_hide_a_down_section(script):
    with pytest.raises(aioraft.ConfigError, match="down section"):
        accepted({"1": script})


async def test_variables_are_not_stored_as_text():
    with pytest.raises(aioraft.ConfigError, match="ENVSUB"):
        accepted({"1": "-- +goose Up\n-- +goose ENVSUB ON\nINSERT INTO t VALUES ('${REGION}')"})


async def test_empty_migrations_are_recorded_and_not_taken_for_each_other():
    async with connected({"1": "-- only for PostgreSQL", "2": "BEGIN;\nCOMMIT;"}) as db:
        await db.migrate()
        await connect(db._node, migrations={"3": "", "4": CREATE}).migrate()
        assert await applied(db._node) == ["1", "2", "3", "4"]


DUMP = """
    PRAGMA foreign_keys=OFF; BEGIN TRANSACTION;
    CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT);
    PRAGMA writable_schema=ON; {}; PRAGMA writable_schema=OFF;
    COMMIT;
"""


async def test_a_dump_keeps_its_counters():
    counters = """
        CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
        DELETE FROM sqlite_sequence; INSERT INTO sqlite_sequence VALUES('t',7)
    """
    async with connected({"1": DUMP.format(counters)}) as db:
        assert (await db.execute("INSERT INTO t DEFAULT VALUES")).lastrowid == 8


async def test_a_dump_cannot_write_the_schema_table():
    with pytest.raises(aioraft.ConfigError, match="import-sqlite"):
        accepted({"1": DUMP.format("INSERT INTO sqlite_schema(type,name) VALUES('table','f')")})
