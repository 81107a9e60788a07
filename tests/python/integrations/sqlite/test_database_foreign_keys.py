"""A write that drops a table or defers foreign keys skips no cascade, and a rebuild keeps its child rows (rule E32)."""

import asyncio
import contextlib
import sqlite3

import pytest

from aioraft.sqlite import Database, MigrationError, Statement, connect
from aioraft.sqlite._database._migration_dry_run import dry_run
from aioraft.sqlite._database._migrations import load_migrations
from aioraft.testing import Cluster
from tests.support.databases import connected
from tests.support.sql_requests import read, write

PERSON = "(id INTEGER PRIMARY KEY, name TEXT UNIQUE, age)"
CASCADE = "ON DELETE CASCADE ON UPDATE CASCADE"
STAGING = ["CREATE TABLE staging (x)", "DROP TABLE staging"]
REBUILD = [
    f"CREATE TABLE new {PERSON}",
    "INSERT INTO new SELECT * FROM person",
    "DROP TABLE person",
    "ALTER TABLE new RENAME TO person",
]
REPLACE_BOB = ["DELETE FROM person WHERE name = 'bob'", "INSERT INTO person (name) VALUES ('cem')"]
"""cem gets the rowid of bob."""
PERMITS = "SELECT person, role FROM permit ORDER BY role"
BOTH = [[2, "admin"], [1, "reader"]]
READER = [[1, "reader"]]


def schema(action=CASCADE, person=PERSON, key=""):
    return f"""
        CREATE TABLE Person {person};
        CREATE TABLE permit (Person REFERENCES PERSON {key} {action}, role);
        INSERT INTO person (id, name) VALUES (1, 'ann'), (2, 'bob');
        INSERT INTO permit VALUES (1, 'reader'), (2, 'admin');
    """


def script(*statements):
    return ";".join(statements)


@pytest.fixture
def people(opened):
    def open_people(sql=None):
        machine = opened(Database)
        write(machine, sql or schema())
        return machine

    return open_people


def permits_in_sqlite(setup, statements):
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.executescript(f"PRAGMA foreign_keys = ON; {setup}; {script(*statements)}")
        return list(map(list, db.execute(PERMITS)))


FIRING = "CREATE TABLE fired (name); CREATE TRIGGER firing AFTER INSERT ON fired BEGIN {}; END"
DELETE_OLD = "DELETE FROM person WHERE age"
CASCADES = {
    "delete": (schema(), REPLACE_BOB),
    "set null": (schema("ON DELETE SET NULL"), REPLACE_BOB),
    "update": (schema(), ["UPDATE person SET id = 3 WHERE id = 2", REPLACE_BOB[1]]),
    "rowid": (schema(), ["UPDATE person SET oid = 3 WHERE id = 2"]),
    "named key": (schema(key="(ID)"), ["UPDATE person SET id = 3 WHERE id = 2"]),
    "generated key": (
        schema(person="(id, name, twin AS (id) UNIQUE)", key="(twin)"),
        ["UPDATE person SET id = 3 WHERE id = 2"],
    ),
    "upsert": (schema(), ["INSERT INTO person (name) VALUES ('bob') ON CONFLICT (name) DO UPDATE SET id = 3"]),
    "replace": (schema(), ["REPLACE INTO person (id, name) VALUES (2, 'cem')"]),
    "update or replace": (schema(), ["UPDATE OR REPLACE person SET name = 'bob' WHERE id = 1"]),
    "replace in the table": (
        schema(person=PERSON.replace("KEY", "KEY ON CONFLICT REPLACE")),
        ["INSERT INTO person (id, name) VALUES (2, 'cem')"],
    ),
    "trigger": (schema() + FIRING.format(REPLACE_BOB[0]), ["INSERT INTO fired VALUES (1)"]),
    "replace in a trigger": (
        schema() + FIRING.format("REPLACE INTO person (id) VALUES (2)"),
        ["INSERT INTO fired VALUES (1)"],
    ),
    "trigger of an emptied table": (
        schema() + FIRING.format(REPLACE_BOB[0]).replace("AFTER INSERT", "AFTER DELETE"),
        ["INSERT INTO fired VALUES (1)", "DELETE FROM fired", "DROP TABLE fired"],
    ),
    "cached statement": (
        schema(),
        ["DELETE FROM permit WHERE 0", DELETE_OLD, "UPDATE person SET age = id - 1", DELETE_OLD],
    ),
    "new child": (
        f"CREATE TABLE person {PERSON}; INSERT INTO person (id) VALUES (1), (2), (3)",
        [
            "DELETE FROM person WHERE id = (SELECT max(id) FROM person)",
            f"CREATE TABLE permit (person REFERENCES person {CASCADE}, role)",
            "INSERT INTO permit VALUES (1, 'reader'), (2, 'admin')",
            "DELETE FROM person WHERE id = (SELECT max(id) FROM person)",
        ],
    ),
}


