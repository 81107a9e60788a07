"""The queries of one turn of the event loop share a read transaction, which never hides a write (rule C11)."""

import asyncio
import contextlib
import sqlite3
from unittest import mock

import pytest

from aioraft._binding._runtime import runtime
from aioraft.sqlite import Database, connect
from aioraft.sqlite._database._requests import RequestBuilder
from aioraft.testing import Cluster
from tests.support.databases import Statements, entries_of
from tests.support.sql_requests import copy_state, read, write

ADD = RequestBuilder(is_write=True).add("INSERT INTO t VALUES (1)", [()]).encode()
COUNT = "SELECT count(*) FROM t"


def with_table(machine):
    write(machine, "CREATE TABLE t (a)")
    return machine, machine._aioraft_database()


def is_reading(machine):
    """SQLite cannot replace a function while a statement is unfinished."""
    try:
        for _ in range(2):
            machine.db.create_function("probe", 0, int)
    except sqlite3.OperationalError:
        return True
    return False


def test_a_write_ends_the_shared_read(opened):
    machine, store = with_table(opened(Database))
    store.share_read()
    assert is_reading(machine)
    store.apply_step(entries_of([ADD]))
    assert read(machine, COUNT) == [[1]]


def test_a_slow_write_ends_a_shared_read_that_began_beside_it(opened):
    machine, store = with_table(opened(Database))
    slow_write = store.begin_slow_write(*entries_of([ADD]))
    store.share_read()
    slow_write.run(slow_write.allow_commit)
    store.finish_slow_write()
    assert read(machine, COUNT) == [[1]]


def test_a_restore_ends_the_shared_read(opened):
    source, _ = with_table(opened(Database))
    source.apply_batch(entries_of([ADD]))
    machine, store = with_table(opened(Database))
    store.share_read()
    copy_state(source, machine)
    assert read(machine, COUNT) == [[1]]


def test_closing_ends_the_shared_read(tmp_path):
    machine = Database()
    machine.open_folder(tmp_path)
    store = machine._aioraft_database()
    reader = machine.db  # so that the garbage collector cannot end its read
    store.share_read()
    machine.close_folder()
    store.end_shared_read()
    with contextlib.closing(sqlite3.connect(tmp_path / "state.sqlite3", timeout=0)) as other:
        assert other.execute("PRAGMA journal_mode = DELETE").fetchall() == [("delete",)]
    del reader


def test_an_authorizer_may_deny_the_shared_read(opened):
    machine, store = with_table(opened(Database))
    machine.db.set_authorizer(lambda _, table, *__: sqlite3.SQLITE_DENY if table == "sqlite_master" else 0)
    store.share_read()
    assert read(machine, COUNT) == [[0]]


def test_the_queries_of_an_application_share_no_read(opened):
    assert not opened(Statements)._aioraft_database().can_share_reads


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize(("queries", "has_checkpoint", "shared_reads"), [(2, False, 0), (9, False, 1), (9, True, 0)])
async def test_many_queries_share_a_read_until_the_end_of_their_turn(queries, has_checkpoint, shared_reads):
    async with Cluster(1, Database) as cluster:
        [node] = cluster.nodes
        db = connect(node, migrations={"t": "CREATE TABLE t (a)"})
        await db.migrate()
        await asyncio.sleep(0)
        applier = node._log.route.applier
        store = node.state_machine._aioraft_database()
        with (
            mock.patch.object(runtime.random, "getrandbits", return_value=0),  # no query counts as slow
            mock.patch.object(applier, "checkpoint", asyncio.Future() if has_checkpoint else None),
            mock.patch.object(store, "share_read", wraps=store.share_read) as share_read,
        ):
            for _ in range(queries):
                assert await db.fetch("SELECT * FROM t", stale=True) == []
        assert share_read.call_count == shared_reads
        assert is_reading(node.state_machine) == bool(shared_reads)
        await asyncio.sleep(0)
        assert not is_reading(node.state_machine)
