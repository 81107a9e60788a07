"""Transactions across snapshots, restarts, lost results, and a copy that moves."""

from __future__ import annotations

import asyncio
import pathlib
from typing import Any

import pytest

import aioraft
from aioraft import Transaction
from aioraft.objects._tables import _key_change_history
from aioraft.testing import Cluster
from tests.support.rooms import has_copy
from tests.support.shops import PLACES, Shop, make, shops
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def copy(t: Transaction, shop: Shop, source: str, target: str, pause: asyncio.Barrier | None = None) -> int:
    """With `pause`, the first run meets the test twice after its read."""
    value = await t.on(shop.stock).get(source) or 0
    if pause is not None and not pause.broken:
        await pause.wait()
        await pause.wait()
        await asyncio.sleep(0)
        await pause.abort()
    await t.write(shop.stock.increment, target, value)
    return value


@pytest.mark.slow
@pytest.mark.parametrize("is_tracked", [False, True])
async def test_x2_a_restored_node_decides_as_the_others_do(is_tracked: bool, tmp_path: pathlib.Path) -> None:
    async with shops(data_dir=tmp_path) as it:
        shop, pause = it.own, asyncio.Barrier(3)
        await shop.stock.update({"stays": 1, "changes": 1})
        await aioraft.using(shop.hits, key="once").add(5)
        if is_tracked:
            await shop.calls.transact(copy, shop, "none", "stays")
        both = asyncio.gather(
            *(shop.calls.transact(copy, shop, key, f"of {key}", pause) for key in ("stays", "changes"))
        )
        await pause.wait()
        await Shop(it.cluster.nodes[2]).stock.put("changes", 2)
        await it.cluster.nodes[2].snapshot()
        await it.cluster.crash(3)
        restored = Shop(await it.cluster.restart(3))
        await pause.wait()
        assert await both == [1, 2]
        assert await restored.stock.items("of") == await shop.stock.items("of") == {"of stays": 1, "of changes": 2}
        assert await aioraft.using(restored.hits, key="once").add(5) == 5


@pytest.mark.slow
async def test_x1_a_read_that_is_older_than_the_history_conflicts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_key_change_history, "_KEYS_MAX", 256)
    async with shops() as it:
        shop, pause = it.own, asyncio.Barrier(2)
        await shop.calls.transact(copy, shop, "a", "b")
        running = asyncio.ensure_future(shop.calls.transact(copy, shop, "a", "b", pause))
        await pause.wait()
        await shop.stock.update({"a": 1} | dict.fromkeys(map(str, range(600)), 0))
        await pause.wait()
        assert await running == 1


@pytest.mark.parametrize("place", PLACES[:2])
async def test_x5_a_lost_result_is_not_taken_for_a_commit(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def lose_result(*arguments: Any) -> None:
        await propose(*arguments)
        if not isinstance(arguments[0], tuple):  # plain commands keep theirs
            raise aioraft.AppliedWithoutResultError("a snapshot contained it", 0)

    async with shops(place) as it:
        shop, pause = it.own, asyncio.Barrier(2)
        propose = shop.calls._log.send
        monkeypatch.setattr(shop.calls._log, "send", lose_result)
        running = asyncio.ensure_future(shop.calls.transact(copy, shop, "a", "b", pause))
        await pause.wait()
        await shop.stock.put("a", 7)
        await pause.wait()
        assert await running == await shop.stock.get("b") == 7


@pytest.mark.slow
async def test_transactions_and_fences_go_on_while_a_copy_leaves_and_returns() -> None:
    async with Cluster(3, make) as cluster, asyncio.timeout(60):
        *_, groups = (node.groups("g", make, replicas=3) for node in cluster.nodes)
        shop, counts, is_over = Shop(await groups.open("a")), list[int](), False
        await shop.stock.put("one", 1)

        async def count(name: str) -> None:
            while not is_over:
                async with shop.calls.lock(name) as grant:
                    await aioraft.using(shop.hits, key=str(grant.token)).add(holding=grant)
                    counts.append(await shop.calls.transact(copy, shop, "one", "sum", holding=grant))

        counting, pause = asyncio.gather(*map(count, "abc")), asyncio.Barrier(2)
        paused = asyncio.ensure_future(shop.calls.transact(copy, shop, "one", "other", pause, timeout=None))
        await pause.wait()
        await cluster.nodes[0].demote(3)
        await until(lambda: not has_copy(groups, "a"), "the copy has left node 3")
        await pause.wait()
        await paused
        await cluster.nodes[0].promote(3)
        await until(lambda: not shop.calls._log.nearest.is_remote, "node 3 uses a copy again")
        is_over = True
        await counting
        assert await shop.stock.items() == {"one": 1, "other": 1, "sum": len(counts)}
        assert await shop.hits.value() == len(counts)
