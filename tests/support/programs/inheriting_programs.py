"""Programs that fork while a state machine's files are open. The arguments are a function's name and a directory."""

import asyncio
import contextlib
import multiprocessing
import multiprocessing.util
import os
import pathlib
import sqlite3
import subprocess
import sys
import warnings

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._cluster._state_machine_folder import open_state_folder
from aioraft.sqlite import Database, SQLiteStateMachine, connect

MIGRATIONS = {"1": "CREATE TABLE item (value)"}
REFUSAL = "forked while the state machine's database was open"
forking = multiprocessing.get_context("fork")


class Items(SQLiteStateMachine[None]):
    schema = {1: MIGRATIONS["1"]}  # noqa: RUF012

    def apply(self, entry):
        self.db.execute("INSERT INTO item VALUES (?)", [entry.data])


class OwnFiles(aioraft.StateMachine[None], folder=True):
    def open_folder(self, folder):
        self.file = (folder / "journal").open("a+b")

    def close_folder(self):
        self.file.close()

    def apply(self, entry):
        pass

    def durable_applied(self):
        return None


class OwnDatabase(OwnFiles):
    def open_folder(self, folder):
        self.file = sqlite3.connect(folder / "state.sqlite3")
        self.file.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS item (value)")


def state_file(folder):
    return pathlib.Path(folder, "state-machine/state.sqlite3")


def plain_node(folder, machine):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=folder, state_machine=machine)


def service(folder):
    node = aioraft.sync.Node.from_env(state_machine=Database, data_dir=folder)
    db = connect(node, migrations=MIGRATIONS)
    db.migrate()
    return node, db


def insert(db, **options):
    db.execute("INSERT INTO item VALUES (1)", **options)


def count(db):
    return db.fetch_one("SELECT count(*) AS n FROM item")["n"]


@contextlib.contextmanager
def child_after_body(function):
    """Fork now, and have the child call `function` once the body has ended. Check that it succeeds."""

    def run():
        has_ended.wait()
        function()

    has_ended = forking.Event()
    (child := forking.Process(target=run, daemon=True)).start()
    yield
    has_ended.set()
    child.join()
    assert child.exitcode == 0


# A plain `Node`


def start_in_child(folder, kind, expectation):
    async def start():
        async with plain_node(folder, kind()) as node:
            await node.propose(b"child")

    def in_child():
        with expectation:
            asyncio.run(start())

    async def main():
        with contextlib.ExitStack() as after_close:
            async with plain_node(folder, kind()) as node:
                await node.propose(b"parent")
                after_close.enter_context(child_after_body(in_child))

    asyncio.run(main())


def a_child_cannot_start_a_node_on_an_inherited_sqlite_state_machine(folder):
    start_in_child(folder, Items, pytest.raises(aioraft.ConfigError, match=REFUSAL))


def a_child_cannot_start_a_node_on_an_inherited_database_of_a_custom_class(folder):
    start_in_child(folder, OwnDatabase, pytest.raises(aioraft.ConfigError, match=REFUSAL))


def a_child_can_start_a_node_on_other_inherited_files(folder):
    start_in_child(folder, OwnFiles, contextlib.nullcontext())


def a_child_that_cannot_list_its_descriptors_is_refused_too(folder):
    aioraft._binding._cluster._inherited_databases.inherited_files = list
    a_child_cannot_start_a_node_on_an_inherited_sqlite_state_machine(folder)


def a_child_cannot_read_through_an_inherited_connection(folder):
    def in_child():
        with pytest.raises(sqlite3.ProgrammingError, match="forked child"):
            machine.db.execute("SELECT * FROM item")

    async def main():
        async with plain_node(folder, machine):
            with child_after_body(in_child):
                assert machine.db.execute("SELECT * FROM item").fetchall() == []

    machine = Items()
    asyncio.run(main())


