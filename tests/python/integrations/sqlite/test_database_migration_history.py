"""Pending migrations are refused if another tool has run them, or if a program should run before them (rule E28)."""

import asyncio
import hashlib

import pytest

from aioraft.sqlite import MigrationError, connect
from aioraft.sqlite._database._migration_history import record_imported
from aioraft.sqlite._database._migrations import load_migrations
from aioraft.sqlite._database._requests import Script
from tests.support.databases import connected, write_files

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def run_script(db, sql):
    await db._node.propose(Script.parse(sql).as_write().encode())


# Other tools

SCRIPTS = (
    "CREATE TABLE IF NOT EXISTS price (amount);\nALTER TABLE price ADD unit",
    "UPDATE price SET amount = amount * 100;\nDROP TABLE IF EXISTS old",
    "UPDATE price SET amount = amount + 1",
)
"""The other tool has run the first two."""
PRICES = "CREATE TABLE price (amount, unit); INSERT INTO price (amount) VALUES (500)"
NUMBERED = "001_prices 002_100_cents 010_fee"
FLYWAY = "flyway_schema_history (installed_rank, version, type, success)"
PRISMA = "_prisma_migrations (migration_name, finished_at, rolled_back_at)"
DIGEST_WITH_CRLF = hashlib.sha256(SCRIPTS[1].replace("\n", "\r\n").encode()).hexdigest()
HISTORIES = {
    "golang-migrate": (NUMBERED, "schema_migrations (version, dirty)", "(2, 0)"),
    "dbmate": (NUMBERED, "schema_migrations (version)", "('001'), ('002'), ('011'), ('x')"),
    "goose": (
        NUMBERED,
        "goose_db_version (id, version_id, is_applied)",
        "(1, 0, 1), (2, 1, 1), (3, 2, 1), (4, 10, 1), (5, 10, 0)",
    ),
    "sqlx": (NUMBERED, "_sqlx_migrations (version, success)", "(1, 1), (2, 1)"),
    "sql-migrate": (NUMBERED, "gorp_migrations (id)", "('001_prices.sql'), ('002_100_cents.sql')"),
    "diesel": (
        "2024-01-31-120000_a 2024-02-01-120000-0000_b 2024-02-01-120001_c",
        "__diesel_schema_migrations (version)",
        "('20240131120000'), ('202402011200000000')",
    ),
    "Drizzle": (NUMBERED, "__drizzle_migrations (hash)", f"('edited'), ('{DIGEST_WITH_CRLF}')"),
    "Prisma": (NUMBERED, PRISMA, "('001_prices', 1, NULL), ('002_100_cents', 2, NULL), ('010_fee', NULL, 3)"),
    "Flyway": (
        "V1__a V2_0__b V2_1__c",
        FLYWAY,
        "(1, '1.5', 'BASELINE', 1), (2, '2', 'SQL', 1), (3, NULL, 'SQL', 1), (4, '2.1', 'SQL', 1), "
        "(5, '2.1', 'UNDO_SQL', 1)",
    ),
}


async def add_history(db, table, rows):
    await run_script(db, f"{PRICES}; CREATE TABLE {table}; INSERT INTO {table} VALUES {rows}")


@pytest.mark.mostly_slow
@pytest.mark.parametrize("tool", HISTORIES)
async def test_the_migrations_of_another_tool_are_refused_until_they_are_recorded(tool):
    names, table, rows = HISTORIES[tool]
    migrations = dict(zip(names.split(), SCRIPTS, strict=True))
    async with connected(migrations) as db:
        await add_history(db, table, rows)
        with pytest.raises(MigrationError, match=f"{tool} has already run .* and 1 more.*--record-migrations"):
            await db.migrate()
        assert await record_imported(db._node, load_migrations(migrations)) == names.split()[:2]
        await db.migrate()
        assert await db.fetch("SELECT amount FROM price") == [{"amount": 501}]
        recorded = await db.fetch("SELECT sql FROM aioraft_migration ORDER BY rowid")
        assert tuple(row["sql"] for row in recorded) == SCRIPTS


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("table", "rows"), [("schema_migrations (version, dirty)", "(2, 1)"), (PRISMA, "('002_100_cents', NULL, NULL)")]
)
async def test_an_unfinished_migration_is_neither_run_nor_recorded(table, rows):
    migrations = dict(zip(NUMBERED.split(), SCRIPTS, strict=True))
    async with connected(migrations) as db:
        await add_history(db, table, rows)
        for call in (db.migrate(), record_imported(db._node, load_migrations(migrations))):
            with pytest.raises(MigrationError, match="'002_100_cents' unfinished"):
                await call


