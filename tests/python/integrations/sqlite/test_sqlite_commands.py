"""What a command of a `SQLiteStateMachine` can do, without a node."""

import _thread
import contextlib
import itertools
import signal
import sqlite3

import pytest

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from tests.support.databases import DATE, DATE_S, Statements, configured, entries_of, numbers, run, sql, with_versions

pytestmark = pytest.mark.unit

ADD = "INSERT INTO shelf (name) VALUES ('a')"


def with_apply(function):
    return type("Custom", (Statements,), {"apply": lambda self, entry: function(self.db)})


COMMANDS = [
    sql(ADD, "INSERT INTO item (shelf, name) VALUES (last_insert_rowid(), 'bolt')"),
    sql("INSERT INTO shelf (name) VALUES ('b')", "raise"),
    sql("INSERT OR IGNORE INTO shelf (name) VALUES ('a')", "SELECT last_insert_rowid(), changes()"),
    sql("INSERT OR FAIL INTO shelf (name) VALUES ('c'), ('a')"),
    sql("INSERT INTO item (shelf) VALUES (2)"),
    sql("SAVEPOINT mine", "INSERT INTO shelf (name) VALUES ('d')", "ROLLBACK TO mine", "SELECT changes()"),
    sql("CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT)", "CREATE VIRTUAL TABLE words USING fts5(text)"),
    sql("INSERT INTO counted VALUES (9223372036854775807), (1)", "INSERT INTO words VALUES ('bolt and nut')"),
    sql("INSERT INTO shelf (name) VALUES ('e')", "INSERT INTO counted DEFAULT VALUES"),  # SQLite undoes the batch
    sql("INSERT INTO words VALUES ('nut')", "SELECT rowid FROM words WHERE words MATCH 'nut' ORDER BY 1"),
    sql("SELECT name FROM shelf"),
]


@pytest.mark.parametrize("size", [2, 3, len(COMMANDS)])
def test_outcomes_and_rows_do_not_depend_on_the_batches(size, opened):
    def outcomes(machine, size):
        entries = entries_of(COMMANDS)
        batches = (machine.apply_batch(entries[at : at + size]) for at in range(0, len(entries), size))
        return [repr(it) if isinstance(it, Exception) else it for it in itertools.chain(*batches)]

    single, batched = opened(), opened()
    expected = outcomes(single, 1)
    assert [at for at, it in enumerate(expected) if isinstance(it, str)] == [1, 3, 4, 8]
    assert (expected[2], expected[-2], expected[-1]) == ([(0, 0)], [(1,), (2,)], [("a",)])
    assert outcomes(batched, size) == expected
    assert batched.comparable_state() == single.comparable_state()
    assert batched.durable_applied() == (len(COMMANDS), 1)


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        *((it, "must not begin or end") for it in ("COMMIT", "END", "ROLLBACK", "BEGIN IMMEDIATE")),
        ("insert or /* why not */ rollback into shelf (name) values ('a')", "use ABORT"),
        ("CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK)", "use ABORT"),
        ("CREATE TRIGGER t AFTER DELETE ON item BEGIN SELECT RAISE(ROLLBACK, 'no'); END", "use ABORT"),
        ("CREATE TABLE t (a REFERENCES shelf DEFERRABLE\nINITIALLY DEFERRED)", "deferred constraint"),
        ("PRAGMA defer_foreign_keys = ON", "PRAGMA defer_foreign_keys concerns one node"),
        ("SELECT * FROM pragma_page_count", "PRAGMA page_count concerns one node"),
        ("CREATE TEMP TABLE t (a)", "temporary"),
        ("CREATE TABLE temp.t (a)", "temporary"),
        ("CREATE TEMP TRIGGER t AFTER DELETE ON item BEGIN SELECT 1; END", "temporary"),
        ("CREATE TRIGGER temp.t AFTER DELETE ON item BEGIN SELECT 1; END", "temporary"),
        ("create trigger if not exists [Temp] . t AFTER DELETE ON item BEGIN SELECT 1; END", "temporary"),
        ("CREATE INDEX live ON item (name) WHERE at > datetime('NOW', '-1 day')", "same value at all times"),
        ("ALTER TABLE item ADD age AS ((unixepoch() - 1) * 2)", "same value at all times"),
        ("CREATE TABLE t (a DEFAULT (date()), b AS (strftime('%Y')))", "same value at all times"),
        ("RELEASE aioraft_command", "must not begin or end"),
        ("PRAGMA user_version", "concerns one node"),
        ("PRAGMA synchronous = FULL", "concerns one node"),
        ("SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT random()", "put it into the command"),
        ("ATTACH ':memory:' AS other", "not replicated"),
        ("ANALYZE", "order of rows"),
        ("DELETE FROM aioraft_position", "aioraft's own"),
        ("ALTER TABLE AIORAFT_schema RENAME TO mine", "aioraft's own"),
        ("SELECT random()", "put it into the command"),
        ("SELECT hex(RandomBlob(4))", "put it into the command"),
        ("SELECT total_changes()", "start of each node"),
        ("SELECT sqlite_version()", "SQLite of each node"),
        ("SELECT datetime('now', 'LocalTime')", "time zone"),
        ("SELECT strftime('%H', '2001-01-01', 'utc')", "time zone"),
        ("INSERT INTO shelf (id) VALUES (9223372036854775807)", "chooses at random"),
    ],
)
def test_what_would_let_the_copies_differ_is_refused_with_the_reason(statement, reason, opened):
    machine = opened()
    for _ in range(2):  # the second time, it may be cached
        with pytest.raises(sqlite3.NotSupportedError, match=reason):
            run(machine, ADD, statement)
    assert machine.query(b"SELECT * FROM shelf") == []


