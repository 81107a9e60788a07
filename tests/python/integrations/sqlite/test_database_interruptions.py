"""Which writes of a `Database` leave the event loop, and that this changes no outcome (rule C12)."""

import itertools
from unittest import mock

import pytest

from aioraft._binding._runtime import runtime
from aioraft.sqlite import Database, Statement, _slow_write_offload
from aioraft.sqlite._database._format import Request, Step, encode_request
from aioraft.sqlite._database._requests import RequestBuilder
from tests.support.databases import entries_of, numbers, sql
from tests.support.sql_requests import read, write

pytestmark = pytest.mark.unit

SCHEMA = """
    CREATE TABLE journal (id INTEGER PRIMARY KEY AUTOINCREMENT, text);
    CREATE TABLE parent (id INTEGER PRIMARY KEY, name UNIQUE);
    CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE, at DEFAULT CURRENT_TIMESTAMP);
    CREATE TRIGGER adopt AFTER INSERT ON parent BEGIN INSERT INTO child (parent) VALUES (new.id); END;
    CREATE VIRTUAL TABLE five USING fts5(text);
    CREATE VIRTUAL TABLE four USING fts4(text);
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
    INSERT INTO parent (name) VALUES ('ant'), ('bee'), ('cat');
"""


def command(*statements):
    return RequestBuilder(is_write=True).add_all(list(map(Statement, statements))).encode()


def full_text(table):
    return [
        f"INSERT INTO {table} SELECT name FROM parent",
        f"DELETE FROM {table} WHERE text MATCH 'bee'",
        f"INSERT INTO {table} ({table}) VALUES ('optimize')",
        f"SELECT rowid, text FROM {table} WHERE text MATCH 'cat'",
        f"INSERT INTO {table} ({table}) VALUES ('integrity-check')",
        f"DELETE FROM {table} WHERE rowid > 1",
    ]


QUICK = command("INSERT INTO journal (text) VALUES (last_insert_rowid() || changes())")
BATCHES = {
    "cascade": ["INSERT INTO parent (name) VALUES (date()) RETURNING *", "DELETE FROM parent WHERE id > 3"],
    "conflict": ["DELETE FROM parent WHERE id = 1", "UPDATE parent SET name = 'same'"],
    "highest rowid": [f"UPDATE child SET rowid = {2**63 - 1} WHERE rowid = 1"],
    "fts5": full_text("five"),
    "fts4": full_text("four"),
    "rtree": ["REPLACE INTO boxes SELECT id, id, 9 FROM parent", "SELECT *, rtreecheck('boxes') FROM boxes"],
}


@pytest.fixture
def database(opened):
    def open_with_schema():
        machine = opened(Database)
        write(machine, SCHEMA)
        return machine

    return open_with_schema


def clock_that_jumps_after(readings):
    times = itertools.chain(itertools.repeat(0.0, readings), itertools.repeat(1.0))
    return mock.patch.object(runtime, "monotonic", times.__next__)


def apply_as_node(machine, entries):
    """Return the outcomes, and the positions of the entries that a node would have given to a thread."""
    store = machine._aioraft_database()
    outcomes, in_thread = [], []
    while rest := entries[len(outcomes) :]:
        if quick_outcomes := store.apply_step(rest):
            outcomes += quick_outcomes
            continue
        in_thread.append(len(outcomes))
        slow_write = store.begin_slow_write(rest[0])
        slow_write.run(slow_write.allow_commit)
        outcomes.append(store.finish_slow_write())
    return outcomes, in_thread


@pytest.mark.slow
@pytest.mark.parametrize("name", BATCHES)
def test_an_interruption_at_any_point_changes_no_outcome(database, monkeypatch, name):
    monkeypatch.setattr(_slow_write_offload, "_OPCODES_PER_CLOCK_READ", 1)
    interrupted, plain = database(), database()
    entries = entries_of([QUICK, command(*BATCHES[name]), QUICK])
    moved = set()
    for readings in itertools.count(1, 3):
        with clock_that_jumps_after(readings):
            outcomes, in_thread = apply_as_node(interrupted, entries)
        assert repr(outcomes) == repr(plain.apply_batch(entries)), readings
        moved.update(in_thread)
        if 2 in moved:
            break
    assert moved == {0, 1, 2}
    assert interrupted.comparable_state() == plain.comparable_state()
    assert read(interrupted, "PRAGMA integrity_check") == [["ok"]]


