"""Where the copies of groups are while nodes are down, or are being replaced."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder, Kept
from tests.support.rooms import until_connected
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


@pytest.mark.slow
async def test_new_groups_avoid_nodes_that_are_down(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(5, Adder, data_dir=tmp_path) as cluster:
        sums = [node.groups("sums", Kept, replicas=3) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        for name in ("kept", "lost"):
            await (await sums[0].open(name)).propose(b"7")
        assert [it.members for it in await cluster.nodes[0].list_groups()] == [(1, 2, 3), (1, 4, 5)]
        await asyncio.gather(cluster.crash(4), cluster.crash(5))
        await until_connected(cluster.nodes[:3])
        await sums[0].remove("lost", force=True)
        async with cluster.connect() as client:
            for group in (await sums[0].open("lost"), await client.groups("sums", Kept).open("of a client")):
                assert await group.propose(b"1") == 1
        returned = await cluster.restart(4)
        await returned.read_barrier()
        assert [it.members for it in await returned.list_groups()] == [(1, 2, 3)] * 3


@pytest.mark.slow
async def test_an_absent_node_keeps_the_votes_that_no_other_can_take(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(4, Adder, config=dataclasses.replace(TEST_CONFIG, absence_timeout=1)) as cluster:
        three, *_ = [node.groups("three", Kept, replicas=3) for node in cluster.nodes]
        four, *_ = [node.groups("four", Kept, replicas=4) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        moved, kept = await three.open("a"), await four.open("a")
        await asyncio.gather(moved.propose(b"1"), kept.propose(b"1"))
        await cluster.crash(3)
        await until(lambda: set(moved.members()) == {1, 2, 4}, "the copy that has a replacement moves")
        new = await four.open("new")
        await asyncio.gather(kept.propose(b"1"), new.propose(b"1"))
        assert kept.status().voters == new.status().voters == 4
        await cluster.nodes[0].remove(3)
        await until(lambda: kept.status().voters == new.status().voters == 3, "a removed node keeps no vote")


async def test_a_replacement_names_the_groups_that_block_it_and_can_be_repeated(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(4, Adder) as cluster:
        one, two, _, new = cluster.nodes
        sums, *_ = [node.groups("sums", Kept, replicas=1) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        await one.demote(4)
        for name in "abc":  # one on each voter
            await sums.open(name)
        await cluster.crash(3)
        reason = ""
        while '"sums/c"' not in reason:  # on a busy machine, the first attempt may not get that far
            with pytest.raises(aioraft.MembershipTimeoutError) as blocked:
                await two.replace(3, 4, new.address, timeout=1.5)
            reason = str(blocked.value)
        assert "sums/a" not in reason
        with pytest.raises(aioraft.MembershipTimeoutError):  # not refused, although node 3 has no vote any more
            await one.replace(3, 4, new.address, timeout=0.3)
        await sums.remove("c", force=True)
        await one.replace(3, 4, new.address)
        assert {number: it.votes for number, it in one.members().items()} == {1: True, 2: True, 4: True}