@pytest.mark.parametrize("case", CASCADES)
def test_a_batch_that_drops_a_table_cascades_as_sqlite_does(case, people):
    setup, statements = CASCADES[case]
    machine = people(setup)
    write(machine, [*STAGING, *statements])
    assert read(machine, PERMITS) == permits_in_sqlite(setup, statements) != BOTH


@pytest.mark.parametrize("action", ["", "ON DELETE RESTRICT"])
def test_a_dropped_table_does_not_let_a_new_row_adopt_children(action, people):
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        write(people(schema(action)), [*REPLACE_BOB, *STAGING])


@pytest.mark.parametrize("form", [list, lambda statements: script(*statements)], ids=["batch", "script"])
@pytest.mark.parametrize("statements", [[*REPLACE_BOB, *REBUILD], [*REBUILD, *REPLACE_BOB]], ids=["before", "after"])
def test_a_rebuild_beside_a_cascade_keeps_the_other_child_rows(form, statements, people):
    machine = people()
    write(machine, form(statements))
    assert read(machine, PERMITS) == READER
    write(machine, "DELETE FROM person")
    assert read(machine, PERMITS) == []


@pytest.mark.parametrize("action", ["ON DELETE SET NULL", "ON DELETE RESTRICT", ""])
def test_a_rebuild_with_foreign_keys_on_keeps_the_child_rows_of_any_action(action, people):
    machine = people(schema(action) + "INSERT INTO person (name) VALUES ('cem')")
    write(machine, ["DELETE FROM person WHERE name = 'cem'", *REBUILD])
    assert read(machine, PERMITS) == BOTH


def test_a_rebuild_is_rejected_if_sqlite_would_delete_the_child_rows(people, monkeypatch):
    monkeypatch.setattr(sqlite3, "SQLITE_IGNORE", sqlite3.SQLITE_OK)
    with pytest.raises(sqlite3.NotSupportedError, match="child rows"):
        write(people(), [*REPLACE_BOB, *REBUILD])


@pytest.mark.parametrize(
    "statements",
    [
        [*REBUILD[:2], "DELETE FROM person", *REBUILD[2:]],
        # With foreign keys on, SQLite rejects a change of `permit` while its parent table is missing.
        [
            "UPDATE person SET name = replace(name, 'a', 'A')",
            "DELETE FROM person WHERE 0",
            *REBUILD[:3],
            "UPDATE permit SET person = person",
            REBUILD[3],
        ],
        ["PRAGMA foreign_keys = OFF", *REPLACE_BOB, *STAGING, "PRAGMA foreign_keys = ON"],
        ["PRAGMA defer_foreign_keys = ON", "PRAGMA foreign_keys = OFF", *REPLACE_BOB],
        ["PRAGMA foreign_keys = OFF", "/* aioraft: foreign keys on */" + REPLACE_BOB[0], REPLACE_BOB[1]],
    ],
)
def test_a_script_that_needs_no_cascade_runs_with_foreign_keys_off(statements, people):
    machine = people()
    write(machine, ";".join(statements))
    assert read(machine, PERMITS) == BOTH


def test_foreign_keys_are_off_only_until_the_script_turns_them_on(people):
    machine = people()
    write(machine, script("PRAGMA foreign_keys = OFF", *REBUILD, "PRAGMA foreign_keys = ON", *REPLACE_BOB))
    assert read(machine, PERMITS) == READER
    with pytest.raises(sqlite3.NotSupportedError, match="split"):
        write(machine, script("UPDATE person SET id = -id", "PRAGMA foreign_keys = 0", "DELETE FROM person"))


def test_deferred_foreign_keys_cascade_and_are_checked_at_the_end(people):
    machine = people()
    swap = script("PRAGMA defer_foreign_keys = ON", "UPDATE person SET id = -id", "UPDATE person SET id = 3 + id")
    with pytest.raises(sqlite3.IntegrityError, match=r"no parent in PERSON$"):
        write(machine, script(swap, "INSERT INTO permit VALUES (3, 'guest')"))
    write(machine, script(swap, "INSERT INTO permit VALUES (3, 'guest')", "INSERT INTO person (id) VALUES (3)"))
    assert read(machine, PERMITS) == [[1, "admin"], [3, "guest"], [2, "reader"]]
    with pytest.raises(sqlite3.IntegrityError):
        write(machine, "INSERT INTO permit VALUES (9, 'guest')")


def test_a_deferred_violation_that_a_rebuild_removes_does_not_fail_the_commit(people):
    machine = people(schema(""))
    write(machine, script("PRAGMA defer_foreign_keys = ON", *REBUILD[:2], "DELETE FROM person WHERE 1", *REBUILD[2:]))
    assert read(machine, PERMITS) == BOTH


