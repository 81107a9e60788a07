"""Bad input for a `Database` gets an error, changes nothing, and stops no node (rule E25)."""

import decimal
import sqlite3

import pytest

import aioraft
from aioraft.sqlite import Database, Statement, connect
from aioraft.sqlite._database._errors import SQLError, sql_error_in
from aioraft.sqlite._database._format import HEADER, Request, Step, decode_answer, encode_request
from aioraft.sqlite._database._requests import RequestBuilder, Script
from aioraft.testing import Cluster
from tests.support.databases import ACCOUNTS, connected, entries_of, numbers

SCHEMA = f"""
    {ACCOUNTS["accounts"]};
    INSERT INTO account VALUES (1, 'ann'); INSERT INTO note VALUES (1);
    CREATE VIRTUAL TABLE docs USING fts5 (text); CREATE TABLE user_data (x);
    CREATE VIEW three AS {numbers(3)} SELECT i FROM n;
    CREATE TRIGGER counting AFTER DELETE ON user_data BEGIN SELECT count(*) FROM three; END;
    CREATE TRIGGER copying AFTER UPDATE ON user_data BEGIN INSERT INTO account (id) VALUES (new.x); END;
    INSERT INTO user_data VALUES (1);
"""


def unchecked(*statements, bindings=()):
    """Return a request without the caller's checks."""
    return encode_request(Request([Step(sql, [bindings]) for sql in statements]))


def script(text):
    return Script.parse(text).as_write().encode()


def apply(machine, command):
    [outcome] = machine.apply_batch(entries_of([command]))
    if isinstance(outcome, Exception):
        raise sql_error_in(outcome).for_caller()
    return decode_answer(outcome)


@pytest.fixture
def machine(opened):
    apply(machine := opened(Database), script(SCHEMA))
    return machine


@pytest.mark.parametrize(
    ("sql", "parameters", "word"),
    [
        ("SELECT ?", [decimal.Decimal(1)], "Decimal"),
        ("SELECT ?", [[1]], "a list"),
        ("SELECT ?", [2**63], "64-bit"),
        ("SELECT ?", [float("nan")], "NaN"),
        ("SELECT ?", ["\ud800"], "surrogate"),
        ("SELECT ?", "a", "must be a list"),
        ("SELECT ?", {1}, "must be a list"),
        ("SELECT $1", [1], "need a dict"),
        ("SELECT ':a', @b, :größe", {"b": 1}, "größe"),
        ("SELECT 1; DELETE FROM note", [], "one statement"),
        ("; -- nothing", [], "one statement"),
        ("SELECT 1\0;", [], "null character"),
        ("BEGIN", [], "interactive"),
        pytest.param("SELECT 1" + " " * 2**20, [], "1 MiB", id="long"),
    ],
)
def test_the_caller_rejects(sql, parameters, word):
    with pytest.raises(sqlite3.Error, match=word):
        RequestBuilder(is_write=True).add(sql, [parameters]).encode()


