"""Rule E31: no cluster begins with an index that would read the clock, or is upgraded to a schema with one."""

import asyncio
import contextlib

import pytest

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from aioraft.sqlite._clock_indexes import clock_index_after
from aioraft.testing import Cluster
from tests.support.command_line import command, said
from tests.support.databases import Statements, sql
from tests.support.warehouses import Deployment

TABLE = "CREATE TABLE event (at TEXT, n INTEGER);"
INDEX = "CREATE INDEX by_time ON event (datetime(at));"
INSERT = sql("INSERT INTO event (at) VALUES ('2001-02-03')")
COUNT = b"SELECT count(*) FROM event"

UNSAFE = [
    TABLE + INDEX,
    TABLE + "CREATE TABEL typo (a);" + INDEX,
    TABLE + "CREATE UNIQUE INDEX i ON event (n, abs(JulianDay(at)) DESC)",
    TABLE + "CREATE INDEX i ON event (n) WHERE date(at) > '2020'",
    TABLE + """CREATE INDEX i ON event ("date"([at], '+1 day'))""",
    TABLE + "CREATE INDEX i ON event (strftime('%Y', at))",
    TABLE + "CREATE INDEX i ON event (date(n))",
    TABLE + "CREATE INDEX i ON event (date(n, 'auto'))",
    TABLE + "CREATE INDEX i ON event (date(substr(at, 1, 10)))",
    TABLE + "CREATE INDEX i ON event (date(at ->> '$.a'))",
    TABLE + "CREATE INDEX i ON event (date(CASE n WHEN 1 THEN n + 1 ELSE at END))",
    TABLE + "CREATE INDEX i ON event (date(time(at)))",
    TABLE + """CREATE INDEX i ON event ("date"('now'))""",
    TABLE + "CREATE INDEX i ON event (own(date(at)) COLLATE mine)",
    TABLE + INDEX + "ALTER TABLE event RENAME TO later",
    TABLE + "ALTER TABLE event ADD day AS (date(at)); CREATE INDEX i ON event ('day')",
    "CREATE TABLE event (at, day TEXT GENERATED ALWAYS AS (date(at)) VIRTUAL UNIQUE)",
    "CREATE TABLE event (at, day AS (date(at)), year AS (substr(Day, 1, 4)), UNIQUE (year))",
    "CREATE TABLE event (at, day AS (date(at))); CREATE INDEX i ON event (at) WHERE day NOT NULL",
    "CREATE TABLE event (at ANY) STRICT; CREATE INDEX i ON event (date(at))",
]

SOUND = [
    TABLE + "CREATE INDEX i ON event (at); CREATE INDEX j ON event (substr(at, 1, 10))",
    TABLE + "CREATE INDEX i ON event (date(at, 'unixepoch'), strftime('%Y', at, 'JulianDay', '+1 day'))",
    TABLE + "CREATE INDEX i ON event (n) WHERE at > date('2020-01-01', '+1 day') OR at < date(2460000.5)",
    TABLE + "CREATE INDEX i ON event (date(2440587.5 + at / 86400.0), date(CAST(at AS REAL)))",
    TABLE + "CREATE INDEX i ON event (strftime('%Y', datetime(at, 'unixepoch')))",
    TABLE + INDEX + "DROP INDEX by_time",
    TABLE + "CREATE VIEW days AS SELECT date(at) FROM event; CREATE INDEX i ON event (at)",
    TABLE + "CREATE TABLE date (time); CREATE INDEX i ON date (time)",
    "CREATE TABLE event (at UNIQUE DEFAULT (date('now')) CHECK (date(at) NOT NULL))",
    "CREATE TABLE event (at, day AS (date(at)) STORED UNIQUE); CREATE INDEX i ON event (day, at)",
    "CREATE TABLE event (at, day AS (date(at))); CREATE INDEX i ON event (at) WHERE at <> 'day'",
    "CREATE TABLE event (at TEXT, n REAL) STRICT; CREATE INDEX i ON event (date(n))",
]


def diary(*scripts):
    return type("Diary", (Statements,), {"schema": dict(enumerate(scripts, start=1))})


@contextlib.contextmanager
def as_earlier_release():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SQLiteStateMachine, "_aioraft_why_unsafe", lambda *_: None)
        yield


def make_node(path, machine):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=path, state_machine=machine)


@pytest.mark.parametrize("script", UNSAFE)
def test_an_index_that_may_get_now_is_found(script):
    assert clock_index_after((script,)) is not None


def test_a_version_that_cannot_run_drops_nothing():
    assert clock_index_after((TABLE + INDEX, "DROP INDEX by_time\0;")) is not None


@pytest.mark.asyncio
@pytest.mark.parametrize("script", SOUND)
@pytest.mark.virtual
async def test_a_sound_schema_is_accepted_and_survives_a_row_with_now(script, tmp_path):
    async with make_node(tmp_path, diary(script)) as node:
        await node.propose(sql("INSERT INTO event (at) VALUES ('now')"))
        await asyncio.sleep(2)  # so that "now" is another time
        assert b"".join(node.state_machine.snapshot()())  # this checks the copy
        assert await node.propose(sql("DELETE FROM event RETURNING at")) == [("now",)]


