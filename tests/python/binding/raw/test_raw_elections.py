"""Section 5.2 of the paper, "Leader election", and what the thesis adds to it in sections 3.10, 6.2 and 9.6."""

from __future__ import annotations

import pytest

from aioraft import raw
from aioraft.raw import MessageType, StateRole
from tests.support.raw_cluster import Cluster, leaders

ELECTION, HEARTBEAT = 20, 2


def tick_until_there_is_a_leader(cluster: Cluster, *ids: int) -> None:
    """Tick until a leader is elected. That may take several elections, because votes can be split."""
    for _ in range(100):
        cluster.tick(ELECTION, *ids)
        if leaders(cluster):
            break
    assert len(leaders(cluster)) == 1


def test_a_follower_campaigns_after_its_election_timeout() -> None:
    cluster = Cluster(3)
    node = cluster.nodes[1]
    node.raft.randomized_election_timeout = ELECTION
    for _ in range(ELECTION - 1):
        node.tick()
    assert node.raft.state is StateRole.FOLLOWER
    node.tick()
    # The node begins a new term, votes for itself, and requests the votes of all other nodes at once.
    assert (node.raft.state, node.raft.term, node.raft.vote) == (StateRole.CANDIDATE, 1, 1)
    asked = node.raft.msgs
    assert {(one.to, one.msg_type, one.term) for one in asked} == {(id, MessageType.REQUEST_VOTE, 1) for id in (2, 3)}


@pytest.mark.parametrize(
    ("size", "granted", "refused", "becomes"),
    [
        (1, 0, 0, StateRole.LEADER),  # it is the only voter
        (3, 1, 0, StateRole.LEADER),
        (3, 0, 1, StateRole.CANDIDATE),
        (3, 0, 2, StateRole.FOLLOWER),
        (5, 1, 2, StateRole.CANDIDATE),
        (5, 2, 0, StateRole.LEADER),
        (5, 2, 2, StateRole.LEADER),
        (5, 1, 3, StateRole.FOLLOWER),
    ],
)
def test_a_majority_of_votes_makes_a_leader(size: int, granted: int, refused: int, becomes: StateRole) -> None:
    cluster = Cluster(size)
    node = cluster.nodes[1]
    node.campaign()
    cluster.handle(1)
    votes = [False] * granted + [True] * refused
    for voter, reject in enumerate(votes, start=2):
        answer = raw.Message(msg_type=MessageType.REQUEST_VOTE_RESPONSE, from_=voter, to=1, term=1, reject=reject)
        node.step(answer)
    assert node.raft.state is becomes


@pytest.mark.parametrize(
    "members",
    [raw.ConfState(), raw.ConfState(voters=[2, 3], learners=[1]), raw.ConfState(voters=[2, 3])],
    ids=["no members", "a learner", "an outsider"],
)
def test_a_non_voter_does_not_campaign(members: raw.ConfState) -> None:
    node = raw.RawNode(raw.Config(id=1), raw.MemStorage(members))
    with pytest.raises(raw.RawError, match="node 1 has no vote"):
        node.campaign()
    for _ in range(5 * ELECTION):
        node.tick()
    assert (node.raft.state, node.raft.term) == (StateRole.FOLLOWER, 0)


def test_a_node_votes_only_for_the_first_candidate_of_a_term() -> None:
    cluster = Cluster(3)

    def ask(candidate: int, term: int) -> bool:
        cluster.nodes[1].step(raw.Message(msg_type=MessageType.REQUEST_VOTE, from_=candidate, to=1, term=term))
        cluster.handle(1)
        return not cluster.wire.pop().reject

    assert ask(2, term=5)
    assert not ask(3, term=5)
    assert ask(2, term=5)  # the same candidate may ask again: the answer may have been lost
    assert ask(3, term=6)


def test_a_vote_survives_a_crash() -> None:
    cluster = Cluster(3)
    request = raw.Message(msg_type=MessageType.REQUEST_VOTE, to=1, term=5)
    cluster.nodes[1].step(request.replace(from_=2))
    ready = cluster.nodes[1].ready()
    # The vote is not sent before it is stored.
    assert (ready.messages, ready.must_sync) == ((), True)
    assert ready.hard_state == raw.HardState(term=5, vote=2)
    cluster.memories[1].set_hard_state(ready.hard_state)
    node = cluster.start(1)
    node.step(request.replace(from_=3))
    assert [one.reject for one in node.ready().persisted_messages] == [True]


