"""A node or a client of either release. It evaluates each line of its input, and prints the result as JSON.

scripted_process.py BUILD ADDRESSES [ID DATA_DIR ADDRESS]
"""

# ruff: noqa: T201

import ast
import asyncio
import contextlib
import dataclasses
import datetime
import decimal
import enum
import inspect
import json
import sys
import time

import pydantic

import aioraft
from aioraft.objects import Counter, Dict, List, Map, Queue, Set

BUILD = sys.argv[1]
FIELDS = {
    "first": {"count": (int, ...)},
    "list under from_env": {"count": (int, ...)},
    "shards": {"count": (int, ...)},
    "shards under from_env": {"count": (int, ...)},
    "carts": {"count": (int, ...)},
    "first seed": {"count": (int, ...)},
    "retaining": {"count": (int, ...)},
    "state machine": {"count": (int, ...)},
    "state machine with results": {"count": (int, ...)},
    "second version": {"count": (int, ...)},
    "database": {"count": (int, ...)},
    "database absent": {"count": (int, ...)},
    "database 2": {"count": (int, ...)},
    "database broken": {"count": (int, ...)},
    "database unique": {"count": (int, ...)},
    "database of statements": {"count": (int, ...)},
    "query": {"count": (int, ...)},
    "more regions": {"count": (int, ...)},
    "paid": {"count": (int, ...), "paid": (bool, False)},
    "added": {"count": (int, ...), "paid": (bool, False)},
    "removed": {"count": (int, ...)},
}
AT = datetime.datetime.fromisoformat("2027-01-01T00:30:00+09:00")
Order = pydantic.create_model(
    "Order", **FIELDS[BUILD], weight=(float, 0), labels=(list[str], ["a"]), at=(datetime.datetime, AT)
)
if BUILD == "added":
    aioraft.added(Order, paid=True)
if BUILD == "removed":
    aioraft.removed(Order, "paid")


@dataclasses.dataclass
class Stock:
    amount: int
    weight: float = 0


@aioraft.migration(Stock, version=2)
def rename_count(old):
    return {"amount": old["count"]}


class Jobs(Queue[Order]):
    @aioraft.query
    def total(self) -> int:
        return sum(item.count for _, item in self._items.values())


class Sales(List[Order]):
    @aioraft.query
    def total(self) -> int:
        return sum(item.count for item in self._items.values())


class Carts(aioraft.Replicated):
    items: aioraft.objects.Table[str, list[int]]

    @aioraft.command
    def add(self, number: int) -> None:
        self.items.setdefault("ann", []).append(number)

    @aioraft.query
    def content(self) -> list[int]:
        return self.items["ann"]


Region = enum.StrEnum("Region", "EU US" if BUILD == "more regions" else "EU")
objects = {
    "orders": Dict[Order](),
    "jobs": Queue[Order](),
    "stock": Dict[Stock](),
    "keys": Dict[int](),
    "hits": Counter(),
    "tags": Set[str](),
}
group_kinds = {}
if BUILD in ("query", "more regions"):
    objects |= {"jobs": Jobs(), "sales": Sales(), "regions": Map[Region, Order]()}
if BUILD == "carts":
    objects |= {"carts": Carts(), "prices": Map[decimal.Decimal, int]()}
if BUILD.startswith("list"):
    objects["steps"] = List[Order]()


class Sum(aioraft.StateMachine[int]):
    total = 0

    def apply(self, entry):
        self.total += int(entry.data)
        return self.total

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, data):
        self.total = int(data)

    def query(self, question):
        return self.total


class Till(Sum, keeps_results=True):
    pass


if BUILD == "state machine with results":
    Sum = Till
if BUILD == "second version":

    class Sum(Sum, version=2):
        def apply(self, entry):
            self.total = self.total * 2 if entry.data == b"double" else self.total + int(entry.data)
            return self.total


