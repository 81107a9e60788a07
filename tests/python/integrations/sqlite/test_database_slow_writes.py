"""What a node does while a thread applies a slow write of its `Database` (rule C12)."""

import asyncio
import contextlib
import shutil
import threading
import time
from unittest import mock

import pytest
from aiohttp import test_utils

import aioraft
import aioraft.aiohttp
from aioraft import _core
from aioraft._binding._replica._writer_thread import WriterThread
from aioraft._binding._runtime import runtime
from aioraft._binding._shortages import ThreadShortage
from aioraft._cli._command import ExitStatus
from aioraft.sqlite import Database, connect
from aioraft.sqlite._slow_write_offload import SlowWrite
from aioraft.sqlite._transactions import Transactions
from aioraft.testing import Cluster
from tests.support.processes import DEADLINE_S
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

MIGRATIONS = {"1": f"CREATE TABLE t (n); INSERT INTO t VALUES {', '.join(['(1)'] * 400)}"}
ENDLESS = "UPDATE t SET n = (SELECT count(*) FROM t a, t b, t c, t d, t e)"
TRUNCATE = "DELETE FROM t"


async def migrated(node):
    db = connect(node, migrations=MIGRATIONS)
    await db.migrate()
    return db


async def total(db, **options):
    return (await db.fetch_one("SELECT total(n) AS n FROM t", **options))["n"]


def is_writing():
    return any(thread.name == "aioraft-write" for thread in threading.enumerate())


async def begin_endless_write(db):
    await until(lambda: not is_writing(), "the end of the migration's thread")
    writing = asyncio.ensure_future(db.execute(ENDLESS, timeout=None))
    await until(is_writing, "the write's thread")
    return writing


@contextlib.contextmanager
def delayed_writes():
    """The thread of a slow write does nothing until this block ends. It works in virtual time."""

    def start_later(name, *arguments):
        if name == "aioraft-write":
            released.add_done_callback(lambda _: start(name, *arguments))
        else:
            start(name, *arguments)

    start = runtime.start_thread
    released = asyncio.get_running_loop().create_future()
    with mock.patch.object(runtime, "start_thread", start_later):
        try:
            yield
        finally:
            released.set_result(None)


async def test_a_node_keeps_answering_during_an_endless_write_and_closing_interrupts_it(tmp_path):
    config = aioraft.Config(close_timeout=0.2)
    async with Cluster(1, Database, data_dir=tmp_path, config=config) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        db, client_db = await migrated(node), await migrated(client)
        before = node.state_machine.durable_applied(), node.state_machine.comparable_state()
        writing = await begin_endless_write(db)

        assert [await total(db, stale=True), await total(client_db, stale=True)] == [400, 400]
        assert (node.state_machine.durable_applied(), node.state_machine.comparable_state()) == before
        async with test_utils.TestClient(
            test_utils.TestServer(aioraft.aiohttp.admin(node, open_to="anywhere"))
        ) as http:
            for path in "/healthz", "/status", "/locks", "/groups", "/objects", "/metrics":
                assert (await asyncio.wait_for(http.get(path), DEADLINE_S)).status == 200, path
        with pytest.raises(aioraft.ReadTimeoutError):
            await total(db, timeout=0.1)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await db.execute(TRUNCATE, timeout=0.1)

        await node.aclose()
        with pytest.raises(aioraft.NodeClosedError) as raised:
            await writing
        assert raised.value.outcome is aioraft.Outcome.UNKNOWN
        await until(lambda: not is_writing(), "the end of the thread")
        node = await cluster.restart(1)
        await until(is_writing, "the second run")
        assert await total(connect(node), stale=True) == 400


async def test_a_node_that_fails_does_not_wait_for_its_write(tmp_path):
    async with Cluster(1, Database, data_dir=tmp_path) as cluster:
        writing = await begin_endless_write(await migrated(cluster.nodes[0]))
        shutil.rmtree(tmp_path / "node-1")
        with pytest.raises(aioraft.FatalError):
            await asyncio.wait_for(writing, DEADLINE_S)


