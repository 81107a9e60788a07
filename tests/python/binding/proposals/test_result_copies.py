"""A result is the value at the time of its `apply` or `query`, with its classes (rule C15)."""

import array
import asyncio
import collections
import dataclasses
import enum
import threading
import types
from typing import Any, NamedTuple

import attrs
import msgspec
import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft._core import copy_result
from aioraft.objects import Objects
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster


@dataclasses.dataclass
class Plain:
    content: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    content: Any


@attrs.define
class WithAttrs:
    content: Any


@attrs.frozen
class FrozenWithAttrs:
    content: Any


class Struct(msgspec.Struct, frozen=True):
    content: Any


class Model(pydantic.BaseModel, extra="allow"):
    content: Any = None


class Named(NamedTuple):
    content: Any


class Row(dict):
    pass


class Rows(list):
    pass


CONTAINERS = {
    "list": lambda inner: [inner],
    "tuple": lambda inner: (1, (inner,)),
    "dict": lambda inner: {"key": inner},
    "list subclass": lambda inner: Rows([inner]),
    "dict subclass": lambda inner: Row(key=inner),
    "defaultdict": lambda inner: collections.defaultdict(list, key=inner),
    "OrderedDict": lambda inner: collections.OrderedDict(key=inner),
    "ChainMap": lambda inner: collections.ChainMap({}, {"key": inner}),
    "UserDict": lambda inner: collections.UserDict(key=inner),
    "deque": lambda inner: collections.deque([inner], maxlen=3),
    "namespace": lambda inner: types.SimpleNamespace(content=inner),
    "values": lambda inner: {"key": inner}.values(),
    "values of a UserDict": lambda inner: collections.UserDict(key=inner).values(),
    "items": lambda inner: {"key": inner}.items(),
    "proxy": lambda inner: types.MappingProxyType({"key": inner}),
    "extra field": lambda inner: Model(other=inner),
    "model": lambda inner: Model(content=inner),
    **{kind.__name__: kind for kind in (Plain, Frozen, WithAttrs, FrozenWithAttrs, Struct, Named)},
}


@pytest.mark.parametrize("wrap", CONTAINERS.values(), ids=CONTAINERS)
def test_a_copy_keeps_its_class_and_does_not_follow_the_original(wrap):
    inner = ["before"]
    original = wrap(inner)
    text = repr(original)
    copy = copy_result(original)
    inner.append("after")
    assert (type(copy), repr(copy)) == (type(original), text)
    assert "after" in repr(original)


def test_sets_buffers_and_views_of_them_do_not_follow_the_original():
    members, buffer, numbers, counts = {1}, bytearray(b"a"), array.array("i", [1]), collections.Counter("a")
    copy = copy_result([members, buffer, memoryview(buffer), numbers, counts, counts.keys()])
    members.add(2)
    buffer[0] = numbers[0] = counts["b"] = 0
    assert copy == [{1}, b"a", b"a", array.array("i", [1]), {"a": 1}, {"a"}]


def test_cycles_and_repeated_objects_keep_their_structure():
    record = Plain(None)
    record.content = (record, [record])
    first, second = copy_result([record, record])
    assert first is second is first.content[0] is first.content[1][0]
    assert first is not record


@pytest.mark.parametrize("wrap", [lambda inner: [inner], lambda inner: (inner,), Plain, Named])
@pytest.mark.slow
def test_a_result_may_be_nested_deeper_than_the_stack(wrap):
    original = innermost = []
    for _ in range(50_000):
        original = wrap(original)
    copy = copy_result(original)
    for _ in range(50_000):
        copy = copy.content if wrap is Plain else copy[0]
    assert copy == innermost
    assert copy is not innermost


def test_handles_and_constants_are_shared():
    class Color(Named, enum.Enum):
        RED = ([],)

    @dataclasses.dataclass
    class Finalized:
        def __del__(self):
            pass

    class Uncopyable(list):
        def __copy__(self):
            raise TypeError

    shared = [threading.Lock(), object(), Color.RED, Finalized(), Uncopyable(), Frozen(1), FrozenWithAttrs(1), Named(1)]
    copy = copy_result(Plain(shared))
    assert copy.content is not shared
    assert list(map(id, copy.content)) == list(map(id, shared))


