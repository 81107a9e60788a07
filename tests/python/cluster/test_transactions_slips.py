# mypy: ignore-errors
"""Rule X6: a write that a transaction's function makes without `t.on` is not multiplied."""

import asyncio

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict
from shops import PLACES, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

CASES = [  # an object, a read, a write that changes what it has read, and one that does not
    ("stock", ("get", "a"), ("put", "a", 1), ("put", "b", 1)),
    ("stock", ("get", "a"), ("update", {"a": 1}), ("update", {"b": 1})),
    ("stock", ("get", "ab"), ("delete_prefix", "a"), ("delete_prefix", "abc")),
    ("stock", ("items", "a"), ("increment", "ab"), ("increment", "b")),
    ("stock", ("items", "a"), ("clear",), ("delete", "b")),
    ("seats", ("get", (1, "a")), ("put", (1, "a"), 1), ("put", (2, "a"), 1)),
    ("tags", ("has", "a"), ("pop",), ("add", "b")),
    ("mails", ("attempts", 1), ("done", 1), ("put", "b")),
    ("till", ("total",), ("ring", 1), None),
]


def call(target, name, *args):
    return getattr(target, name)(*args)


@pytest.mark.parametrize("place", PLACES)
async def test_x6_only_a_write_that_would_conflict_is_refused(place):
    async def slip(t, target, read, write, is_nested):
        runs.append(await call(t.on(target), *read))
        await (transact(lambda inner: call(inner.on(target), *write)) if is_nested else call(target, *write))
        await t.write(it.own.hits.add)

    async with shops(place) as it:
        transact = it.own.calls.transact
        for name, read, conflicting, harmless in CASES:
            for is_nested in (False, True) if harmless else (False,):
                runs, target = [], getattr(it.own, name)
                with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
                    await transact(slip, target, read, conflicting, is_nested)
                assert runs == [await call(target, *read)]
                if harmless:
                    await transact(slip, target, read, harmless, is_nested)


@pytest.mark.parametrize("is_gathered", [False, True])
async def test_x6_a_write_beside_a_read_or_through_another_node_is_not_repeated(is_gathered):
    async def slip(t):
        reading = asyncio.ensure_future(t.on(it.own.hits).value())
        try:
            is_gathered or await reading
            await (it.own if is_gathered else it.other).hits.add()
        finally:
            await reading
        await t.on(it.own.stock).put("a", 1)

    async with shops() as it:
        with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
            await it.own.calls.transact(slip)
        assert await it.own.hits.value() == (0 if is_gathered else 1)


async def test_an_error_does_not_deny_direct_writes():
    async def fail(t):
        await it.own.hits.add()
        await t.on(it.own.steps).set(5, 1)

    async with shops() as it:
        with pytest.raises(aioraft.NotCommittedError, match=r"without t\.on") as raised:
            await it.own.calls.transact(fail)
        assert "nothing was" not in str(raised.value)


@pytest.mark.real_time
async def test_x6_also_in_a_plain_function():
    def run(address):
        with aioraft.sync.connect(address, cluster="aioraft.testing") as client:
            stock = client.object(Dict[int], "stock")
            for write in (lambda: stock.put("a", 1), lambda: client.transact(lambda t: t.on(stock).put("a", 1))):
                with pytest.raises(aioraft.ReentrantCallError, match=r"t\.on"):
                    client.transact(lambda t, write: (t.on(stock).get("a"), write()), write)
            return stock.setdefault("a", 2)

    async with shops() as it:
        assert await asyncio.to_thread(run, it.cluster.nodes[0].address) == 2
