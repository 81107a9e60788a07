"""Applications may use the annotations of newer Pythons. These programs are text, which Python 3.11 need not parse."""

import asyncio
import datetime
import sys
import types

import pytest

import aioraft
from aioraft.objects import Counter, Queue
from aioraft.testing import Cluster
from tests.support.beside import beside

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

with_deferred_annotations = pytest.mark.skipif(
    sys.version_info < (3, 14), reason="older Pythons evaluate annotations at once"
)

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

async def handle(item: Item) -> None:
    handled.set_result(item)

async def book(transaction: Transaction, key: str = "") -> datetime.date:
    await transaction.on(bookings).add()
    return datetime.date(2030, 1, 1)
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
        with pytest.warns(aioraft.UsageWarning, match="key="):
            await node.transact(application.book, key="seat")
