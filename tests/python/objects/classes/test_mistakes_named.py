"""Errors, warnings and texts name the application's own field, call or object."""

import dataclasses
import gc

import pydantic
import pytest

import aioraft
from aioraft.objects import Counter, Dict, Map, Queue, Set, Topic
from aioraft.testing import Cluster


@pytest.mark.parametrize(
    ("default", "advice"),
    [
        (dataclasses.field(default_factory=list), "assign the default itself"),
        (pydantic.Field(default_factory=list), "assign the default itself"),
        (5, "is an int"),
    ],
)
def test_a_default_that_does_not_fit_names_the_class_and_the_field(default, advice):
    class Party(aioraft.Replicated):
        guests: list[str] = default

    with pytest.raises(aioraft.ConfigError, match=rf"Party\.guests .*{advice}"):
        Party()


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_forgotten_await_names_the_call():
    async with Cluster(1, objects={"stock": Dict[int]()}) as cluster:
        stock = Dict[int].on(cluster.nodes[0], "stock")
        for name, call in [
            ("Dict.put", lambda: stock.put("bolt", 1)),
            ("Dict.put", lambda: aioraft.using(stock, key="once").put("bolt", 1)),
            ("Dict.get", lambda: stock.get("bolt")),
        ]:
            with pytest.warns(RuntimeWarning, match=f"coroutine '{name}' was never awaited"):
                call()
                gc.collect(0)


@dataclasses.dataclass
class Order:
    note: str


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_repr_of_a_ready_made_object_has_its_type_name_and_owner():
    kinds = {
        "Counter": Counter,
        "Set[str]": Set[str],
        "Map[str, list[Order]]": Map[str, list[Order]],
        "Queue[Order]": Queue[Order],
        "Topic[int]": Topic[int],
    }
    assert repr(Dict[float]()) == "<Dict[float], not given to a node or client>"
    async with Cluster(1, objects={name: kind() for name, kind in kinds.items()}) as cluster:
        for name, kind in kinds.items():
            assert repr(kind.on(cluster.nodes[0], name)) == f"<{name} {name!r} of node 1>"


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_repr_of_an_object_in_a_transaction_has_its_name():
    async def function(t):
        return repr(t.on(Dict[int].on(node, "stock")))

    async with Cluster(1, objects={"stock": Dict[int]()}) as cluster:
        node = cluster.nodes[0]
        assert "'stock' in a transaction" in await node.transact(function)


def test_the_repr_of_a_mixin_takes_precedence():
    class Named:
        def __repr__(self):
            return "mine"

    class Stock(Dict[int], Named):
        pass

    assert repr(Stock()) == "mine"
