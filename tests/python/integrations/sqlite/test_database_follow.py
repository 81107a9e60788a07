"""`Connection.follow` yields each row once and in order, shares its reads, and skips nothing silently."""

import asyncio
import contextlib
import dataclasses
import gc
import itertools
import random
import sqlite3
from unittest import mock

import pytest

import aioraft
import aioraft.sync
from aioraft.sqlite import Connection, Database, Statement, connect
from aioraft.sqlite._database import _follow
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.databases import connected, numbers
from tests.support.machine_ways import two_callers
from tests.support.processes import reserved_addresses
from tests.support.typed import Typed

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

TABLE = "CREATE TABLE event (id INTEGER PRIMARY KEY AUTOINCREMENT, text)"
EVENTS = {"events": TABLE}
ADD = "INSERT INTO event (text) VALUES (?)"


@dataclasses.dataclass
class Event:
    id: int
    text: str


async def add(db, count, value="'x'"):
    await db.execute(f"{numbers(count)} INSERT INTO event (text) SELECT {value} FROM n", recursive=True)


async def ids(rows, count):
    return [(await anext(rows))["id"] for _ in range(count)]


def through(first, last):
    return list(range(first, last + 1))


async def is_waiting(rows):
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(anext(rows), 0.2)
        return False
    return True


@contextlib.contextmanager
def recorded_reads():
    """Yield a list of the reads that connections send."""
    requests = []
    send = Connection._read

    def record(connection, request, *options):
        requests.append(request)
        return send(connection, request, *options)

    with mock.patch.object(Connection, "_read", record):
        yield requests


@pytest.mark.mostly_slow
@pytest.mark.parametrize("way", ["client", "node", pytest.param("from_env", marks=pytest.mark.real_time)])
async def test_old_and_new_rows_that_pass_the_filter_follow_the_stored_id(way, tmp_path):
    async with two_callers(way, Database, tmp_path) as (other, caller):
        db, writer = connect(caller, migrations=EVENTS), connect(other, migrations=EVENTS)
        followers = [
            db.follow("EVENT", after=1, where="text = ?1 OR text = ?1 -- a comment", parameters=["a"], row=Event),
            db.follow("event", after=1, where="text = :text", parameters={"text": "a"}, row=Event),
        ]
        await writer.executemany(ADD, zip("aba"))
        assert [await anext(rows) for rows in followers] == [Event(3, "a")] * 2
        waiting = asyncio.gather(*map(anext, followers))
        for text in "bba":
            await writer.execute(ADD, [text])
        assert await waiting == [Event(6, "a")] * 2
    assert [row async for row in followers[0]] == [row async for row in db.follow("event")] == []


@pytest.mark.real_time
async def test_a_blocking_program_gets_the_rows_before_one_that_does_not_fit(tmp_path):
    def program():
        node = aioraft.sync.Node.from_env(state_machine=Database, data_dir=tmp_path)
        db = connect(node, migrations=EVENTS)
        with contextlib.closing(node):
            db.executemany(ADD, [["a"], ["b"], [None], ["c"]])
            typed, plain = db.follow("event", row=Event), db.follow("event", after=3)
            assert list(itertools.islice(typed, 2)) == [Event(1, "a"), Event(2, "b")]
            for _ in range(2):
                with pytest.raises(aioraft.UnreadableValueError):
                    next(typed)
            assert next(plain) == {"id": 4, "text": "c"}
        assert list(plain) == []

    await asyncio.to_thread(program)


@pytest.mark.slow
async def test_followers_get_every_row_once_through_failovers_and_an_outage(tmp_path):
    async with Cluster(3, Database, data_dir=tmp_path) as cluster, cluster.connect() as client:
        db = connect(client, migrations=EVENTS)
        await db.migrate()
        bystander = await cluster.add()
        following = asyncio.gather(*(ids(connect(it).follow("event"), 80) for it in (client, bystander)))
        for round_number in range(4):
            await db.executemany(ADD, [["x"]] * 20, key=str(round_number))
            leader = await cluster.leader()
            if round_number == 2 or leader is bystander:
                cluster.partition([1], [2], [3], [4])
                await asyncio.sleep(3)
                cluster.heal()
            else:
                await cluster.crash(leader.id)
                await cluster.leader()
                await cluster.restart(leader.id)
        assert await following == [through(1, 80)] * 2


