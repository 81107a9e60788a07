"""`aioraft add`, `promote`, `demote` and `remove`: the members of a running cluster change."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.command_line import CLUSTER, as_json, command, complaint, said
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@contextlib.asynccontextmanager
async def new_member(number: int, own: socket.socket, cluster: Any) -> AsyncIterator[aioraft.Node[int]]:
    """Run a newly added member of the cluster."""
    members = {node.id: node.address for node in cluster.nodes} | {number: address_of(own)}
    node = aioraft.Node(
        id=number,
        members=members,
        cluster=CLUSTER[1],
        data_dir=None,
        state_machine=Adder(),
        listen=own,
        config=TEST_CONFIG,
    )
    async with node:
        yield node


def bound() -> socket.socket:
    own = socket.socket()
    own.bind(("127.0.0.1", 0))
    return own


def address_of(own: socket.socket) -> str:
    return f"127.0.0.1:{own.getsockname()[1]}"


async def roles(node: aioraft.Node[Any]) -> dict[int, bool]:
    found = await as_json("members", "--node", node.address)
    return {member["id"]: member["votes"] for member in found["members"]}


async def test_a_node_is_added_promoted_demoted_and_removed(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.nodes if node.id != leader.id)
        own = bound()
        address = address_of(own)
        # A follower can be asked too.
        added = await as_json("add", address, "--metadata", "zone=b", "--metadata", "rack=", "--node", other.address)
        assert added["ids"] == [4]
        assert added["index"] > 0
        found = await as_json("members", "--node", leader.address)
        (member,) = (it for it in found["members"] if it["id"] == 4)
        assert (member["address"], member["votes"], member["metadata"]) == (address, False, {"zone": "b", "rack": ""})
        table = await said("members", "--node", leader.address)
        (line,) = (it for it in table.splitlines() if it.lstrip().startswith("4 "))
        assert "learner" in line
        assert line.endswith("rack=, zone=b")
        async with new_member(4, own, cluster) as fourth:
            assert await said("promote", "4", "--node", other.address) == "node 4 votes now\n"
            assert await roles(fourth) == {1: True, 2: True, 3: True, 4: True}
            assert await fourth.propose(b"5") == 5
            assert "node 4 is a learner now" in await said("demote", "4", "--node", fourth.address)
            assert (await roles(leader))[4] is False
            # Repeating a change succeeds.
            again = await as_json("demote", "4", "--node", leader.address)
            assert again["ids"] == [4]
            removed = await said("remove", "4", "--node", leader.address)
            assert removed == "node 4 is no longer a member, and its ID is never reused\n"
            assert 4 not in await roles(leader)
        refused = await complaint("add", address, "--id", "4", "--node", leader.address, status=Status.REFUSED)
        assert "never used again" in refused


@pytest.mark.slow
async def test_a_leader_can_be_asked_to_remove_itself(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        removed = await as_json("remove", str(leader.id), "--node", leader.address)
        assert removed["ids"] == [leader.id]
        with pytest.raises(aioraft.FatalError, match="removed"):
            await leader.wait_stopped()
        other = next(node for node in cluster.nodes if node.id != leader.id)
        assert set(await roles(other)) == {1, 2, 3} - {leader.id}


@pytest.mark.slow
async def test_several_members_are_demoted_at_once(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(5, Adder) as cluster:
        leader = await cluster.leader()
        one, two, *_ = sorted({1, 2, 3, 4, 5} - {leader.id})
        done = await as_json("demote", str(one), str(two), str(one), "--node", leader.address)
        assert done["ids"] == [one, two]
        voters = {number for number, votes in (await roles(leader)).items() if votes}
        assert voters == {1, 2, 3, 4, 5} - {one, two}


@pytest.mark.slow
async def test_invalid_changes_are_refused_and_slow_ones_time_out(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        for arguments, expected in (
            (("promote", "9"), "node 9"),
            (("remove", "1"), "no voter would be left"),
            (("add", "127.0.0.1:1", "--metadata", "key=" + "x" * 5000), "at most 4096 bytes"),
        ):
            refused = await complaint(*arguments, "--node", leader.address, status=Status.REFUSED)
            assert expected in refused
        with bound() as own:
            assert await as_json("add", address_of(own), "--id", "7", "--node", leader.address)
            # No node runs at this address, so the learner never catches up.
            done = await complaint("promote", "7", "--node", leader.address, "--timeout", "1", status=Status.TIMED_OUT)
            assert "node 7" in done
        assert await roles(leader) == {1: True, 7: False}
        assert await leader.propose(b"2") == 2


@pytest.mark.slow
async def test_add_refuses_the_id_or_address_of_another_member(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder) as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.nodes if node is not leader)
        with bound() as own:
            asked = ("--node", leader.address)
            refused = await complaint("add", address_of(own), "--id", str(other.id), *asked, status=Status.REFUSED)
            assert f"node {other.id} is already a member, at {other.address}: omit --id" in refused
            for given in ((), ("--id", "7")):
                refused = await complaint("add", other.address, *given, *asked, status=Status.REFUSED)
                assert f"node {other.id} runs at {other.address}: give the new node a different address" in refused
            assert (await said("add", other.address, "--id", str(other.id), *asked)).endswith(
                "already a member, and is a voter\n"
            )
            assert await roles(leader) == {1: True, 2: True}
            # An operator who has missed the answer can repeat the command.
            for _ in range(2):
                assert (await as_json("add", address_of(own), *asked))["ids"] == [3]
            assert "node 3 may join as a learner: start it at" in await said("add", address_of(own), *asked)
            async with new_member(3, own, cluster) as third:
                await third.read_barrier()
                assert "node 3 is already a member: make it a voter" in await said("add", third.address, *asked)
            assert leader.members()[other.id].address == other.address
            assert await roles(leader) == {1: True, 2: True, 3: False}


@pytest.mark.slow
async def test_a_removal_that_would_lose_the_quorum_needs_force(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        other, lost = (node for node in cluster.nodes if node is not leader)
        await until(lambda: leader.status().voters_working == 3, "all voters to count")
        assert "3 of 3 are connected; failures tolerated: 1" in await said("status", "--node", leader.address)
        await lost.aclose()
        await until(lambda: leader.status().voters_connected == 2, "the loss to be seen")
        found = await as_json("status", "--node", leader.address)
        assert [found[key] for key in ("voters", "voters_connected", "failures_tolerated")] == [3, 2, 0]
        arguments = ("remove", str(other.id), "--node", leader.address)
        refused = await complaint(*arguments, status=Status.REFUSED)
        assert f"2 of 3 voters are reachable; without node {other.id}, 1 of 2 would be: no majority" in refused
        assert "; --force makes the change" in refused
        assert len(await roles(leader)) == 3
        assert (await as_json(*arguments, "--force"))["ids"] == [other.id]


@pytest.mark.slow
async def test_members_can_be_given_by_name(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        one, two = (node for node in cluster.nodes if node is not leader)
        asked = ("--node", leader.address)
        refused = await complaint("demote", "app-1", *asked, status=Status.REFUSED)
        assert "'app-1' is not a member ID or name: none of them has a name" in refused
        await leader.update_member(one.id, metadata={"name": "app-1"})
        await leader.update_member(two.id, metadata={"name": "app-2"})
        refused = await complaint("remove", "app-3", *asked, status=Status.REFUSED)
        assert "'app-3' is not a member ID or name: their names are app-" in refused
        assert (await as_json("transfer", "app-1", *asked))["leader"] == one.id
        assert (await as_json("demote", "app-2", str(two.id), *asked))["ids"] == [two.id]
        await leader.update_member(two.id, metadata={"name": "app-1"})
        refused = await complaint("remove", "app-1", *asked, status=Status.REFUSED)
        assert "have the name 'app-1': specify an ID" in refused


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("add", "--node", "a:1"), "HOST:PORT"),
        (("add", "somewhere", "--node", "a:1"), "has no port"),
        (("add", "b:1", "--id", "0", "--node", "a:1"), "from 1 to"),
        (("add", "b:1", "--metadata", "zone", "--node", "a:1"), "not KEY=VALUE"),
        (("add", "b:1", "--metadata", "=b", "--node", "a:1"), "not KEY=VALUE"),
        (("promote", "--node", "a:1"), "ID"),
        (("remove", "0", "--node", "a:1"), "from 1 to"),
        (("demote", "1"), "--node"),
    ],
)
async def test_wrong_arguments(arguments: tuple[str, ...], expected: str) -> None:
    done = command(*arguments)
    assert (done.returncode, done.stdout) == (Status.USAGE, "")
    assert expected in done.stderr
