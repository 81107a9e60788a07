"""The reads of any `SQLiteStateMachine` use the current schema, whatever their connection has compiled before."""

import concurrent.futures

import pytest

from tests.support.databases import entries_of, run, with_versions
from tests.support.sql_requests import copy_state

pytestmark = pytest.mark.unit

Upgraded = with_versions(
    "CREATE VIEW answer AS SELECT 1",
    "ALTER TABLE item ADD id; DROP VIEW answer; CREATE VIEW answer AS SELECT 2",
)
JOIN = b"SELECT count(*) FROM item JOIN shelf USING (id)"
ANSWER = b"SELECT * FROM answer"


def upgrade(machine, version):
    machine.upgrade(version, *entries_of([b""], first=version))


@pytest.fixture(params=["loop", "query thread", "application's thread"])
def query(request):
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        yield {
            "loop": lambda machine, sql: machine.query(sql),
            "query thread": lambda machine, sql: machine._aioraft_database().pin().run(sql),
            "application's thread": lambda machine, sql: thread.submit(machine.query, sql).result(),
        }[request.param]


@pytest.mark.parametrize("by_snapshot", [False, True], ids=["upgrade", "restore"])
@pytest.mark.parametrize(("sql", "rows"), [(JOIN, [(0,)]), (ANSWER, [(2,)])], ids=["new column", "new view"])
def test_the_first_query_sees_a_schema_change(opened, query, by_snapshot, sql, rows):
    machine = opened(Upgraded)
    upgrade(machine, 2)
    assert query(machine, ANSWER) == [(1,)]
    if by_snapshot:
        source = opened(Upgraded)
        upgrade(source, 2)
        upgrade(source, 3)
        copy_state(source, machine)
    else:
        upgrade(machine, 3)
    assert query(machine, sql) == rows


def test_a_threads_unfinished_read_outlasts_a_schema_change(opened):
    machine = opened(Upgraded)
    run(machine, "INSERT INTO shelf (id) VALUES (1), (2), (3)")
    upgrade(machine, 2)
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        cursors = []
        both_tables = "SELECT id FROM shelf UNION ALL SELECT name FROM item"
        thread.submit(lambda: cursors.append(machine.db.execute(both_tables))).result()
        upgrade(machine, 3)
        assert thread.submit(machine.query, ANSWER).result() == [(1,)]
        assert thread.submit(lambda: len(cursors.pop().fetchall())).result() == 3
        assert thread.submit(machine.query, ANSWER).result() == [(2,)]


def test_the_reload_ignores_the_progress_handler_and_keeps_the_connections_settings(opened):
    machine = opened(Upgraded)
    reader = machine.db
    reader.execute("PRAGMA query_only = OFF")
    reader.row_factory = lambda _, row: {"value": row[0]}
    reader.set_progress_handler(lambda: 1, 1)
    upgrade(machine, 2)
    machine.db.set_progress_handler(None, 0)
    assert machine.query(b"PRAGMA query_only") == [{"value": 0}]
