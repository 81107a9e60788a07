"""A way refuses exactly the calls that docs/reference/ways.md lists for it."""

import fnmatch
import functools
import inspect

import aioraft
from declared import KINDS, ORDERS
from every_way import WAYS, every_way
from expectations import Chosen, Raises
from lacking import LACKS, refusal
from sequences import ROUNDS, SEED, Sequence, Step

NODE_NAMES = sorted({name for name in dir(aioraft.Node) if not name.startswith("_")} - {"from_env", "join"})

NODE_ARGUMENTS = {
    **dict.fromkeys(["members", "snapshot", "leading", "list_groups", "status", "metrics", "ready"], ()),
    **dict.fromkeys(["leadership", "wait_for_leader"], ()),
    "drop_object": ("unknown",),
    "owner": ("feeds", "key"),
    "transfer_leader": (1,),
}
"""These methods are called here. The others are only looked up: they have tests of their own."""


@functools.cache
def examples():
    """Return a step for each call of an object, by its name in the table."""

    async def handle(order):
        pass

    steps = [Step("jobs", "consume", {"handler": handle}, None)]
    for sequence in (Sequence(name, SEED) for name in KINDS):
        steps += [step for _ in range(ROUNDS) for step in sequence.round() if not isinstance(step.expected, Raises)]
    return {step.call: step for step in steps if not any(isinstance(it, Chosen) for it in step.arguments.values())}


async def error_of(way, function, *args):
    """Return the class of the error that `function(t, *args)` raises. `t` is None, except in a way of transactions."""
    try:
        await (way.home.transact(function, *args) if "transaction" in way.labels else function(None, *args))
    except (AttributeError, aioraft.RaftError) as error:
        return type(error)
    return None


@every_way(*KINDS)
async def test_the_listed_calls_of_objects_are_refused(way):
    """The sequences and the other tests make all calls that are not listed."""

    async def call(t, step):
        await step.run(t.on(way.objects[step.name]) if t else way[step.name], {})

    await way["orders"].put("a", ORDERS[0])  # an empty object has nothing to rewrite
    await way["history"].append(ORDERS[0])
    await way["seats"].put((1, "a"), ORDERS[0])
    await way["jobs"].put(ORDERS[0])
    listed = {name: error for name in examples() if (error := refusal(way.labels, name))}
    assert {name: await error_of(way, call, examples()[name]) for name in listed} == listed


@every_way("hits")
async def test_exactly_the_listed_calls_of_a_node_are_refused(way):
    async def call(t, name):
        found = getattr(t or way.home, name)
        if name in NODE_ARGUMENTS and inspect.isawaitable(result := found(*NODE_ARGUMENTS[name])):
            await result

    errors = {name: await error_of(way, call, name) for name in NODE_NAMES}
    assert errors == {name: refusal(way.labels, f"Node.{name}") for name in NODE_NAMES}


def test_the_table_names_only_ways_and_calls_that_are_checked():
    calls = [*examples(), *(f"Node.{name}" for name in NODE_NAMES)]
    assert {lack.way for lack in LACKS} == {label for way in WAYS for label in way.labels}
    assert [lack for lack in LACKS if not fnmatch.filter(calls, lack.pattern)] == []
