"""Section 6 of the paper, "Cluster membership changes", and section 4 of the thesis.

Members change one at a time, or several at once by joint consensus.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from aioraft import raw
from aioraft.raw import ConfChangeTransition, ConfChangeType, EntryType, VoteResult
from tests.support.documents import blocks
from tests.support.raw_cluster import Cluster, leaders

ADD, REMOVE, LEARN = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE, ConfChangeType.ADD_LEARNER_NODE


def single(kind: ConfChangeType, id: int) -> raw.ConfChangeSingle:
    return raw.ConfChangeSingle(change_type=kind, node_id=id)


def founded(*voters: int) -> raw.MemStorage:
    """Return the storage of a new node that will receive the whole log. It has only the cluster's initial voters."""
    return raw.MemStorage(raw.ConfState(voters=voters))


def test_a_learner_gets_the_log_and_is_then_promoted() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.propose(1, b"before")
    cluster.start(4, founded(1, 2, 3))
    leader.propose_conf_change(raw.ConfChange(change_type=LEARN, node_id=4))
    cluster.settle()
    cluster.tick(4)
    assert cluster.applied[4] == [b"before"]
    assert leader.raft.tracker.conf_state == raw.ConfState(voters=[1, 2, 3], learners=[4])
    # A learner does not count towards a majority.
    cluster.cut = {2, 3}
    cluster.propose(1, b"not enough")
    assert cluster.applied[1] == [b"before"]
    cluster.cut = set()
    cluster.tick(4)
    leader.propose_conf_change(raw.ConfChange(change_type=ADD, node_id=4))
    cluster.settle()
    assert leader.raft.tracker.conf_state == raw.ConfState(voters=[1, 2, 3, 4])


def test_a_removed_member_gets_nothing_any_more() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    leader.propose_conf_change(raw.ConfChange(change_type=REMOVE, node_id=3))
    cluster.settle()
    cluster.propose(1, b"after")
    assert sorted(leader.raft.progress) == [1, 2]
    assert (cluster.applied[2], cluster.applied[3]) == ([b"after"], [])
    answer = raw.Message(msg_type=raw.MessageType.APPEND_RESPONSE, from_=3, to=1, term=1)
    with pytest.raises(raw.StepPeerNotFoundError):
        leader.step(answer)


def test_there_is_one_change_at_a_time() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    for id in (4, 5):
        leader.propose_conf_change(raw.ConfChange(change_type=LEARN, node_id=id))
    # The second change became an empty entry.
    assert [one.entry_type for one in leader.raft.log.unstable.entries] == [EntryType.CONF_CHANGE, EntryType.NORMAL]
    assert leader.raft.has_pending_conf
    cluster.settle()
    assert sorted(leader.raft.progress) == [1, 2, 3, 4]


def test_several_members_change_at_once_by_joint_consensus() -> None:
    """The joint configuration needs both majorities. The leader then leaves it automatically."""
    cluster = Cluster(3)
    leader = cluster.elect(1)
    for id in (4, 5):
        cluster.start(id, founded(1, 2, 3))
    change = raw.ConfChangeV2(changes=[single(ADD, 4), single(ADD, 5), single(REMOVE, 2), single(REMOVE, 3)])
    leader.propose_conf_change(change, b"why")
    cluster.settle()
    cluster.tick(4)
    assert leader.raft.tracker.conf_state == raw.ConfState(voters=[1, 4, 5])
    # The leader itself appended the entry that left the joint configuration.
    kinds = [one.entry_type for one in cluster.memories[1].entries(1, 4)]
    assert kinds == [EntryType.NORMAL, EntryType.CONF_CHANGE_V2, EntryType.CONF_CHANGE_V2]
    cluster.cut = {2, 3}
    cluster.propose(1, b"after")
    assert cluster.applied[4] == cluster.applied[5] == [b"after"]


