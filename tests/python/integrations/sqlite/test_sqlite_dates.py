"""The date functions of a write return what SQLite's own would, though most calls do not reach those."""

import contextlib
import itertools
import sqlite3

import pytest

import aioraft
from aioraft.sqlite import Database
from aioraft.sqlite._date_function_fast_path import ISO_FUNCTIONS
from aioraft.sqlite._deterministic_functions import DeterministicFunctions
from tests.support.databases import DATE, Statements, numbers, run, sql
from tests.support.sql_requests import read, write

MIDNIGHT_S = 86_400 * 20_000


def test_a_cached_date_equals_the_computed_one_at_the_ends_of_a_second_and_after_a_step_back(opened):
    offsets_s = [-1, -0.5, -0.0011, -0.0006, -0.0004, -0.0000003, -0.3, 0, 0.25, 1, 0.5]
    cached = "CURRENT_TIMESTAMP, CURRENT_DATE, CURRENT_TIME, datetime('now'), time(), julianday('now')"
    names = "datetime", "date", "time", "datetime", "time", "julianday"
    computed = ", ".join(f"{name}('now', '+0 days')" for name in names)
    command = sql(f"SELECT {cached} UNION ALL SELECT {computed}")
    entries = [aioraft.Entry(index, 1, command, wall_time=MIDNIGHT_S + it) for index, it in enumerate(offsets_s, 1)]
    outcomes = opened(Statements).apply_batch(entries)
    assert [one for one, _ in outcomes] == [other for _, other in outcomes]
    assert len({one[0] for one, _ in outcomes}) == 3


def test_current_timestamp_is_not_computed_for_each_row(opened, monkeypatch):
    calls, now = [], DeterministicFunctions._now
    monkeypatch.setattr(DeterministicFunctions, "_now", lambda self: calls.append(1) or now(self))
    assert run(opened(Statements), f"{numbers(100)} SELECT CURRENT_TIMESTAMP FROM n") == [(DATE,)] * 100
    assert len(calls) == 1


def test_an_index_cannot_use_current_timestamp(opened):
    with pytest.raises(sqlite3.OperationalError, match="non-deterministic"):
        run(opened(Statements), "CREATE INDEX late ON shelf (name) WHERE made < CURRENT_TIMESTAMP")


DAYS = ["0000-01-01", "0300-03-01", "1599-12-31", "1600-02-29", "1900-02-29", "1969-12-31", "2024-02-29", "9999-12-31"]
DAYS += ["2023-02-31", "2023-13-01", "2023-00-10", "20230102", "2023-W01-1", "2023-1-2", "\uff12023-01-02"]
TIMES = [" 00:00:00", "T23:59:59", " 24:00:00", " 12:60:00", " 12:00:60", " 07:08", "t07:08:09", "_07:08:09", " 070809"]
FRACTIONS = ["", ".123", ".999", ".999000", ".999600", ".5", ",123", "."]
ZONES = ["", "Z", "+00:00", "+01:00", "-00:00", "+0000", " ", "\0"]
TEXTS = DAYS + ["".join(parts) for parts in itertools.product(DAYS, TIMES, FRACTIONS, ZONES)]


@pytest.mark.parametrize("name", ISO_FUNCTIONS)
def test_a_date_that_is_computed_without_sqlite_equals_that_of_sqlite(name):
    computed = {text: result for text in TEXTS if (result := ISO_FUNCTIONS[name](text)) is not None}
    assert {"2024-02-29", "1969-12-31T23:59:59Z", "9999-12-31 00:00:00+00:00"} <= computed.keys()
    with contextlib.closing(sqlite3.connect(":memory:")) as plain:
        for text, result in computed.items():
            assert repr(result) == repr(plain.execute(f"SELECT {name}(?)", [text]).fetchone()[0]), text


@pytest.mark.parametrize("text", ["0300-03-01", "2023-02-31", "2024-02-29 24:00:00", "2024-02-29 23:59:59.999600"])
def test_a_date_on_which_releases_differ_is_left_to_sqlite(text):
    assert {function(text) for function in ISO_FUNCTIONS.values()} == {None}


def test_each_row_may_have_another_kind_of_time_value(opened):
    machine = opened(Database)
    values = ["2024-02-29 01:02:03", "2024-02-29 01:02:03+02:00", b"2024-02-29", 2460000.5, 2460000, None, "", "x"]
    write(machine, "CREATE TABLE t (at)")
    write(machine, "INSERT INTO t VALUES (?)", *[[value] for value in values])
    select = "SELECT date(at), time(at), datetime(at, '+1 day'), julianday(at), strftime('%j', at) FROM t"
    assert write(machine, select).rows == read(machine, select)
    assert write(machine, "SELECT datetime(?), datetime(?) AS b", ["NOW", b"now"]).rows == [[DATE, DATE]]
    with pytest.raises(sqlite3.NotSupportedError, match="time zone"):
        write(machine, "SELECT date(at, ?) FROM t", ["localtime"])


def test_an_iso_date_needs_no_second_query(opened):
    machine = opened(Database)
    queries = []
    machine._aioraft_database()._writer.functions._builtins.set_trace_callback(queries.append)
    assert write(machine, "SELECT date(?)", ["2024-02-29 01:02:03.456789+00:00"]).rows == [["2024-02-29"]]
    assert not queries