@pytest.mark.slow
async def test_a_thousand_followers_share_one_read_for_each_write():
    async with Cluster(1, Database) as cluster:
        [node] = cluster.nodes
        db = connect(node, migrations=EVENTS)
        await add(db, 10)
        with recorded_reads() as reads:
            followers = [connect(node).follow("event", after=9) for _ in range(1000)]
            assert await asyncio.gather(*(ids(rows, 1) for rows in followers)) == [[10]] * 1000
            assert len(reads) <= 4
            reads.clear()
            following = asyncio.gather(*(ids(rows, 10) for rows in followers))
            for _ in range(10):
                await db.execute(ADD, ["x"])
                await asyncio.sleep(0.05)
                await db.execute("UPDATE event SET text = 'no new row' WHERE id = 1")
                await asyncio.sleep(0.05)
            assert await following == [through(11, 20)] * 1000
            assert len(reads) <= 11


@pytest.mark.nightly
async def test_followers_at_any_position_and_speed_get_the_same_rows(monkeypatch):
    monkeypatch.setattr(_follow, "PAGE_ROWS_MAX", 5)
    draw = random.Random(1)

    async def follow(db):
        await asyncio.sleep(draw.random())
        after = draw.randint(0, (await db.fetch_one("SELECT max(id) AS id FROM event"))["id"])
        rows, found = db.follow("event", after=after, where="id % 3 OR text = 'last'"), []
        patience_s, pause_s = draw.choice([0.01, None]), draw.choice([0, 0, 0.05])
        while not found or found[-1]["text"] != "last":
            with contextlib.suppress(TimeoutError):
                found.append(await asyncio.wait_for(anext(rows), patience_s))
            await asyncio.sleep(pause_s)
        assert [row.pop("id") for row in found] == [n for n in through(after + 1, 199) if n % 3]

    async with connected(EVENTS) as db:
        await add(db, 48)
        following = asyncio.gather(*(follow(db) for _ in range(10)))
        for _ in range(50):
            await db.executemany(ADD, [["x"]] * 3)
            await asyncio.sleep(0.03)
        await db.execute(ADD, ["last"])
        await following


async def test_a_cancelled_follower_loses_no_row_and_disturbs_no_other():
    async with connected(EVENTS) as db:
        cancelled, other = db.follow("event"), db.follow("event")
        first, second = (asyncio.ensure_future(anext(rows)) for rows in (cancelled, other))
        await asyncio.sleep(0.1)
        first.cancel()
        await db.execute(ADD, ["a"])
        (await second).clear()
        assert await anext(cancelled) == {"id": 1, "text": "a"}


async def test_tasks_that_share_a_follower_get_different_rows():
    async with connected(EVENTS) as db:
        await add(db, 3)
        rows = db.follow("event")
        assert sorted(await asyncio.gather(ids(rows, 1), ids(rows, 1))) == [[1], [2]]
        assert await ids(rows, 1) == [3]
        assert await is_waiting(rows)


async def test_an_id_is_not_refused_because_of_a_shared_read_that_is_older():
    send = Connection._read

    async def answer_late(*arguments):
        answer = await send(*arguments)
        await asyncio.sleep(1)
        return answer

    async with connected(EVENTS) as db:
        await db.migrate()
        with mock.patch.object(Connection, "_read", answer_late):
            first = asyncio.ensure_future(ids(db.follow("event"), 1))
            await asyncio.sleep(1.5)  # the table is described, and the head is on its way
            await add(db, 2)
            assert await asyncio.gather(first, ids(db.follow("event", after=1), 1)) == [[1], [2]]


