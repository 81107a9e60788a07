"""An exception that only one node gets stops that node; one that a command causes is its result (rule E17)."""

import contextlib
import shutil
import sqlite3
import types

import pytest

import aioraft
from aioraft.objects import Counter, Objects
from aioraft.testing import Cluster
from tests.support.machines import Kept

pytestmark = pytest.mark.virtual


class Refused(Exception):
    pass


class Wrapper(Exception):
    """Like the errors of SQLAlchemy."""


class Ledger(aioraft.StateMachine, raises=Refused):
    """A command is a script. The table `line` has one row for each command that has run through."""

    def __init__(self, path):
        self.db = sqlite3.connect(path, timeout=0, check_same_thread=False)
        self.db.execute("CREATE TABLE IF NOT EXISTS line (at INTEGER, term INTEGER, text TEXT UNIQUE)")

    def apply(self, entry):
        *statements, text = entry.data.decode().split(";")
        with self.db:
            cursors = [self.db.execute(statement) for statement in statements]  # unread, and open at the commit
            self.db.execute("INSERT INTO line VALUES (?, ?, ?)", (entry.index, entry.term, text))
        return len(cursors)

    def query(self, question):
        return "".join(text for (text,) in self.db.execute("SELECT text FROM line ORDER BY at"))

    def durable_applied(self):
        return self.db.execute("SELECT at, term FROM line ORDER BY at DESC").fetchone()


class BatchLedger(Ledger):
    def apply_batch(self, entries):
        results = []
        for entry in entries:
            try:
                results.append(self.apply(entry))
            except sqlite3.Error as error:
                results.append(error)
        return results


@contextlib.asynccontextmanager
async def node_with(machine, folder):
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=folder / "raft", state_machine=machine)
    with contextlib.closing(machine.db) if hasattr(machine, "db") else contextlib.nullcontext():
        async with node:
            yield node


@pytest.mark.asyncio
@pytest.mark.parametrize("kind", [Ledger, BatchLedger])
async def test_a_node_whose_file_is_locked_stops_and_applies_the_entry_after_its_restart(kind, tmp_path):
    paths, machines = [tmp_path / f"{number}.sqlite3" for number in (1, 2, 3, 3)], []

    def make():
        machines.append(kind(paths[len(machines)]))
        return machines[-1]

    async with Cluster(3, make, data_dir=tmp_path) as cluster:
        first, _, third = cluster.nodes
        await third.propose(b"a")
        with contextlib.closing(sqlite3.connect(paths[2])) as shell:
            shell.execute("BEGIN EXCLUSIVE")
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                await third.query(b"")  # a query never stops the node
            assert third.status().role != "stopped"
            await first.propose(b"b")
            with pytest.raises(aioraft.FatalError, match="database is locked"):
                await third.wait_stopped()
        await first.propose(b"c")
        await cluster.restart(3)
        assert [await node.query(b"") for node in cluster.nodes] == ["abc"] * 3
        await cluster.advance(30)  # until the nodes have compared where `apply` has raised
        await first.propose(b"d")
        await cluster.wait_agreement()
        assert [node.status().difference for node in cluster.nodes] == [None] * 3
    for machine in machines:
        machine.db.close()


@contextlib.contextmanager
def without_descriptors(path):
    resource = pytest.importorskip("resource")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@contextlib.contextmanager
def moved_away(path):
    moved = path.rename(path.with_name("moved"))
    try:
        yield
    finally:
        moved.rename(path)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("fault", "name"), [(without_descriptors, "SQLITE_CANTOPEN"), (moved_away, "SQLITE_READONLY_DBMOVED")]
)
async def test_a_node_that_cannot_open_its_journal_stops(fault, name, tmp_path):
    async with node_with(Ledger(tmp_path / "db"), tmp_path) as node:
        await node.propose(b"a")
        with pytest.raises(aioraft.FatalError) as stopped, fault(tmp_path / "db"):
            await node.propose(b"b")
        assert stopped.value.__cause__.sqlite_errorname == name


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("script", "name"),
    [
        ("a", "SQLITE_CONSTRAINT_UNIQUE"),
        ("SELECT * FROM missing;b", "SQLITE_ERROR"),
        ("ATTACH '/no/such/folder/file' AS other;b", "SQLITE_CANTOPEN"),
        ("PRAGMA query_only=ON;b", "SQLITE_READONLY"),
        ("INSERT INTO line VALUES (0, 0, 'x'), (0, 0, 'y') RETURNING text;b", "SQLITE_BUSY"),
    ],
)
async def test_an_error_that_a_command_causes_is_its_result(script, name, tmp_path):
    async with node_with(Ledger(tmp_path / "db"), tmp_path) as node:
        await node.propose(b"a")
        with pytest.raises(aioraft.ApplyError) as refusal:
            await node.propose(script.encode())
        assert refusal.value.__cause__.sqlite_errorname == name
        assert await node.query(b"") == "a"


def sqlite_error(name, text="text"):
    error = sqlite3.OperationalError(text)
    error.sqlite_errorcode = getattr(sqlite3, name)
    return error


def caused(error, cause):
    error.__cause__ = cause
    return error


def circle():
    error = Wrapper()
    return caused(error, caused(Wrapper(), error))


class DatabaseError(Exception):
    """Of another database."""


class Violation(DatabaseError):
    pass


class Deadlock(Violation):
    pass


class Raising(Kept, raises=(Refused, Violation)):
    def __init__(self, error):
        super().__init__()
        self.error = error

    def apply(self, entry):
        raise self.error


class Durable(Raising):
    def durable_applied(self):
        return None


