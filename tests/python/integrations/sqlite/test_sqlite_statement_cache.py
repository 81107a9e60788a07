"""A statement that was interrupted after its first row is not compiled again at each later use."""

import itertools
import sqlite3
from unittest import mock

import pytest

from aioraft._binding._embedded_database import UNFINISHED
from aioraft._binding._runtime import runtime
from aioraft.sqlite import Database
from aioraft.sqlite._database._requests import RequestBuilder
from tests.support.databases import Statements, entries_of
from tests.support.sql_requests import write

pytestmark = pytest.mark.unit


class Interrupted(Statements, query_threads=1):
    def __init__(self):
        self.compilations = 0

    def configure(self, db):
        if db.execute("PRAGMA query_only").fetchone()[0]:
            db.set_authorizer(self.authorize)

    def authorize(self, action, table, *_):
        self.compilations += action == sqlite3.SQLITE_READ and table == "aioraft_schema"
        return sqlite3.SQLITE_OK

    def query(self, question):
        cursor = self.db.execute("SELECT version FROM aioraft_schema")
        if question == b"interrupt":
            self.db.abort()
        return cursor.fetchall()


def on_loop(store, question):
    return store.query_until(question, lambda: False)


def in_thread(store, question):
    return store.pin().run(question)


@pytest.mark.parametrize("run", [on_loop, in_thread])
def test_an_interrupted_query_is_cached_again(opened, run):
    machine = opened(Interrupted)
    store = machine._aioraft_database()
    assert run(store, b"interrupt") is UNFINISHED
    run(store, b"")
    machine.compilations = 0
    assert run(store, b"") == [(1,)]
    assert machine.compilations == 0


def test_an_interrupted_write_is_cached_again(opened):
    machine = opened(Database)
    store = machine._aioraft_database()
    write(machine, "CREATE TABLE t (a)")
    write(machine, "INSERT INTO t VALUES (?)", *[[number] for number in range(1000)])
    entries = entries_of([RequestBuilder(is_write=True).add("SELECT a FROM t", [()]).encode()])
    with mock.patch.object(runtime, "monotonic", itertools.count().__next__):
        assert store.apply_step(entries) == []

    machine.apply_batch(entries)
    writer = store._writer
    with mock.patch.object(writer, "why_forbidden", wraps=writer.why_forbidden) as authorize:
        machine.apply_batch(entries)
    assert mock.call(sqlite3.SQLITE_READ, "t", "a", "main") not in authorize.call_args_list