@pytest.mark.asyncio
@pytest.mark.parametrize("fixed", [(TABLE,), (TABLE + INDEX, "DROP INDEX by_time")], ids=["edited", "dropped"])
async def test_a_new_cluster_is_refused_and_begins_once_the_schema_is_fixed(fixed, tmp_path):
    for _ in range(2):
        with pytest.raises(aioraft.FatalError, match=r"by_time.*substr"):
            await make_node(tmp_path, diary(TABLE + INDEX)).start()
    async with make_node(tmp_path, diary(*fixed)) as node:
        await node.propose(INSERT)


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_a_cluster_of_three_is_refused_for_an_index_of_a_later_version():
    async with Cluster(3, diary(TABLE, INDEX)) as cluster:
        for node in cluster.nodes:
            with pytest.raises(aioraft.FatalError, match="by_time"):
                await node.propose(INSERT)


@pytest.mark.asyncio
@pytest.mark.slow
async def test_a_new_cluster_of_workers_is_refused(tmp_path):
    with pytest.raises(aioraft.FatalError, match="by_time"):
        await aioraft.Node.from_env(state_machine=diary(TABLE + INDEX), data_dir=tmp_path).start()


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_an_upgrade_is_refused_from_the_first_node_on_and_can_be_rolled_back(tmp_path):
    async with Deployment(3, diary(TABLE), tmp_path) as cluster:
        await cluster.nodes[0].propose(INSERT)
        for number in 1, 2, 3:
            await cluster.deploy(diary(TABLE, INDEX), number)
            with pytest.raises(aioraft.UpgradeError, match=r"refused.*by_time.*new version"):
                await cluster.nodes[0].propose(INSERT, needs=2)
        async with cluster.connect() as client:
            with pytest.raises(aioraft.UpgradeError, match=r"refused.*by_time.*new version"):
                await client.propose(INSERT, needs=2)
        await cluster.deploy(diary(TABLE))
        assert await cluster.nodes[0].query(COUNT) == [(1,)]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_an_upgrade_that_stops_short_of_the_index_is_accepted(tmp_path):
    async with Deployment(1, diary(TABLE), tmp_path) as cluster:
        await cluster.nodes[0].propose(INSERT)
        await cluster.deploy(diary(TABLE, "", INDEX))
        await cluster.nodes[0].propose(INSERT, needs=2)


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_an_existing_index_only_warns_and_prevents_upgrades_until_one_drops_it(tmp_path, caplog):
    with as_earlier_release():
        async with make_node(tmp_path, diary(TABLE + INDEX)) as node:
            await node.propose(INSERT)
    async with make_node(tmp_path, diary(TABLE + INDEX)) as node:
        await node.propose(INSERT)
    assert "the index by_time on event" in caplog.text
    async with make_node(tmp_path, diary(TABLE + INDEX, "")) as node:
        with pytest.raises(aioraft.UpgradeError, match="by_time"):
            await node.propose(INSERT, needs=2)
    async with make_node(tmp_path, diary(TABLE + INDEX, "", "DROP INDEX by_time")) as node:
        await node.propose(INSERT, needs=3)
        assert await node.query(COUNT) == [(3,)]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_dropped_index_causes_no_warning(tmp_path, caplog):
    for _ in range(2):
        async with make_node(tmp_path, diary(TABLE + INDEX, "DROP INDEX by_time")) as node:
            await node.propose(INSERT)
    assert "by_time" not in caplog.text


@pytest.mark.asyncio
@pytest.mark.parametrize("is_compacted", [False, True], ids=["replay", "snapshot"])
@pytest.mark.virtual
@pytest.mark.slow
async def test_a_node_joins_a_cluster_that_has_such_an_index(is_compacted, tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        with as_earlier_release():
            deployment = Deployment(1, diary(TABLE), tmp_path, config=aioraft.Config(snapshot_trail=0))
            cluster = await stack.enter_async_context(deployment)
            await cluster.nodes[0].propose(INSERT)
            await cluster.deploy(diary(TABLE, INDEX))
            await cluster.nodes[0].propose(INSERT, needs=2)
        await cluster.deploy(diary(TABLE, INDEX))
        if is_compacted:
            await cluster.nodes[0].snapshot()
        joined = await cluster.add()
        await joined.propose(INSERT, needs=2)
        assert await joined.query(COUNT) == [(3,)]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_node_that_only_joins_starts_before_it_is_added(tmp_path):
    config = aioraft.Config(join_only=True)
    node = aioraft.Node(
        id=2, members={2: "127.0.0.1:0"}, data_dir=tmp_path, state_machine=diary(TABLE + INDEX), config=config
    )
    async with asyncio.timeout(4), node:
        assert node.status().leader is None


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_backup_with_such_an_index_is_restored(tmp_path):
    kind = diary(TABLE + INDEX)
    with as_earlier_release():
        async with Cluster(1, kind, data_dir=tmp_path / "old") as cluster:
            await cluster.nodes[0].propose(INSERT)
            await said("backup", str(tmp_path / "backup"), "--node", cluster.nodes[0].address)
    assert command("restore", str(tmp_path / "backup"), str(tmp_path / "new"), "--id", "1").returncode == 0
    async with make_node(tmp_path / "new", kind) as node:
        await node.propose(INSERT)
        assert await node.query(COUNT) == [(2,)]
