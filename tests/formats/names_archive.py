"""The archives `names-VERSION`: the Python names that a release puts into pickles, errors, snapshots and code digests.

    PYTHONPATH=THAT_RELEASE python -m tests.formats.names_archive

`test_stored_names.py` calls the same functions on this build. The classes and functions below are part of the sample:
their digests change if they are edited.
"""

import asyncio
import base64
import contextlib
import dataclasses
import dis
import functools
import importlib
import inspect
import itertools
import json
import pathlib
import pickle
import pkgutil
import sys
import types

import aioraft
import aioraft.objects
from aioraft._binding._runtime._code_digest import digest_of, digest_of_method
from aioraft._binding._wire._outcomes import of_error
from aioraft.objects import Counter, Dict, Objects, Queue, Table, Topic
from aioraft.sqlite import Database, SQLiteStateMachine, Statement
from aioraft.testing import Cluster

HERE = pathlib.Path(__file__).parent
PUBLIC_MODULES = "", ".objects", ".coordination", ".sqlite", ".sqlite.sync", ".sync", ".testing", ".raw", ".asgi"
BASE_CLASSES = {
    "": "StateMachine Replicated Node Client",
    ".objects": "Counter Dict List Map Objects Queue Set Table Topic",
    ".coordination": "DistributedLock LeaderElection",
    ".sqlite": "SQLiteStateMachine Database",
    ".sync": "Node Client",
    ".testing": "Cluster Simulation World",
}
"""The classes that an application can construct, and may therefore subclass."""


@dataclasses.dataclass
class Item:
    name: str
    count: int = 0


class Shelf(aioraft.Replicated):
    items: Table[str, Item]
    total: int = 0

    @aioraft.command
    def add(self, item: Item) -> int:
        self.items[item.name] = item
        self.total += item.count
        return self.total

    @aioraft.query
    def names(self) -> list[str]:
        return sorted(self.items)


class Prices(Dict[int]):
    @aioraft.query
    def kind(self) -> str:
        return "prices"


class Bank(aioraft.StateMachine, version=2, raises=LookupError, keeps_results=True):
    def apply(self, entry: aioraft.Entry) -> int:
        return len(entry.data)

    def query(self, question):
        return question

    def snapshot(self):
        return b""

    def restore(self, data):
        pass

    def upgrade(self, version):
        self.restore(self.snapshot())
        return aioraft.ConfigError(aioraft.Config(), aioraft.Outcome.APPLIED)


class Ledger(SQLiteStateMachine):
    schema = {1: "CREATE TABLE t (n)", 2: "ALTER TABLE t ADD COLUMN m"}  # noqa: RUF012

    def apply(self, entry):
        self.db.execute("INSERT INTO t (n) VALUES (?)", (entry.index,))


class Tuned(Database, query_threads=2):
    def configure(self, db):
        db.execute("PRAGMA cache_size = 100")


def make_objects():
    return {"shelf": Shelf(), "prices": Prices(), "hits": Counter(), "jobs": Queue[Item](), "news": Topic[Item]()}


def path_of(named):
    return f"{named.__module__}:{named.__qualname__}"


def exports(suffix):
    module = importlib.import_module(f"aioraft{suffix}")
    return {f"aioraft{suffix}.{name}": getattr(module, name) for name in module.__all__}


def all_exports():
    return {name: value for suffix in PUBLIC_MODULES for name, value in exports(suffix).items()}


def public_paths():
    """What a pickle names for each public class and function."""
    return {
        name: path_of(value) for name, value in all_exports().items() if isinstance(value, type | types.FunctionType)
    }


def pickled_fields():
    """The fields of each public dataclass. With slots, a pickle has their values in this order, without their names."""
    return {
        name: " ".join(field.name for field in dataclasses.fields(kind))
        for name, kind in all_exports().items()
        if isinstance(kind, type) and dataclasses.is_dataclass(kind)
    }


def exceptions():
    """For each exception class, what a pickle names, and what a node sends to a client. Private ones can escape too."""
    public_paths()  # the public modules give their exceptions public paths
    found = {}
    for package in "_binding", "objects", "sqlite":
        folder = pathlib.Path(aioraft.__file__).with_name(package)
        for module in pkgutil.walk_packages([str(folder)], f"aioraft.{package}."):
            if module.name.endswith(".windows"):
                continue
            for kind in vars(importlib.import_module(module.name)).values():
                is_error = isinstance(kind, type) and issubclass(kind, BaseException)
                if is_error and kind.__module__.startswith("aioraft") and not kind.__name__.startswith("_"):
                    module_on_wire, name, *_ = json.loads(of_error(kind.__new__(kind))[1:])
                    found[path_of(kind)] = f"{module_on_wire}:{name}"
    return found