if BUILD.startswith("database"):
    from aioraft.sqlite import SQLiteStateMachine

    objects = {}
    MIGRATIONS = {
        "database 2": {2: "ALTER TABLE term ADD note"},
        "database unique": {2: "CREATE UNIQUE INDEX once ON term (value)"},
    }.get(BUILD, {})

    class Sum(SQLiteStateMachine):
        schema = {1: "CREATE TABLE term (value)"} | MIGRATIONS

        def apply(self, entry):
            if BUILD == "database broken":
                return self.execute("INSERT INTO term (value, note) VALUES (?, 0)", int(entry.data))
            if entry.data == b"cursor":
                return self.db.cursor()
            if entry.data == b"dedup":
                return self.execute("DELETE FROM term WHERE rowid NOT IN (SELECT min(rowid) FROM term GROUP BY value)")
            return self.execute("INSERT INTO term (value) VALUES (?)", int(entry.data))

        def execute(self, sql, *values):
            self.db.execute(sql, values)
            return self.query(b"")

        def query(self, question):
            return self.db.execute("SELECT sum(value) FROM term").fetchone()[0]


if BUILD == "database of statements":
    Sum = aioraft.sqlite.Database
if BUILD == "database absent":
    Sum = type(None)


def stall_until_replaced(node):
    """Block the event loop until another node leads. Return this node's impairment, and that leader."""
    while (status := node.status()).leader in (None, node.id):
        time.sleep(0.05)
    return status.impairment, status.leader


async def token_of(calls, lock):
    async with calls.lock(lock) as grant:
        return grant.token


async def hold_forever(calls, lock, tokens):
    async with calls.lock(lock) as grant:
        tokens.put_nowait(grant.token)
        await asyncio.Event().wait()


async def fenced_batch(calls, commands):
    async with calls.lock("batch") as grant:
        return await calls.propose_many(commands, holding=grant, result=int)


async def add_under_locks(calls, ended=None):
    """Return whether a write under two locks is applied, after one of them has ended without this process's knowledge."""
    async with contextlib.AsyncExitStack() as stack:
        claims = {}
        for name in "outer", "inner":
            claims[name] = claim = (await stack.enter_async_context(calls.lock(name, 300)))._claim
            claim.watch = lambda: None  # a periodic check would start it, and so notice the end
        if ended is not None:
            await claims[ended].claims.table.release(claims[ended].number)
        try:
            return bool(await objects["hits"].add())
        except aioraft.LockLostError:
            return False


async def submit_once_switched(queue):
    while True:
        try:
            return await queue.submit(Order(count=2))
        except aioraft.ConfigError:
            await asyncio.sleep(0.05)


async def refusal(call):
    try:
        return await call
    except aioraft.NotCommittedError as error:
        return str(error)


async def verdict(call):
    try:
        return await call
    except aioraft.AppliedWithoutResultError as repeat:
        return f"accepted: {repeat.accepted}"
    except aioraft.ApplyError:
        return "refused"


async def failure(call):
    """Return the class of the exception that a command has raised, and whether it shows the node's frames."""
    try:
        await call
    except aioraft.ApplyError as error:
        return type(error.__cause__).__name__, "in apply" in str(error.__cause__.__cause__)


async def outcome(call):
    try:
        return (await call).count
    except aioraft.RaftError as error:
        return type(error).__name__


async def restock(transaction, amount) -> Stock:
    await transaction.write(objects["hits"].add)
    return Stock(amount, 1.0)


async def weigh(transaction, amount) -> float:
    await transaction.write(objects["hits"].add)
    return amount / 10


async def kept_results(calls, key, amount=0):
    """A retry has another `amount`, which shows that it has not run. Its fingerprint makes it the same request."""
    return [
        (await calls.transact(restock, amount, key=key, fingerprint="body")).amount,
        await calls.transact(weigh, amount, key=f"weigh {key}", fingerprint="body"),
        (await objects["jobs"].result(key, list[Stock]))[0].amount,
        await objects["jobs"].result(key),
    ]