class Declaring(Raising, faults=(DatabaseError, Deadlock)):
    pass


async def stops(machine, folder):
    async with node_with(machine, folder) as node:
        with pytest.raises((aioraft.FatalError, aioraft.ApplyError)) as raised:
            await node.propose(b"")
        assert raised.value.__cause__ is machine.error
        return isinstance(raised.value, aioraft.FatalError)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("kind", "error", "is_fault"),
    [
        (Durable, sqlite_error("SQLITE_IOERR_FSYNC"), True),
        (Durable, sqlite_error("SQLITE_NOMEM"), True),
        (Durable, sqlite_error("SQLITE_NOTADB"), True),
        (Durable, sqlite_error("SQLITE_CORRUPT"), True),
        (Durable, sqlite_error("SQLITE_CORRUPT_VTAB"), False),
        (Durable, sqlite_error("SQLITE_BUSY_SNAPSHOT", "database is locked"), True),
        (Durable, sqlite_error("SQLITE_LOCKED", "database table is locked"), False),
        (Durable, caused(Wrapper(), caused(Wrapper(), sqlite_error("SQLITE_IOERR"))), True),
        (Durable, ExceptionGroup("several", [ValueError(), sqlite_error("SQLITE_IOERR")]), True),
        (Durable, caused(Refused(), sqlite_error("SQLITE_IOERR")), False),
        (Durable, caused(Wrapper(), sqlite_error("SQLITE_CONSTRAINT")), False),
        (Durable, circle(), False),
        (Durable, ValueError(), False),
        (Raising, sqlite_error("SQLITE_IOERR"), False),
        (Declaring, sqlite_error("SQLITE_IOERR"), False),
        (Declaring, DatabaseError(), True),
        (Declaring, caused(Wrapper(), DatabaseError()), True),
        (Declaring, caused(Refused(), DatabaseError()), False),
        (Declaring, Violation(), False),
        (Declaring, Deadlock(), True),
    ],
)
async def test_which_exceptions_stop_the_node(kind, error, is_fault, tmp_path):
    assert await stops(kind(error), tmp_path) is is_fault


class WithQuota(Durable, raises=sqlite3.OperationalError):
    pass


class ApswError(Exception):
    __module__ = "apsw"
    extendedresult = sqlite3.SQLITE_FULL


def while_handling(error, context):
    error.__context__ = context
    return error


FULL = sqlite_error("SQLITE_FULL")


def set_volume(monkeypatch, total_mib, free_mib):
    volume = types.SimpleNamespace(total=total_mib << 20, free=free_mib << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: volume)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    "error",
    [
        FULL,
        ApswError(),
        caused(Wrapper(), FULL),
        while_handling(sqlite_error("SQLITE_ERROR", "cannot rollback - no transaction is active"), FULL),
        ExceptionGroup("several", [Refused(), FULL]),
    ],
)
async def test_an_undeclared_full_database_stops_the_node_although_its_volume_has_room(error, tmp_path, monkeypatch):
    set_volume(monkeypatch, 2000, 900)
    assert await stops(Durable(error), tmp_path)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("kind", "error"),
    [
        (WithQuota, FULL),
        (Durable, caused(Refused(), caused(Wrapper(), FULL))),
        (Durable, while_handling(Refused(), FULL)),
    ],
)
@pytest.mark.parametrize(
    ("total_mib", "free_mib", "is_fault"), [(1 << 20, 900, True), (2000, 900, False), (2000, 9, True)]
)
async def test_a_declared_full_database_stops_the_node_only_if_its_volume_is_nearly_full(
    kind, error, total_mib, free_mib, is_fault, tmp_path, monkeypatch
):
    set_volume(monkeypatch, total_mib, free_mib)
    assert await stops(kind(error), tmp_path) is is_fault


OVER_QUOTA = b"PRAGMA max_page_count=1;INSERT INTO line VALUES (0, 0, zeroblob(100000));b"


@pytest.mark.asyncio
@pytest.mark.parametrize("kind", [Ledger, BatchLedger])
async def test_a_quota_stops_the_node_until_it_is_declared(kind, tmp_path, monkeypatch):
    class Declared(kind, raises=sqlite3.OperationalError):
        pass

    set_volume(monkeypatch, 2000, 900)
    async with node_with(kind(tmp_path / "db"), tmp_path) as node:
        await node.propose(b"a")
        with pytest.raises(aioraft.FatalError, match="is full"):
            await node.propose(OVER_QUOTA)
    async with node_with(Declared(tmp_path / "db"), tmp_path) as node:
        with pytest.raises(aioraft.ApplyError, match="is full"):
            await node.propose(OVER_QUOTA)
        assert await node.query(b"") == "a"


def test_a_batch_learns_from_is_fault_that_a_full_database_is_one(tmp_path):
    assert Durable(None).is_fault(FULL)
    assert not Raising(None).is_fault(FULL, tmp_path)


@pytest.mark.asyncio
async def test_a_declared_fault_stops_only_the_copy_of_its_group_also_beside_objects():
    async with Cluster(1, Kept) as cluster:
        [node] = cluster.nodes
        group = await node.groups("a", lambda: Objects({"hits": Counter()}, Declaring(DatabaseError()))).open("a")
        with pytest.raises(aioraft.FatalError, match="DatabaseError"):
            await group.propose(b"")
        assert await node.propose(b"1") == 1


def test_wrong_declarations_are_refused():
    with pytest.raises(aioraft.ConfigError, match="an exception class"):

        class Listed(Kept, faults=[DatabaseError]): ...

    with pytest.raises(aioraft.ConfigError, match="Violation is in both"):

        class Both(Raising, faults=Violation): ...
