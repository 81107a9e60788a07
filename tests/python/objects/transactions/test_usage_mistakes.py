"""Mistakes around transactions: misplaced options, similar lambdas under one key, and a replaced table."""

import asyncio
import functools
import itertools

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict
from aioraft.testing import Cluster
from tests.support.shops import shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def test_an_option_warns_if_the_function_lacks_an_argument_of_that_name():
    async def function(t, name=0, key=0, *, timeout=0, fingerprint=0):
        return name, key, timeout, fingerprint

    async with shops() as it:
        transact = it.own.calls.transact
        for option, value in {"name": "ann", "timeout": None, "fingerprint": "f"}.items():
            with pytest.warns(aioraft.UsageWarning, match=f"{option}=") as caught:
                assert await transact(function, **{option: value}) == (0, 0, 0, 0)
            assert [it.filename for it in caught] == [__file__]
        bound = functools.partial(function, timeout=3)
        assert await transact(bound, 1, 2, name="ann", key="k", timeout=5) == (1, 2, 3, 0)


@pytest.mark.real_time
async def test_lambdas_differ_by_the_blocking_objects_and_partial_functions_in_their_variables(tmp_path):
    def pay(t, amount):
        t.on(first).put("a", amount)

    def refund(t, amount):
        t.on(first).put("a", -amount)

    def run(key, function, other):
        node.transact(function, key=key)
        with pytest.raises(aioraft.KeyReusedError):
            node.transact(other, key=key)

    with aioraft.sync.Node.from_env(objects={"a": Dict[int](), "b": Dict[int]()}, data_dir=tmp_path) as node:
        first, second = (node.object(Dict[int], it) for it in "ab")
        paying, refunding = functools.partial(pay), functools.partial(refund)
        run("objects", lambda t: t.on(first).clear(), lambda t: t.on(second).clear())
        run("partials", lambda t: paying(t, 1), lambda t: refunding(t, 1))


class Resetting(Dict[int]):
    @aioraft.command
    def reset(self) -> None:
        self._items = {}


async def test_a_command_that_replaces_the_table_of_its_base_class_draws_a_warning(caplog):
    async with Cluster(1, objects={"it": Resetting()}) as cluster:
        assert "a command assigned" not in caplog.text
        await cluster.nodes[0].objects["it"].reset()
    assert "Resetting._items, so transactions may miss" in caplog.text


class Restocking(Dict[int]):
    @aioraft.command
    def restock(self) -> None:
        self._items = {"bolt": 1}


async def test_after_such_a_command_transactions_still_conflict_also_from_a_restored_node(tmp_path):
    async def bolts_sold(node):
        stock, all_have_read = node.objects["it"], asyncio.Barrier(5)
        attempts = itertools.count()

        async def buy(t):
            left = await t.on(stock).get("bolt")
            if next(attempts) < 5:
                await all_have_read.wait()
            if left:
                await t.on(stock).put("bolt", left - 1)
            return left

        return sum(await asyncio.gather(*(node.transact(buy) for _ in range(5))))

    async with Cluster(3, lambda: aioraft.objects.Objects({"it": Restocking()}), data_dir=tmp_path) as cluster:
        node = cluster.nodes[0]
        await node.objects["it"].put("bolt", 1)
        assert await bolts_sold(node) == 1
        await node.objects["it"].restock()
        assert await bolts_sold(node) == 1

        await cluster.nodes[2].objects["it"].size()
        await cluster.nodes[2].snapshot()
        await cluster.crash(3)
        restored = await cluster.restart(3)
        await node.objects["it"].put("bolt", 1)
        assert await bolts_sold(restored) == 1
        assert [await it.objects["it"].get("bolt") for it in cluster.nodes] == [0, 0, 0]
        assert restored.objects["it"]._has_replaced_table