@pytest.mark.parametrize(
    "escape",
    [
        lambda db: db.commit(),
        lambda db: db.rollback(),
        lambda db: db.__enter__(),
        lambda db: db.close(),
        lambda db: db.total_changes,
        lambda db: db.executescript("SELECT 1; COMMIT"),
        lambda db: db.cursor().executemany("INSERT OR ROLLBACK INTO shelf (name) VALUES (?)", ["a"]),
        lambda db: setattr(db, "isolation_level", None),
    ],
)
def test_the_methods_of_the_connection_do_not_end_the_transaction_either(escape, opened):
    machine = opened(with_apply(lambda db: [db.execute(ADD), escape(db)]))
    with pytest.raises(sqlite3.DatabaseError):
        run(machine)
    assert machine.query(b"SELECT * FROM shelf") == []


@pytest.mark.parametrize("method", ["execute", "executemany"])
def test_the_highest_rowid_is_not_kept_also_if_the_command_catches_the_error(method, opened):
    def insert(db):
        with contextlib.suppress(sqlite3.Error):
            row = [2**63 - 1]
            getattr(db, method)("INSERT INTO shelf (id) VALUES (?)", row if method == "execute" else [row])

    with pytest.raises(sqlite3.NotSupportedError, match="at random"):
        run(machine := opened(with_apply(insert)))
    assert machine.query(b"SELECT * FROM shelf") == []


def test_a_change_of_the_schema_does_not_affect_the_next_command_of_its_batch(opened):
    class Looping(Statements):
        def apply(self, entry):
            if entry.data:
                return super().apply(entry)
            for _ in self.db.execute("SELECT * FROM shelf"):
                self.db.executescript("SAVEPOINT row; ROLLBACK TO row; RELEASE row")
            return "done"

    first = sql("INSERT INTO shelf (name) VALUES (1), (2), (3)", "CREATE TABLE t (a DEFAULT (date('now')), b AS (a))")
    assert opened(Looping).apply_batch(entries_of([first, b""])) == [[], "done"]


def test_a_damaged_file_and_a_limit_of_its_size_are_refused_with_the_remedy(opened, tmp_path):
    (tmp_path / "state.sqlite3").write_bytes(b"no database" * 100)
    with pytest.raises(aioraft.FatalError, match=r"is damaged .* move it away .* --from"):
        opened(folder=tmp_path)
    with pytest.raises(aioraft.ConfigError, match="max_page_count"):
        opened(type("Limited", (Statements,), {"configure": lambda _, db: db.execute("PRAGMA max_page_count = 9")}))


