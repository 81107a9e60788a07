"""In a simulation, reads see the simulated time."""

import asyncio
import contextlib
import sqlite3
import time

import pytest

import aioraft
from aioraft.sqlite import Database, connect
from aioraft.testing import Cluster, World
from tests.support.databases import configured, sql


@pytest.mark.slow
def test_reads_and_writes_have_the_same_date_in_a_world():
    async def main():
        async with aioraft.Node.from_env(state_machine=Database) as node:
            await node.wait_stopped()

    async def check(node):
        db = connect(node)
        assert (await db.execute("SELECT date()")).rows == await db.fetch("SELECT date()")

    World(1, processes=1, main=main).run(seconds=1, faults=[], check=check)


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_every_date_function_follows_the_clock_of_python():
    forms = [
        "CURRENT_TIMESTAMP",
        "CURRENT_DATE || ' ' || CURRENT_TIME",
        "date() || ' ' || time('NOW')",
        "datetime('now', 'localtime'), 'utc'",
        "julianday()",
        "strftime('%s'), 'unixepoch'",
        "(SELECT at FROM present)",
    ]
    if sqlite3.sqlite_version_info >= (3, 43):
        forms += ["unixepoch('subsec'), 'unixepoch'", "'2000-01-01', timediff('now', '2000-01-01')"]
    question = "SELECT " + ", ".join(f"strftime('%s', {form})" for form in forms)
    async with Cluster(1, configured("PRAGMA trusted_schema = OFF")) as cluster:
        [node] = cluster.nodes
        await node.propose(sql("CREATE VIEW present AS SELECT datetime() AS at"))
        for delay_s in 0, 2:
            await asyncio.sleep(delay_s)
            before_s = int(time.time())
            [row] = await node.query(question.encode())
            assert all(before_s <= int(seconds) <= time.time() for seconds in row), row


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_other_dates_indexes_and_custom_functions_work_as_in_production():
    question = "SELECT date(NULL), date('x'), strftime(), strftime('now', 0), datetime(1e9, 'unixepoch', 'localtime')"
    async with Cluster(1, configured(lambda db: db.create_function("time", -1, lambda: "custom"))) as cluster:
        [node] = cluster.nodes
        with contextlib.closing(sqlite3.connect(":memory:")) as plain:
            assert await node.query(question.encode()) == plain.execute(question).fetchall()
        plan = await node.query(b"EXPLAIN QUERY PLAN SELECT * FROM item WHERE date(at, 'unixepoch') = date()")
        assert "by_day" in str(plan)
        assert await node.query(b"SELECT time()") == [("custom",)]


def test_a_real_reader_keeps_the_builtin_functions(opened):
    assert opened().query(b"SELECT DISTINCT builtin FROM pragma_function_list WHERE name = 'datetime'") == [(1,)]
