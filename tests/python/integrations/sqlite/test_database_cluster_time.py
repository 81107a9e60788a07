"""`cluster_time()` in the writes, reads and schema of a `Database` (rule T3)."""

import asyncio
import contextlib
import sqlite3
from unittest import mock

import pytest

import aioraft
from aioraft._binding._embedded_database import UNFINISHED
from aioraft._binding._replica._query_clock import LAG_MAX_S, QueryClock
from aioraft._binding._wire._entries import RELEASE_LEVEL
from aioraft.sqlite import Database, Statement, connect
from aioraft.sqlite._database._errors import sql_error_in
from aioraft.sqlite._database._requests import Script
from aioraft.testing import Cluster, advance
from tests.support.databases import configured, connected, run
from tests.support.machine_ways import two_callers
from tests.support.sql_requests import read, write

LEASES = {
    "leases": """
        CREATE TABLE lease (name TEXT PRIMARY KEY, renewed REAL DEFAULT (cluster_time()));
        CREATE VIEW expired AS SELECT name FROM lease WHERE renewed < cluster_time() - 3
    """
}
NOW = "SELECT cluster_time() AS now"
RENEW = "REPLACE INTO lease (name) VALUES ('a')"
EXPIRED = "SELECT * FROM expired"


class WithoutThreads(Database, query_threads=0):
    pass


async def read_time(db, **options):
    return (await db.fetch_one(NOW, **options))["now"]


async def write_time(db):
    return (await db.execute(NOW)).rows[0]["now"]


def apply(machine, sql, *, level=RELEASE_LEVEL, timestamp=7.5):
    """Return the text of the script's error; None if it succeeds."""
    entry = aioraft.Entry(1, 1, Script.parse(sql).as_write().encode(), timestamp, _level=level)
    [outcome] = machine.apply_batch([entry])
    return str(sql_error_in(outcome)) if isinstance(outcome, Exception) else None


# Writes


def test_a_write_sees_the_timestamp_of_its_entry_in_defaults_views_and_triggers(opened):
    machine = opened(Database)
    script = """
        CREATE TABLE t AS SELECT cluster_time() AS at;
        CREATE TABLE d (at DEFAULT (round(cluster_time(), 1)));
        CREATE VIEW v AS SELECT cluster_time();
        CREATE TRIGGER copy AFTER INSERT ON d BEGIN INSERT INTO t VALUES (new.at), (cluster_time()); END;
    """
    assert apply(machine, script, timestamp=1.5) is None
    for timestamp in 2.5, 3.5:  # the second one finds the statements in the cache
        assert (
            apply(machine, "INSERT INTO d DEFAULT VALUES; INSERT INTO t SELECT * FROM v", timestamp=timestamp) is None
        )
    assert read(machine, "SELECT * FROM t") == [[1.5]] + [[2.5]] * 3 + [[3.5]] * 3


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE INDEX i ON t (a - cluster_time())",
        'CREATE UNIQUE INDEX i ON t (a) WHERE a > "Cluster_Time" /* */ (*)',
        "CREATE TABLE u (a CHECK (a > [cluster_time](DISTINCT)))",
        "CREATE TABLE u (a DEFAULT (cluster_time()), CHECK (CAST(a AS REAL) > cluster_time()))",
        "CREATE TABLE u (a DEFAULT 1 CHECK (a > cluster_time()))",
        "CREATE TABLE u (a, age AS (cluster_time() - a))",
        "ALTER TABLE t ADD COLUMN age AS (cluster_time() - a)",
        "ALTER TABLE t ADD COLUMN b CHECK (b > cluster_time())",
        "ALTER TABLE t ADD CONSTRAINT is_current CHECK (a > cluster_time())",
    ],
)
def test_an_expression_that_must_last_cannot_call_it(opened, statement):
    machine = opened(Database)
    write(machine, "CREATE TABLE t (a); INSERT INTO t VALUES (1e9)")
    with pytest.raises(sqlite3.NotSupportedError, match="cluster_time"):
        write(machine, statement)


