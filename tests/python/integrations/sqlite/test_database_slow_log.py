"""A read or write that takes over a second is logged. Here a comment in the statement advances the clock."""

import asyncio
import logging
import re
import threading

import pytest

from aioraft._binding._runtime import runtime
from aioraft.sqlite import Database
from aioraft.sqlite._database import _execution, _machine, _slow_log
from aioraft.sqlite._database._errors import ConstraintViolation
from aioraft.sqlite._database._format import Request, Step, decode_answer, encode_request
from aioraft.sqlite._database._statement_analysis import analyze
from tests.support.databases import connected, entries_of, numbers
from tests.support.waiting import until


class Clock:
    def __init__(self):
        self.now_s = 0.0
        self.counts_main_thread = True

    def __getattr__(self, name):
        return getattr(runtime, name)

    def monotonic(self):
        return self.now_s

    def analyze(self, sql):
        is_counted = self.counts_main_thread or threading.current_thread() is not threading.main_thread()
        if is_counted and (duration := re.search(r"-- (\S+) s", sql)):
            self.now_s += float(duration[1])
        return analyze(sql)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = Clock()
    for module in (_execution, _machine, _slow_log):
        monkeypatch.setattr(module, "runtime", clock)
    monkeypatch.setattr(_execution, "analyze", clock.analyze)
    return clock


@pytest.fixture
def machine(opened):
    machine = opened(Database)
    write(machine, "CREATE TABLE t (a UNIQUE)")
    return machine


def encoded(statements, migration=None):
    steps = [Step(statement, [[]]) if isinstance(statement, str) else statement for statement in statements]
    return encode_request(Request(steps, migration))


def write(machine, *statements, migration=None):
    [outcome] = machine.apply_batch(entries_of([encoded(statements, migration)], first=42))
    return outcome


def read(machine, *statements):
    return decode_answer(machine.query(encoded(statements)))


def warnings_in(caplog):
    return [text.removeprefix("a slow SQL ") for text in caplog.messages if text.startswith("a slow SQL ")]


def test_only_slow_requests_are_logged_and_without_values(machine, caplog):
    write(machine, "DELETE FROM t -- 1 s")
    read(machine, "SELECT * FROM t -- 1 s")
    read(machine, Step("""SELECT 'secret' AS "secret", ? -- 1.1 s""", [["secret"]]))
    write(machine, Step("INSERT INTO t VALUES (? || 'secret') -- 2.5 s", [["secret 1"], ["secret 2"]]))
    assert warnings_in(caplog) == [
        "read took 1.1 s: SELECT ? AS ?, ?",
        "write in entry 42 took 2.5 s, for 2 executions: INSERT INTO t VALUES (? || ?)",
    ]
    assert caplog.records[-1].aioraft == {"index": 42, "duration_ms": 2500, "sql": "INSERT INTO t VALUES (? || ?)"}
    assert "secret" not in repr([vars(record) for record in caplog.records])


def test_a_migration_is_named_with_its_slowest_statement(machine, caplog):
    write(machine, "SELECT 1 -- 2 s", "CREATE INDEX i ON t (a) -- 3 s", "SELECT 2", migration=("in\ndex", ""))
    [warning] = warnings_in(caplog)
    assert warning.endswith(r"'in\ndex') took 5.0 s, with 3.0 s in statement 2 of 3: CREATE INDEX i ON t (a)")


def test_a_long_migration_name_is_shortened(machine, caplog):
    write(machine, "SELECT 1 -- 2 s", migration=("n" * 1000, ""))
    [warning] = warnings_in(caplog)
    assert len(warning) < 300


def test_a_batch_can_be_slow_only_in_sum(machine, caplog):
    write(machine, "SELECT 1 -- 0.3 s", *["DELETE FROM t -- 0.1 s"] * 9)
    [warning] = warnings_in(caplog)
    assert warning.endswith("took 1.2 s, with 0.9 s in statement 2 of 10, for 9 executions: DELETE FROM t")


@pytest.mark.parametrize("statements", [["DROP TABLE t"], []])
def test_the_time_after_the_last_statement_counts(machine, caplog, clock, monkeypatch, statements):
    def write_and_check(*arguments):
        tables = original(*arguments)
        clock.now_s += 2
        return tables

    original = _machine._write
    monkeypatch.setattr(_machine, "_write", write_and_check)
    write(machine, *statements)
    [warning] = warnings_in(caplog)
    assert "2.0 s in the final checks" in warning


def test_a_failed_write_is_logged(machine, caplog):
    outcome = write(machine, "SELECT 1", "INSERT INTO t VALUES (1), (1) -- 2 s", "SELECT 2")
    assert isinstance(outcome, ConstraintViolation)
    [warning] = warnings_in(caplog)
    assert warning.endswith("did not finish, with 2.0 s in statement 2 of 3: INSERT INTO t VALUES (?), (?)")


@pytest.mark.asyncio
@pytest.mark.slow
@pytest.mark.parametrize("ending", [asyncio.CancelledError, TimeoutError])
async def test_an_interrupted_read_is_logged(caplog, clock, monkeypatch, ending):
    clock.counts_main_thread = False
    loop = asyncio.get_running_loop()
    async with connected() as db:
        reading = asyncio.ensure_future(db.fetch(f"{numbers()} SELECT count(*) FROM n -- 2 s", timeout=300))
        await until(lambda: clock.now_s > 0, "the read to run in a thread")
        if ending is TimeoutError:
            real_time = loop.time
            monkeypatch.setattr(loop, "time", lambda: real_time() + 300)
        else:
            reading.cancel()
        with pytest.raises(ending):
            await reading
        await until(lambda: warnings_in(caplog), "the warning")
    [warning] = warnings_in(caplog)
    assert warning.startswith("read took 2.0 s and did not finish: WITH RECURSIVE")


def test_warnings_are_rate_limited_and_reads_hide_no_write(machine, caplog, clock):
    for value, name in enumerate("aabcd"):
        read(machine, f"SELECT {value} AS {name} -- 1.5 s")
    write(machine, "DELETE FROM t -- 1.5 s")
    clock.now_s += 10
    for name in "ab":
        read(machine, f"SELECT 1 AS {name} -- 1.5 s")
    assert warnings_in(caplog) == [
        "read took 1.5 s: SELECT ? AS a",
        "read took 1.5 s (1 more since the last warning): SELECT ? AS b",
        "read took 1.5 s: SELECT ? AS c",
        "write in entry 42 took 1.5 s: DELETE FROM t",
        "read took 1.5 s (1 more since the last warning): SELECT ? AS a",
        "read took 1.5 s: SELECT ? AS b",
    ]


@pytest.mark.parametrize("method", ["filter", "emit"])
@pytest.mark.parametrize("error", [ValueError, OSError, MemoryError])
def test_a_failing_log_handler_changes_no_outcome(machine, monkeypatch, method, error):
    def fail(record):
        records.append(record)
        raise error

    records = []
    handler = logging.Handler()
    setattr(handler, method, fail)
    monkeypatch.setattr(logging.getLogger("aioraft.sqlite"), "handlers", [handler])
    assert isinstance(write(machine, "INSERT INTO t VALUES (1) -- 2 s"), bytes)
    assert isinstance(write(machine, "INSERT INTO t (a) VALUES (1) -- 2 s"), ConstraintViolation)
    assert read(machine, "SELECT a FROM t -- 2 s")[0].rows == [[1]]
    assert len(records) == 3