@pytest.mark.parametrize(
    ("data", "in_thread"),
    [
        (command("DELETE FROM child WHERE parent = 1"), []),
        (command("UPDATE child SET at = 0", "DELETE FROM child"), [1]),
        (command("CREATE INDEX by_parent ON child (parent)"), [1]),
        (command("DROP TABLE child"), [1]),
        (encode_request(Request([Step("UPDATE child SET at = 0", [[]])], ("name", "digest"))), [1]),
        (RequestBuilder(is_write=True).add("UPDATE child SET at = length(?)", [[bytes(1 << 20)]]).encode(), [1]),
    ],
    ids=["quick", "truncation", "index", "drop", "migration", "large"],
)
def test_what_cannot_be_interrupted_begins_in_a_thread(database, data, in_thread):
    machine, plain = database(), database()
    entries = entries_of([QUICK, data, QUICK])
    with clock_that_jumps_after(10**9):
        assert apply_as_node(machine, entries) == (plain.apply_batch(entries), in_thread)


def test_only_the_first_of_several_slow_writes_runs_twice(database, caplog):
    machine = database()
    slow = command(f"UPDATE child SET at = (SELECT count(*) FROM {', '.join(['parent'] * 8)})")
    with (
        mock.patch.object(runtime, "monotonic", itertools.count().__next__),
        mock.patch.object(machine, "apply", wraps=machine.apply) as apply,
    ):
        assert apply_as_node(machine, entries_of([slow] * 3))[1] == [0, 1, 2]
    assert apply.call_count == 4
    assert "a slow SQL write" in caplog.text
    assert "did not finish" not in caplog.text
    with clock_that_jumps_after(10**9):
        assert apply_as_node(machine, entries_of([QUICK] * 3))[1] == [0]


def test_the_second_run_connects_its_virtual_tables_again(database):
    machine, traced = database(), []
    write(machine, "INSERT INTO five VALUES ('ant')")
    machine._aioraft_database()._writer.set_trace_callback(traced.append)
    slow = command(f"INSERT INTO five SELECT 'bee' FROM {', '.join(['parent'] * 6)}")
    with clock_that_jumps_after(1):
        assert apply_as_node(machine, entries_of([slow]))[1] == [0]
    assert any("five_config" in statement for statement in traced)


def test_the_apply_of_a_user_stays_on_the_loop(opened):
    machine = opened()
    entries = entries_of([sql("DELETE FROM item", f"{numbers(10_000)} SELECT count(*) FROM n")])
    with clock_that_jumps_after(1):
        assert apply_as_node(machine, entries) == ([[(10_000,)]], [])


@pytest.mark.parametrize("statement", ["INSERT INTO boxes VALUES (1, 2, 3)", "INSERT INTO five VALUES ('ant')"])
@pytest.mark.parametrize("is_allowed", [False, True])
def test_an_interrupt_just_before_the_commit_applies_all_or_nothing(opened, tmp_path, statement, is_allowed):
    def request_commit():
        if is_allowed:
            slow_write.allow_commit()
        slow_write.interrupt()

    machine = opened(Database, tmp_path)
    write(machine, SCHEMA)
    [entry] = entries_of([command(statement)], first=2)
    slow_write = machine._aioraft_database().begin_slow_write(entry)
    slow_write.run(request_commit)
    machine.close_folder()
    machine = opened(Database, tmp_path)
    assert read(machine, f"SELECT count(*) FROM {statement.split()[2]}") == [[is_allowed]]
    assert machine.durable_applied() == (1 + is_allowed, 1)
    assert write(machine, "DELETE FROM child").rowcount == 3, "the closed connection has released its lock"