def test_an_explicit_joint_configuration_stays_until_it_is_left() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.start(4, founded(1, 2, 3))
    change = raw.ConfChangeV2(
        transition=ConfChangeTransition.EXPLICIT, changes=[single(ADD, 4), single(REMOVE, 3), single(LEARN, 2)]
    )
    leader.propose_conf_change(change)
    cluster.settle()
    joint = raw.ConfState(voters=[1, 4], voters_outgoing=[1, 2, 3], learners_next=[2])
    assert leader.raft.tracker.conf_state == joint
    cluster.cut = {2, 3}  # the new voters have a majority, and the old ones do not
    cluster.propose(1, b"not yet")
    assert cluster.applied[1] == []
    cluster.cut = set()
    cluster.tick(4)
    leader.propose_conf_change(raw.ConfChangeV2())
    cluster.settle()
    assert leader.raft.tracker.conf_state == raw.ConfState(voters=[1, 4], learners=[2])
    assert leaders(cluster) == [1]


def test_a_node_without_members_refuses_to_become_the_only_voter() -> None:
    """Otherwise it would take itself for the whole cluster, elect itself, and become a second leader."""
    node = raw.RawNode(raw.Config(id=2), raw.MemStorage())
    with pytest.raises(raw.ConfChangeError, match="who the members were"):
        node.apply_conf_change(raw.ConfChange(change_type=ADD, node_id=2))


def test_the_loop_of_the_documentation_leaves_a_joint_configuration_once() -> None:
    """The loop reports applied entries with `advance` and `advance_apply`. Only one leave entry must be appended."""
    shown: dict[str, Any] = {"__name__": __name__}
    (program,) = blocks("docs/advanced/raw.md", "python")
    exec(compile(program, "docs/advanced/raw.md", "exec", dont_inherit=True), shown)
    node, storage = shown["node"], shown["storage"]
    change = raw.ConfChangeV2(transition=ConfChangeTransition.IMPLICIT, changes=[single(LEARN, 2)])
    shown["send"] = lambda messages: None
    node.propose_conf_change(change)
    shown["work"]()
    assert storage.initial_state()[1] == raw.ConfState(voters=[1], learners=[2])
    assert storage.initial_state()[0].commit == storage.last_index() == 4
    # A restarted node continues from its storage.
    again = raw.RawNode(raw.Config(id=1, applied=4), storage)
    assert again.raft.log.committed == 4


@pytest.mark.parametrize(
    ("voters", "acked", "committed"),
    [
        ([1], {1: 7}, 7),
        ([1, 2], {1: 7, 2: 3}, 3),
        ([1, 2, 3], {1: 7, 2: 3}, 3),
        ([1, 2, 3], {1: 7}, 0),
        ([1, 2, 3, 4], {1: 9, 2: 8, 3: 3, 4: 2}, 3),
        ([1, 2, 3, 4, 5], {1: 9, 2: 8, 3: 3, 4: 2, 5: 1}, 3),
        ([], {}, raw.NO_LIMIT),  # no voter limits the commit index
    ],
)
def test_the_commit_index_is_the_highest_that_a_majority_has(
    voters: Sequence[int], acked: dict[int, int], committed: int
) -> None:
    assert raw.MajorityConfig(voters).committed_index(acked) == committed


@pytest.mark.parametrize(
    ("incoming", "outgoing", "yes", "no", "result"),
    [
        ([1, 2, 3], [], [1, 2], [], VoteResult.WON),
        ([1, 2, 3], [], [1], [], VoteResult.PENDING),
        ([1, 2, 3], [], [1], [2, 3], VoteResult.LOST),
        ([1, 2, 3], [3, 4, 5], [1, 2], [], VoteResult.PENDING),
        ([1, 2, 3], [3, 4, 5], [1, 2], [4, 5], VoteResult.LOST),
        ([1, 2, 3], [3, 4, 5], [1, 3, 4], [], VoteResult.WON),
        ([], [], [], [], VoteResult.WON),
    ],
)
def test_a_joint_vote_takes_both_majorities(
    incoming: list[int], outgoing: list[int], yes: list[int], no: list[int], result: VoteResult
) -> None:
    votes = dict.fromkeys(yes, True) | dict.fromkeys(no, False)
    config = raw.JointConfig(incoming, outgoing)
    assert config.vote_result(votes) is result
    assert config.ids == {*incoming, *outgoing}
    assert all(id in config for id in config.ids)


