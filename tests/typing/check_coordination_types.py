"""The static types of locks, elections and timers; checked by mypy and pyright, never run."""

from __future__ import annotations

import zoneinfo
from typing import assert_type

import aioraft
from aioraft.coordination import DistributedLock, Election, Grant, Leader, LeaderElection, Lock, Tick, Timer


async def under_a_lock(node: aioraft.Node[int]) -> int:
    async with node.lock("one", ttl=5, timeout=None) as grant:
        assert_type(grant, Grant)
        assert_type(grant.token, int)
        assert_type(grant.lost, bool)
        return grant.token  # a lock suppresses no exception, so no `return` is missing after the block


async def semaphores_elections_and_timers(node: aioraft.Node[int]) -> None:
    assert_type(node.semaphore("some", 3), Lock)
    election = node.election("one")
    assert_type(election, Election)
    async with election as grant:
        assert_type(grant, Grant)
    assert_type(await election.leader(), Leader)
    assert_type(await election.resign(), None)
    async for leader in election.leaders():
        assert_type(leader, Leader | None)
    assert_type(node.every(0.5, name="beat", missed="run"), Timer)
    async for tick in node.cron("*/5 * * * *", name="report", tz=zoneinfo.ZoneInfo("Asia/Seoul")):
        async with tick as entered:
            assert_type(entered, Tick)
            assert_type(entered.scheduled, float)
    node.every(1, name="beat", missed="never")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    async with DistributedLock("one", node, timeout=5, lifetime=60) as grant:
        assert_type(grant, Grant)
    assert_type(LeaderElection(node, "one").is_leader, bool)
