"""Section 5.4 of the paper, "Safety": a committed entry is never lost."""

from __future__ import annotations

import pytest

from aioraft import raw
from aioraft.raw import MessageType, StateRole
from tests.support.raw_cluster import Cluster, entry, leaders


@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"),
    [
        (3, 2, True),  # the same log
        (4, 2, True),  # a longer one
        (1, 3, True),  # a later term is worth more than length
        (2, 2, False),
        (9, 1, False),
    ],
)
def test_a_node_votes_only_for_a_candidate_whose_log_is_up_to_date(
    last_index: int, last_term: int, granted: bool
) -> None:
    """Section 5.4.1."""
    cluster = Cluster(3, logs={1: [entry(1, 1), entry(2, 2), entry(3, 2)]})
    request = raw.Message(
        msg_type=MessageType.REQUEST_VOTE, from_=2, to=1, term=4, index=last_index, log_term=last_term
    )
    cluster.nodes[1].step(request)
    cluster.handle(1)
    assert cluster.wire.pop().reject is not granted
    assert cluster.nodes[1].raft.log.is_up_to_date(last_index, last_term) is granted


def test_an_earlier_terms_entry_is_committed_only_with_one_of_the_leaders_own() -> None:
    """Section 5.4.2 and Figure 8: a majority may have an old entry, and a later leader may still overwrite it."""
    old = [entry(1, 1), entry(2, 2)]
    cluster = Cluster(3, logs={1: old, 2: old, 3: [entry(1, 1)]})
    node = cluster.nodes[1]
    node.raft.become_candidate()
    node.raft.become_leader()
    cluster.handle(1)
    cluster.wire.clear()

    def acknowledge(index: int) -> int:
        node.step(raw.Message(msg_type=MessageType.APPEND_RESPONSE, from_=2, to=1, term=3, index=index))
        return node.raft.log.committed

    assert acknowledge(2) == 0
    assert acknowledge(3) == 3


@pytest.mark.slow
def test_what_is_committed_is_in_every_later_leaders_log() -> None:
    """Leader completeness holds whichever node leads next, as long as it reaches a majority."""
    cluster = Cluster(5)
    expected = []
    for turn in range(20):
        id = turn % 5 + 1
        cluster.cut = {(id + 1) % 5 + 1, (id + 2) % 5 + 1}
        cluster.nodes[id].campaign()
        cluster.settle()
        if id in leaders(cluster) and cluster.nodes[id].raft.term == max(
            one.raft.term for one in cluster.nodes.values()
        ):
            command = b"%d" % turn
            expected.append(command)
            cluster.propose(id, command)
        assert cluster.applied[id] == expected[: len(cluster.applied[id])]
    cluster.cut = set()
    cluster.nodes[1].campaign()
    cluster.tick(200)
    assert len(expected) > 5
    assert all(cluster.applied[id] == expected for id in cluster.nodes)


def test_a_candidate_follows_the_leader_of_its_own_term() -> None:
    cluster = Cluster(3)
    cluster.nodes[1].campaign()
    cluster.nodes[1].step(raw.Message(msg_type=MessageType.APPEND, from_=2, to=1, term=1))
    assert (cluster.nodes[1].raft.state, cluster.nodes[1].raft.leader_id) == (StateRole.FOLLOWER, 2)


def test_a_node_restarts_from_its_storage() -> None:
    """Section 5.5: a restarted node continues after its application's applied index."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, b"a", b"b")
    index = cluster.nodes[2].raft.log.applied
    cluster.applied[2].clear()
    cluster.start(2)
    cluster.settle()
    assert cluster.applied[2] == [b"a", b"b"]
    cluster.start(2, applied=index)
    cluster.propose(1, b"c")
    assert cluster.applied[2] == [b"a", b"b", b"c"]


def test_a_node_that_applied_what_it_never_stored_does_not_start() -> None:
    with pytest.raises(raw.PanickedError, match="applied"):
        raw.RawNode(raw.Config(id=1, applied=5), raw.MemStorage(raw.ConfState(voters=[1])))
