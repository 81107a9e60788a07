"""What a virtual table keeps in the connection does not change the effect of a marked write (rule E29)."""

import contextlib
import json
import random
import sqlite3
from unittest import mock

import pytest

from aioraft.sqlite import Database, SQLiteStateMachine, Statement, connect
from aioraft.sqlite._database._format import MARKED_PREFIX, decode_answer, decode_request, isolation_of, marked
from aioraft.sqlite._database._requests import RequestBuilder
from aioraft.sqlite._database._virtual_table_state import VirtualTableState
from aioraft.sqlite._transactions import Isolation
from aioraft.sqlite._virtual_tables import RTREES_DEPEND_ON_CONNECTION
from aioraft.testing import Cluster
from tests.support.databases import entries_of
from tests.support.documents import blocks
from tests.support.sql_requests import read, write

RTREE = 'CREATE VIRTUAL TABLE "Place" USING rtree(id, x0, x1, y0, y1, +name);'
FILL = "INSERT INTO place SELECT NULL, value / 999, value / 999 + 1, value % 999, value % 999 + 1, '' FROM json_each(?)"
DELETE = "DELETE FROM place WHERE x0 < 300"

needs_old_sqlite = pytest.mark.skipif(not RTREES_DEPEND_ON_CONNECTION, reason="this SQLite has no such state")


def command(*statements):
    statements = [Statement(each) if isinstance(each, str) else each for each in statements]
    return RequestBuilder(is_write=True).add_all(statements).encode()


def points(seed):
    return json.dumps(random.Random(seed).choices(range(999**2), k=600))


def trees_after(opened, schema, deletion, fill=FILL, then=()):
    """Return the nodes of a tree in two replicas, of which one has restarted before the deletion."""
    trees = []
    for restarts in (False, True):
        machine = opened(Database)
        write(machine, schema)
        write(machine, fill, [points(3)])
        if restarts:
            machine._aioraft_database()._transactions.forget_schema()
        outcomes = machine.apply_batch(entries_of([deletion, *then]))
        assert all(isinstance(outcome, bytes) for outcome in outcomes), outcomes
        trees.append(read(machine, "SELECT * FROM place_node"))
    return trees


DELETIONS = {
    "statement": ("", DELETE),
    "trigger": (
        f"CREATE TABLE a (n); CREATE TRIGGER t AFTER INSERT ON A BEGIN {DELETE}; END",
        "INSERT INTO a VALUES (1)",
    ),
    "view": (
        f"CREATE VIEW a AS SELECT 1 AS n; CREATE TRIGGER t INSTEAD OF UPDATE ON a BEGIN {DELETE}; END",
        "WITH c AS (SELECT 2) UPDATE main.a SET n = 2",
    ),
    "trigger, cascade and trigger": (
        f"""
        CREATE TABLE a (n); CREATE TABLE b (id PRIMARY KEY); CREATE TABLE c (b REFERENCES [B] ON DELETE CASCADE);
        INSERT INTO b VALUES (1); INSERT INTO c VALUES (1);
        CREATE TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM b; END;
        CREATE TRIGGER u AFTER DELETE ON c BEGIN {DELETE}; INSERT INTO a SELECT 1 WHERE 0; END
        """,
        "INSERT INTO a VALUES (1)",
    ),
}


@needs_old_sqlite
@pytest.mark.mostly_slow("statement")
@pytest.mark.parametrize("name", DELETIONS)
def test_only_a_marked_deletion_builds_the_same_tree_after_a_restart(opened, name):
    schema, statement = DELETIONS[name]
    first, second = trees_after(opened, RTREE + schema, marked(command(statement)))
    assert first == second
    first, second = trees_after(opened, RTREE + schema, command(statement))
    assert first != second


