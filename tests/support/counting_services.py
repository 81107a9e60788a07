"""A service of each kind that keeps a count, for tests of the processes beside it."""

import os
import pathlib

import aioraft
from aioraft.objects import Counter
from aioraft.sqlite import Database, connect
from tests.support.databases import Ledger, Statements, sql, with_versions
from tests.support.machines import Adder, Kept


class WithoutSnapshots(Adder):
    def query(self, _):
        return self.total


class InMemory(WithoutSnapshots, Kept):
    pass


class StoredElsewhere(InMemory):
    """A durable state machine without a folder."""

    def __init__(self, path):
        self.path = pathlib.Path(path)
        self.total, *self.position = map(int, self.path.read_text().split()) if self.path.exists() else (0,)

    def apply(self, entry):
        self.position = entry.index, entry.term
        self.path.write_text(f"{super().apply(entry)} {entry.index} {entry.term}")

    def durable_applied(self):
        return tuple(self.position) or None

    def make_durable(self):
        pass


class Service:
    def __init__(self, machine=None, *, has_objects=False):
        self.machine, self.has_objects = machine, has_objects

    def arguments(self, data_dir):
        """Return the arguments of `Node` and `Node.from_env` that say what is replicated."""
        return {"state_machine": self.machine, "objects": {"hits": Counter()} if self.has_objects else None}

    async def add(self, node):
        await node.propose(b"1")

    async def count(self, node):
        return await node.query(b"")


class ExternalService(Service):
    def arguments(self, data_dir):
        return {"state_machine": lambda: self.machine(os.fspath(data_dir) + ".total")}


class SQLiteService(Service):
    async def add(self, node):
        await node.propose(sql("INSERT INTO shelf DEFAULT VALUES"))

    async def count(self, node):
        return len(await node.query(b"SELECT id FROM shelf"))


class DatabaseService(Service):
    async def add(self, node):
        await connect(node).execute("CREATE TABLE IF NOT EXISTS hit (at)")
        await connect(node).execute("INSERT INTO hit DEFAULT VALUES")

    async def count(self, node):
        return len(await connect(node).fetch("SELECT * FROM hit"))


SERVICES = {
    "Database": DatabaseService(Database),
    "SQLite": SQLiteService(Statements),
    "versions": SQLiteService(with_versions("CREATE TABLE more (at)")),
    "folder": Service(Ledger),
    "external": ExternalService(StoredElsewhere),
    "memory": Service(InMemory),
    "memory and objects": Service(InMemory, has_objects=True),
    "no snapshots": Service(WithoutSnapshots),
}
WITHOUT_MACHINE = {"bare": Service(), "objects": Service(has_objects=True)}


def single_node(service, data_dir, **settings):
    config = aioraft.Config(propose_timeout=30, read_timeout=30, **settings)
    return aioraft.Node(
        id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, config=config, **service.arguments(data_dir)
    )
