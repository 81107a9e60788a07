"""Objects with many keys: other tasks run during a restore and see no half state, and keys expire together."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
from typing import Any

import pytest

import aioraft
from aioraft._binding._replica._checks._restart_replay_check import ReplayCheck
from aioraft.objects import Dict, List, Objects
from aioraft.objects._replica import _staged_snapshot
from aioraft.testing import TEST_CONFIG, Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

KEYS = 20_000
CONFIG = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)


def make() -> Objects:
    return Objects({"keys": Dict[int](), "list": List[int]()})


async def write(node: aioraft.Node[Any], version: int) -> None:
    await Dict[int].on(node, "keys").update(dict.fromkeys(map(str, range(KEYS)), version))
    await List[int].on(node, "list").insert(0, version)


async def read(node: aioraft.Node[Any]) -> tuple[int | None, ...]:
    keys, versions = Dict[int].on(node, "keys"), List[int].on(node, "list")
    return await keys.get("0", stale=True), await keys.get(str(KEYS - 1), stale=True), await versions.get(0, stale=True)


async def leave_behind(cluster: Cluster[Any]) -> aioraft.Node[Any]:
    """Return a follower that has version 1, and is about to get version 2 in a snapshot."""
    leader = await cluster.leader()
    await write(leader, 1)
    await cluster.wait_agreement()
    follower = next(node for node in cluster.nodes if node is not leader)
    cluster.isolate(follower.id)
    await write(leader, 2)
    await asyncio.gather(*(node.read_barrier() for node in cluster.nodes if node is not follower))
    await asyncio.gather(*(node.snapshot() for node in cluster.nodes if node is not follower))
    cluster.heal()
    return follower


@pytest.mark.parametrize("lacks_memory", [False, True])
async def test_readers_see_the_former_state_until_a_restore_is_complete(
    lacks_memory: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    readings = iter([lacks_memory])  # dropping the former state makes room
    monkeypatch.setattr(_staged_snapshot, "is_half_used", lambda: next(readings, False))
    async with Cluster(3, make, config=CONFIG) as cluster:
        follower, turns = await leave_behind(cluster), 0
        while (found := await read(follower)) == (1, 1, 1):
            turns += Dict[int].on(follower, "keys")._items._staged is not None
            await asyncio.sleep(0)
        assert found == (2, 2, 2)
        assert (turns == 0) == lacks_memory


async def test_a_node_that_ends_during_a_restore_restores_again(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, make, config=CONFIG, data_dir=tmp_path) as cluster:
        follower = await leave_behind(cluster)
        while Dict[int].on(follower, "keys")._items._staged is None:
            await asyncio.sleep(0)
        await cluster.crash(follower.id)
        follower = await cluster.restart(follower.id)
        await cluster.wait_agreement()
        assert await read(follower) == (2, 2, 2)


async def test_a_start_without_a_check_of_the_replay_waits_for_the_restore(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ReplayCheck, "store", lambda _: None)  # as in the first release
    async with Cluster(1, make, data_dir=tmp_path) as cluster:
        await write(cluster.nodes[0], 1)
        await cluster.nodes[0].snapshot()
        assert await read(await cluster.restart(1)) == (1, 1, 1)


async def test_keys_that_expire_in_the_same_second_share_entries() -> None:
    async with Cluster(1, make) as cluster:
        keys, mirror, entries = Dict[int].on(cluster.nodes[0], "keys"), dict[str, int](), 0
        await asyncio.gather(*(keys.put(str(n), n, ttl=0.2 + n / 200) for n in range(150)))
        async for update in keys.watch():
            update.into(mirror)
            entries += bool(update.gone)
            if not mirror:
                break
        assert entries <= 15
