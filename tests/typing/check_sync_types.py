"""The static types of `aioraft.sync`; checked by mypy and pyright, never run."""

from __future__ import annotations

from typing import Any, Never, assert_type

from aiohttp import web

import aioraft
import aioraft.aiohttp
import aioraft.asgi
import aioraft.sync
from aioraft.coordination import DistributedLock, Grant, Leader, LeaderElection
from aioraft.objects import Counter, Dict, Job, Map, Queue, Set, Update, wait_until, watch_query
from aioraft.prometheus import RaftCollector


class Stock(aioraft.Replicated):
    total: int = 0

    @aioraft.command
    def add(self, sku: str, n: int = 1) -> int:
        return n

    @aioraft.query
    def count(self, sku: str) -> int | None:
        return None


class BlockingStock(aioraft.sync.Blocking, Stock):
    """`Stock` with blocking methods, for threads."""


def the_calls(node: aioraft.sync.Node[int]) -> None:
    assert_type(node.propose(b"5", key="5", timeout=5), int)
    assert_type(node.propose(b"5", result=str), str)
    assert_type(node.query(b"5", result=list[str]), list[str])
    assert_type(node.propose_many([b"5"], needs=2), list[int])
    assert_type(next(node.watch(b"", result=str)), str)
    assert_type(node.propose_many([b"5"], return_exceptions=True), list[int | aioraft.RaftError])
    assert_type(node.query(b"5", stale=True), Any)
    assert_type(node.read_barrier(), int)
    assert_type(node.status(), aioraft.Status)
    assert_type(node.wait_for_leader(timeout=None), aioraft.Leadership)
    assert_type(node.members(), dict[int, aioraft.MemberInfo])
    assert_type(node.promote(4), aioraft.MembershipChange)
    assert_type(node.id, int)
    assert_type(node.state_machine, aioraft.StateMachine[int])
    for entry in node.commits(after=0):
        assert_type(entry, aioraft.Entry)
    for batch in node.commits().batches():
        assert_type(batch, list[aioraft.Entry])
    for term in node.leading():
        with term as entered:
            assert_type(entered.number, int)
    assert_type(node.lead(lambda term: node.propose(b"5", holding=term)), None)
    for leadership in node.leadership():
        assert_type(leadership, aioraft.Leadership)
    node.propose("5")  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]
    node.propose(b"5", key=5)  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]


def the_coordination(cluster: aioraft.sync.Calls[int]) -> int:
    for tick in cluster.every(60, name="beat", missed="run"):
        with tick:
            assert_type(tick.scheduled, float)
    election = cluster.election("one")
    assert_type(election.leader(), Leader)
    for leader in election.leaders():
        assert_type(leader, Leader | None)
    with cluster.semaphore("some", 3), cluster.lock("one", timeout=5) as grant:
        assert_type(grant, Grant)
        assert_type(grant.check(), None)
        return grant.token  # a lock suppresses no exception, so no `return` is missing after the block


def the_objects(cluster: aioraft.sync.Client) -> None:
    prices = cluster.object(Dict[float], "prices")
    assert_type(prices, aioraft.sync.Dict[float])
    assert_type(prices.get("bolt"), float | None)
    assert_type(prices.get("bolt", stale=True), float | None)
    assert_type(prices.compare_and_set("bolt", None, 1.5, ttl=3), bool)
    prices.put("bolt", 1.5, timeout=5)
    for update in prices.watch("b"):
        assert_type(update, Update[float])
    assert_type(cluster.object(aioraft.sync.Dict[float], "prices").items(), dict[str, float])
    assert_type(cluster.object(Counter, "hits").add(5), int)
    assert_type(cluster.object(Queue[str], "jobs").get(lease=5), Job[str])
    assert_type(cluster.object(Set[str], "names").all(), list[str])
    assert_type(cluster.object(Map[int, str], "seats").get(1), str | None)
    stock = cluster.object(BlockingStock, "stock")
    assert_type(stock.add("bolt", 5), int)
    assert_type(stock.count("bolt"), int | None)
    prices.put("bolt", timeout=1)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]


def the_nodes(machine: aioraft.StateMachine[int]) -> None:
    members = {1: "127.0.0.1:1"}
    assert_type(aioraft.sync.Node(id=1, members=members, data_dir=None, state_machine=machine), aioraft.sync.Node[int])
    only = aioraft.sync.Node(id=1, members=members, data_dir=None, objects={"stock": Stock()})
    assert_type(only, aioraft.sync.Node[Never])
    assert_type(aioraft.sync.connect("127.0.0.1:1"), aioraft.sync.Client)


async def the_watched_queries(stock: Stock, blocking: BlockingStock) -> None:
    assert_type(await anext(watch_query(stock.count, "bolt")), int | None)
    assert_type(await wait_until(stock.count, sku="bolt"), int)
    assert_type(await wait_until(stock.count, "bolt", timeout=5), int)
    assert_type(next(aioraft.sync.watch_query(blocking.count, "bolt")), int | None)
    assert_type(aioraft.sync.wait_until(blocking.count, "bolt", timeout=5), int)
    assert_type(await wait_until(stock.count, "bolt", stale=True), int)
    assert_type(aioraft.sync.wait_until(blocking.count, "bolt", stale=True), int)
    watch_query(stock.count, 5)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]


async def a_blocking_node_is_an_argument(node: aioraft.sync.Worker, app: web.Application) -> None:
    RaftCollector(node)
    aioraft.asgi.admin(node)
    aioraft.asgi.lifespan(node, tasks=[lambda: node.object(Queue[str], "jobs").consume(print)])
    assert_type(app[aioraft.aiohttp.setup(app, node)], aioraft.sync.Worker)
    aioraft.aiohttp.admin(node)
    await aioraft.aiohttp.hand_over(node)
    DistributedLock("door", node)
    LeaderElection(node, "manager")
    assert_type(Counter.on(node, "hits"), Any)
