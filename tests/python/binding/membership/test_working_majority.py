"""Membership changes do not hand the cluster to members that are known not to work (rules H3, H4)."""

import contextlib

import pytest

import aioraft
from aioraft.objects import Counter
from aioraft.testing import Cluster
from tests.support.machines import Adder
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]

GROUPS = {"counters": Counter}


def impairments(node):
    return {peer.id: peer.impairment for peer in node.status().peers if peer.impairment}


@contextlib.asynccontextmanager
async def stalled(cluster, member):
    with cluster.pause_loop(member):
        await until(lambda: impairments(cluster.nodes[0]) == {member: "stalled"}, "the report of the stall")
        yield


@pytest.mark.parametrize("voters", [1, 2])
async def test_a_promotion_waits_for_a_stalled_learner(voters):
    async with Cluster(voters, Adder) as cluster:
        old = cluster.nodes[0]
        new = await cluster.add()
        await new.ready()
        async with stalled(cluster, new.id):
            for force in False, True:
                with pytest.raises(aioraft.MembershipTimeoutError, match="stalled"):
                    await old.promote(new.id, timeout=3, force=force)
                with pytest.raises(aioraft.MembershipTimeoutError, match="stalled"):
                    await old.replace(old.id, new.id, new.address, timeout=3, force=force)
            assert not old.members()[new.id].votes
        assert (await old.promote(new.id)).members[new.id].votes


@pytest.mark.parametrize("has_group", [False, True])
async def test_removing_a_working_voter_that_the_majority_needs_takes_force(has_group):
    async with Cluster(3, objects=dict, groups=GROUPS) as cluster:
        first = cluster.nodes[0]
        if has_group:
            await cluster.groups(1, "counters").open("visits")
        async with stalled(cluster, 3):
            for change in first.remove, first.demote:
                for member in 1, 2:
                    with pytest.raises(aioraft.MembershipError, match=r"node 3 .* stalled.*; force") as raised:
                        await change(member)
                    assert not isinstance(raised.value, TimeoutError)
            assert all(member.votes for member in first.members().values())
            assert set((await first.remove(2, force=True)).members) == {1, 3}


async def test_other_removals_need_no_force():
    async with Cluster(4, Adder) as cluster:
        learner = await cluster.add()
        async with stalled(cluster, 3):
            for member in 4, learner.id, 3:
                await cluster.nodes[0].remove(member)


async def test_a_voter_can_be_removed_right_after_another_has_restarted(tmp_path):
    async with Cluster(3, Adder, data_dir=tmp_path) as cluster:
        await cluster.crash(3)
        await cluster.nodes[0].propose(b"1")
        await cluster.restart(3)
        await until(lambda: impairments(cluster.nodes[0]).get(3) != "disconnected", "the connection")
        await cluster.nodes[0].remove(2)