def test_harmless_sql_is_not_taken_for_that(opened):
    machine = opened(with_apply(lambda db: db.executescript(script).execute("PRAGMA table_info(t)").fetchall()))
    script = """CREATE TABLE t ("or rollback" REFERENCES shelf NOT DEFERRABLE INITIALLY DEFERRED, b);
        INSERT INTO t VALUES (NULL, 'or rollback; random()'); ALTER TABLE t RENAME b TO c; -- OR ROLLBACK"""
    assert [row[1] for row in run(machine)] == ["or rollback", "c"]


@pytest.mark.parametrize(
    "script",
    [
        "ALTER TABLE item ADD size INTEGER NOT NULL DEFAULT 0 CHECK (size < 3)",
        "ALTER TABLE item ADD twice AS (2 * shelf) NOT NULL; ALTER TABLE item DROP name; REINDEX",
        "CREATE VIEW named AS SELECT name FROM shelf; ALTER TABLE shelf RENAME TO rack; DROP VIEW named",
        "CREATE VIRTUAL TABLE area USING rtree(id, low, high); INSERT INTO area VALUES (1, 2, 3)",
        "CREATE TABLE pair (a, b, PRIMARY KEY (a, b)) WITHOUT ROWID; "
        "INSERT INTO pair SELECT key, value FROM json_each('[1]')",
    ],
)
def test_the_usual_changes_of_a_schema_work(script, opened):
    machine = opened(with_versions(script))
    run(machine, ADD, "INSERT INTO item (shelf) VALUES (1)")
    before = machine.comparable_state()
    machine.upgrade(2, aioraft.Entry(2, 1, b"", version=2))
    assert machine.comparable_state() != before