@pytest.mark.virtual
async def test_a_graceful_shutdown_lets_a_write_finish_for_its_caller():
    async with Cluster(1, Database) as cluster:
        db = await migrated(cluster.nodes[0])
        with delayed_writes():
            calls = [asyncio.ensure_future(call) for call in (db.execute(TRUNCATE), cluster.nodes[0].aclose())]
            assert not (await asyncio.wait(calls, timeout=0.2))[0]
        result, _ = await asyncio.gather(*calls)
        assert result.rowcount == 400


@pytest.mark.virtual
async def test_locks_and_leadership_outlast_a_write_that_stalls_all_nodes():
    async with Cluster(3, Database) as cluster, cluster.connect() as client:
        leader = await cluster.leader()
        db = await migrated(client)
        async with leader.lock("of a node", ttl=3), client.lock("of a client", ttl=3):
            with delayed_writes():
                writing = asyncio.ensure_future(db.execute(TRUNCATE, timeout=None))
                for _ in range(20):
                    await asyncio.sleep(1)
                    assert await total(db, stale=True, timeout=1) == 400
                assert all(node.status().stall for node in cluster.nodes)
            assert (await writing).rowcount == 400
        await until(lambda: not any(node.status().stall for node in cluster.nodes), "the end of the stalls")
        assert await cluster.leader() is leader


@pytest.mark.virtual
async def test_a_write_is_not_blamed_for_other_code_that_blocks_the_loop(caplog):
    async with Cluster(1, Database) as cluster:
        db = await migrated(cluster.nodes[0])
        with delayed_writes():
            writing = asyncio.ensure_future(db.execute(TRUNCATE, timeout=None))
            await asyncio.sleep(2)
            time.sleep(15)
        await writing
        await until(lambda: "is stalled in" in caplog.text, "the report")
    assert "is stalled in other code" in caplog.text
    assert "is stalled in entry" not in caplog.text


async def test_an_endless_write_is_a_stall_with_its_exact_entry_and_can_be_skipped(tmp_path, capsys):
    def use_little_cpu(write, on_progress=SlowWrite._on_progress):
        time.sleep(0.05)
        return on_progress(write)

    async with Cluster(1, Database, data_dir=tmp_path, config=aioraft.Config(close_timeout=0.2)) as cluster:
        [node] = cluster.nodes
        db = await migrated(node)
        with mock.patch.object(SlowWrite, "_on_progress", use_little_cpu):
            statements = "INSERT INTO t VALUES (1)", ENDLESS, "INSERT INTO t VALUES (10)"
            writes = asyncio.gather(*(db.execute(sql, timeout=None) for sql in statements), return_exceptions=True)
            await until(lambda: node.status().stall, "the stall")
            index = node.status().python_applied + 1
            assert f"entry {index}" in node.status().stall
            await node.aclose()
        assert (await writes)[0].rowcount == 1
        await Typed(capsys)("replay", str(tmp_path / "node-1"), "--skip", str(index), "--force")
        assert await total(connect(await cluster.restart(1))) == 411


async def test_a_stalled_write_that_has_finished_during_the_shutdown_cannot_be_skipped(tmp_path, capsys):
    def linger_after_commit(write, before_commit, apply=SlowWrite._apply):
        apply(write, before_commit)
        released.wait(DEADLINE_S)

    released, data_dir, typed = threading.Event(), str(tmp_path / "node-1"), Typed(capsys)
    async with Cluster(1, Database, data_dir=tmp_path, config=aioraft.Config(close_timeout=0.2)) as cluster:
        [node] = cluster.nodes
        db = await migrated(node)
        with mock.patch.object(SlowWrite, "_apply", linger_after_commit):
            with pytest.raises(aioraft.OutcomeUnknownError):
                await db.execute(TRUNCATE, timeout=5)
            await until(lambda: node.status().stall, "the stall")
            closing = asyncio.ensure_future(node.aclose())
            await until(lambda: not _core.inspect(data_dir)["locked"], "the end of the driver")
            released.set()
            await closing
    [replay] = _core.inspect(data_dir)["replays"]
    assert "stalled" not in (await typed("inspect", data_dir)).replace(data_dir, "")
    skip = "replay", data_dir, "--skip", str(replay["stop"]["index"]), "--force"
    assert "already past" in await typed(*skip, status=ExitStatus.REFUSED)