def test_a_leader_steps_down_on_a_higher_term() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    leader.step(raw.Message(msg_type=MessageType.APPEND, from_=2, to=1, term=9))
    assert (leader.raft.state, leader.raft.term, leader.raft.leader_id) == (StateRole.FOLLOWER, 9, 2)


def test_heartbeats_keep_followers_from_campaigning() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.sent.clear()
    cluster.tick(10 * ELECTION)
    assert leaders(cluster) == [1]
    assert {node.raft.term for node in cluster.nodes.values()} == {1}
    beats = [one for one in cluster.sent if one.msg_type is MessageType.HEARTBEAT]
    assert len(beats) == 2 * 10 * ELECTION / HEARTBEAT


def test_a_leader_is_elected_after_a_split_vote() -> None:
    """Each election has a new random timeout, so split votes do not repeat for ever."""
    cluster = Cluster(5)
    for node in cluster.nodes.values():
        node.campaign()
    cluster.settle()
    assert not leaders(cluster)
    tick_until_there_is_a_leader(cluster)


@pytest.mark.parametrize("pre_vote", [False, True])
def test_with_pre_vote_a_rejoining_node_does_not_depose_the_leader(pre_vote: bool) -> None:
    """Section 9.6 of the thesis."""
    cluster = Cluster(3, pre_vote=pre_vote)
    cluster.elect(1)
    cluster.propose(1, b"what node 3 misses")
    cluster.cut = {3}
    cluster.tick(20 * ELECTION)
    cluster.propose(1, b"and more")
    assert cluster.nodes[3].raft.term == 1 if pre_vote else cluster.nodes[3].raft.term > 5
    cluster.cut.clear()
    cluster.tick(2 * ELECTION)
    assert (cluster.nodes[1].raft.term == 1) is pre_vote


def test_with_check_quorum_a_leader_without_a_majority_steps_down() -> None:
    """Section 6.2 of the thesis: otherwise the leader's clients would wait for ever."""
    cluster = Cluster(3, check_quorum=True, pre_vote=True)
    cluster.elect(1)
    cluster.cut = {1}
    cluster.tick(2 * ELECTION, 1)
    assert leaders(cluster) == []
    tick_until_there_is_a_leader(cluster, 2, 3)


def test_with_check_quorum_a_follower_with_a_leader_ignores_vote_requests() -> None:
    cluster = Cluster(3, check_quorum=True)
    cluster.elect(1)
    cluster.nodes[3].campaign()
    cluster.settle()
    assert (cluster.nodes[2].raft.term, cluster.nodes[2].raft.leader_id) == (1, 1)


def test_a_node_does_not_vote_for_a_candidate_of_lower_priority() -> None:
    cluster = Cluster(3)
    for id, priority in ((1, 0), (2, 5), (3, 5)):
        cluster.nodes[id].set_priority(priority)
    cluster.nodes[1].campaign()
    cluster.settle()
    assert leaders(cluster) == []
    cluster.elect(2)


def test_leadership_is_handed_over() -> None:
    """Section 3.10 of the thesis: the target campaigns at once, and wins, since its log is complete."""
    cluster = Cluster(3, check_quorum=True, pre_vote=True)
    leader = cluster.elect(1)
    cluster.propose(1, b"one")
    leader.transfer_leader(3)
    cluster.settle()
    assert leaders(cluster) == [3]
    assert cluster.nodes[3].raft.term == 2


def test_a_leader_transfer_is_aborted_after_an_election_timeout() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.cut = {3}
    leader.transfer_leader(3)
    assert leader.raft.lead_transferee == 3
    with pytest.raises(raw.ProposalDroppedError):
        leader.propose(b"too late, or too early")
    cluster.tick(ELECTION)
    assert leader.raft.lead_transferee is None
    cluster.propose(1, b"now")
    assert cluster.applied[2] == [b"now"]