def test_a_command_that_goes_on_after_its_transaction_has_ended_commits_nothing(opened):
    def stubborn(db):
        with contextlib.suppress(sqlite3.Error):
            db.execute("INSERT INTO counted DEFAULT VALUES")
        db.execute(ADD)

    machine = opened()
    run(machine, "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    run(machine, "INSERT INTO counted VALUES (9223372036854775807), (1)")
    machine.apply = lambda _: stubborn(machine.db)
    with pytest.raises(sqlite3.OperationalError, match="full"):
        run(machine)
    assert machine.query(b"SELECT * FROM shelf") == []


def test_the_clock_is_the_entrys_also_in_defaults_and_triggers(opened):
    machine = opened()
    run(machine, ADD, "INSERT INTO item (shelf) VALUES (1)")
    assert machine.query(b"SELECT made, at FROM shelf, item") == [(DATE, DATE)]
    clocks = "CURRENT_DATE, CURRENT_TIME, unixepoch(), strftime('%f'), date('NOW', '+1 day'), date(CAST('now' AS BLOB))"
    assert run(machine, f"SELECT {clocks}") == [
        ("2001-02-03", "04:05:06", int(DATE_S), "06.500", "2001-02-04", DATE[:10])
    ]
    assert run(machine, "SELECT strftime('now', 0), date(NULL), date(0, 'unixepoch')") == [("now", None, "1970-01-01")]
    assert machine.query(b"SELECT date('now', 'localtime') > '2020', random() NOTNULL") == [(1, 1)]


def test_a_query_cannot_write_and_a_half_read_one_hides_no_later_change(opened):
    machine = opened()
    run(machine, "INSERT INTO shelf (name) VALUES ('a'), ('b'), ('c')")
    machine.query(b"PRAGMA query_only = OFF")
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        machine.query(b"DELETE FROM shelf")
    half_read = machine.db.execute("SELECT * FROM shelf")
    machine.db.execute("BEGIN").execute("SELECT * FROM shelf").fetchall()
    run(machine, "DELETE FROM shelf")
    assert machine.query(b"SELECT count(*) FROM shelf") == [(0,)]
    with pytest.raises(sqlite3.ProgrammingError, match="closed cursor"):
        half_read.fetchall()


def test_a_half_read_statement_ends_with_its_command(opened):
    machine = opened(with_apply(lambda db: db.execute("INSERT INTO item (name) VALUES (1), (2), (3) RETURNING 1")))
    machine.apply_batch(entries_of([b""] * 2))
    assert machine.query(b"SELECT count(*) FROM item") == [(6,)]


@pytest.mark.parametrize("fault", [OSError("no space"), LookupError("declared"), KeyboardInterrupt()])
def test_a_fault_undoes_the_batch_with_its_position(fault, opened):
    class Failing(Statements, faults=LookupError):
        def apply(self, entry):
            if entry.index == 2:
                raise fault
            return super().apply(entry)

    machine = opened(Failing)
    with pytest.raises(type(fault)):
        machine.apply_batch(entries_of([sql(ADD), b""]))
    assert (machine.durable_applied(), machine.query(b"SELECT * FROM shelf")) == (None, [])


def test_a_fault_counts_also_if_the_command_catches_it(opened):
    class Careless(Statements, faults=sqlite3.IntegrityError):
        def apply(self, entry):
            with contextlib.suppress(sqlite3.Error):
                super().apply(entry)

    with pytest.raises(sqlite3.IntegrityError):
        opened(Careless).apply_batch(entries_of([sql(ADD, ADD)]))


def test_configure_sets_up_both_connections(opened):
    class Configured(Statements):
        def configure(self, db):
            db.row_factory = lambda cursor, row: {
                it[0]: value for it, value in zip(cursor.description, row, strict=True)
            }
            db.execute("PRAGMA cache_size = 100")
            db.text_factory = bytes
            db.create_function("twice", 1, lambda it: 2 * it, deterministic=True)

    machine = opened(Configured)
    assert run(machine, "SELECT twice(2) AS n") == machine.query(b"SELECT twice(2) AS n") == [{"n": 4}]
    assert machine.durable_applied() == (1, 1)
    assert b"CREATE TABLE shelf" in machine.comparable_state()


def test_a_table_that_is_built_anew_keeps_the_rows_that_refer_to_it(opened):
    def rebuilt(rows):
        return f"CREATE TABLE new (id INTEGER PRIMARY KEY); {rows}; drop  table shelf; ALTER TABLE new RENAME TO shelf"

    for rows, is_sound in ("INSERT INTO new SELECT id FROM shelf", True), ("SELECT 1", False):
        machine = opened(with_versions(rebuilt(rows)))
        run(machine, ADD, "INSERT INTO item (shelf) VALUES (1)")
        with contextlib.nullcontext() if is_sound else pytest.raises(sqlite3.IntegrityError, match="item would refer"):
            machine.upgrade(2, aioraft.Entry(2, 1, b"", version=2))
        assert machine.query(b"SELECT shelf FROM item JOIN shelf ON shelf = id") == [(1,)]
        assert machine.durable_applied() == (2 if is_sound else 1, 1)
        assert run(machine, "DELETE FROM shelf", "SELECT * FROM item") == []


def test_sql_that_has_run_may_get_another_layout_but_no_edit(opened, tmp_path):
    def with_schema(text):
        return type("Notes", (Statements,), {"schema": {1: text}})

    run(opened(with_schema("CREATE TABLE note (text DEFAULT 'a')"), tmp_path), "INSERT INTO note DEFAULT VALUES")
    opened(with_schema("create table note(\n text default 'a' -- the text\n);"), tmp_path)
    with pytest.raises(aioraft.ConfigError, match=r"schema\[1\] is not the SQL .* new version"):
        opened(with_schema("CREATE TABLE note (text DEFAULT 'A')"), tmp_path)
    for wrong, reason in ("CREATE TABEL a (b)", "syntax"), ("CREATE TABLE a AS SELECT date()", "has no 'now'"):
        with pytest.raises(aioraft.ConfigError, match=rf"schema\[1\] cannot be run: .*{reason}"):
            opened(with_schema(wrong))


@pytest.mark.parametrize(
    ("members", "keywords", "reason"),
    [
        ({"schema": "CREATE TABLE a (b)"}, {}, "must be a dict"),
        ({"schema": {1: "", 3: ""}}, {}, "without a gap"),
        ({"schema": {1: ""}}, {"version": 2}, "leave version= out"),
        *(({}, {"query_threads": it}, "whole number from 0") for it in (True, -1, 65, "4")),
        ({"upgrade": lambda *_: None}, {}, r"overrides upgrade\(\)"),
    ],
)
def test_a_wrong_class_is_refused_where_it_is_defined(members, keywords, reason):
    with pytest.raises(aioraft.ConfigError, match=reason):
        type("Wrong", (SQLiteStateMachine,), members, **keywords)


def test_a_snapshot_of_another_class_is_refused_and_changes_nothing(opened):
    machine = opened()
    run(machine, ADD)
    with pytest.raises(ValueError, match="not from a SQLiteStateMachine"):
        machine.restore(b'{"bolt": 5}' * 100)()
    assert machine.durable_applied() == (1, 1)


class LocalError(Exception):
    pass


def with_failing_callbacks(error):
    def fail(*_):
        raise error

    class Aggregate:
        step = inverse = fail
        value = finalize = int

    class Failing(SQLiteStateMachine, faults=LocalError):
        schema = {1: "CREATE TABLE t (x); INSERT INTO t VALUES ('a'), ('b')", 2: "UPDATE t SET x = scalar(x)"}  # noqa: RUF012

        def configure(self, db):
            db.create_function("scalar", 1, fail)
            db.create_aggregate("grouped", 1, Aggregate)
            db.create_window_function("windowed", 1, Aggregate)
            db.create_collation("ordered", fail)

        def apply(self, entry):
            with contextlib.suppress(Exception):
                self.db.execute(entry.data.decode()).fetchall()

    return Failing


@pytest.mark.parametrize("error", [KeyboardInterrupt, MemoryError, LocalError])
@pytest.mark.parametrize("value", [b"scalar(x)", b"grouped(x)", b"windowed(x) OVER ()", b"max(x COLLATE ordered)"])
def test_a_local_failure_in_a_callback_is_no_result(opened, error, value):
    machine = opened(with_failing_callbacks(error))
    with pytest.raises(error):
        machine.apply_batch(entries_of([b"SELECT %s FROM t" % value]))
    with pytest.raises(error):
        machine.upgrade(2, *entries_of([b""]))
    assert machine.durable_applied() is None


@pytest.mark.parametrize("error", [ZeroDivisionError, OSError])
def test_other_exceptions_of_a_function_are_sql_errors(opened, error):
    assert opened(with_failing_callbacks(error)).apply_batch(entries_of([b"SELECT scalar(1)"])) == [None]


def test_a_signal_during_a_statement_is_no_result(opened):
    def apply(db):
        # No Python code runs between the signal and the first instruction of the date function.
        db.create_function("ctrl_c", 0, _thread.interrupt_main)
        db.execute("SELECT ctrl_c(), CURRENT_TIMESTAMP")

    machine, handler = opened(with_apply(apply)), signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            machine.apply_batch(entries_of([b""]))
    finally:
        signal.signal(signal.SIGINT, handler)
    assert machine.durable_applied() is None


@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO counted VALUES (9223372036854775807), (1), (NULL)"],
        ["INSERT INTO sqlite_sequence VALUES ('counted', 9223372036854775807)", "INSERT INTO counted DEFAULT VALUES"],
    ],
)
def test_a_counter_that_an_entry_itself_exhausts_is_its_result(statements, opened):
    machine = opened(with_versions(";".join(statements)))
    run(machine, "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    [outcome] = machine.apply_batch(entries_of([sql(*statements)]))
    assert outcome.sqlite_errorcode == sqlite3.SQLITE_FULL
    with pytest.raises(sqlite3.OperationalError, match="full"):
        machine.upgrade(2, *entries_of([b""]))


def test_a_full_database_of_another_connection_is_no_result(opened):
    def apply(_):
        with contextlib.closing(sqlite3.connect(":memory:")) as other:
            other.executescript("PRAGMA max_page_count = 1; CREATE TABLE t (a)")

    with pytest.raises(OSError, match="no room"):
        opened(with_apply(apply)).apply_batch(entries_of([b""]))


@pytest.mark.parametrize(
    "fetch", [list, lambda it: it.fetchall(), lambda it: it.fetchmany(size=9), lambda it: it.fetchone()]
)
def test_a_local_failure_at_a_later_row_is_no_result(fetch, opened):
    def apply(db):
        cursor = db.execute(f"{numbers(9)} SELECT * FROM n")
        db.interrupt()
        with contextlib.suppress(sqlite3.Error):
            fetch(cursor)

    with pytest.raises(OSError, match="interrupted"):
        opened(with_apply(apply)).apply_batch(entries_of([b""]))


@pytest.mark.parametrize("handler", [lambda: True, lambda: 1 / 0])
@pytest.mark.parametrize("statement", ["SELECT count(*) FROM n", "DELETE FROM shelf WHERE id IN n"])
def test_a_progress_handler_that_interrupts_a_write_stops_the_node(handler, statement, opened):
    class Limited(configured(lambda db: db.set_progress_handler(handler, 10_000))):
        schema = with_versions(f"{numbers()} {statement}").schema

    machine = opened(Limited)
    with pytest.raises(OSError, match="progress handler"):
        machine.apply_batch(entries_of([sql(Limited.schema[2])]))
    with pytest.raises(OSError, match="progress handler"):
        machine.upgrade(2, *entries_of([b""]))
    assert machine.durable_applied() is None
    # The steps of aioraft's own statements add up too.
    assert machine.apply_batch(entries_of([sql()] * 1000)) == [[]] * 1000


def test_the_first_version_may_be_a_dump_and_later_ones_keep_their_foreign_keys(opened):
    def with_schema(*scripts):
        return type("Bills", (Statements,), {"schema": dict(enumerate(scripts, start=1))})

    bills = "CREATE TABLE bill (person REFERENCES person ON DELETE CASCADE); INSERT INTO bill VALUES (1);"
    people = "CREATE TABLE person (id INTEGER PRIMARY KEY); INSERT INTO person VALUES (1);"
    machine = opened(with_schema(bills + people, "INSERT INTO bill VALUES (2); INSERT INTO person VALUES (2)"))
    assert machine.query(b"SELECT * FROM bill") == [(1,)]
    assert run(machine, "DELETE FROM person", "SELECT * FROM bill") == []
    with pytest.raises(sqlite3.IntegrityError):
        machine.upgrade(2, *entries_of([b""]))
    assert opened(with_schema(people + bills + "DELETE FROM person")).query(b"SELECT * FROM bill") == []
    with pytest.raises(aioraft.ConfigError, match="a row of bill would refer to none in person"):
        opened(with_schema(bills + people.replace("(1)", "(2)")))
    with pytest.raises(aioraft.ConfigError, match="use its CREATE VIRTUAL TABLE"):
        opened(with_schema("INSERT INTO sqlite_schema VALUES ('table', 't', 't', 0, 'CREATE VIRTUAL TABLE t')"))


def test_a_bom_is_not_an_edit(opened, tmp_path):
    script = "CREATE TRIGGER t AFTER DELETE ON item BEGIN\n  SELECT 'a';\nEND;\n"
    saved = opened(with_versions("\ufeff" + script.replace("\n", "\r\n")), tmp_path)
    saved.upgrade(2, *entries_of([b""]))
    assert opened(with_versions(script), tmp_path)._aioraft_sql_digests() == saved._aioraft_sql_digests()
    with pytest.raises(aioraft.ConfigError, match="is not the SQL"):
        opened(with_versions(script.replace("'a", "'\ufeffa")), tmp_path)