FOR_READS_AND_WRITES = {
    "ATTACH 'other.db' AS other": "not supported",
    "VACUUM INTO 'other.db'": "not supported",
    "/**/pragma query_only = OFF": "not supported",
    "EXPLAIN PRAGMA case_sensitive_like = ON": "not supported",
    "SAVEPOINT mine": "interactive",
    "SELECT load_extension('other')": "not authorized|no such function",
    "SELECT fts3_tokenizer('simple')": "user-defined",
    "SELECT * FROM account, account AS other": "named 'id'",
    "SELECT zeroblob(16777217)": "16 MiB",
    "SELECT zeroblob(12000000) FROM (VALUES (1), (2), (3))": "32 MiB",
    "SELECT ?32767": "32766",
    "SELECT CAST(x'ff' AS TEXT)": "UTF-8",
    "SELECT json_extract('{}', CAST(x'ff' AS TEXT))": "decode|JSON",
}
FOR_WRITES = {
    f"{numbers()} INSERT INTO user_data SELECT i FROM n LIMIT 3": "recursive=True",
    "INSERT INTO user_data SELECT * FROM three": "recursive=True",
    "DELETE FROM user_data": "recursive=True",
    "SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT random()": "as a parameter",
    "CREATE TEMP TABLE account (x)": "temporary",
    "CREATE VIRTUAL TABLE pages USING dbstat": "module",
    'DELETE FROM main."Docs_data"': "internal",
    "UPDATE OR IGNORE docs_config SET v = 0": "internal",
    "DROP TABLE IF EXISTS docs_content": "internal",
    "CREATE UNIQUE INDEX one ON docs_data (id * 0 + length(block))": "internal",
    "DELETE FROM aioraft_migration": "own",
    "CREATE TRIGGER r DELETE ON note BEGIN INSERT INTO docs (rank, docs) VALUES (0, 'automerge'); END": "setting",
    "ALTER TABLE note RENAME TO aioraft_note": "reserved",
    "CREATE TABLE t (x DEFAULT (hex(randomblob(8))))": "as a parameter",
    'CREATE INDEX live ON account (id) WHERE name > "datetime"("now")': "corrupt",
    "CREATE UNIQUE INDEX by_day ON account (date(name))": "corrupt",
    "ALTER TABLE account ADD age AS (abs(julianday(name)))": "corrupt",
    "UPDATE aioraft_migration SET digest = ''": "own",
    "CREATE TABLE child (x REFERENCES aioraft_position)": "reserved",
    "CREATE INDEX aioraft_reset ON note (account)": "reserved",
    "INSERT INTO account (id) VALUES (9223372036854775807), (NULL), (5)": "at random",
    "UPDATE account SET id = 9223372036854775807": "at random",
    "UPDATE user_data SET x = 9223372036854775807": "at random",
}