def the_exit_of_a_child_keeps_the_wal_of_a_later_process(folder):
    """The last connection to a database deletes its WAL, and an inherited one takes itself for the last."""
    has_ended, to_child = os.pipe()
    opened = asyncio.run(open_state_folder(OwnDatabase(), folder))
    if (child := os.fork()) == 0:
        os.read(has_ended, 1)
        opened.close()
        sys.exit()
    opened.close()
    killed_writer = (
        "import os, sqlite3, sys; (db := sqlite3.connect(sys.argv[1])).executescript(sys.argv[2]); os._exit(0)"
    )
    subprocess.run([sys.executable, "-c", killed_writer, state_file(folder), "INSERT INTO item VALUES (1)"], check=True)
    os.write(to_child, b".")
    assert os.waitpid(child, 0)[1] == 0
    with contextlib.closing(sqlite3.connect(state_file(folder))) as db:
        assert db.execute("SELECT * FROM item").fetchall() == [(1,)]


# `from_env`


def a_pool_uses_the_node_of_its_parent_which_keeps_its_lock(folder):
    node, db = service(folder)
    with node.lock("import") as grant:
        workers = [forking.Process(target=insert, args=[db]) for _ in range(3)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        grant.check()
    assert count(db) == 3


def a_child_never_takes_over_and_continues_with_the_next_process(folder):
    def in_child():
        insert(db)
        turns.wait()
        turns.wait()
        with pytest.raises(aioraft.ReadTimeoutError, match=f"No process runs .*{REFUSAL}"):
            db.fetch("SELECT 1", timeout=2)  # longer than any worker waits for a vacant node
        turns.wait()
        insert(db)

    node, db = service(folder)
    turns = forking.Barrier(2)
    (child := forking.Process(target=in_child, daemon=True)).start()
    turns.wait()
    node.close()
    turns.wait()
    turns.wait(20)
    _, next_db = service(folder)
    child.join()
    assert (child.exitcode, count(next_db)) == (0, 2)


def a_daemon_gets_an_error_at_its_first_call(folder):
    def in_child():
        with pytest.raises(aioraft.ConfigError, match=REFUSAL):
            insert(db)

    node, db = service(folder)
    with child_after_body(in_child):
        node.close()


def a_daemon_gets_the_reason_too_if_its_parent_was_still_running(folder):
    def in_child():
        node.start()
        turns.wait()
        turns.wait()
        with pytest.raises(aioraft.ProposalTimeoutError, match=REFUSAL):
            insert(db, timeout=1)

    node, db = service(folder)
    turns = forking.Barrier(2)
    (child := forking.Process(target=in_child, daemon=True)).start()
    turns.wait()
    node.close()
    turns.wait()
    child.join()
    assert child.exitcode == 0


def a_connection_of_the_application_counts_until_the_child_closes_it(folder):
    def in_child():
        with pytest.raises(aioraft.ConfigError, match=REFUSAL):
            service(folder)
        own.close()
        insert(service(folder)[1])

    service(folder)[0].close()
    own = sqlite3.connect(f"{state_file(folder).as_uri()}?mode=ro", uri=True)
    own.execute("SELECT * FROM item").fetchall()
    with child_after_body(in_child):
        own.close()


def a_child_that_is_forked_after_the_close_runs_the_node(folder):
    service(folder)[0].close()
    with child_after_body(lambda: insert(service(folder)[1])):
        pass
    assert count(service(folder)[1]) == 1


def the_node_outlasts_the_children_at_the_exit_of_their_parent(folder):
    """multiprocessing.util was imported before aioraft.sync, so its exit handler comes after ours."""

    def in_child():
        is_joining.wait()
        insert(db)

    _, db = service(folder)
    is_joining = forking.Event()
    forking.Process(target=in_child).start()
    multiprocessing.util.Finalize(None, is_joining.set, exitpriority=0)
    return db  # the node closes once nothing refers to it


if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)  # about a fork in a process with threads
    kept = globals()[sys.argv[1]](sys.argv[2])