async def test_a_follower_that_is_ahead_of_a_waiting_one_does_not_hide_rows_from_it():
    async with connected(EVENTS) as db:
        waiting = asyncio.ensure_future(anext(db.follow("event")))
        await asyncio.sleep(0.1)
        # The watch lags, as it may at a busy node.
        with mock.patch("aioraft._binding._replica._watch_refresh.RefreshRounds.schedule"):
            await db.execute(ADD, ["a"])
            assert await is_waiting(db.follow("event", after=1))
        await db.execute("UPDATE event SET text = 'a'")
        assert await asyncio.wait_for(waiting, 5) == {"id": 1, "text": "a"}


@pytest.mark.slow
async def test_a_stalled_follower_delays_nobody_and_holds_one_page(monkeypatch):
    monkeypatch.setattr(_follow, "PAGE_ROWS_MAX", 20)
    async with connected(EVENTS) as db:
        await add(db, 100)
        stalled, quick = db.follow("event"), db.follow("event")
        assert await ids(stalled, 1) == [1]
        await add(db, 200)
        with recorded_reads() as reads:
            assert await ids(db.follow("event", after=299), 1) == [300]
        assert len(reads) == 2, "it does not read the rows between the two"
        assert await ids(quick, 300) == through(1, 300)
        await add(db, 200)
        assert await ids(quick, 200) == through(301, 500)
        assert len(stalled._buffer) + len(stalled._feed._window) <= 40
        assert await ids(stalled, 499) == through(2, 500)
        feeds = db._node._log.attachments[_follow._Feed]
        del stalled, quick
        await asyncio.sleep(0)
        gc.collect()
        assert not feeds


@pytest.mark.nightly
@pytest.mark.real_time
async def test_large_rows_after_small_ones_make_the_pages_shorter():
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        db = connect(client, migrations=EVENTS)
        for count, size in (20, 1), (12, 3_000_000), (2000, 1), (30, 100_000):
            await add(db, count, f"zeroblob({size})")
        rows = db.follow("event")
        with recorded_reads() as reads:
            for expected in through(1, 2062):
                assert await ids(rows, 1) == [expected]
                assert sum(len(item.row["text"]) for item in rows._buffer) <= _follow.PAGE_BYTES_MAX
        assert len(reads) < 50


async def test_a_follower_outlasts_migrations_and_deletions():
    async with connected(EVENTS) as db:
        await add(db, 3)
        await db.execute("DELETE FROM event WHERE id != 2")
        rows = db.follow("event")
        assert await ids(rows, 1) == [2]
        assert await is_waiting(db.follow("event", after=3))
        await db.execute("ALTER TABLE event ADD COLUMN level DEFAULT 1")
        await db.execute(ADD, ["a"])
        assert await anext(rows) == {"id": 4, "text": "a", "level": 1}

        await db.execute("INSERT OR IGNORE INTO event (id) VALUES (4)")
        await db.execute("UPDATE sqlite_sequence SET seq = 9")  # as after inserts that were ignored
        assert await is_waiting(rows)
        await rebuild(db, TABLE.replace("id ", "number "))
        await db.execute(ADD, ["b"])
        assert await anext(rows) == {"number": 10, "text": "b"}


async def rebuild(db, definition):
    await db.batch(
        Statement(definition.replace("event", "new")),
        Statement("INSERT INTO new SELECT rowid, text FROM event"),
        Statement("DROP TABLE event"),
        Statement("ALTER TABLE new RENAME TO event"),
    )


# IDs that go back