@pytest.mark.parametrize("sql", [[*REPLACE_BOB, *STAGING], script("PRAGMA defer_foreign_keys = ON", *REPLACE_BOB)])
def test_an_entry_without_the_releases_stamp_runs_no_cascade(sql, people):
    machine = people()
    write(machine, sql, level=0)
    assert read(machine, PERMITS) == BOTH


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_the_cascades_of_a_migration_and_a_batch_run_on_every_node():
    migrations = {"people": schema(), "bob": script(*REPLACE_BOB, *REBUILD)}
    async with Cluster(3, Database) as cluster, cluster.connect() as client:
        db = connect(client, migrations=migrations)
        assert await db.fetch("SELECT role FROM permit") == [{"role": "reader"}]
        results = await db.batch(*map(Statement, [*STAGING, "UPDATE person SET id = 7 WHERE id = 1 RETURNING name"]))
        assert results[-1].rows == [{"name": "ann"}]
        for node in cluster.nodes:
            assert await connect(node).fetch("SELECT person FROM permit") == [{"Person": 7}]


SEEDED = {"people": schema("")}
FORMERLY_ACCEPTED = SEEDED | {"bob": script(REPLACE_BOB[0], "DELETE FROM permit WHERE person = 2", *STAGING)}
"""With foreign keys on, the parent cannot be deleted first."""


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_migration_that_needs_foreign_keys_off_runs_on_a_new_database(caplog):
    assert await dry_run(load_migrations(FORMERLY_ACCEPTED).migrations, None) is None
    async with connected(FORMERLY_ACCEPTED) as db:
        assert await db.fetch("SELECT role FROM permit") == [{"role": "reader"}]
    assert "without cascades" in caplog.text


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_dry_run_cascades():
    assert await dry_run(load_migrations({"all": schema() + script(REPLACE_BOB[0], *STAGING)}).migrations, None) is None


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_on_a_database_with_rows_such_a_migration_needs_the_pragma():
    async with connected(SEEDED) as old:
        await old.migrate()
        with pytest.raises(MigrationError, match="FOREIGN KEY"):
            await connect(old._node, migrations=FORMERLY_ACCEPTED).migrate()
        fixed = SEEDED | {"bob": "PRAGMA foreign_keys = OFF;" + FORMERLY_ACCEPTED["bob"]}
        await connect(old._node, migrations=fixed).migrate()
        await connect(old._node, migrations=FORMERLY_ACCEPTED).migrate()  # the pragma is no edit


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_a_process_that_sees_the_first_rows_of_a_new_database_waits_for_the_one_that_added_them():
    async with connected(SEEDED) as db:
        await db.migrate()
        late = asyncio.ensure_future(connect(db._node, migrations=FORMERLY_ACCEPTED).migrate())
        while not db._node.status().machine.migrations.failed:
            await asyncio.sleep(0.01)
        await db._node.propose(load_migrations(FORMERLY_ACCEPTED).migrations[1].former_command)
        await late


def test_tables_can_be_emptied_from_the_leaves_before_their_root_is_dropped(people):
    machine = people(f"""{schema()}; CREATE UNIQUE INDEX roles ON permit (role);
        CREATE TABLE use (role REFERENCES permit (role) {CASCADE}); INSERT INTO use VALUES ('admin')""")
    emptying = [f"DELETE FROM {table}" for table in ("use", "permit", "person")]
    write(machine, script(*emptying, "DROP TABLE person", f"CREATE TABLE person {PERSON}"))
    assert read(machine, PERMITS) == []


EVENT = "(id INTEGER PRIMARY KEY AUTOINCREMENT)"
INTO_NEW = [f"CREATE TABLE new {EVENT}", "INSERT INTO new SELECT * FROM event", "DROP TABLE event"]
FROM_OLD = ["ALTER TABLE main.event RENAME TO old", f"CREATE TABLE event {EVENT}", "DROP TABLE old"]


@pytest.mark.parametrize(
    ("statements", "next_id"),
    [
        ([*INTO_NEW, "ALTER TABLE new RENAME TO Event"], 10),
        (FROM_OLD, 10),
        ([*INTO_NEW, "ALTER TABLE new RENAME TO event", "UPDATE sqlite_sequence SET seq = 4"], 5),
        (["DROP TABLE event", f"CREATE TABLE event {EVENT}"], 1),
    ],
)
def test_a_rebuild_keeps_the_counter_of_autoincrement(people, statements, next_id):
    machine = people(f"CREATE TABLE event {EVENT}; INSERT INTO event VALUES (1), (9); DELETE FROM event WHERE id = 9")
    write(machine, script(*statements))
    write(machine, "INSERT INTO event DEFAULT VALUES")
    assert read(machine, "SELECT max(id) FROM event") == [[next_id]]
