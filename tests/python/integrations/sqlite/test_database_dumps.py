"""The dumps of Python's `iterdump` and of DB Browser load, as a script and as a migration."""

import contextlib
import sqlite3

import pytest

from aioraft.sqlite import Database
from aioraft.sqlite._database._requests import Script
from tests.support.databases import connected
from tests.support.sql_requests import read, write

WRITER = "CREATE TABLE writer (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT);"
SOURCES = {
    "child first": f"""
        {WRITER} CREATE TABLE book (title, writer REFERENCES writer ON DELETE CASCADE);
        INSERT INTO writer VALUES (1, 'Ann'), (5, 'Bob'); INSERT INTO book VALUES ('a;b', 1);
        CREATE INDEX by_writer ON book (writer); DELETE FROM writer WHERE id = 5;
        CREATE TRIGGER adding AFTER INSERT ON writer BEGIN INSERT INTO book VALUES ('new', new.id); END;
        ANALYZE
    """,
    "own parent": "CREATE TABLE a (id INTEGER PRIMARY KEY, boss REFERENCES a); INSERT INTO a VALUES (1, 2), (2, NULL)",
    "unique index": """
        CREATE TABLE a (code); CREATE UNIQUE INDEX one ON a (code); CREATE TABLE b (code REFERENCES a (code));
        INSERT INTO a VALUES ('x'); INSERT INTO b VALUES ('x')
    """,
    "replace": """
        CREATE TABLE b (id PRIMARY KEY ON CONFLICT REPLACE); CREATE TABLE a (b REFERENCES "B");
        INSERT INTO b VALUES (1); INSERT INTO a VALUES (1)
    """,
}

DB_BROWSER = """BEGIN TRANSACTION;
CREATE TABLE IF NOT EXISTS "book" (
	"title"	TEXT,
	"writer"	INTEGER,
	FOREIGN KEY("writer") REFERENCES "writer"("id") ON DELETE CASCADE
);
CREATE TABLE IF NOT EXISTS "writer" (
	"id"	INTEGER,
	PRIMARY KEY("id" AUTOINCREMENT)
);
INSERT INTO "book" ("title","writer") VALUES ('Bolts',1),
 ('Nuts',2);
INSERT INTO "writer" ("id") VALUES (1),
 (2);
CREATE INDEX IF NOT EXISTS "by_writer" ON "book" (
	"writer"
);
COMMIT;
"""
OVERWRITING = DB_BROWSER.replace('IF NOT EXISTS "book"', "book").replace(
    "BEGIN TRANSACTION;", 'BEGIN TRANSACTION; DROP TABLE IF EXISTS "book"; DROP TABLE IF EXISTS "writer";'
)


@pytest.mark.parametrize("source", SOURCES)
def test_a_dump_of_iterdump_loads_with_all_rows(source, opened):
    machine = opened(Database)
    with contextlib.closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(SOURCES[source])
        write(machine, "\n".join(plain.iterdump()))
        tables = plain.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_stat*'")
        for (table,) in tables.fetchall():
            assert read(machine, f"SELECT * FROM {table}") == list(map(list, plain.execute(f"SELECT * FROM {table}")))


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("dump", [DB_BROWSER, OVERWRITING], ids=["keeping", "overwriting"])
async def test_a_dump_of_db_browser_is_a_migration(dump):
    async with connected({"dump": dump}) as db:
        await db.execute("DELETE FROM writer WHERE id = 1")
        assert await db.fetch("SELECT title FROM book") == [{"title": "Nuts"}]


def test_a_dump_with_a_missing_parent_is_rejected(opened):
    with pytest.raises(sqlite3.IntegrityError, match="book would have no parent"):
        write(opened(Database), DB_BROWSER.replace("'Nuts',2", "'Nuts',3"))


def test_a_dump_into_existing_tables_skips_no_cascade(opened):
    machine = opened(Database)
    existing = """
        CREATE TABLE writer (id INTEGER PRIMARY KEY ON CONFLICT REPLACE); INSERT INTO writer VALUES (1);
        CREATE TABLE prize (writer REFERENCES writer ON DELETE CASCADE); INSERT INTO prize VALUES (1)
    """
    write(machine, existing)
    write(machine, DB_BROWSER)
    assert read(machine, "SELECT * FROM prize") == []


TABLES = "CREATE TABLE a (id PRIMARY KEY); CREATE TABLE b (a REFERENCES a);"
INTERLEAVED = "INSERT INTO a VALUES (1); INSERT INTO b VALUES (1); INSERT INTO a VALUES (2);"


@pytest.mark.parametrize(
    "sql",
    [
        f"{TABLES} {INTERLEAVED}",
        f"BEGIN; {TABLES} INSERT INTO a VALUES (1); INSERT INTO b VALUES (1); COMMIT",
        f"BEGIN; {TABLES} {INTERLEAVED} DELETE FROM a; COMMIT",
        f"BEGIN; {TABLES} {INTERLEAVED} INSERT OR REPLACE INTO a VALUES (1); COMMIT",
        f"BEGIN; {TABLES} {INTERLEAVED} INSERT INTO a VALUES (1) ON CONFLICT DO UPDATE SET id = 3; COMMIT",
        f"BEGIN; {TABLES} {INTERLEAVED} INSERT INTO other VALUES (1); COMMIT",
        f"BEGIN; {TABLES} CREATE TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM a; END; {INTERLEAVED} COMMIT",
    ],
)
def test_a_script_that_is_no_such_dump_keeps_foreign_keys_on(sql):
    assert Script.parse(sql).as_write().isolation.name == "ALONE"