async def test_a_table_that_may_reuse_ids_is_refused():
    schema = """
        CREATE TABLE plain (id INTEGER PRIMARY KEY /* AUTOINCREMENT */, "autoincrement" DEFAULT 'AUTOINCREMENT');
        CREATE VIEW viewed AS SELECT * FROM plain
    """
    async with connected({"plain": schema}) as db:
        for table in "plain", "viewed":
            with pytest.raises(sqlite3.NotSupportedError, match="AUTOINCREMENT"):
                await anext(db.follow(table))
        await db.execute(TABLE)
        rows = db.follow("event")
        assert await is_waiting(rows)
        await rebuild(db, TABLE.replace("AUTOINCREMENT", ""))
        with pytest.raises(sqlite3.NotSupportedError, match="AUTOINCREMENT"):
            await anext(rows)


async def test_ids_that_have_gone_back_raise_for_the_followers_that_had_passed_them():
    async with connected(EVENTS) as db:
        await add(db, 3)
        rows = db.follow("event")
        assert await ids(rows, 3) == [1, 2, 3]
        for after in 4, 10**30:
            with pytest.raises(aioraft.MissedMessagesError):
                await anext(db.follow("event", after=after))
        assert await is_waiting(rows)

        await db.batch(Statement("DROP TABLE event"), Statement(TABLE), Statement(ADD, ["new"]))
        assert await anext(db.follow("event")) == {"id": 1, "text": "new"}
        await add(db, 9)
        for _ in range(2):
            with pytest.raises(aioraft.MissedMessagesError):
                await anext(rows)


@pytest.mark.slow
@pytest.mark.real_time
async def test_a_restore_raises_even_if_its_new_rows_have_passed_the_follower(tmp_path, capsys):
    def node_in(folder):
        options = {"state_machine": Database, "cluster": "aioraft.testing", "config": TEST_CONFIG}
        return aioraft.Node(id=1, members=members, data_dir=tmp_path / folder, **options)

    typed, backup = Typed(capsys), str(tmp_path / "backup")
    with reserved_addresses(1) as members:
        async with contextlib.AsyncExitStack() as stack:
            async with node_in("old") as node:
                client = await stack.enter_async_context(aioraft.connect(node.address, cluster="aioraft.testing"))
                db = connect(client, migrations=EVENTS)
                await aioraft.testing.advance(node, 1000)
                await db.execute("INSERT INTO event (text) VALUES (cluster_time())")
                await node.snapshot()
                await typed("backup", backup, "--node", node.address)
                await add(db, 2)
                rows = db.follow("event")
                assert await ids(rows, 3) == [1, 2, 3]
            await typed("restore", backup, str(tmp_path / "new"))
            async with node_in("new") as node:
                with pytest.raises(aioraft.MissedMessagesError):
                    await anext(connect(node).follow("event", after=3))
                await add(connect(node), 5)
                with pytest.raises(aioraft.MissedMessagesError):
                    await anext(rows)
                assert await ids(db.follow("event"), 6) == through(1, 6)
                await db.execute("UPDATE sqlite_sequence SET seq = seq + 1000000")
                await db.execute(ADD, ["after the gap"])
                assert await ids(db.follow("event", after=50), 1) == [1_000_007]
                age = await db.fetch_one("SELECT cluster_time() - text AS seconds FROM event WHERE id = 1")
                assert 0 < age["seconds"] < 100, "cluster time continues from the backup"


async def test_wrong_arguments_raise_at_once():
    async with connected(EVENTS) as db:
        for options in {"after": "1"}, {"after": None}, {"after": True}, {"where": 1}, {"table": None}:
            with pytest.raises(TypeError):
                db.follow(**{"table": "event"} | options)
        with pytest.raises(sqlite3.ProgrammingError):
            db.follow("event", where="1); DELETE FROM event WHERE (1")
        for options in {"where": "missing = 1"}, {"where": "text = ?"}, {"table": 'event"; --'}:
            with pytest.raises((sqlite3.OperationalError, sqlite3.ProgrammingError)):
                await anext(db.follow(**{"table": "event"} | options))


async def test_the_error_for_a_missing_parameter_counts_only_the_callers():
    async with connected(EVENTS) as db:
        with pytest.raises(sqlite3.ProgrammingError, match="uses 1, and there are 0"):
            await anext(db.follow("event", where="text = ?"))