def test_a_joint_commit_takes_both_majorities() -> None:
    config = raw.JointConfig([1, 2, 3], [3, 4, 5])
    assert config.committed_index({1: 9, 2: 9, 3: 5, 4: 4}) == 4
    assert config.committed_index({1: 9, 2: 9}) == 0
    # With commit groups (sets of voters, such as data centres), an entry needs a majority and members of two groups.
    three = raw.MajorityConfig([1, 2, 3])
    assert three.committed_index({1: 9, 2: 8, 3: 2}, groups={1: 1, 2: 1, 3: 2}) == 2


THREE = raw.ConfState(voters=[1, 2, 3])


@pytest.mark.parametrize(
    ("before", "changes", "after"),
    [
        (THREE, [single(ADD, 4)], raw.ConfState(voters=[1, 2, 3, 4])),
        (THREE, [single(LEARN, 4), single(LEARN, 5)], raw.ConfState(voters=[1, 2, 3], learners=[4, 5])),
        (THREE, [single(LEARN, 3)], raw.ConfState(voters=[1, 2], learners=[3])),
        (THREE, [single(REMOVE, 3)], raw.ConfState(voters=[1, 2])),
        (THREE, [single(REMOVE, 9)], THREE),
        (THREE, [single(ADD, 4), single(ADD, 5)], "more than one voter"),
        (raw.ConfState(voters=[1]), [single(REMOVE, 1)], "removed all voters"),
    ],
)
def test_what_can_be_changed_without_a_joint_configuration(
    before: raw.ConfState, changes: list[raw.ConfChangeSingle], after: raw.ConfState | str
) -> None:
    changer = raw.Changer(raw.restore(before))
    if isinstance(after, str):
        with pytest.raises(raw.ConfChangeError, match=after):
            changer.simple(changes)
    else:
        assert changer.simple(changes).conf_state == after


def test_a_tracker_goes_through_a_joint_configuration() -> None:
    tracker = raw.restore(THREE, next_idx=5)
    change = raw.Changer(tracker).enter_joint([single(ADD, 4), single(LEARN, 3)], auto_leave=False)
    assert (change.added, change.removed) == ([4], [])
    assert tracker.conf_state == THREE  # nothing has happened yet
    tracker.apply_conf(change, next_idx=9)
    joint = raw.ConfState(voters=[1, 2, 4], voters_outgoing=[1, 2, 3], learners_next=[3])
    assert tracker.conf_state == joint
    assert {id: one.next_idx for id, one in tracker.progress.items()} == {1: 5, 2: 5, 3: 5, 4: 9}
    with pytest.raises(raw.ConfChangeError, match="already joint"):
        tracker.apply_conf(change, next_idx=9)
    tracker.apply_conf(raw.Changer(tracker).leave_joint(), next_idx=9)
    assert tracker.conf_state == raw.ConfState(voters=[1, 2, 4], learners=[3])
    with pytest.raises(raw.ConfChangeError, match="non-joint"):
        raw.Changer(tracker).leave_joint()


@pytest.mark.parametrize(
    "state",
    [
        THREE,
        raw.ConfState(voters=[1, 2], learners=[3]),
        raw.ConfState(voters=[1, 2, 4], voters_outgoing=[1, 2, 3], learners_next=[3], auto_leave=True),
    ],
)
def test_a_tracker_begins_with_any_members(state: raw.ConfState) -> None:
    assert raw.restore(state).conf_state == state


def test_a_tracker_counts_votes() -> None:
    tracker = raw.restore(THREE)
    tracker.record_vote(1, True)
    tracker.record_vote(2, False)
    tracker.record_vote(2, True)  # only a node's first vote counts
    tracker.record_vote(9, True)  # not a voter
    assert tracker.tally_votes() == (1, 1, VoteResult.PENDING)
    assert tracker.has_quorum([1, 3])
    assert not tracker.has_quorum([1, 9])
    tracker.reset_votes()
    assert tracker.votes == {}
