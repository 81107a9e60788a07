"""`Shop`: objects of every kind for transactions, as a node, a client or a group has them."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import pathlib
from collections.abc import AsyncIterator
from typing import Any

import aioraft
from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set
from aioraft.testing import Cluster
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S

PLACES = ["node", "client", "group", "client's group"]


class ClosedError(Exception):
    pass


class Till(aioraft.Replicated):
    """A class of the application. Its arguments have the names of aioraft's options."""

    cents: int = 0

    @aioraft.command(raises=ClosedError)
    def ring(self, cents: int, key: str = "", holding: str = "") -> str:
        self.cents += cents
        if key == "closed":
            raise ClosedError
        return key + holding

    @aioraft.query
    def total(self) -> int:
        return self.cents


def make() -> Objects:
    return Objects(
        {
            "stock": Dict[int](),
            "mails": Queue[str](attempts=2),
            "hits": Counter(),
            "tags": Set[str](),
            "steps": List[int](),
            "seats": Map[tuple[int, str], int](),
            "till": Till(),
        },
        Kept(),
    )


class Shop:
    def __init__(self, calls: aioraft.Calls[Any]) -> None:
        self.calls = calls
        self.stock = Dict[int].on(calls, "stock")
        self.mails = Queue[str].on(calls, "mails")
        self.hits = Counter.on(calls, "hits")
        self.tags = Set[str].on(calls, "tags")
        self.steps = List[int].on(calls, "steps")
        self.seats = Map[tuple[int, str], int].on(calls, "seats")
        self.till = Till.on(calls, "till")


@dataclasses.dataclass
class Shops:
    cluster: Cluster[Any]
    own: Shop
    other: Shop
    """The same objects on node 2."""


@contextlib.asynccontextmanager
async def shops(
    place: str = "node", data_dir: pathlib.Path | None = None, config: aioraft.Config | None = None
) -> AsyncIterator[Shops]:
    async with contextlib.AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(Cluster(3, make, data_dir=data_dir, config=config))
        await stack.enter_async_context(asyncio.timeout(3 * DEADLINE_S))
        home: Any = await stack.enter_async_context(cluster.connect()) if "client" in place else cluster.nodes[0]
        own: aioraft.Calls[Any] = home
        other: aioraft.Calls[Any] = cluster.nodes[1]
        if "group" in place:
            kinds = [node.groups("shops", make) for node in cluster.nodes]
            other = await kinds[1].open("a")
            own = await (home.groups("shops", make) if "client" in place else kinds[0]).open("a")
        await Shop(other).hits.set(0)  # the notes of all nodes precede this
        yield Shops(cluster, Shop(own), Shop(other))
