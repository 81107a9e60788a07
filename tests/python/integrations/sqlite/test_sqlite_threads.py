"""The event loop's `db` is passed to another thread."""

import concurrent.futures
import contextlib
import sqlite3

import pytest

from tests.support.databases import fill, run

pytestmark = pytest.mark.unit

COUNT = "SELECT count(*) AS shelves FROM shelf"


@pytest.fixture
def in_thread():
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        yield lambda function, *arguments: pool.submit(function, *arguments).result()


@pytest.fixture
def machine(opened):
    machine = opened()
    run(machine, fill(1))
    return machine


def test_a_thread_copies_the_database(machine, in_thread):
    with contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)) as target:
        in_thread(machine.db.backup, target)
        assert target.execute(COUNT).fetchall() == [(1,)]
    assert in_thread(machine.db.serialize) == machine.db.serialize()
    assert in_thread(list, machine.db.iterdump()) == list(machine.db.iterdump())


def test_neither_a_command_nor_the_shutdown_closes_a_threads_blob(machine, in_thread):
    db = machine.db
    blob = in_thread(lambda: db.blobopen("shelf", "made", 1, readonly=True))
    run(machine, "DELETE FROM shelf")
    machine.close_folder()
    assert len(in_thread(blob.read)) == 1000
    in_thread(blob.close)
    with pytest.raises(sqlite3.ProgrammingError, match="while its node runs"):
        in_thread(db.serialize)


def leave_block(db):
    with db:
        pass


@pytest.mark.parametrize("end", [leave_block, lambda db: db.commit(), lambda db: db.rollback()])
def test_a_thread_ends_its_own_transaction_even_during_a_restore(end, machine, in_thread):
    db = machine.db
    in_thread(db.execute, "BEGIN")
    assert in_thread(lambda: db.in_transaction)
    assert not db.in_transaction
    restore = machine.restore(list(machine.snapshot()()))
    in_thread(end, db)
    restore()
    assert not in_thread(lambda: machine.db.in_transaction)


def test_a_threads_settings_apply_to_its_statements(machine, in_thread):
    def report(db):
        db.row_factory = sqlite3.Row
        db.create_function("twice", 1, lambda number: 2 * number)
        db.set_trace_callback(statements.append)
        db.set_progress_handler(None, 0)
        return dict(db.execute("SELECT twice(id) AS doubled FROM shelf").fetchone())

    statements = []
    assert in_thread(report, machine.db) == {"doubled": 2}
    assert len(statements) == 1
