"""Section 7 of the paper, "Log compaction"."""

from __future__ import annotations

import pytest

from aioraft import raw
from aioraft.raw import MessageType, ProgressState, SnapshotStatus
from tests.support.raw_cluster import Cluster


def compacted() -> Cluster:
    """Return a cluster in which node 3 lacks entries that the others have compacted."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {3}
    cluster.propose(1, b"a", b"b", b"c")
    for id in (1, 2):
        cluster.memories[id].compact(4)
    cluster.cut = set()
    return cluster


def test_a_follower_behind_the_logs_beginning_gets_a_snapshot() -> None:
    cluster = compacted()
    cluster.tick(4)
    assert any(one.msg_type is MessageType.SNAPSHOT for one in cluster.sent)
    assert cluster.nodes[3].raft.log.committed == 4
    cluster.propose(1, b"d")
    assert cluster.applied[3] == [b"d"]
    assert cluster.log(3) == [(5, 1)]


def test_nothing_else_is_sent_while_a_snapshot_is_on_its_way() -> None:
    cluster = compacted()
    leader = cluster.nodes[1]
    cluster.cut = {3}
    leader.step(raw.Message(msg_type=MessageType.HEARTBEAT_RESPONSE, from_=3, to=1, term=1))
    cluster.settle()
    leader.step(raw.Message(msg_type=MessageType.APPEND_RESPONSE, from_=3, to=1, term=1, index=4, reject=True))
    progress = leader.raft.progress[3]
    assert (progress.state, progress.pending_snapshot, progress.is_paused) == (ProgressState.SNAPSHOT, 4, True)
    leader.report_snapshot(3, SnapshotStatus.FAILURE)
    progress = leader.raft.progress[3]
    assert (progress.state, progress.next_idx) == (ProgressState.PROBE, 2)


def test_a_leader_asks_its_storage_again_when_no_snapshot_is_ready() -> None:
    cluster = compacted()
    cluster.memories[1].trigger_snapshot_unavailable()
    cluster.tick(2)
    assert not any(one.msg_type is MessageType.SNAPSHOT for one in cluster.sent)
    cluster.tick(4)
    assert cluster.nodes[3].raft.log.committed == 4


def test_a_follower_can_ask_for_a_snapshot() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, b"a")
    with pytest.raises(raw.RequestSnapshotDroppedError):
        cluster.nodes[1].request_snapshot()
    cluster.nodes[3].request_snapshot()
    cluster.settle()
    cluster.tick(4)
    assert any(one.msg_type is MessageType.SNAPSHOT and one.to == 3 for one in cluster.sent)


def test_a_snapshot_behind_the_commit_index_is_ignored() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, b"a")
    metadata = raw.SnapshotMetadata(index=1, term=1, conf_state=raw.ConfState(voters=[1, 2, 3]))
    cluster.nodes[2].step(
        raw.Message(msg_type=MessageType.SNAPSHOT, from_=1, to=2, term=1, snapshot=raw.Snapshot(metadata=metadata))
    )
    assert cluster.nodes[2].snapshot() is None
    cluster.handle(2)
    assert cluster.wire.pop().index == 2


def test_a_new_node_starts_from_a_snapshot() -> None:
    """The node starts without entries and members. The leader's snapshot gives it the state and the members."""
    cluster = Cluster(1)
    leader = cluster.elect(1)
    cluster.propose(1, b"a", b"b")
    cluster.memories[1].compact(3)
    cluster.start(2)
    leader.propose_conf_change(raw.ConfChange(change_type=raw.ConfChangeType.ADD_NODE, node_id=2))
    cluster.settle()
    cluster.tick(4)
    assert sorted(cluster.memories[2].initial_state()[1].voters) == [1, 2]
    assert cluster.nodes[2].raft.log.committed == cluster.nodes[1].raft.log.committed
