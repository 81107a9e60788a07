"""A lack of memory is an error for a read, but never the outcome of a write (rule E17)."""

import itertools

import pytest

from aioraft._binding._memory._process_usage import Gauge, Usage
from aioraft.sqlite import Database
from aioraft.sqlite._database._errors import SQLError
from tests.support.databases import numbers
from tests.support.sql_requests import read, read_pooled, write


def grow_memory(monkeypatch, *, spare_bytes):
    used_bytes = itertools.count(step=100 << 20)
    monkeypatch.setattr(Gauge, "read", lambda *_: Usage(0, next(used_bytes), 0, spare_bytes))


@pytest.mark.parametrize("is_view", [False, True])
@pytest.mark.parametrize("call", ["json_group_array(i)", "JSON_GROUP_OBJECT('key', i)"])
def test_a_runaway_aggregate_is_interrupted(opened, monkeypatch, call, is_view):
    machine = opened(Database)
    sql = f"{numbers(10_000_000)} SELECT {call} FROM n"
    if is_view:
        write(machine, f"CREATE VIEW report AS {sql}")
        sql = "SELECT * FROM report"
    grow_memory(monkeypatch, spare_bytes=0)
    with pytest.raises(SQLError, match=r"DataError.*memory"):
        read_pooled(machine, sql)
    assert read_pooled(machine, "SELECT 1") == [[1]]


@pytest.mark.slow
@pytest.mark.parametrize(("function", "spare_bytes"), [("json_group_array", 1 << 50), ("sum", 0)])
def test_other_reads_finish_while_the_process_grows(opened, monkeypatch, function, spare_bytes):
    grow_memory(monkeypatch, spare_bytes=spare_bytes)
    assert read_pooled(opened(Database), f"{numbers(100_000)} SELECT {function}(i) FROM n")


def test_sqlite_reports_a_lack_of_memory(opened):
    machine = opened(Database)
    write(machine, "CREATE VIRTUAL TABLE page USING fts4 (body); INSERT INTO page VALUES ('fox')")
    write(machine, "CREATE VIEW hit AS SELECT snippet(page, NULL) FROM page WHERE page MATCH 'fox'")
    with pytest.raises(SQLError, match=r"DataError.*snippet"):
        read(machine, "SELECT * FROM hit")
    with pytest.raises(MemoryError, match="snippet"):
        write(machine, "SELECT * FROM hit")
