"""A request of a `Database` leaves nothing behind that a later one could see (rule E25)."""

import asyncio
import contextlib
import sqlite3

import pytest

from aioraft.sqlite import Database, Statement, connect
from aioraft.sqlite._database import _execution, _statement_analysis
from aioraft.sqlite._database._errors import SQLError
from aioraft.sqlite._database._format import Request, Step, decode_answer, encode_request
from aioraft.testing import Cluster
from tests.support.databases import entries_of, numbers
from tests.support.sql_requests import question, read, write

INSERT = "INSERT INTO t VALUES (?, ?)"


def request(sql, *all_bindings):
    return encode_request(Request([Step(sql, list(all_bindings or [[]]))]))


@pytest.fixture
def machine(opened):
    machine = opened(Database)
    write(machine, "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE); INSERT INTO t VALUES (1, 'x'), (2, 'y')")
    return machine


@pytest.mark.parametrize("half_read", ["SELECT a, a FROM t", "UPDATE t SET a = a || 'z' RETURNING a, a"])
def test_a_write_that_fails_half_read_does_not_affect_the_next(machine, half_read):
    commands = [request(half_read), request("DROP TABLE IF EXISTS u"), request(INSERT, [3, "z"]), request(half_read)]
    first, _, inserted, last = machine.apply_batch(entries_of(commands))
    assert "several columns" in str(first)
    assert str(last) == str(first)
    assert decode_answer(inserted)[0].lastrowid == 3
    assert read(machine, "SELECT a FROM t ORDER BY id") == [["x"], ["y"], ["z"]]


def test_a_failed_row_is_not_reported_for_the_next_entry(machine):
    commands = [request(INSERT, [3, "z"], [4, "z"]), request("BEGIN")]
    assert [error.row_position for error in machine.apply_batch(entries_of(commands))] == [1, None]


def test_the_last_rowid_of_one_entry_is_not_reported_for_the_next(machine):
    assert write(machine, INSERT, [3, "z"]).lastrowid == 3
    assert write(machine, "INSERT OR IGNORE INTO t VALUES (?, ?)", [4, "z"]).lastrowid is None


def test_each_entry_has_the_whole_result_limit(machine, monkeypatch):
    monkeypatch.setattr(_execution, "RESULT_ROWS_MAX", 2)
    monkeypatch.setattr(_execution, "RESULT_BYTES_MAX", 6)
    outcomes = machine.apply_batch(entries_of([request("SELECT a FROM t")] * 3))
    assert [decode_answer(outcome)[0].rowcount for outcome in outcomes] == [2, 2, 2]


def test_apply_cannot_be_called_outside_the_log(machine):
    with pytest.raises(sqlite3.ProgrammingError, match="only the node"):
        machine.apply(*entries_of([request("DELETE FROM t")]))
    assert read(machine, "SELECT count(*) FROM t") == [[2]]


def test_a_read_that_fails_half_read_does_not_keep_its_state(machine):
    with pytest.raises(SQLError) as raised:  # its traceback refers to the cursor
        machine.query(question("SELECT a, a FROM t"))
    write(machine, INSERT, [3, "z"])
    assert read(machine, "SELECT count(*) FROM t") == [[3]]
    assert "several columns" in str(raised.value)


def test_a_read_that_is_aborted_between_two_statements_does_not_continue(machine):
    reader = machine.db
    calls = []

    def abort():
        calls.append(1)
        reader.is_aborted = True

    reader.create_function("abort_read", 0, abort)
    with pytest.raises(SQLError, match="interrupted"):
        machine.query(request("SELECT abort_read()", [], []))
    assert len(calls) == 1


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("method", ["execute", "batch", "fetch", "fetch_one"])
async def test_retrying_a_rejected_call_lets_the_event_loop_run(method):
    async with Cluster(1, Database) as cluster:
        call = getattr(connect(cluster.nodes[0]), method)
        turned = asyncio.Event()
        asyncio.get_running_loop().call_soon(turned.set)
        for _ in range(20):
            with contextlib.suppress(sqlite3.NotSupportedError):
                await call(Statement("BEGIN") if method == "batch" else "BEGIN")
        assert turned.is_set()


def test_the_cache_of_analyses_is_bounded():
    cache = _statement_analysis._AnalysisCache()
    long_sql = "SELECT 1" + " " * _statement_analysis._CACHED_CHARS_MAX
    assert cache[long_sql].is_read
    assert not cache
    for number in range(_statement_analysis._CACHED_STATEMENTS_MAX + 1):
        assert cache[f"SELECT {number}"] is cache[f"SELECT {number}"]
    assert len(cache) <= _statement_analysis._CACHED_STATEMENTS_MAX


def test_a_fault_in_the_check_of_the_highest_rowid_is_not_an_outcome(machine):
    writer = machine._aioraft_database()._writer
    run_internal = writer.run_internal

    def fail_lookup(sql, *parameters):
        if "_rowid_" in sql:
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR
            raise error
        return run_internal(sql, *parameters)

    writer.run_internal = fail_lookup
    with pytest.raises(sqlite3.OperationalError, match="disk"):
        machine.apply_batch(entries_of([request(INSERT, [3, "z"])]))


def test_a_write_to_a_recursive_view_is_not_rejected_for_the_check_of_its_rowids(machine):
    write(machine, f"CREATE VIEW three AS {numbers(3)} SELECT i FROM n")
    write(machine, "CREATE TRIGGER adding INSTEAD OF INSERT ON three BEGIN INSERT INTO t (a) VALUES (new.i); END")
    write(machine, "/* allow recursion */ INSERT INTO three VALUES (7)")
    assert read(machine, "SELECT id FROM t WHERE a = 7") == [[3]]


@pytest.mark.parametrize("row_factory", [sqlite3.Row, lambda *_: "another row"])
def test_the_first_write_after_a_start_ignores_the_row_factory_of_a_subclass(opened, row_factory):
    """Otherwise the outcome of an entry would depend on when each node has started."""

    class Configured(Database):
        def configure(self, db):
            db.row_factory = row_factory

    machine = opened(Configured)
    write(machine, "CREATE TABLE t (n)")
    assert write(machine, "INSERT INTO t VALUES (?) RETURNING n", [1]).rows == [[1]]