async def test_reads_see_a_commit_only_together_with_its_index():
    def linger_after_commit(write, before_commit, apply=SlowWrite._apply):
        apply(write, before_commit)
        committed.set()
        released.wait(DEADLINE_S)

    committed, released = threading.Event(), threading.Event()
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        db, client_db = await migrated(node), await migrated(client)
        with mock.patch.object(SlowWrite, "_apply", linger_after_commit):
            writing = asyncio.ensure_future(db.execute(TRUNCATE))
            await until(committed.is_set, "the commit")
            reads = [asyncio.ensure_future(total(reader, stale=True)) for reader in (db, client_db)]
            with pytest.raises(aioraft.ReadTimeoutError, match="committing"):
                await total(db, stale=True, timeout=0.2)
            assert not any(read.done() for read in reads)
            released.set()
            assert await asyncio.gather(*reads) == [0, 0]
            await writing


@pytest.mark.virtual
async def test_a_cursor_that_was_opened_during_a_write_does_not_keep_reads_stale():
    async with Cluster(1, type("OnLoop", (Database,), {}, query_threads=0)) as cluster:
        db = await migrated(cluster.nodes[0])
        with delayed_writes():
            writing = asyncio.ensure_future(db.execute(TRUNCATE))
            assert not (await asyncio.wait([writing], timeout=0.2))[0]
            cursor = cluster.nodes[0].state_machine.db.execute("SELECT n FROM t")
            assert cursor.fetchone() == (1,)
        await writing
        assert await total(db) == 0


@pytest.mark.virtual
async def test_a_fault_in_the_thread_stops_the_node_at_that_entry(tmp_path):
    def fail_in_thread(transactions, entries, *until_s, apply=Transactions.apply):
        if transactions._writer.before_commit is not None:
            raise OSError(5, "the disk has failed")
        return apply(transactions, entries, *until_s)

    async with Cluster(1, Database, data_dir=tmp_path) as cluster:
        db = await migrated(cluster.nodes[0])
        with (
            mock.patch.object(Transactions, "apply", fail_in_thread),
            pytest.raises(aioraft.FatalError, match="--skip"),
        ):
            await asyncio.gather(db.execute(TRUNCATE), db.execute("INSERT INTO t VALUES (7)"))
        assert await total(connect(await cluster.restart(1))) == 7


@pytest.mark.virtual
@pytest.mark.parametrize("error", [ThreadShortage, RuntimeError], ids=["shortage", "interpreter shutdown"])
async def test_without_a_thread_a_write_runs_on_the_loop(caplog, error):
    async with Cluster(1, Database) as cluster:
        with mock.patch.object(WriterThread, "start", side_effect=error):
            assert await total(await migrated(cluster.nodes[0])) == 400
    assert "runs on the event loop" in caplog.text


@pytest.mark.parametrize(
    ("loop_busy_s", "thread_busy_s", "sleeps_s"),
    [(0.02, 0, [0.02]), (1, 0, [0.05]), (0, 0, [0]), (1, 1, [0])],
    ids=["busy loop", "very busy loop", "idle loop", "thread without need of the GIL"],
)
async def test_the_loop_sleeps_only_for_a_thread_that_it_starves(loop_busy_s, thread_busy_s, sleeps_s):
    thread, slept_s = WriterThread(on_end=lambda: None), []
    with (
        mock.patch.multiple(runtime, monotonic=lambda: 1, work_time=lambda: loop_busy_s),
        mock.patch.multiple(thread, wait=slept_s.append, _thread_cpu_s=lambda: thread_busy_s, has_ended=True),
    ):
        thread._tick(0, 0, 0)
    assert slept_s == sleeps_s


@pytest.mark.virtual
@pytest.mark.parametrize(("duration_s", "warning_count"), [(7, 0), (30, 1)])
async def test_a_client_warns_of_a_slow_write_only_once_its_node_is_stalled(duration_s, warning_count, caplog):
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        db = await migrated(client)
        with delayed_writes():
            writing = asyncio.ensure_future(db.execute(TRUNCATE, timeout=None))
            await asyncio.sleep(duration_s)
        await writing
    assert caplog.text.count("is stalled after entry") == warning_count
