"""Section 8 of the paper, "Client interaction", and section 6.4 of the thesis: reads that are not out of date."""

from __future__ import annotations

from aioraft import raw
from aioraft.raw import MessageType, ReadOnlyOption, StateRole
from tests.support.raw_cluster import Cluster, entry


def test_a_leader_confirms_that_it_leads_before_it_answers() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.propose(1, b"one")
    leader.read_index(b"who asks")
    assert leader.raft.pending_reads == [(b"who asks", 2, [1])]
    cluster.settle()
    assert [(one.index, one.request_ctx) for one in cluster.read[1]] == [(2, b"who asks")]


def test_a_deposed_leader_answers_no_read() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {1}
    cluster.nodes[2].campaign()
    cluster.settle()
    cluster.propose(2, b"news")
    assert cluster.nodes[1].raft.state is StateRole.LEADER  # it does not know of the new leader
    cluster.nodes[1].read_index(b"who asks")
    cluster.settle()
    assert cluster.read[1] == []


def test_a_follower_gets_the_read_index_from_its_leader() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.nodes[3].read_index(b"who asks")
    cluster.settle()
    assert [one.index for one in cluster.read[3]] == [1]


def test_a_new_leader_does_not_know_yet_what_is_committed() -> None:
    """A new leader answers reads once an entry of its own term is committed."""
    log = [entry(1, 1), entry(2, 1)]
    cluster = Cluster(3, logs={1: log, 2: log, 3: log})
    node = cluster.nodes[1]
    node.raft.become_candidate()
    node.raft.become_leader()
    node.read_index(b"too early")
    node.raft.bcast_append()
    cluster.settle()
    assert cluster.read[1] == []
    node.read_index(b"now")
    cluster.settle()
    assert [one.request_ctx for one in cluster.read[1]] == [b"now"]


def test_a_lease_read_needs_no_heartbeat() -> None:
    """Section 6.4.1 of the thesis: lease reads are faster, but depend on correct clocks."""
    cluster = Cluster(3, check_quorum=True, read_only_option=ReadOnlyOption.LEASE_BASED)
    leader = cluster.elect(1)
    assert leader.raft.in_lease
    cluster.sent.clear()
    leader.read_index(b"who asks")
    cluster.settle()
    assert [one.request_ctx for one in cluster.read[1]] == [b"who asks"]
    assert not [one for one in cluster.sent if one.msg_type is MessageType.HEARTBEAT]


def test_the_leaders_status_has_each_members_progress() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.propose(1, b"one")
    status = leader.status()
    assert (status.id, status.applied, status.soft_state.leader_id) == (1, 2, 1)
    assert status.hard_state == raw.HardState(term=1, vote=1, commit=2)
    assert status.progress is not None
    assert {id: one.matched for id, one in status.progress.items()} == {1: 2, 2: 2, 3: 2}
    assert cluster.nodes[2].status().progress is None
