"""The static types of replicated objects; checked by mypy and pyright, never run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any, Never, assert_type

import aioraft
from aioraft.objects import Counter, Dict, Job, List, Local, Map, Objects, Queue, Set, Table, Update
from aioraft.testing import Cluster, Simulation


class Stock(aioraft.Replicated):
    total: int = 0
    items: Table[str, int]
    seen: Local[list[str]]

    @aioraft.command
    def add(self, sku: str, n: int = 1) -> int:
        assert_type(self.items[sku], int)
        assert_type(self.seen, list[str])
        assert_type(self.now, float)
        assert_type(self.entry, aioraft.Entry)
        return n

    @aioraft.command(version=2)
    def clear(self, *, only: str | None) -> None: ...

    @clear.before(1)
    def _clear_1(self) -> None: ...

    @aioraft.query
    def count(self, sku: str) -> int | None:
        return self.items.get(sku)


async def the_calls(stock: Stock) -> None:
    pending: Awaitable[int] = stock.add("bolt", 5)
    assert_type(await pending, int)
    assert_type(await stock.add(sku="bolt", n=2), int)
    assert_type(await asyncio.create_task(stock.add("bolt")), int)
    assert_type(await stock.clear(only="bolt"), None)
    assert_type(await stock.count("bolt"), int | None)
    assert_type(await stock.count("bolt", stale=True), int | None)
    assert_type(await stock.add("bolt", timeout=5), int)
    assert_type(await stock.count("bolt", timeout=None), int | None)
    assert_type(await stock.count("bolt", stale=True, timeout=aioraft.DEFAULT_TIMEOUT), int | None)
    assert_type(Stock.add.encode("stock", "bolt", 5), bytes)
    await stock.add(5)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    await stock.add("bolt", 5, 6)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue]
    await stock.count(5)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]


async def durations(prices: Dict[float], jobs: Queue[str], minute: timedelta) -> None:
    config = aioraft.Config(key_lifetime=minute, read_timeout=minute)
    assert_type(config.key_lifetime, float)
    node: aioraft.Calls[int] = aioraft.Node.from_env(config=config, forget_after=minute)
    async with node.lock("prices", ttl=minute, timeout=minute):
        await prices.put("bolt", 1.5, ttl=minute, timeout=minute)
        await jobs.submit("wash", delay=minute, keep=minute)


async def the_built_in_objects(node: aioraft.Node[int]) -> None:
    assert_type(Stock.on(node, "stock"), Stock)
    prices = Dict[float].on(node, "prices")
    assert_type(await prices.get("bolt"), float | None)
    assert_type(await prices.items("b"), dict[str, float])
    assert_type(await prices.compare_and_set("bolt", None, 1.5, ttl=3), bool)
    async for update in prices.watch("b"):
        assert_type(update, Update[float])
        mirror: dict[str, float] = {}
        update.into(mirror)
    jobs = Queue[str]()
    assert_type(await jobs.get(lease=5), Job[str])
    assert_type((await jobs.get()).item, str)
    assert_type(await jobs.take(), Job[str] | None)
    assert_type(await Set[str]().all(), list[str])
    assert_type(await jobs.put("wash", delay=5, timeout=1), None)
    assert_type(await jobs.failed(), list[str])
    assert_type(await Counter().add(), int)
    assert_type(await prices.pop("bolt"), float | None)
    assert_type(await prices.setdefault("bolt", 1.5), float)
    seats = Map[tuple[int, str], str].on(node, "seats")
    assert_type(await seats.items(), dict[tuple[int, str], str])
    await seats.put((1, "a"), "ann")
    assert_type(await List[str]().pop(), str | None)


def the_nodes(machine: aioraft.StateMachine[int]) -> None:
    members = {1: "127.0.0.1:1"}
    assert_type(aioraft.Node(id=1, members=members, data_dir=None, objects={"stock": Stock()}), aioraft.Node[Never])
    both = aioraft.Node(id=1, members=members, data_dir=None, state_machine=machine, objects={"stock": Stock()})
    assert_type(both, aioraft.Node[int])


def the_tests() -> None:
    make: Callable[[], Objects] = lambda: Objects({"stock": Stock()})  # noqa: E731
    assert_type(Cluster(3, make), Cluster[Any])
    Simulation(1, 3, make, command=lambda rng: Stock.add.encode("stock", "bolt", rng.randrange(9)))


class Refused(Exception):
    pass


class Guarded(aioraft.Replicated):
    @aioraft.command(raises=Refused)
    def take(self, n: int) -> int:
        return n

    @aioraft.query(raises=(Refused, KeyError))
    def left(self) -> str:
        return ""


@aioraft.migration(Guarded, version=2)
def unchanged(old: dict[str, Any]) -> dict[str, Any]:
    return old


async def declared_exceptions_and_migrations(guarded: Guarded, client: aioraft.Client) -> None:
    assert_type(await guarded.take(1), int)
    assert_type(await guarded.left(), str)
    assert_type(unchanged({}), dict[str, Any])
    assert_type(await Dict[bytes].on(client, "files").get("a"), bytes | None)
    assert_type(await Dict[Any].on(client, "files").items(), dict[str, Any])


async def options_leave_the_other_arguments_checked(prices: Dict[float], grant: aioraft.Holding) -> None:
    assert_type(await prices.put("bolt", 1, ttl=5, holding=grant, timeout=None), None)
    assert_type(await prices.get("bolt", stale=True, timeout=1), float | None)
    await prices.put(holding=grant)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    await prices.put("bolt", "dear", timeout=1)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    await prices.get(5, stale=True)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]


def a_plain_dict_of_objects() -> None:
    objects = {"stock": Dict[int](), "names": Dict[str](), "jobs": Queue[str]()}
    aioraft.Node(id=1, members={}, data_dir=None, objects=objects)
    aioraft.Node.from_env(objects=objects)
    aioraft.connect("a:1", objects=objects)
    Objects(objects)