@pytest.mark.slow
@pytest.mark.parametrize("module", ["rtree_i32(id, x0, x1, y0, y1)", "geopoly()"])
def test_the_other_modules_with_an_rtree_are_reset_too(opened, module):
    fill = FILL.replace(", ''", "")
    deletion = DELETE
    if module == "geopoly()":
        if not read(opened(Database), "SELECT sqlite_compileoption_used('ENABLE_GEOPOLY')")[0][0]:
            pytest.skip("this SQLite lacks geopoly")
        fill = "INSERT INTO place SELECT geopoly_regular(value / 999, value % 999, 1, 3) FROM json_each(?)"
        deletion = "DELETE FROM place WHERE geopoly_overlap(_shape, geopoly_regular(0, 500, 500, 8))"
    first, second = trees_after(opened, f"CREATE VIRTUAL TABLE place USING {module}", marked(command(deletion)), fill)
    assert first == second


@needs_old_sqlite
@pytest.mark.slow
def test_the_documented_rebuild_makes_different_trees_equal(opened):
    [rebuild] = blocks("docs/reference/database.md#r-trees", "sql")
    rebuild = marked(command(*rebuild.splitlines()))
    first, second = trees_after(opened, RTREE, command(DELETE), then=[rebuild])
    assert first == second


def test_an_unmarked_write_builds_the_tree_of_plain_sqlite(opened):
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.executescript(RTREE)
        db.execute(FILL, [points(3)])
        db.execute(DELETE)
        expected = list(map(list, db.execute("SELECT * FROM place_node")))
    assert trees_after(opened, RTREE, command(DELETE))[0] == expected


@pytest.mark.parametrize(
    "statements",
    [
        ["SELECT last_insert_rowid(), changes()", "INSERT INTO place (x0, x1) VALUES (1, 2)", "SELECT * FROM place"],
        ["INSERT INTO place (id) VALUES (7)"],
        ["INSERT INTO place (x0, x1) VALUES (2, 1)"],
        ["DELETE FROM place WHERE id = 7", "SELECT nothing"],
    ],
)
def test_the_reset_leaves_no_trace_in_an_outcome(opened, statements):
    results = []
    for sent in (command(*statements), marked(command(*statements))):
        machine = opened(Database)
        write(machine, f"{RTREE} INSERT INTO place (id) VALUES (7)")
        outcomes = machine.apply_batch(entries_of([sent, sent], first=5))
        results.append((repr(outcomes), machine.comparable_state(), machine.durable_applied()))
    assert results[0] == results[1]


def test_an_error_of_the_reset_is_no_outcome_but_a_fault_stops_the_node(opened):
    machine = opened(Database)
    write(machine, RTREE)
    writer = machine._aioraft_database()._writer
    entries = entries_of([marked(command(DELETE))])

    def failing_with(code):
        def execute(sql, *parameters, cursor=writer.internal_cursor):
            if "DEFAULT VALUES" in sql:
                error = sqlite3.OperationalError("injected")
                error.sqlite_errorcode = code
                raise error
            return cursor.execute(sql, *parameters)

        return mock.patch.object(writer, "internal_cursor", mock.Mock(execute=execute))

    with failing_with(sqlite3.SQLITE_ERROR):
        [outcome] = machine.apply_batch(entries)
    assert decode_answer(outcome)[0].rowcount == 0
    with failing_with(sqlite3.SQLITE_IOERR), pytest.raises(sqlite3.OperationalError, match="injected"):
        machine.apply_batch(entries)


def test_a_write_that_reaches_no_rtree_resets_none(opened):
    machine = opened(Database)
    write(machine, f"{RTREE} CREATE TABLE other (n); {DELETIONS['trigger'][0]}")
    with mock.patch.object(VirtualTableState, "_reset_rtrees") as reset:
        machine.apply_batch(entries_of([marked(command("INSERT INTO other SELECT id FROM place"))]))
    reset.assert_not_called()