def object_members():
    """The fields, tables, commands, queries and parameters that entries, requests and snapshots name."""
    found = {}
    for name in "Counter", "Dict", "List", "Map", "Queue", "Set", "Topic":
        schema = getattr(aioraft.objects, name)()._schema()
        members = [f"field {field}" for field in schema.fields] + [f"table {table}" for table in schema.tables]
        methods = {f"query {query}": signature for query, signature in schema.queries.items()}
        for command, versions in schema.commands.items():
            methods |= {f"command {command} {version}": signature for version, signature in versions.items()}
        members += [f"{method}({', '.join(signature.hints)})" for method, signature in methods.items()]
        found[name] = sorted(members)
    return found


def code_digests():
    """Releases compare these. They cover bytecode, so they differ between versions of Python."""
    digests = {"Bank.upgrade": digest_of_method(Bank, "upgrade")}
    return digests | {made.__name__: digest_of(made) for made in (Shelf, Prices, Bank, Ledger, Tuned, make_objects)}


async def held_values():
    """Values that an application gets from aioraft, and may keep in a global, a closure or a pickle."""
    async with contextlib.AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(Cluster(1, lambda: Objects(make_objects(), Bank())))
        client = await stack.enter_async_context(cluster.connect())
        node = await cluster.leader()
        prices, jobs, news = (node.objects[name] for name in ("prices", "jobs", "news"))
        values = {"node": node, "client": client, "config": node.config, "statement": Statement("SELECT ?", (1,))}

        async def transfer(t):
            values.update({"transaction": t, "view": t.on(prices), "view.put": t.on(prices).put})

        await node.transact(transfer)
        values["groups"] = groups = node.groups("banks", Bank)
        values["group"] = await groups.open("north")
        values["remote group"] = await client.groups("banks", Bank).open("north")
        values["lock"] = lock = node.lock("stock")
        values["grant"] = await stack.enter_async_context(lock)
        values["holders"] = await node.locks()
        values["subscription"] = subscription = news.subscribe()
        await news.publish(Item("bolt", 1))
        values["message"] = await anext(subscription)
        await jobs.put(Item("nut", 2))
        values["job"] = await jobs.get()
        values["job counts"] = await jobs.counts()
        values["leadership"] = await node.wait_for_leader()
        values["using"] = aioraft.using(prices, key="a")
        values["using.put"] = values["using"].put
        values |= {"status": node.status(), "metrics": node.metrics(), "client status": client.status()}
        values |= {"commits": node.commits(), "batches": node.commits().batches(), "watch": node.watch(b"")}
        values |= {"leading": node.leading(), "leadership changes": node.leadership(), "scan": prices.scan()}
        values |= {"election": node.election("boss"), "timer": node.every(1, name="tick"), "dict watch": prices.watch()}
        values |= {"Dict.put": Dict.put, "prices.put": prices.put, "prices.get": prices.get, "Shelf.add": Shelf.add}
        values |= {"node.propose": node.propose, "client.query": client.query, "table": node.objects["shelf"].items}
        try:
            await client.propose(bytes(1 << 24))
        except aioraft.ProposalTooLargeError as error:
            values["error"] = error
        return values


def class_names(values):
    """What code digests and the fingerprints of transactions take from each value."""
    return {name: [type(value).__qualname__, getattr(value, "__qualname__", None)] for name, value in values.items()}


PICKLED = "config", "statement", "holders", "message", "job", "job counts", "leadership", "status", "metrics", "error"


def private_members():
    """For each base class, the private names that it defines or assigns. A subclass may use any other one."""
    found = {}
    for suffix, names in BASE_CLASSES.items():
        for name in names.split():
            kind = exports(suffix)[f"aioraft{suffix}.{name}"]
            members = set()
            for base in kind.__mro__:
                if base.__module__.startswith("aioraft"):
                    members.update(vars(base), *map(assigned_attributes, vars(base).values()))
            found[f"aioraft{suffix}.{name}"] = sorted(member for member in members if member.startswith("_"))
    return found


def assigned_attributes(member):
    """The attributes of `self` that a method assigns."""
    if isinstance(member, property | functools.cached_property):
        member = getattr(member, "fget", None) or member.func
    if not isinstance(member, types.FunctionType):
        return []
    code = [it for it in dis.get_instructions(inspect.unwrap(member)) if it.opname != "EXTENDED_ARG"]
    return [
        store.argval
        for load, store in itertools.pairwise(code)
        # Since Python 3.13, one instruction can load both the value and `self`.
        if store.opname == "STORE_ATTR" and load.argrepr.rpartition(" ")[2] == "self"
    ]


def main():
    values = asyncio.run(held_values())
    archive = {
        "python": "{}.{}".format(*sys.version_info),
        "public paths": public_paths(),
        "exceptions": exceptions(),
        "object members": object_members(),
        "code digests": code_digests(),
        "class names": class_names(values),
        "pickles": {name: base64.b64encode(pickle.dumps(values[name], 4)).decode() for name in PICKLED},
        "pickled fields": pickled_fields(),
        "private members": {name: " ".join(members) for name, members in private_members().items()},
    }
    with (HERE / f"names-{aioraft.__version__}.json").open("x") as file:
        file.write(json.dumps(archive, indent=1) + "\n")


if __name__ == "__main__":
    importlib.import_module("tests.formats.names_archive").main()  # under its own name, as in the tests
