"""The calls of `aioraft.sqlite.Connection`, from a node, a client, a worker and a blocking program."""

import asyncio
import contextlib
import dataclasses
import datetime
import enum
import pickle
import sqlite3
import uuid
import warnings

import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft._web._report import why_not_ready
from aioraft.sqlite import Database, Result, RowCountError, Statement, connect
from aioraft.testing import Cluster
from tests.support.databases import ACCOUNTS, Statements, connected, numbers
from tests.support.machine_ways import two_callers
from tests.support.waiting import until
from tests.support.warehouses import Deployment

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

ADD = "INSERT INTO account (name) VALUES (?)"
COUNT = "SELECT count(*) AS n FROM account"
WAYS = ["client", "node", pytest.param("from_env", marks=pytest.mark.real_time)]


@pytest.mark.mostly_slow
@pytest.mark.parametrize("way", WAYS)
async def test_writes_are_atomic_and_raise_the_errors_of_sqlite3(way, tmp_path):
    async with two_callers(way, Database, tmp_path) as (other, caller):
        db = connect(caller, migrations=ACCOUNTS)
        assert await db.execute(f"{ADD} RETURNING name", ["ann"]) == Result([{"name": "ann"}], 1, 1)
        assert await db.executemany(f"{ADD} RETURNING id", zip("bc")) == Result([{"id": 2}, {"id": 3}], 2, 3)
        assert await db.executemany(ADD, []) == Result([], 0, None)
        with pytest.raises(sqlite3.IntegrityError) as raised:
            await db.executemany(ADD, [["d"], ["ann"]])
        assert raised.value.sqlite_errorname == "SQLITE_CONSTRAINT_UNIQUE"
        for unmet in ("DELETE FROM account", "SELECT * FROM account"):
            with pytest.raises(RowCountError) as raised:
                await db.batch(Statement(ADD, ["d"], expect=1), Statement(unmet, expect=0))
            error = pickle.loads(pickle.dumps(raised.value))
            assert (error.position, error.expected, error.actual) == (1, 0, 4)
        for call in (db.execute, db.fetch, lambda sql: anext(db.watch(sql))):
            with pytest.raises(sqlite3.OperationalError, match="no such table") as raised:
                await call("SELECT * FROM missing")
            assert raised.value.sqlite_errorcode == sqlite3.SQLITE_ERROR
        assert await connect(other).fetch_one(COUNT) == {"n": 3}
        assert await db.fetch_one("SELECT * FROM note") is None


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
async def test_keys_locks_and_watches(way, tmp_path):
    async with two_callers(way, Database, tmp_path) as (other, caller):
        db = connect(caller, migrations=ACCOUNTS)
        counts = db.watch(COUNT)
        assert await anext(counts) == [{"n": 0}]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(counts), 0.05)
        assert await connect(other).execute(ADD, ["ann"], key="a") == await db.execute(ADD, ["ann"], key="a")
        assert await anext(counts) == [{"n": 1}]
        for _ in range(2):
            with pytest.raises(RowCountError):
                await db.execute(ADD, ["bob"], key="b", expect=2)
        async with caller.lock("accounts") as grant:
            await db.executemany(ADD, [["bob"]], holding=grant)
        with pytest.raises(aioraft.LockLostError):
            await db.batch(Statement(ADD, ["cem"]), holding=grant)
        assert await anext(counts) == [{"n": 2}]
    assert await anext(counts, "ended") == "ended"


async def test_lastrowid_and_rowcount_are_those_of_each_statement():
    upsert = "INSERT INTO account VALUES ({}, '{}') ON CONFLICT DO UPDATE SET name = name"
    cases = [
        ("INSERT INTO account (name) VALUES ('a')", 1, 1),
        ("INSERT OR IGNORE INTO account (name) VALUES ('a')", 0, None),
        (upsert.format(1, "a"), 1, None),
        ('INSERT INTO main."Note" VALUES (last_insert_rowid())', 1, 1),
        ("CREATE TABLE tag (name PRIMARY KEY) WITHOUT ROWID", 0, None),
        ("INSERT INTO tag VALUES ('a')", 1, None),
        ("WITH one (n) AS (SELECT 1) INSERT INTO note SELECT n FROM one", 1, 2),
        (upsert.format(2, "b"), 1, 2),
        ("INSERT INTO account VALUES (0, 'c'); -- done", 1, 0),
        ("/* all */ WITH x AS (SELECT 1), y AS (SELECT 2) UPDATE account SET name = upper(name);;", 3, None),
        ("ALTER TABLE account ADD age CHECK (age > 0)", 0, None),
        ("DELETE FROM account WHERE id = 1", 1, None),
    ]
    async with connected() as db:
        results = await db.batch(*(Statement(sql) for sql, *_ in cases))
        assert results == [Result([], *expected) for _, *expected in cases]


class Color(enum.Enum):
    RED = "red"


VALUES = {
    "flag": True,
    "token": uuid.UUID(int=5),
    "at": datetime.datetime.fromisoformat("2026-03-14T14:05:00.25+01:00"),
    "day": datetime.date(2026, 3, 14),
    "color": Color.RED,
    "data": b"\0\xff",
    "text": "null\0'",
    "big": -(2**63),
    "far": float("inf"),
}
FIELDS = {name: type(value) for name, value in VALUES.items()}