def test_a_class_whose_copies_share_something_leaves_the_original_unchanged():
    class Singleton(list):
        def __copy__(self):
            return self

    class SharedAttributes(list):
        def __copy__(self):
            copy = SharedAttributes()
            copy.__dict__ = self.__dict__
            return copy

    inner = []
    singleton, with_attributes = Singleton([inner]), SharedAttributes()
    with_attributes.content = inner
    copy_result([singleton, with_attributes])
    assert singleton[0] is with_attributes.content is inner


@dataclasses.dataclass
class Ticket:
    holders: list[str]


class Desk(aioraft.StateMachine[Ticket], keeps_results=True):
    """Returns the record that each command changes."""

    def __init__(self):
        self.last = Ticket([""])

    def apply(self, entry):
        self.last.holders[0] = entry.data.decode()
        return self.last

    def query(self, question):
        return self.last

    def snapshot(self):
        return self.last.holders[0].encode()

    def restore(self, data):
        self.last = Ticket([data.decode()])


class BatchDesk(Desk):
    def apply_batch(self, entries):
        return super().apply_batch(entries)


class DatabaseDesk(SQLiteStateMachine[Ticket], keeps_results=True):
    schema = {1: "CREATE TABLE unused (name TEXT)"}  # noqa: RUF012
    __init__ = Desk.__init__
    apply = Desk.apply
    query = Desk.query


NAMES = [f"customer {number}" for number in range(20)]
TICKETS = [Ticket([name]) for name in NAMES]

MACHINES = {
    "alone": Desk,
    "batches": BatchDesk,
    "beside objects": lambda: Objects({}, Desk()),
    "database": DatabaseDesk,
}


def on_each_machine(test):
    for_each = pytest.mark.parametrize("machine", MACHINES.values(), ids=MACHINES)
    return pytest.mark.asyncio(pytest.mark.virtual(for_each(test)))


async def take_tickets(caller, *, has_keys=False, **options):
    calls = [caller.propose(name.encode(), key=name if has_keys else None, **options) for name in NAMES]
    return await asyncio.gather(*calls)


@on_each_machine
async def test_concurrent_callers_get_their_own_results(machine):
    async with Cluster(1, machine) as cluster, cluster.connect() as client:
        node = await cluster.leader()
        assert await take_tickets(node) == TICKETS
        assert await node.propose_many([name.encode() for name in NAMES]) == TICKETS
        assert await take_tickets(node, result=Ticket) == TICKETS
        assert await take_tickets(client, result=Ticket) == TICKETS


@on_each_machine
@pytest.mark.slow
async def test_a_retry_on_another_node_gets_the_first_result(machine):
    async with Cluster(2, machine) as cluster:
        for node in cluster.nodes:
            assert await take_tickets(node, has_keys=True) == TICKETS


@on_each_machine
async def test_editing_a_result_does_not_change_the_replica(machine):
    async with Cluster(1, machine) as cluster:
        node = await cluster.leader()
        (await node.propose(b"ann")).holders.clear()
        (await node.query(b"")).holders.clear()
        (await node.query(b"", needs=1)).holders.clear()
        (await anext(node.watch(b""))).holders.clear()
        assert await anext(node.watch(b"")) == await node.query(b"") == Ticket(["ann"])


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_callers_of_a_group_get_their_own_results():
    async with Cluster(1, Desk) as cluster:
        group = await (await cluster.leader()).groups("desks", Desk).open("north")
        assert await take_tickets(group) == TICKETS


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_retries_and_watches_keep_a_class_that_cannot_be_imported():
    @dataclasses.dataclass
    class Local:
        number: int

    class Machine(Desk):
        def apply(self, entry):
            return Local(1)

        def query(self, question):
            return Local(1)

    async with Cluster(1, Machine) as cluster:
        node = await cluster.leader()
        assert await node.propose(b"", key="k") == await node.propose(b"", key="k") == Local(1)
        assert await anext(node.watch(b"")) == Local(1)


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_the_callers_of_a_replicated_object_get_their_own_results():
    class Counter(aioraft.Replicated):
        last: list[str] = []  # noqa: RUF012

        @aioraft.command
        def take(self, name: str) -> Any:
            self.last[:] = [name]
            return self.last

    async with Cluster(1, lambda: Objects({"counter": Counter()})) as cluster:
        counter = Counter.on(await cluster.leader(), "counter")
        assert await asyncio.gather(*map(counter.take, NAMES)) == [[name] for name in NAMES]


@pytest.mark.slow
def test_a_blocking_caller_gets_copies():
    with aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Desk()) as node:
        results = [node.propose(b"ann"), node.query(b"")]
        node.propose(b"bob")
    assert results == [Ticket(["ann"])] * 2
