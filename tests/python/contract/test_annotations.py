"""Applications may use the annotations of newer Pythons. These programs are text, which Python 3.11 need not parse."""

import asyncio
import datetime
import sys
import types

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Dict, Queue
from aioraft.testing import Cluster
from tests.support.beside import beside
from tests.support.single_nodes import ALONE

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

with_deferred_annotations = pytest.mark.skipif(
    sys.version_info < (3, 14), reason="older Pythons evaluate annotations at once"
)
with_type_statements = pytest.mark.skipif(sys.version_info < (3, 12), reason="this syntax came in Python 3.12")

IMPORTS_FOR_TYPE_CHECKERS = """
import datetime
from typing import TYPE_CHECKING

import aioraft

if TYPE_CHECKING:
    from aioraft import Entry
    from aioraft.objects import Transaction
    from shop import Item

class Versioned(aioraft.StateMachine[int], version=2):
    version = 1

    def apply(self, entry: Entry) -> int:
        return self.version

    def upgrade(self, version: int, entry: Entry) -> None:
        self.version = version

class Till(aioraft.Replicated):
    sales: int = 0

    @aioraft.command
    def sell(self) -> int:
        self.sales += 1
        return self.sales

    def describe(self, item: Item) -> str:
        return f"sold {item}"

async def handle(item: Item) -> None:
    handled.set_result(item)

async def book(transaction: Transaction, key: str = "") -> datetime.date:
    await transaction.on(bookings).add()
    return datetime.date(2030, 1, 1)
"""

GENERIC_CLASSES = """
from __future__ import annotations

import aioraft

class Echo[T](aioraft.Replicated):
    @aioraft.command
    def one(self, item: T) -> T:
        return item

class ListEcho[T](Echo[list[T]]):
    @aioraft.command
    def pair[U](self, first: T, *, second: U) -> tuple[T, U]:
        return first, second
"""

ALIASES = """
import dataclasses

type Json = int | list[Json]
type Items = list[Item]
type Pair[T] = tuple[T, T]
type Children = list[Tree]

@dataclasses.dataclass
class Tree:
    children: Children
"""


@pytest.fixture
def load(monkeypatch):
    def load(source):
        module = types.ModuleType("application")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(source, "<application>", "exec", dont_inherit=True), vars(module))
        return module

    return load


@with_deferred_annotations
async def test_an_upgrade_may_name_a_class_that_is_not_imported(load):
    async with Cluster(1, load(IMPORTS_FOR_TYPE_CHECKERS).Versioned) as cluster:
        assert await cluster.nodes[0].propose(b"") == 2


@with_deferred_annotations
async def test_a_handler_may_name_a_class_that_is_not_imported(load):
    application = load(IMPORTS_FOR_TYPE_CHECKERS)
    application.handled = asyncio.get_running_loop().create_future()
    async with Cluster(1, objects={"jobs": Queue[int]()}) as cluster:
        jobs = cluster.nodes[0].objects["jobs"]
        await jobs.put(7)
        async with beside(jobs.consume(application.handle)):
            assert await application.handled == 7


@with_deferred_annotations
async def test_a_retry_gets_the_declared_result_although_a_parameters_class_is_not_imported(load):
    application = load(IMPORTS_FOR_TYPE_CHECKERS)
    async with Cluster(1, objects={"bookings": Counter()}) as cluster:
        [node] = cluster.nodes
        application.bookings = node.objects["bookings"]
        for _ in range(2):
            assert await node.transact(application.book, "seat", key="request") == datetime.date(2030, 1, 1)
        assert await application.bookings.add() == 2


@with_deferred_annotations
async def test_a_misplaced_option_is_reported_although_a_parameters_class_is_not_imported(load):
    application = load(IMPORTS_FOR_TYPE_CHECKERS)
    async with Cluster(1, objects={"bookings": Counter()}) as cluster:
        [node] = cluster.nodes
        application.bookings = node.objects["bookings"]
        with pytest.raises(aioraft.ConfigError, match="key="):
            await node.transact(application.book, key="seat")


@with_deferred_annotations
@pytest.mark.real_time
async def test_a_plain_method_of_a_blocking_object_may_name_a_class_that_is_not_imported(load):
    kind = load(IMPORTS_FOR_TYPE_CHECKERS).Till
    with aioraft.sync.Node(**ALONE, objects={"till": kind()}) as node:
        till = node.object(kind, "till")
        assert (till.sell(), till.describe("tea")) == (1, "sold tea")


@with_type_statements
async def test_annotations_that_are_strings_may_name_the_type_parameters_of_their_class(load):
    day = datetime.date(2030, 1, 1)
    async with Cluster(1, objects={"echo": load(GENERIC_CLASSES).ListEcho[datetime.date]()}) as cluster:
        echo = cluster.nodes[0].objects["echo"]
        assert await echo.one([day]) == [day]
        assert await echo.pair(day, second=2) == (day, 2)


@with_type_statements
@pytest.mark.parametrize(("alias", "word"), [("Json", "contains itself"), ("Items", "TYPE_CHECKING")])
async def test_an_alias_that_cannot_be_encoded_is_a_config_error(load, alias, word):
    with pytest.raises(aioraft.ConfigError, match=f"{alias}.*{word}"):
        async with Cluster(1, objects={"values": Dict[getattr(load(ALIASES), alias)]()}):
            pass


@with_type_statements
async def test_an_alias_may_be_nested_and_may_contain_itself_through_a_record(load):
    aliases = load(ALIASES)
    leaves = ([aliases.Tree([aliases.Tree([])])], [])
    async with Cluster(1, objects={"trees": Dict[aliases.Pair[aliases.Pair[aliases.Children]]]()}) as cluster:
        trees = cluster.nodes[0].objects["trees"]
        await trees.put("oak", (leaves, leaves))
        assert await trees.get("oak") == (leaves, leaves)
