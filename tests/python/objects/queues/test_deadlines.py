"""Deadlines in a quiet log, while leaders change and nodes restart.

Tests rule T1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import time

import pytest

import aioraft
from aioraft.testing.plugin import RaftCluster
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder
from tests.support.rooms import groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

DELAY_S = 1.2


class Job(aioraft.Replicated):
    """Has one deadline, as `Dict` has for each `ttl` and `Queue` for each `delay`."""

    is_due: bool

    def __init__(self) -> None:
        self.is_due = False

    @aioraft.command
    def delay(self, seconds: float) -> None:
        self.wake_at(self.now + seconds)

    def wake(self) -> None:
        self.is_due = True


@pytest.mark.slow
@pytest.mark.parametrize("change", ["transfer", "restart", "crash"])
async def test_a_delayed_job_becomes_due_although_no_leader_lasts_that_long(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, change: str
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster, asyncio.timeout(DEADLINE):
        jobs = groups_of(cluster.nodes, "jobs", Job)
        copies = await open_on_all(jobs, "one")
        began = time.monotonic()
        await copies[0].state.delay(DELAY_S)
        while not any(copy.state.is_due for copy in copies):
            await asyncio.sleep(DELAY_S / 5)
            await until(lambda: copies[0].status().leader is not None, "a leader")
            leader = copies[0].status().leader or 1
            if change == "transfer":
                with contextlib.suppress(aioraft.TransferError):
                    await copies[leader - 1].transfer_leader()
                continue
            if change == "crash":
                await cluster.crash(leader)
            copies[leader - 1] = await (await cluster.restart(leader)).groups("jobs", Job).open("one")
            await copies[leader - 1].read_barrier()
        assert time.monotonic() - began > DELAY_S * 0.99


async def test_a_job_becomes_due_although_the_leader_does_not_use_its_group(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster, asyncio.timeout(DEADLINE):
        copy, *_ = await open_on_all(groups_of(cluster.nodes, "jobs", Job), "one")
        await copy.state.delay(1000.0)
        await (await cluster.restart(2)).read_barrier()
        while copy.status().leader != 2:
            with contextlib.suppress(aioraft.TransferError):  # node 2 may not know the group's leader yet
                await copy.transfer_leader(2)
        await copy.state.delay(0.1)
        term = copy.status().term
        await until(lambda: copy.state.is_due, "the deadline")
        assert copy.status().term == term
