"""A way refuses exactly the calls that docs/reference/ways.md lists for it."""

import fnmatch
import functools
import inspect

import pytest

import aioraft
from tests.python.contract.contract_models.mappings import DATE
from tests.python.contract.declared import KINDS, ORDERS, make_objects
from tests.python.contract.every_way import WAYS, every_way
from tests.python.contract.lacking import LACKS, public_methods, refusal
from tests.python.contract.sequences import Step

NODE_NAMES = sorted({name for name in dir(aioraft.Node) if not name.startswith("_")} - {"from_env", "join"})

NODE_ARGUMENTS = {
    **dict.fromkeys(["members", "snapshot", "leading", "list_groups", "status", "metrics", "ready"], ()),
    **dict.fromkeys(["leadership", "wait_for_leader"], ()),
    "drop_object": ("unknown",),
    "owner": ("feeds", "key"),
    **dict.fromkeys(["transfer_leader", "promote", "demote", "remove"], (99,)),  # no member has this id
    "change_members": ([aioraft.Remove(99)],),
}
"""These methods are called here. The others are only looked up: they have other tests here, or need further nodes."""


async def ignore(order):
    pass


OBJECT_ARGUMENTS = {"key": "new", "value": 1, "expected": None, "items": {"new": 1}, "prefix": "", "ttl": 1000}
OBJECT_ARGUMENTS |= {"item": ORDERS[0], "id": "a", "handler": ignore}


@functools.cache
def examples():
    """Return steps that make each call of an object, by its name in the table."""
    found = {}
    for name, target in make_objects(KINDS).items():
        for method in sorted(public_methods(type(target))):
            parameters = inspect.signature(getattr(target, method)).parameters
            arguments = {key: value for key, value in OBJECT_ARGUMENTS.items() if key in parameters}
            for special in [{}, {"ttl": "keep"}, {"ttl": DATE}] if "ttl" in parameters else [{}]:
                step = Step(name, method, arguments | special, None)
                found.setdefault(step.call, [step])
    publish = Step("events", "publish", {"value": ORDERS[0]}, None)
    return found | {f"{call} after publish": [publish, *found[call]] for call in ("Topic.position", "Topic.size")}


async def error_of(way, function, *args):
    """Return the class of the error that `function(t, *args)` raises. `t` is None, except in a way of transactions."""
    try:
        await (way.home.transact(function, *args) if "transaction" in way.labels else function(None, *args))
    except (aioraft.TransferError, aioraft.MembershipError):
        pass  # the node has judged the request
    except (AttributeError, aioraft.RaftError) as error:
        return type(error)
    return None


@pytest.mark.slow
@every_way(*KINDS)
async def test_the_listed_calls_of_objects_are_refused(way):
    """The sequences and the other tests make all calls that are not listed."""

    async def call(t, steps):
        for step in steps:
            await step.run(t.on(way.objects[step.name]) if t else way[step.name], {})

    await way["stock"].put("a", 1)  # an empty object has nothing to rewrite
    await way["steps"].append("a")
    await way["seats"].put((1, "a"), ORDERS[0])
    await way["jobs"].put(ORDERS[0])
    listed = {name: error for name in examples() if (error := refusal(way.labels, name))}
    assert {name: await error_of(way, call, examples()[name]) for name in listed} == listed


@every_way("hits")
async def test_exactly_the_listed_calls_of_a_node_are_refused(way):
    async def call(t, name):
        found = getattr(t or way.home, name)
        if name == "lead":  # it would not return, and is refused exactly where the iteration under it is
            return await call(t, "leading")
        if name in NODE_ARGUMENTS and inspect.isawaitable(result := found(*NODE_ARGUMENTS[name])):
            await result

    errors = {name: await error_of(way, call, name) for name in NODE_NAMES}
    assert errors == {name: refusal(way.labels, f"Node.{name}") for name in NODE_NAMES}


def test_the_table_names_only_ways_and_calls_that_are_checked():
    calls = [*examples(), *(f"Node.{name}" for name in NODE_NAMES)]
    assert {lack.way for lack in LACKS} == {label for way in WAYS for label in way.labels}
    assert [lack for lack in LACKS if not fnmatch.filter(calls, lack.pattern)] == []