@pytest.mark.slow
def test_a_node_rejects_a_write(machine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = machine.comparable_state()
    for sql, word in (FOR_READS_AND_WRITES | FOR_WRITES).items():
        with pytest.raises(sqlite3.Error, match=word):
            apply(machine, unchecked("DELETE FROM note", sql))
    assert machine.comparable_state() == before
    assert not (tmp_path / "other.db").exists()


@pytest.mark.slow
def test_a_node_rejects_a_read(machine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for_reads = {"WITH x AS (SELECT 1) DELETE FROM note": "execute", f"{numbers(1_000_001)} SELECT i FROM n": "rows"}
    for sql, word in (FOR_READS_AND_WRITES | for_reads).items():
        with pytest.raises(SQLError, match=word):
            machine.query(unchecked(sql))
    with pytest.raises(SQLError, match="32 MiB"):
        machine.query(unchecked(*["SELECT zeroblob(12000000)"] * 3))
    allowed = "PRAGMA table_info(note)", "EXPLAIN QUERY PLAN SELECT 1", "SELECT random() FROM three"
    assert [table.rowcount for table in decode_answer(machine.query(unchecked(*allowed)))] == [1, 1, 3]


def test_a_malformed_command_is_an_error(machine):
    valid = unchecked("SELECT ?", bindings=[0])
    deep = valid.replace(b"\x91\x00", b"\x91" * 100_000 + b"\x00")
    newer = valid.replace(HEADER, b"SQL\x02")
    for command in (b"DELETE FROM note", valid[:-1], newer, deep, unchecked("SELECT ?", bindings=[True])):
        with pytest.raises(sqlite3.InterfaceError):
            apply(machine, command)


def test_names_and_defaults_may_look_like_rejected_calls(machine):
    allowed = """
        CREATE TABLE date (at DATETIME(6) DEFAULT (date('now')), utc CHECK (date("utc")), day AS (substr(at, 1, 10)));
        CREATE INDEX by_at ON date (at); INSERT INTO date (utc) VALUES (NULL) RETURNING day
    """
    assert apply(machine, script(allowed))[-1].rows == [["2001-02-03"]]


def test_a_new_column_does_not_corrupt_an_index_that_has_its_name_as_a_string(machine):
    apply(machine, script("CREATE INDEX named ON account (id) WHERE (name = 'ann') = true"))
    apply(machine, script("ALTER TABLE account ADD [true]"))
    assert decode_answer(machine.query(unchecked("PRAGMA integrity_check")))[0].rows == [["ok"]]


def test_a_parent_that_was_already_missing_prevents_no_drop(machine):
    apply(machine, script("CREATE TABLE early (x REFERENCES later)"))
    apply(machine, script("DROP TABLE docs"))
    assert b"docs" not in machine.comparable_state()


def test_a_subclass_can_only_tune_its_connections(opened):
    def open_with(configure):
        return opened(type("Tuned", (Database,), {"configure": lambda _, db: configure(db)}))

    tuned = open_with(lambda db: db.executescript("PRAGMA auto_vacuum = FULL; PRAGMA cache_size = -9000;"))
    assert tuned.db.execute("SELECT * FROM pragma_auto_vacuum, pragma_cache_size").fetchall() == [(1, -9000)]
    with pytest.raises(aioraft.ConfigError, match="recursive_triggers"):
        open_with(lambda db: db.execute("PRAGMA recursive_triggers = ON"))
    with pytest.raises(aioraft.ConfigError, match="Python code"):
        open_with(lambda db: db.create_function("mine", 0, int))


def test_an_adapter_for_a_stored_type_stops_its_node_instead_of_changing_values(machine, opened, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (bytes, sqlite3.PrepareProtocol), bytes.hex)
    with pytest.raises(aioraft.ConfigError, match="register_adapter"):
        machine.apply_batch(entries_of([unchecked("INSERT INTO user_data VALUES (?)", bindings=[b"a"])]))
    with pytest.raises(aioraft.ConfigError, match="register_adapter"):
        opened(Database)


def test_explain_shows_the_current_plan_of_a_write(machine):
    explain = unchecked("EXPLAIN QUERY PLAN DELETE FROM note WHERE account = 1")
    assert b"SCAN" in machine.query(explain)
    apply(machine, script("CREATE INDEX by_account ON note (account)"))
    assert b"by_account" in machine.query(explain)


FTS4 = "CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts4 (content=t)"
REBUILD = "INSERT INTO f (f) VALUES ('rebuild')"


@pytest.mark.slow
@pytest.mark.parametrize(
    "scripts",
    [
        [FTS4.replace("TABLE t (a)", "VIEW t AS SELECT 1 AS a"), "DROP VIEW t", "SELECT docid FROM f WHERE 0"],
        [FTS4, "SELECT * FROM f", "DROP TABLE t; DROP TABLE f"],
        [FTS4, "SELECT * FROM f; DROP TABLE t", "SELECT docid FROM f WHERE f MATCH 'a'"],
        [
            "INSERT INTO docs VALUES ('a b')",
            "INSERT INTO docs (docs, rank) VALUES ('rank', 'bm25(10.0)'); SELECT missing",
            "SELECT rank FROM docs('a')",
        ],
        [
            "CREATE VIRTUAL TABLE f USING fts5 (i, content=three, content_rowid=i)",
            f"/* allow recursion */ {REBUILD}",
            REBUILD,
        ],
    ],
)
def test_a_restart_does_not_change_the_outcome_for_a_virtual_table(scripts, opened, tmp_path):
    *earlier, last = entries_of(map(script, [SCHEMA, *scripts]))
    running, restarted = opened(Database), opened(Database, tmp_path)
    restarted.apply_batch(earlier)
    restarted.close_folder()
    restarted.open_folder(tmp_path)
    assert str(running.apply_batch([*earlier, last])[-1]) == str(restarted.apply_batch([last])[0])


def test_only_the_entry_that_drops_a_table_runs_without_foreign_keys(machine):
    orphan = script("INSERT INTO note VALUES (7)")
    commands = [orphan, script("DROP TABLE account"), orphan, script("DROP TABLE docs"), orphan]
    commands += [script("PRAGMA foreign_keys = OFF; DELETE FROM account"), orphan]
    outcomes = machine.apply_batch(entries_of(commands))
    assert [position for position, outcome in enumerate(outcomes) if isinstance(outcome, bytes)] == [3]
    assert apply(machine, script("SELECT * FROM note"))[0].rows == [[1]]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_statement_cache_does_not_keep_the_permission_for_recursion():
    sql = f"{numbers(3)} INSERT INTO note SELECT NULL FROM n"
    async with connected() as db:
        assert (await db.execute(sql, recursive=True)).rowcount == 3
        with pytest.raises(sqlite3.NotSupportedError, match="statement 2 of 2"):
            await db.batch(Statement(sql, recursive=True), Statement(sql))


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
async def test_an_exhausted_counter_is_an_sql_error():
    full = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO sqlite_sequence VALUES ('t', ~(1 << 63))"
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        for caller in (client, *cluster.nodes):
            with pytest.raises(sqlite3.OperationalError, match="full"):
                await connect(caller, migrations={"full": full}).execute("INSERT INTO t DEFAULT VALUES")