def test_the_marker_changes_neither_the_request_nor_its_isolation():
    plain = command(DELETE)
    assert marked(plain).startswith(MARKED_PREFIX)
    assert not plain.startswith(MARKED_PREFIX)
    assert (decode_request(marked(plain)), isolation_of(marked(plain))) == (decode_request(plain), Isolation.BATCHED)
    assert marked(command("DROP TABLE place")) == command("DROP TABLE place")


# Full-text tables


@pytest.mark.slow
@pytest.mark.parametrize("module", ["fts3", "fts4"])
def test_an_index_with_automerge_does_not_depend_on_the_batches(opened, module):
    words = [f"w{number}" for number in range(2000)]
    rng = random.Random(1)
    inserts = [command(Statement("INSERT INTO t VALUES (?)", [" ".join(rng.sample(words, 1500))])) for _ in range(60)]

    def index_after(commands, batch_size):
        machine = opened(Database)
        write(machine, f"CREATE VIRTUAL TABLE t USING {module}(text); INSERT INTO t (t) VALUES ('automerge=2')")
        for first in range(0, len(commands), batch_size):
            machine.apply_batch(entries_of(commands[first : first + batch_size]))
        return read(machine, "SELECT level, idx, end_block FROM t_segdir")

    assert index_after(inserts, 1) != index_after(inserts, 60)
    assert index_after(list(map(marked, inserts)), 60) == index_after(inserts, 1)


@pytest.mark.parametrize(
    ("statement", "isolation"),
    [
        (Statement("INSERT INTO t (t) VALUES ('automerge=2')"), Isolation.ALONE),
        (Statement("INSERT INTO main.\"T\"(t) SELECT 'MERGE=9,2'"), Isolation.ALONE),
        (Statement("INSERT INTO t (t) VALUES (:command)", {"command": "automerge=0"}), Isolation.ALONE),
        (Statement("INSERT INTO tag (tag) VALUES (?)", ["red"]), Isolation.BATCHED),
        (Statement("INSERT INTO t (text) VALUES (?)", ["merge=2"]), Isolation.BATCHED),
    ],
)
def test_a_merge_command_gets_its_own_transaction(statement, isolation):
    assert isolation_of(command(statement)) is isolation


# Warnings


@needs_old_sqlite
def test_only_a_custom_state_machine_warns_of_its_rtree_and_only_once(opened, caplog):
    class Places(SQLiteStateMachine):
        schema = {1: RTREE}  # noqa: RUF012

        def apply(self, entry):
            pass

    database = opened(Database)
    write(database, RTREE)
    write(database, DELETE)
    assert not caplog.records
    opened(Places).apply_batch(entries_of([b"", b""]))
    assert ["ORDER BY" in message for message in caplog.messages] == [True]


def test_an_rtree_in_small_pages_causes_a_warning(opened, caplog):
    machine = opened(type("Small", (Database,), {"configure": lambda _, db: db.execute("PRAGMA page_size = 1024")}))
    write(machine, "CREATE TABLE t (n)")
    write(machine, RTREE)
    assert not caplog.records
    write(machine, DELETE)
    assert "page_size of 1024" in caplog.text


# Callers


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_every_caller_marks_its_first_write_even_after_a_restart_while_a_member_is_down(tmp_path):
    async with Cluster(3, Database, data_dir=tmp_path) as cluster:
        with mock.patch.object(VirtualTableState, "prepare", autospec=True) as prepare:

            async def assert_marked(call, sql):
                await call(sql)
                assert sql in [steps[0].sql for (_, steps), _ in prepare.call_args_list]

            await assert_marked(connect(cluster.nodes[0]).execute, "SELECT 1")
            await cluster.crash(3)
            await cluster.crash(2)
            await assert_marked(connect(await cluster.restart(2)).execute, "SELECT 2")
            async with cluster.connect() as client:
                await assert_marked(connect(client).execute, "SELECT 3")
            await assert_marked(lambda sql: connect(cluster.nodes[0], migrations={"1": sql}).migrate(), "SELECT 4")
