"""Membership changes: nodes join, are promoted, demoted, removed and replaced, also under load and during crashes."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import shutil
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest

import aioraft
from aioraft import AddLearner, Demote, Outcome, Promote, Remove, UpdateMember
from aioraft.testing import TEST_CONFIG, Cluster
from aioraft.testing.plugin import RaftCluster
from tests.support.driver_help import DEADLINE
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.processes import make_random
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

IN_FLIGHT = 4
"""The number of concurrent proposals of each node under load."""
MANY = 100
"""The number of acknowledged proposals that `Load.more` waits for."""


IMPOSSIBLE: list[tuple[list[aioraft.Change], str]] = [
    ([Promote(9)], "node 9 is not a member of this cluster"),
    ([Remove(9)], "node 9 is not a member of this cluster"),
    ([UpdateMember(9, metadata={})], "node 9 is not a member of this cluster"),
    ([Demote(1), Remove(2)], "no voter would be left"),
    ([AddLearner(3, "a:1"), Promote(3)], "not a member yet"),
    ([], "1 to 32 changes"),
]
"""Changes that a cluster of nodes 1 and 2 refuses, each with the expected reason."""


class Load:
    """Makes every node of a cluster propose continuously, including nodes that join later."""

    def __init__(self, cluster: Cluster[int]) -> None:
        self.acknowledged = 0
        self.removed = 0
        """Calls that ended with `RemovedError`, and may or may not have been applied."""
        self._cluster = cluster
        self._is_stopping = False
        self._clients: dict[int, list[asyncio.Task[None]]] = {}

    async def more(self) -> None:
        """Start the load on new nodes, and wait for `MANY` more acknowledgements."""
        for node in self._cluster.nodes:
            if node.id not in self._clients:
                self._clients[node.id] = [asyncio.create_task(self._work(node)) for _ in range(IN_FLIGHT)]
        goal = self.acknowledged + MANY
        await until(lambda: self.acknowledged >= goal, f"{MANY} more answers")

    async def stop(self) -> None:
        self._is_stopping = True
        await asyncio.gather(*(client for clients in self._clients.values() for client in clients))

    async def _work(self, node: aioraft.Node[int]) -> None:
        while not self._is_stopping:
            try:
                await node.propose(b"1", timeout=DEADLINE)
            except aioraft.RemovedError as error:
                self.removed += error.outcome is Outcome.UNKNOWN
                return
            self.acknowledged += 1


@contextlib.asynccontextmanager
async def under_load(cluster: Cluster[int]) -> AsyncIterator[Load]:
    """Run a load during the body. Then check that no acknowledged command was lost or applied twice."""
    load = Load(cluster)
    await load.more()
    yield load
    await load.more()
    await load.stop()
    await cluster.wait_agreement(timeout=DEADLINE)
    totals = {total(node) for node in running(cluster)}
    assert len(totals) == 1, f"the replicas differ: {totals}"
    assert load.acknowledged <= totals.pop() <= load.acknowledged + load.removed


def total(node: aioraft.Node[int]) -> int:
    assert isinstance(node.state_machine, Adder)
    return node.state_machine.total


def running(cluster: Cluster[int]) -> list[aioraft.Node[int]]:
    return [node for node in cluster.nodes if node.status().role not in ("closed", "stopped")]


def votes(node: aioraft.Node[int]) -> dict[int, bool]:
    return {number: member.votes for number, member in node.members().items()}


async def wait_for_membership(cluster: Cluster[int], expected: dict[int, bool]) -> None:
    """Wait until each expected member has the membership `expected`, which maps ids to whether they vote."""

    def know() -> bool:
        return all(votes(node) == expected for node in cluster.nodes if node.id in expected)

    await until(know, f"all to know of {expected}: {[votes(node) for node in cluster.nodes]}")


async def others(cluster: Cluster[int], *but: aioraft.Node[int]) -> list[aioraft.Node[int]]:
    """Return the running nodes except `but`, once each of them knows a leader."""
    rest = [node for node in running(cluster) if node not in but]
    for node in rest:
        await node.wait_for_leader(timeout=DEADLINE)
    return rest


async def assert_removed(node: aioraft.Node[int]) -> None:
    """Check that the node stops because it was removed, and that its calls raise `RemovedError`."""
    with pytest.raises(aioraft.RemovedError, match="removed from its cluster"):
        async with asyncio.timeout(DEADLINE):
            await node.wait_stopped()
    calls: list[Callable[[], Coroutine[Any, Any, object]]] = [
        lambda: node.propose(b"1"),
        node.read_barrier,
        lambda: node.promote(1),
    ]
    for call in calls:
        with pytest.raises(aioraft.RemovedError) as caught:
            await call()
        assert caught.value.outcome is Outcome.NOT_COMMITTED
    with pytest.raises(aioraft.RemovedError):
        node.commits()
    assert node.status().role == "stopped"


# Joining, voting, leaving


@pytest.mark.slow
@pytest.mark.parametrize("asked", ["leader", "follower"])
async def test_membership_changes_under_load_neither_lose_nor_duplicate_commands(
    raft_cluster: RaftCluster, asked: str
) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        node = leader if asked == "leader" else (await others(cluster, leader))[0]
        async with under_load(cluster) as load:
            await cluster.add()
            change = await node.add_learner(4, cluster.nodes[3].address)  # repeats the change of `add`
            assert change.ids == (4,)
            assert votes(node) == {1: True, 2: True, 3: True, 4: False}
            await load.more()
            promoted = await node.promote(4)
            assert promoted.index > change.index
            assert {number: member.votes for number, member in promoted.members.items()} == votes(node)
            assert votes(node) == {1: True, 2: True, 3: True, 4: True}
            await load.more()
            await node.demote(4)
            await wait_for_membership(cluster, {1: True, 2: True, 3: True, 4: False})
            assert cluster.nodes[3].status().role == "learner"
            await load.more()
            await node.promote(4)
            await load.more()
            assert 4 not in (await node.remove(4)).members
            await assert_removed(cluster.nodes[3])
        await wait_for_membership(cluster, {1: True, 2: True, 3: True})


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("asked", ["itself", "another"])
@pytest.mark.parametrize("removed", ["leader", "follower"])
async def test_a_leader_or_follower_can_be_removed_through_itself_or_another_node(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, removed: str, asked: str, count: int
) -> None:
    async with raft_cluster(count, Adder, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        follower = (await others(cluster, leader))[0]
        gone = leader if removed == "leader" else follower
        other = follower if removed == "leader" else leader
        async with under_load(cluster):
            change = await (gone if asked == "itself" else other).remove(gone.id)
            assert change.ids == (gone.id,)
            assert set(change.members) == {1, 2, 3}.intersection(range(1, count + 1)) - {gone.id}
            await assert_removed(gone)
        assert set(other.members()) == set(change.members)
        # A removed node stops again at each start.
        again = await cluster.restart(gone.id)
        await assert_removed(again)
        assert await other.propose(b"0", timeout=DEADLINE) == total(other)


@pytest.mark.slow
async def test_a_cluster_grows_from_three_to_five_and_shrinks_to_one(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        async with under_load(cluster) as load:
            for _ in range(2):
                await cluster.add()
            leader = await cluster.leader()
            change = await leader.change_members([Promote(4), Promote(5)])
            assert change.ids == (4, 5)
            await load.more()
            await wait_for_membership(cluster, dict.fromkeys(range(1, 6), True))
            for number in (1, 2, 3, 4):
                await cluster.nodes[number % 5].remove(number)
                await load.more()
            assert votes(cluster.nodes[4]) == {5: True}
        assert running(cluster) == [cluster.nodes[4]]
        assert cluster.nodes[4].status().role == "leader"


async def test_metadata_and_addresses_of_members_reach_all_nodes(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        fourth = await cluster.add()
        await leader.update_member(4, metadata={"zone": "b"})
        await leader.update_member(leader.id, metadata={"zone": "a", "rack": ""})
        for node in cluster.nodes:
            await node.read_barrier()
            members = node.members()
            assert list(members) == [1, 2, 3, 4]
            assert members[4].metadata == {"zone": "b"}
            assert members[leader.id].metadata == {"zone": "a", "rack": ""}
            assert members[4].address == fourth.address
            assert members[node.id].connected
            assert node.status().metadata == members[node.id].metadata
        # Changing the address keeps the metadata. Peers do not dial the new address while their connection is open.
        await leader.update_member(4, address=f"localhost:{fourth.address.rpartition(':')[2]}")
        assert leader.members()[4].metadata == {"zone": "b"}
        await cluster.crash(4)
        await (await cluster.restart(4)).ready(timeout=DEADLINE)
        assert cluster.nodes[3].status().metadata == {"zone": "b"}
        await until(lambda: leader.members()[4].address == fourth.address, "it says itself where it is")


async def test_concurrent_changes_are_applied_one_after_the_other(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        added = [await cluster.add() for _ in range(3)]
        await others(cluster)
        changes = await asyncio.gather(
            *(node.promote(new.id) for node, new in zip(cluster.nodes, added, strict=False)),
            added[0].promote(4),
            added[1].update_member(5, metadata={"zone": "b"}),
        )
        assert len({change.index for change in changes}) == len(changes)
        await wait_for_membership(cluster, dict.fromkeys(range(1, 7), True))
        assert await leader.propose(b"5") == 5


# Changes that are refused


async def test_impossible_changes_are_refused_and_have_no_effect(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder) as cluster:
        leader = await cluster.leader()
        (other,) = await others(cluster, leader)
        for changes, reason in IMPOSSIBLE:
            for node in (leader, other):
                with pytest.raises(aioraft.MembershipError, match=reason) as caught:
                    await node.change_members(changes)
                assert caught.value.outcome is Outcome.NOT_COMMITTED
                assert not isinstance(caught.value, TimeoutError)
        with pytest.raises(aioraft.MembershipTimeoutError, match="timeout = 0") as late:
            await leader.promote(2, timeout=0)
        assert late.value.outcome is Outcome.NOT_COMMITTED
        assert votes(leader) == {1: True, 2: True}
    for refused in (leader.promote(2), leader.replace(1, 3, "a:1")):
        with pytest.raises(aioraft.NodeClosedError):
            await refused


async def test_invalid_arguments_are_refused_before_anything_is_sent(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        node = await cluster.leader()
        wrong: Any
        for wrong in (0, "2", True, None):
            with pytest.raises(aioraft.ConfigError, match="id = "):
                await node.promote(wrong)
        for wrong in ("a", "a:0", 7):
            with pytest.raises(aioraft.ConfigError, match="address = "):
                await node.add_learner(2, wrong)
        for wrong in ({"key": 1}, {1: "value"}, ["key"], {"key": "\udc80"}):
            with pytest.raises(aioraft.ConfigError, match="metadata = "):
                await node.update_member(1, metadata=wrong)
        with pytest.raises(aioraft.ConfigError, match="metadata has 4099 bytes"):
            await node.add_learner(2, "a:1", metadata={"key": "x" * 4096})
        with pytest.raises(aioraft.ConfigError, match="no change is given for node 1"):
            await node.update_member(1)
        wrong = [("promote", 1)]
        with pytest.raises(aioraft.ConfigError, match="not a membership change"):
            await node.change_members(wrong)
        with pytest.raises(aioraft.ConfigError, match="timeout = 'soon'"):
            wrong = "soon"
            await node.promote(1, timeout=wrong)
        with pytest.raises(aioraft.ConfigError, match="old = new = 1"):
            await node.replace(1, 1, "a:1")


async def test_members_are_not_changed_from_inside_apply(raft_cluster: RaftCluster) -> None:
    ends: list[BaseException] = []

    class RemovesInApply(Adder):
        def apply(self, entry: aioraft.Entry) -> int:
            call = cluster.nodes[0].remove(2)
            try:
                call.send(None)
            except aioraft.ReentrantCallError as error:
                ends.append(error)
            return super().apply(entry)

    async with raft_cluster(1, RemovesInApply) as cluster:
        assert await (await cluster.leader()).propose(b"5") == 5
    assert len(ends) == 1


@pytest.mark.real_time
async def test_without_a_majority_members_do_not_change_and_the_error_says_why(
    raft_cluster: RaftCluster,
) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        rest = await others(cluster, leader)
        for node in rest:
            await node.aclose()
        # The leader refuses the change if it has noticed the lost peers. If it steps down first, the call times out.
        with pytest.raises(aioraft.MembershipError, match=r"voters are reachable|majority") as late:
            await leader.remove(rest[0].id, timeout=1.0)
        assert late.value.outcome in (Outcome.UNKNOWN, Outcome.NOT_COMMITTED)
        assert votes(leader) == {1: True, 2: True, 3: True}


@pytest.mark.slow
async def test_a_learner_that_does_not_run_or_cannot_be_reached_is_not_promoted(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        other = (await others(cluster, leader))[0]
        await leader.add_learner(9, "127.0.0.1:1")
        for node in (leader, other):
            with pytest.raises(aioraft.MembershipTimeoutError, match="node 9 has not connected yet") as absent:
                await node.promote(9, timeout=1.5)
            # A follower has forwarded the change to the leader, and does not learn the final outcome.
            assert absent.value.outcome is (Outcome.NOT_COMMITTED if node is leader else Outcome.UNKNOWN)
        await leader.remove(9)
        fourth = await cluster.add()
        await fourth.ready(timeout=DEADLINE)
        cluster.isolate(4)
        await leader.propose(b"5")  # node 4 misses this entry
        with pytest.raises(aioraft.MembershipTimeoutError, match=r"node 4 (has not caught up|does not answer)") as late:
            await leader.promote(4, timeout=1.5)
        assert late.value.outcome is Outcome.NOT_COMMITTED
        assert votes(leader)[4] is False
        cluster.heal()
        await leader.promote(4)
        assert votes(leader)[4] is True


# Repeated requests


async def test_repeating_a_change_has_no_effect(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        other = (await others(cluster, leader))[0]
        fourth = await cluster.add()
        for node in (leader, other):
            assert (await node.add_learner(4, fourth.address)).ids == (4,)
        for node in (leader, other):
            await node.promote(4)
        await leader.add_learner(4, fourth.address)
        assert votes(leader)[4] is True  # adding a voter as a learner does not demote it
        before = leader.status().incarnation
        for node in (leader, other):
            assert (await node.remove(4)).ids == (4,)
        assert leader.status().incarnation == before + 1
        await assert_removed(fourth)
        # A removal is permanent: even a very late retry cannot bring the node back.
        for node in (leader, other):
            with pytest.raises(aioraft.MembershipError, match="an id is never used again") as caught:
                await node.add_learner(4, fourth.address)
            assert caught.value.outcome is Outcome.NOT_COMMITTED
            with pytest.raises(aioraft.MembershipError, match="node 4 was removed from this cluster"):
                await node.promote(4)


@pytest.mark.slow
async def test_a_lost_answer_and_a_retry_never_add_or_remove_twice(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    rng = make_random()
    async with raft_cluster(3, Adder, data_dir=tmp_path, seed=rng.getrandbits(32)) as cluster:
        await cluster.leader()
        for round_ in range(6):
            new = await cluster.add()
            await others(cluster)
            # Request each change, cancel the call or crash the leader at a random moment, and request it again.
            for change in (AddLearner(new.id, new.address), Promote(new.id), Remove(new.id)):
                leader = await cluster.leader()
                caller = (await others(cluster, leader, new))[0]
                call = asyncio.create_task(caller.change_members([change], timeout=DEADLINE))
                await asyncio.wait([call], timeout=rng.uniform(0, 0.02))
                if round_ % 2:
                    await cluster.crash(leader.id)
                else:
                    call.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await call
                assert (await caller.change_members([change], timeout=DEADLINE)).ids == (new.id,)
                if round_ % 2:
                    await cluster.restart(leader.id)
            await assert_removed(cluster.nodes[new.id - 1])  # not `new`: a restart may have replaced that object
            await cluster.wait_agreement(timeout=DEADLINE)
            for node in running(cluster):
                assert node.status().incarnation == round_ + 1, "removed once"
                assert votes(node) == {1: True, 2: True, 3: True}


async def test_cancelling_stops_the_waiting_and_not_the_change(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        call = asyncio.create_task(leader.add_learner(4, "127.0.0.1:1"))
        await asyncio.sleep(0)  # let the call begin
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        await until(lambda: 4 in leader.members(), "the change to take effect")


# Joint changes and crashes


@pytest.mark.slow
async def test_a_joint_change_completes_although_the_leader_crashes(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    rng = make_random()
    async with raft_cluster(3, Adder, data_dir=tmp_path, seed=rng.getrandbits(32)) as cluster:
        await cluster.leader()
        for _ in range(2):
            await (await cluster.add()).ready(timeout=DEADLINE)
        votes_of_both: list[Callable[[], list[aioraft.Change]]] = [
            lambda: [Promote(4), Promote(5)],
            lambda: [Demote(4), Demote(5)],
        ]
        for round_ in range(6):
            change = votes_of_both[round_ % 2]()
            leader = await cluster.leader()
            caller = (await others(cluster, leader))[0]
            call = asyncio.create_task(caller.change_members(change, timeout=DEADLINE))
            await asyncio.wait([call], timeout=rng.uniform(0, 0.03))
            await cluster.crash(leader.id)
            assert (await call).ids == (4, 5)
            await cluster.restart(leader.id)
            is_voter = round_ % 2 == 0
            await wait_for_membership(cluster, {1: True, 2: True, 3: True, 4: is_voter, 5: is_voter})
        await cluster.wait_agreement(timeout=DEADLINE)


@pytest.mark.parametrize("old", ["leader", "follower", "crashed"])
async def test_replace_makes_the_new_node_a_voter_and_removes_the_old_one(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, old: str
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        follower, caller = await others(cluster, leader)
        gone = leader if old == "leader" else follower
        if old == "crashed":
            await cluster.crash(gone.id)
        fourth = await cluster.add()
        assert await caller.propose(b"5", timeout=DEADLINE) == 5
        change = await caller.replace(gone.id, 4, fourth.address, metadata={"zone": "b"})
        assert change.ids == (4, gone.id)
        assert set(change.members) == {1, 2, 3, 4} - {gone.id}
        assert change.members[4].metadata == {"zone": "b"}
        assert all(member.votes for member in change.members.values())
        if old == "crashed":
            await cluster.restart(gone.id)
        await assert_removed(cluster.nodes[gone.id - 1])
        # Repeating the finished replacement succeeds on every node.
        for node in running(cluster):
            await node.ready(timeout=DEADLINE)
            again = await node.replace(gone.id, 4, fourth.address)
            assert again.ids == (4, gone.id)
            assert again.members[4].metadata == {"zone": "b"}
        assert fourth.status().incarnation == 1
        assert await fourth.propose(b"2") == 7


async def test_a_leader_can_request_its_own_replacement(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        fourth = await cluster.add()
        change = await leader.replace(leader.id, 4, fourth.address)
        assert set(change.members) == {1, 2, 3, 4} - {leader.id}
        await assert_removed(leader)
        assert await fourth.propose(b"5", timeout=DEADLINE) == 5


async def test_the_only_voter_is_replaced(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        [first] = cluster.nodes
        assert await first.propose(b"2") == 2
        second = await cluster.add()
        change = await first.replace(1, 2, second.address)
        assert (change.ids, set(change.members)) == ((2, 1), {2})
        await assert_removed(first)
        assert await second.propose(b"3", timeout=DEADLINE) == 5


@pytest.mark.slow
async def test_calling_replace_again_completes_a_replacement_whose_caller_crashed(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    rng = make_random()
    async with raft_cluster(3, Adder, data_dir=tmp_path, seed=rng.getrandbits(32)) as cluster:
        await cluster.leader()
        old = 1
        for new in range(4, 10):
            await cluster.add(new)
            address = cluster.nodes[new - 1].address
            caller, other = (node for node in await others(cluster) if node.id not in (old, new))
            call = asyncio.create_task(caller.replace(old, new, address, timeout=DEADLINE))
            await asyncio.wait([call], timeout=rng.uniform(0, 0.06))
            await cluster.crash(caller.id)
            with contextlib.suppress(aioraft.FatalError):
                await call
            restarted = cluster.restart(caller.id)
            if new % 2:
                await restarted
            # Retry on the restarted caller, or on another node.
            again = cluster.nodes[caller.id - 1] if new % 2 else other
            change = await again.replace(old, new, address, timeout=DEADLINE)
            assert change.ids == (new, old)
            if not new % 2:
                await restarted
            await assert_removed(cluster.nodes[old - 1])
            await wait_for_membership(cluster, dict.fromkeys({caller.id, other.id, new}, True))
            assert {node.status().incarnation for node in running(cluster)} == {new - 3}
            old = caller.id
        await cluster.wait_agreement(timeout=DEADLINE)


async def test_a_replacement_that_times_out_reports_its_progress(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        other = (await others(cluster, leader))[0]
        says = (
            "node 4 has not connected yet.*node 4 is already a member: retry the replacement to continue, or remove it"
        )
        with pytest.raises(aioraft.MembershipTimeoutError, match=says) as late:
            await leader.replace(other.id, 4, "127.0.0.1:1", timeout=1.0)
        assert late.value.outcome is Outcome.UNKNOWN
        assert votes(leader) == {1: True, 2: True, 3: True, 4: False}
        with pytest.raises(aioraft.MembershipError, match="only voters can be replaced, and node 4 is a learner"):
            await leader.replace(4, 5, "127.0.0.1:1")
        await leader.remove(4)
        with pytest.raises(aioraft.MembershipError, match="neither node 9 nor node 5 is a member"):
            await leader.replace(9, 5, "127.0.0.1:1")
        with pytest.raises(aioraft.MembershipError, match="never used again"):
            await leader.replace(other.id, 4, "127.0.0.1:1")
        assert set(leader.members()) == {1, 2, 3}


# Directories, and lists of members


@pytest.mark.slow
@pytest.mark.real_time
async def test_m1_a_wiped_disk_is_refused_and_comes_back_under_a_new_id(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        lost = (await others(cluster, leader))[0].id
        assert await leader.propose(b"5") == 5
        await cluster.crash(lost)
        shutil.rmtree(tmp_path / f"node-{lost}")
        wiped = await cluster.restart(lost)

        def trouble(node: aioraft.Node[int], peer: int) -> str:
            return node.members()[peer].trouble or ""

        says = "another data directory"
        await until(lambda: says in trouble(leader, lost) and says in trouble(wiped, leader.id), "both to refuse")
        assert total(wiped) == 0
        await wiped.aclose()
        fresh = await cluster.add(4)
        await leader.replace(lost, 4, fresh.address)
        await cluster.wait_agreement(timeout=DEADLINE)
        assert total(fresh) == 5
        assert await fresh.propose(b"2") == 7


@pytest.mark.slow
async def test_a_restarted_node_takes_the_membership_from_its_log_not_from_members(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    """The argument `members` only forms the cluster. A restarted node takes the membership from its log."""
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        await (await cluster.add()).ready(timeout=DEADLINE)
        await leader.promote(4)
        other = (await others(cluster, leader))[0]
        await leader.remove(other.id)
        kept = {1, 2, 3, 4} - {other.id}
        for number in sorted(kept):
            address = cluster.nodes[number - 1].address
            await cluster.nodes[number - 1].aclose()
            # The first list has only this node. The second also has a removed node and one that was never a member.
            for members in ({number: address}, {number: address, other.id: other.address, 9: "127.0.0.1:1"}):
                node = aioraft.Node(
                    id=number,
                    members=members,
                    data_dir=tmp_path / f"node-{number}",
                    state_machine=Adder(),
                    cluster="aioraft.testing",
                    config=TEST_CONFIG,
                )
                async with node:
                    await node.ready(timeout=DEADLINE)
                    assert set(node.members()) == kept
            await cluster.restart(number)
        await wait_for_membership(cluster, dict.fromkeys(kept, True))


@pytest.mark.slow
@pytest.mark.real_time
async def test_a_node_that_was_not_added_waits_and_does_not_form_a_cluster(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(2, Adder, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        members = {node.id: node.address for node in cluster.nodes} | {3: "127.0.0.1:1"}
        node = aioraft.Node(
            id=3,
            members=members,
            data_dir=tmp_path / "node-3",
            state_machine=Adder(),
            listen="127.0.0.1:0",
            cluster="aioraft.testing",
            config=TEST_CONFIG,
        )
        async with node:
            with pytest.raises(aioraft.ReadTimeoutError, match=r"add it first \(`add_learner`, or `aioraft add`\)"):
                await node.ready(timeout=2.0)
            assert node.status().role == "forming"
            await leader.add_learner(3, "127.0.0.1:1")
            await node.ready(timeout=DEADLINE)
            assert node.status().role == "learner"
            assert await node.propose(b"5") == 5


async def test_a_change_that_would_lose_the_quorum_is_refused_with_the_voter_counts(raft_cluster: RaftCluster) -> None:
    """The error says how many voters are reachable now, and how many would be after the change."""
    async with raft_cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        other, lost = (node for node in cluster.nodes if node is not leader)
        await until(lambda: leader.status().failures_tolerated == 1, "all voters to count")
        await lost.aclose()
        await until(lambda: leader.status().failures_tolerated == 0, "the loss to be seen")
        assert (leader.status().voters, leader.status().voters_connected) == (3, 2)
        for node in (leader, other):
            for call in (node.remove, node.demote):
                with pytest.raises(aioraft.MembershipError) as refused:
                    await call(other.id, timeout=DEADLINE)
                said = f"2 of 3 voters are reachable; without node {other.id}, 1 of 2 would be: no majority"
                assert str(refused.value).startswith(said)
                assert refused.value.outcome is Outcome.NOT_COMMITTED
        assert await leader.propose(b"1", timeout=DEADLINE) == 1
        await leader.remove(lost.id, timeout=DEADLINE)
        assert leader.status().voters == 2
        await leader.remove(other.id, timeout=DEADLINE)  # the leader alone is then a majority
        assert await leader.propose(b"1", timeout=DEADLINE) == 2


async def test_a_change_that_ends_the_quorum_can_be_forced(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        other, lost = (node for node in cluster.nodes if node is not leader)
        await lost.aclose()
        await until(lambda: leader.status().voters_connected == 2, "the loss to be seen")
        await leader.remove(other.id, timeout=DEADLINE, force=True)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await leader.propose(b"1", timeout=1)