@pytest.mark.mostly_slow
@pytest.mark.parametrize("style", ["dataclass", "model", "pydantic dataclass"])
async def test_parameters_come_back_as_the_fields_of_a_row(style, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (uuid.UUID, sqlite3.PrepareProtocol), lambda _: "adapted")
    kind = type("Typed", (pydantic.BaseModel,) * (style == "model"), {"__annotations__": FIELDS})
    if style != "model":
        kind = (dataclasses if style == "dataclass" else pydantic.dataclasses).dataclass(kind)
    sql, expected = "SELECT 1 AS newer, " + ", ".join(f":{name} AS {name}" for name in VALUES), kind(**VALUES)
    async with connected() as db:
        result = await db.execute(sql, VALUES | {"unused": object()})
        assert result.rows[0]["at"] == "2026-03-14 13:05:00.250000+00:00"
        assert result.rows_as(kind) == await db.fetch(sql, VALUES, row=kind) == [expected]
        assert await db.fetch_one(sql, VALUES, row=kind) == expected
        assert await anext(db.watch(sql, VALUES, row=kind)) == [expected]
        assert (await db.fetch_batch(Statement(sql, VALUES), row=kind))[0].rows == [expected]
        with pytest.raises(aioraft.UnreadableValueError, match="token"):
            await db.fetch(sql, VALUES | {"token": None}, row=kind)


@pytest.mark.slow
async def test_without_a_quorum_only_stale_reads_succeed(tmp_path):
    async with Cluster(3, Database, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        db = connect(leader, migrations=ACCOUNTS)
        await db.migrate()
        cluster.isolate(leader.id)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await db.execute(ADD, ["ann"], timeout=1)
        node = await cluster.restart(leader.id)
        db = connect(node, migrations=ACCOUNTS)
        assert await db.fetch(COUNT, stale=True) == [{"n": 0}]
        with pytest.raises(aioraft.ReadTimeoutError):
            await db.fetch(COUNT, timeout=1)
        with pytest.raises(aioraft.ProposalTimeoutError, match="no leader"):
            await connect(node, migrations={"new": "DELETE FROM note"}).execute(ADD, ["bob"], timeout=1)
        cluster.heal()


@pytest.mark.slow
@pytest.mark.real_time
async def test_an_endless_read_holds_up_no_write():
    async with connected() as db:
        await db.migrate()
        read = asyncio.create_task(db.fetch(f"{numbers()} SELECT count(*) FROM n", timeout=None))
        for name in "abc":
            await db.execute(ADD, [name])
        assert read.cancel()


class Older(Database):
    def _aioraft_configure(self, db):
        super()._aioraft_configure(db)
        db.create_function("upper", 1, lambda _: 1 / 0)

    def configure(self, db):
        db.row_factory, db.text_factory = sqlite3.Row, bytes


@pytest.mark.slow
async def test_a_node_whose_sqlite_lacks_a_function_becomes_unready(tmp_path):
    async with Deployment(3, Database, tmp_path) as cluster:
        await cluster.deploy(Older, 1)
        older, db = cluster.nodes[0], connect(cluster.nodes[1], migrations=ACCOUNTS)
        for statement in (Statement("INSERT INTO note VALUES (9)"), Statement(COUNT, expect=0)):
            with pytest.raises(sqlite3.IntegrityError):
                await db.batch(statement)
        assert await connect(older).fetch("SELECT 'text' AS t") == [{"t": "text"}]
        await db.execute("SELECT upper('a')")
        await until(lambda: older.status().machine.readiness_trouble, "the comparison")
        assert older.status().machine.undeclared_exceptions == 1
        assert [await why_not_ready(node) is None for node in cluster.nodes] == [False, True, True]
        await older._core.repair(2, 10)


class Echo(aioraft.StateMachine[None]):
    def apply(self, entry):
        raise SystemExit("SQL has reached the log")

    def query(self, question):
        return question


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Echo, Statements, None])
async def test_no_sql_reaches_the_log_of_another_state_machine(kind):
    async with Cluster(1, kind) as cluster, cluster.connect() as client:
        for caller in (client, *cluster.nodes):
            with pytest.raises(aioraft.ConfigError, match="state_machine="):
                await connect(caller).execute(ADD, ["ann"])


async def test_a_subclass_cannot_add_code_to_apply():
    with pytest.raises(aioraft.ConfigError, match="SQLiteStateMachine"):
        type("Mine", (Database,), {"apply": lambda *_: None})


@pytest.mark.slow
@pytest.mark.real_time
async def test_a_blocking_connection(tmp_path):
    def program():
        node = aioraft.sync.Node.from_env(state_machine=Database, data_dir=tmp_path)
        db = connect(node, migrations=ACCOUNTS)
        with contextlib.closing(node), contextlib.closing(sqlite3.connect(":memory:")) as of_this_thread:
            counts = db.watch(COUNT)
            assert next(counts) == [{"n": 0}]
            assert db.executemany(ADD, of_this_thread.execute("VALUES ('a'), ('b')")).rowcount == 2
            with node.lock("accounts") as grant:
                assert db.execute(ADD, ["c"], holding=grant).lastrowid == 3
            with pytest.raises(sqlite3.IntegrityError):
                db.batch(Statement(ADD, ["c"]))
            assert next(counts) == db.fetch(COUNT) == db.fetch_batch(Statement(COUNT))[0].rows == [{"n": 3}]
        assert list(counts) == []

    await asyncio.to_thread(program)


@pytest.mark.filterwarnings("error")
async def test_numbered_placeholders_work_although_warnings_are_errors():
    async with Cluster(1, Database) as cluster:
        db = connect(cluster.nodes[0], migrations={"1": "CREATE TABLE pair (a, b)"})
        await db.execute("INSERT INTO pair VALUES (?1, ?1)", [7])
        warnings.simplefilter("error")
        assert await db.fetch("SELECT b FROM pair WHERE a = ?2 - ?1", [1, 8]) == [{"b": 7}]
