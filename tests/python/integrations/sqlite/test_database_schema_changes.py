"""Reads and writes of a `Database` use the current schema, whatever their connection has compiled (rule E25)."""

import asyncio
import sqlite3

import pytest

from aioraft.sqlite import Database
from tests.support.databases import connected
from tests.support.sql_requests import copy_state, question, read, read_pooled, write

PEOPLE = "CREATE TABLE team (id); CREATE TABLE person (name); CREATE VIEW answer AS SELECT 1 AS n"
NEW_VIEW = "DROP VIEW answer; CREATE VIEW answer AS SELECT 2 AS n"
JOIN = "SELECT count(*) FROM person JOIN team USING (id)"


@pytest.mark.parametrize("fetch", [read, read_pooled])
def test_a_read_sees_a_schema_change(opened, fetch):
    machine = opened(Database)
    write(machine, PEOPLE)
    for change, query in {
        NEW_VIEW: "SELECT n FROM answer",
        "CREATE INDEX by_name ON person (name)": "PRAGMA index_info(by_name)",
        "CREATE INDEX by_id ON team (id)": "EXPLAIN QUERY PLAN SELECT * FROM team WHERE id = 1",
        "CREATE TABLE badge (id PRIMARY KEY REFERENCES badge)": "SELECT * FROM pragma_foreign_key_list('badge')",
        "CREATE TABLE tag (name UNIQUE)": "PRAGMA index_list(tag)",
        "DROP TABLE tag": "PRAGMA table_list",
    }.items():
        before = fetch(machine, query)
        write(machine, change)
        assert fetch(machine, query) != before, query
    write(machine, "ALTER TABLE person ADD id")
    assert fetch(machine, JOIN) == [[0]]


def test_a_read_of_an_older_state_leaves_no_outdated_schema_in_the_pool(opened):
    machine = opened(Database)
    write(machine, PEOPLE)
    pinned = machine._aioraft_database().pin()
    write(machine, "CREATE INDEX by_id ON team (id)")
    explain = "EXPLAIN QUERY PLAN SELECT * FROM team WHERE id = 1"
    assert b"by_id" not in pinned.run(question(explain))
    assert "by_id" in str(read_pooled(machine, explain))


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_watch_sees_a_schema_change():
    async with connected({"people": PEOPLE}) as db:
        for name in "abcd":  # each run is on the loop or in a thread, at random
            results = db.watch(f"PRAGMA index_info({name})")
            assert await anext(results) == []
            await db.execute(f"CREATE INDEX {name} ON person (name)")
            async with asyncio.timeout(10):
                assert len(await anext(results)) == 1


HIGHEST = 2**63 - 1
ACCOUNTS = f"""
    CREATE TABLE account (id BIGINT PRIMARY KEY);
    CREATE TABLE Profile (id INTEGER PRIMARY KEY DEFAULT {HIGHEST}
        REFERENCES account ON UPDATE CASCADE ON DELETE SET DEFAULT);
    CREATE VIEW signup AS SELECT 1 AS id;
    INSERT INTO account VALUES (0); INSERT INTO profile VALUES (0); UPDATE account SET id = 1
"""
CASCADE = f"UPDATE account SET id = {HIGHEST}"
SET_DEFAULT = f"INSERT INTO account VALUES ({HIGHEST}); DELETE FROM account WHERE id = 1"


def trigger(body="INSERT INTO profile SELECT 1 WHERE 0"):
    return f"CREATE TRIGGER signing INSTEAD OF UPDATE ON signup BEGIN {body}; END"


@pytest.fixture
def accounts(opened):
    machine = opened(Database)
    write(machine, ACCOUNTS)
    write(machine, "UPDATE account SET id = 2; UPDATE account SET id = 1")  # fills the caches
    return machine


@pytest.mark.parametrize(
    "body",
    ["REPLACE INTO [PROFILE] VALUES (1)", "UPDATE profile SET id = 1", "SELECT 1; UPDATE OR FAIL 'profile' SET id = 1"],
)
def test_the_target_of_a_trigger_that_never_ran_cannot_get_the_highest_rowid(accounts, body):
    write(accounts, trigger(body))
    for sql in (CASCADE, SET_DEFAULT):
        with pytest.raises(sqlite3.NotSupportedError, match="Profile would have"):
            write(accounts, sql)


def test_a_trigger_counts_from_its_creation_until_its_rollback(accounts):
    with pytest.raises(sqlite3.NotSupportedError, match="rowid"):
        write(accounts, f"{trigger()}; UPDATE signup SET id = 1; {CASCADE}")
    assert write(accounts, CASCADE).rowcount == 1


def test_a_cascade_to_another_table_keeps_its_outcome_and_no_insert_can_follow(accounts):
    write(accounts, f"{trigger()}; UPDATE signup SET id = 1; DROP TRIGGER signing; {trigger('DELETE FROM profile')}")
    assert write(accounts, CASCADE).rowcount == 1
    with pytest.raises(sqlite3.NotSupportedError, match="rowid"):
        write(accounts, "PRAGMA foreign_keys = OFF; INSERT INTO profile VALUES (NULL)")


def test_a_restore_replaces_the_schema_for_reads_and_writes(accounts, opened):
    source = opened(Database)
    write(source, f"{ACCOUNTS}; {trigger()}; CREATE INDEX by_id ON profile (id)")
    assert not read(accounts, "PRAGMA index_info(by_id)")
    copy_state(source, accounts)
    assert read(accounts, "PRAGMA index_info(by_id)")
    with pytest.raises(sqlite3.NotSupportedError, match="rowid"):
        write(accounts, CASCADE)