async def keep_results(calls, key):
    await objects["jobs"].submit(Order(count=5), id=key)
    consumer = asyncio.create_task(objects["jobs"].consume(lambda order: [Stock(order.count, 1.0)]))
    await kept_results(calls, key, 5)
    consumer.cancel()
    await asyncio.wait([consumer])


async def add_paid(transaction, amount) -> int:
    return await transaction.on(objects["keys"]).increment("paid", amount)


async def pay(calls, kind, amount, **options):
    """Add to the total of this kind of write. Return the new total, or the name of the error."""
    try:
        match kind:
            case "propose":
                return await calls.propose(b"%d" % amount, **options)
            case "group":
                return await (await till_of(calls)).propose(b"%d" % amount, **options)
            case "using":
                return await aioraft.using(objects["hits"], **options).add(amount)
            case "transact":
                return await calls.transact(add_paid, amount, **options)
            case "sql":
                db = aioraft.sqlite.connect(calls, migrations={"paid": "CREATE TABLE paid AS SELECT 0 AS total"})
                result = await db.execute("UPDATE paid SET total = total + ? RETURNING total", [amount], **options)
                return result.rows[0]["total"]
    except aioraft.RaftError as error:
        return type(error).__name__


async def till_of(calls):
    return await group_kinds["tills"].open("a")


async def fail_once_each(count):
    """Consume this many jobs, and return their ids."""

    async def work(_):
        if (job := aioraft.objects.current_job()).id not in failed:
            failed.add(job.id)
            raise ConnectionError
        done.put_nowait(job.id)

    failed, done = set(), asyncio.Queue()
    consuming = asyncio.create_task(objects["jobs"].consume(work, retry_after=0.01))
    ids = [await done.get() for _ in range(count)]
    consuming.cancel()
    await asyncio.wait([consuming])
    assert failed == set(ids)
    return ids


async def until(condition):
    while not (found := condition()):
        await asyncio.sleep(0.05)
    return found


async def readiness(node):
    from aioraft._web._report import why_not_ready

    return await why_not_ready(node)


async def reach_of(node):
    while (status := node.status()).history_since_ns is None:
        await asyncio.sleep(0.05)
    return status.history_since_ns


async def main(addresses, number=None, data_dir=None, address=None):
    members = {int(id): at for id, at in json.loads(addresses).items()}
    if number is None:
        calls = aioraft.connect(members.values(), objects=objects)
    elif int(number) in members:
        make = aioraft.Node.from_env if BUILD.endswith("from_env") else aioraft.Node
        config = {"config": aioraft.Config(log_retention=3600, snapshot_trail=0)} if BUILD == "retaining" else {}
        machine = Sum() if BUILD.startswith(("state machine", "second version", "database")) else None
        calls = make(
            id=int(number), members=members, data_dir=data_dir, objects=objects or None, state_machine=machine, **config
        )
    else:
        may_bootstrap = BUILD == "first seed"
        calls = aioraft.Node.join(
            name="later",
            seeds=[address, *members.values()] if may_bootstrap else [*members.values()],
            bootstrap_expect=1 if may_bootstrap else None,
            listen=address,
            advertise=address,
            data_dir=data_dir,
            objects=objects,
        )
    async with calls:
        group_kinds["shops"] = calls.groups("shops", Dict[Order])
        group_kinds["desks"] = calls.groups("desks", Queue[Order])
        if BUILD.startswith("shards"):
            group_kinds["carts"] = calls.groups("carts", Dict[Order], replicas=1)
        if BUILD == "state machine with results":
            group_kinds["tills"] = calls.groups("tills", Till)
        names = {**globals(), **objects, **group_kinds, "calls": calls}
        while line := await asyncio.to_thread(sys.stdin.readline):
            result = eval(compile(line, "<test>", "eval", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
            print(json.dumps(await result if inspect.iscoroutine(result) else result, default=repr), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[2:]))