def test_an_added_column_cannot_give_old_rows_a_changing_default(opened):
    machine = opened(Database)
    write(machine, "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    assert "non-constant default" in apply(machine, "ALTER TABLE t ADD COLUMN at DEFAULT (cluster_time())")


def test_a_table_a_column_and_a_string_may_have_its_name(opened):
    machine = opened(Database)
    script = """
        CREATE TABLE cluster_time (cluster_time PRIMARY KEY CHECK (cluster_time != 'cluster_time()'));
        CREATE TABLE child (a REFERENCES cluster_time (cluster_time));
        CREATE INDEX i ON cluster_time (cluster_time + 1);
        INSERT INTO cluster_time (cluster_time) VALUES (cluster_time());
    """
    assert apply(machine, script) is None
    assert read(machine, "SELECT cluster_time FROM cluster_time") == [[7.5]]


def test_a_custom_state_machine_keeps_its_function_of_that_name(opened):
    machine = opened(configured(lambda db: db.create_function("cluster_time", 0, lambda: 4, deterministic=True)))
    assert run(machine, "CREATE TABLE t (a CHECK (a < cluster_time()))", NOW) == machine.query(NOW.encode()) == [(4,)]


def test_for_an_entry_of_the_previous_release_it_does_not_exist_even_after_a_newer_entry(opened):
    schema = "CREATE TABLE t (a, b DEFAULT (cluster_time())); CREATE VIEW v AS SELECT cluster_time()"
    statements = [
        "UPDATE t SET a = cluster_time() WHERE 0",
        "INSERT INTO t (a) SELECT 1 WHERE 0",
        "INSERT INTO t SELECT *, 1 FROM v",
        "CREATE INDEX i ON t (cluster_time())",
    ]
    machine = opened(Database)
    assert apply(machine, schema, level=0) is None
    with contextlib.closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(schema)
        for statement in statements * 2:
            with pytest.raises(sqlite3.OperationalError) as raised:
                plain.execute(statement)
            assert apply(machine, statement, level=0) == f"OperationalError: {raised.value}"
            assert apply(machine, statement) is None or "INDEX" in statement


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_error_of_a_write_before_the_upgrade_says_when_it_works():
    async with connected(LEASES) as db:
        with mock.patch("aioraft.sqlite._cluster_time.RELEASE_LEVEL", RELEASE_LEVEL + 1):
            for sql in NOW, RENEW:
                with pytest.raises(sqlite3.OperationalError, match="all members"):
                    await db.execute(sql)


# Reads


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
@pytest.mark.mostly_slow
@pytest.mark.parametrize("kind", [Database, WithoutThreads])
@pytest.mark.parametrize("way", ["client", "node"])
async def test_a_timeout_is_noticed_in_an_idle_cluster(way, kind, tmp_path):
    async with two_callers(way, kind, tmp_path) as (other, caller):
        db = connect(caller, migrations=LEASES)
        await db.execute(RENEW)
        assert await db.fetch(EXPIRED) == []
        began = await write_time(connect(other))
        await asyncio.sleep(4)
        await db.fetch_batch(Statement(EXPIRED, expect=1))
        assert began + 4 - LAG_MAX_S <= await read_time(db) <= await write_time(connect(other)) < began + 5

        await db.execute(RENEW)
        expired = db.watch(EXPIRED)
        assert await anext(expired) == []
        async with asyncio.timeout(4):
            assert await anext(expired) == [{"name": "a"}]


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_the_log_grows_only_while_the_clock_is_read_and_reads_share_an_entry():
    async with Cluster(1, Database, config=aioraft.Config(consistency_checks=False)) as cluster:
        [node] = cluster.nodes
        db = connect(node, migrations=LEASES)

        async def entries_during(awaitable):
            before = await node.read_barrier()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(awaitable, 5)
            return await node.read_barrier() - before

        await db.execute(RENEW)
        await asyncio.sleep(10)
        assert await entries_during(asyncio.gather(*(read_time(db) for _ in range(50)))) == 1
        await asyncio.sleep(1)
        times = db.watch("SELECT cluster_time() > 11 AS is_late")
        assert await anext(times) == [{"is_late": 1}], "even the first result has the current time"
        assert 8 <= await entries_during(anext(times)) <= 11
        await asyncio.sleep(1)
        assert await entries_during(asyncio.Event().wait()) == 0


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_a_stale_read_lags_by_one_poll():
    async with connected(LEASES) as db:
        written = await write_time(db)
        await asyncio.sleep(2)
        assert written <= await read_time(db, stale=True) < written + 1.5
        await asyncio.sleep(0.2)
        assert await read_time(db, stale=True) > written + 1.9


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
@pytest.mark.slow
@pytest.mark.parametrize("outage", ["partition", "crash"])
async def test_reads_neither_count_an_outage_nor_go_back(outage, tmp_path):
    async with Cluster(3, Database, data_dir=tmp_path) as cluster, contextlib.AsyncExitStack() as stack:
        await connect(await cluster.leader(), migrations=LEASES).execute(RENEW)
        await asyncio.sleep(0.5)
        before = await read_time(connect(cluster.nodes[0]))
        await cluster.wait_agreement()
        if outage == "partition":
            callers = [cluster.nodes[0], await stack.enter_async_context(cluster.connect())]
            cluster.partition([1], [2], [3])
        else:
            for number in 1, 2, 3:
                await cluster.crash(number)
            callers = [await cluster.restart(1)]
        await asyncio.sleep(10)
        for caller in callers:
            stale = await connect(caller).fetch_one("SELECT renewed, cluster_time() AS now FROM lease", stale=True)
            # A crashed node may no longer know that its last entries are committed.
            assert (stale["renewed"] if outage == "crash" else before) <= stale["now"] < before + 2
        cluster.heal()
        for number in (2, 3) if outage == "crash" else ():
            await cluster.restart(number)
        times = [before, *[await read_time(connect(node)) for node in cluster.nodes]]
        assert await connect(cluster.nodes[0]).fetch(EXPIRED) == []
        times.append(await write_time(connect(cluster.nodes[0])))
        assert times == sorted(times)
        assert times[-1] < before + 3


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
@pytest.mark.nightly
async def test_a_watch_notices_a_timeout_after_its_node_was_partitioned():
    async with Cluster(3, Database) as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        db = connect(follower, migrations={"leases": LEASES["leases"].replace("- 3", "- 9")})
        await db.execute(RENEW)
        expired = db.watch(EXPIRED)
        assert await anext(expired) == []
        waiting = asyncio.ensure_future(anext(expired))
        cluster.isolate(follower.id)
        await asyncio.sleep(7)
        cluster.heal()
        assert await asyncio.wait_for(waiting, 5) == [{"name": "a"}]


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
@pytest.mark.slow
async def test_a_stale_read_has_the_time_of_a_restored_snapshot(tmp_path):
    config = aioraft.Config(consistency_checks=False, snapshot_trail=0)
    async with Cluster(3, Database, data_dir=tmp_path, config=config) as cluster:
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        await connect(follower, migrations=LEASES).execute(RENEW)
        cluster.isolate(follower.id)
        await cluster.advance(100)
        written = await write_time(connect(leader))
        await leader.snapshot()
        cluster.heal()
        await cluster.wait_agreement()
        assert follower.status().snapshot_index
        assert await read_time(connect(follower), stale=True) >= written


@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_a_query_that_runs_before_its_tick_has_ended_gets_another():
    async def propose(*_):
        if driver.propose.call_count < 3:
            clock.schedule_tick(driver)

    clock, driver = QueryClock(), mock.Mock(propose=mock.AsyncMock(side_effect=propose))
    clock.schedule_tick(driver)
    await asyncio.sleep(5)
    assert driver.propose.call_count == 3


@pytest.mark.asyncio
@pytest.mark.slow
async def test_advance_moves_it_for_reads_in_threads_too(tmp_path):
    async with aioraft.Node.from_env(state_machine=Database, data_dir=tmp_path) as worker:
        db = connect(worker, migrations=LEASES)
        await db.execute(RENEW)
        expired = db.watch(EXPIRED)
        assert await anext(expired) == []
        await advance(worker, 600)
        with mock.patch("aioraft.sqlite._store.Store.query_until", return_value=UNFINISHED):
            assert 600 < await read_time(db, stale=True) <= await read_time(db) <= await write_time(db) < 700
        assert await anext(expired) == [{"name": "a"}]