@pytest.mark.slow
async def test_a_table_that_only_has_the_name_of_a_history_is_ignored():
    async with connected({"001": SCRIPTS[2]}) as db:
        await add_history(db, "schema_migrations (name)", "('001')")
        await run_script(db, "CREATE VIEW broken AS SELECT * FROM missing")
        assert await db.fetch("SELECT amount FROM price") == [{"amount": 501}]


# Programs

USERS = "CREATE TABLE user (name); CREATE VIRTUAL TABLE search USING fts5 (text)"
SEED = "INSERT INTO user VALUES ('Ann')"
LATER = {"2_add.sql": "ALTER TABLE user ADD last_name", "3_drop.sql": "ALTER TABLE user DROP name"}


async def deploy(db, folder, files):
    await connect(db._node, migrations=write_files(folder, files)).migrate()


async def columns(db):
    return [row["name"] for row in await db.fetch("PRAGMA table_info(user)")]


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("program", "script"),
    [("2_fill.py", "{}.sql"), ("2_a.py", "{}.sql"), ("2_fill/main.go", "{}.sql"), ("2_add/fill.ts", "{}/up.sql")],
)
async def test_a_pending_program_is_refused_until_it_is_exempt(program, script, tmp_path):
    later = {script.format(name.removesuffix(".sql")): sql for name, sql in LATER.items()}
    async with connected(None) as db:
        await deploy(db, tmp_path, {script.format("1_users"): f"{USERS}; {SEED}"})
        with pytest.raises(MigrationError, match=f'{program}.*"aioraft: not a migration"'):
            await deploy(db, tmp_path, later | {program: ""})
        assert await columns(db) == ["name"]
        await deploy(db, tmp_path, {program: "# aioraft: not a migration"})
        assert await columns(db) == ["last_name"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "cp1252"])
async def test_a_program_with_its_own_version_can_be_exempt_too(tmp_path, encoding):
    (tmp_path / "2_check.py").write_text("# Zoë\n# Aioraft:\N{NO-BREAK SPACE}Not a migration", encoding)
    plan = load_migrations(write_files(tmp_path, {"1_a.sql": USERS}))
    assert (plan.defects, plan.programs) == ((), ())


@pytest.mark.mostly_slow
@pytest.mark.parametrize("earlier", [{}, {"0_tables.sql": USERS}])
async def test_a_program_is_skipped_if_the_database_had_no_rows_before_the_run(earlier, tmp_path):
    async with connected(None) as db:
        if earlier:
            await deploy(db, tmp_path, earlier)
        await deploy(db, tmp_path, {"0_tables.sql": USERS, "1_seed.sql": SEED, "2_fill.py": ""} | LATER)
        assert await columns(db) == ["last_name"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "rows",
    [
        "INSERT INTO search VALUES ('a')",
        "CREATE VIRTUAL TABLE unreadable USING fts4 (content='', text); INSERT INTO unreadable (docid) VALUES (1)",
    ],
)
async def test_the_rows_of_a_virtual_table_count(rows, tmp_path):
    async with connected(None) as db:
        await run_script(db, f"{USERS}; {rows}")
        with pytest.raises(MigrationError, match="2_fill"):
            await deploy(db, tmp_path, LATER | {"2_fill.py": ""})


@pytest.mark.slow
async def test_a_database_is_past_a_program_once_it_has_run_a_later_version(tmp_path):
    migrations = {"1_users": f"{USERS}; {SEED}", "2_add": LATER["2_add.sql"]}
    files = {f"{name}.sql": sql for name, sql in migrations.items()} | {"2_a.py": ""}
    async with connected(migrations) as db:
        await db.migrate()
        await deploy(db, tmp_path, files)  # nothing is pending
        late = asyncio.ensure_future(deploy(db, tmp_path, LATER | {"4_more.sql": "DELETE FROM user"}))
        await asyncio.sleep(0.5)
        assert await columns(db) == ["name", "last_name"]
        # Another process, which found the database empty, runs the next migration meanwhile.
        await connect(db._node, migrations=migrations | {"3_drop": LATER["3_drop.sql"]}).migrate()
        await late
        assert await db.fetch("SELECT * FROM user") == []
