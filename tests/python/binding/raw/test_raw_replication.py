"""Section 5.3 of the paper, "Log replication": how followers get the leader's log, and flow control."""

from __future__ import annotations

import pytest

from aioraft import raw
from aioraft.raw import MessageType, ProgressState
from tests.support.raw_cluster import Cluster, entry


def test_committed_entries_are_applied_everywhere_in_one_order() -> None:
    cluster = Cluster(5)
    cluster.elect(1)
    cluster.cut = {4, 5}
    cluster.propose(1, b"a", b"b")
    assert [cluster.applied[id] for id in (1, 2, 4)] == [[b"a", b"b"], [b"a", b"b"], []]
    cluster.cut = set()
    cluster.propose(1, b"c")
    cluster.tick(5)
    assert all(cluster.applied[id] == [b"a", b"b", b"c"] for id in cluster.nodes)


def test_without_a_majority_nothing_is_committed() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.cut = {2, 3}
    cluster.propose(1, b"alone")
    assert cluster.applied[1] == []
    assert (leader.raft.log.last_index, leader.raft.log.committed) == (2, 1)


def test_a_follower_forwards_proposals_to_its_leader() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(3, b"by way of node 1")
    assert cluster.applied[2] == [b"by way of node 1"]


# Figure 7 of the paper: the terms of a new leader's entries. The test's parameters are the followers' logs (a) to (f).
LEADER = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)


@pytest.mark.parametrize(
    "terms",
    [
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6), id="a lacks an entry"),
        pytest.param((1, 1, 1, 4), id="b lacks many"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6), id="c has one that was never committed"),
        pytest.param((1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7), id="d has two uncommitted entries of a later term"),
        pytest.param((1, 1, 1, 4, 4, 4, 4), id="e lacks some and has others"),
        pytest.param((1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3), id="f led twice without committing anything"),
    ],
)
def test_a_followers_log_converges_to_the_leaders_log(terms: tuple[int, ...]) -> None:
    logs = {
        1: [entry(index, term) for index, term in enumerate(LEADER, start=1)],
        2: [entry(index, term) for index, term in enumerate(terms, start=1)],
        3: [entry(1, 1)],  # node 3 votes for node 1, which then has a majority whatever node 2's log is
    }
    cluster = Cluster(3, logs=logs)
    for memory in cluster.memories.values():
        memory.set_hard_state(raw.HardState(term=7))
    for id in cluster.nodes:
        cluster.start(id)
    cluster.elect(1)
    cluster.tick(5)
    expected = [*enumerate(LEADER, start=1), (len(LEADER) + 1, 8)]
    assert [cluster.log(id) for id in (1, 2, 3)] == [expected] * 3


@pytest.mark.parametrize(
    ("index", "log_term", "reject"),
    [
        (0, 0, False),  # the log's beginning fits every log
        (2, 1, False),
        (3, 2, False),
        (3, 1, True),  # an entry of another term
        (4, 2, True),  # no entry at this index
    ],
)
def test_a_follower_appends_only_if_the_previous_entry_matches(index: int, log_term: int, reject: bool) -> None:
    cluster = Cluster(3, logs={1: [entry(1, 1), entry(2, 1), entry(3, 2)]})
    append = raw.Message(msg_type=MessageType.APPEND, from_=2, to=1, term=3, index=index, log_term=log_term)
    cluster.nodes[1].step(append.replace(entries=[entry(index + 1, 3)]))
    cluster.handle(1)
    assert [one.reject for one in cluster.wire] == [reject]
    assert (cluster.log(1)[-1] == (index + 1, 3)) is not reject


def test_entries_that_arrive_twice_or_late_change_nothing() -> None:
    cluster = Cluster(3, logs={1: [entry(1, 1)]})
    early = raw.Message(msg_type=MessageType.APPEND, from_=2, to=1, term=2, index=1, log_term=1, entries=[entry(2, 2)])
    later = early.replace(entries=[entry(2, 2), entry(3, 2)])
    for message in (later, early, later):
        cluster.nodes[1].step(message)
        cluster.handle(1)
    assert cluster.log(1) == [(1, 1), (2, 2), (3, 2)]


def test_a_leader_pipelines_appends_up_to_max_inflight_msgs() -> None:
    """Section 10.2.2 of the thesis, and `Config.max_inflight_msgs`."""
    cluster = Cluster(3, max_inflight_msgs=3)
    leader = cluster.elect(1)
    cluster.sent.clear()
    cluster.cut = {2}
    cluster.propose(1, *(b"%d" % number for number in range(10)))
    progress = leader.raft.progress[2]
    assert (progress.state, len(progress.ins), progress.is_paused) == (ProgressState.REPLICATE, 3, True)
    assert sum(one.msg_type is MessageType.APPEND and one.to == 2 and bool(one.entries) for one in cluster.sent) == 3
    # The answer to a heartbeat shows that the follower is back, and the missing entries are sent again.
    cluster.cut = set()
    cluster.tick(4)
    assert cluster.applied[2] == [b"%d" % number for number in range(10)]


def test_an_unreachable_follower_is_probed() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    before = leader.raft.progress[2].state
    leader.report_unreachable(2)
    assert (before, leader.raft.progress[2].state) == (ProgressState.REPLICATE, ProgressState.PROBE)


@pytest.mark.parametrize(("max_size_per_msg", "messages"), [(0, 4), (2**20, 1)])
def test_a_message_is_limited_by_max_size_per_msg_but_holds_at_least_one_entry(
    max_size_per_msg: int, messages: int
) -> None:
    cluster = Cluster(3, max_size_per_msg=max_size_per_msg)
    cluster.elect(1)
    cluster.cut = {2}
    cluster.propose(1, b"a", b"b", b"c", b"d")
    cluster.nodes[1].report_unreachable(2)
    cluster.sent.clear()
    cluster.cut = set()
    cluster.tick(4)
    filled = [one for one in cluster.sent if one.to == 2 and one.entries]
    assert (len(filled), sum(len(one.entries) for one in filled)) == (messages, 4)


def test_a_leader_drops_proposals_beyond_max_uncommitted_size() -> None:
    cluster = Cluster(3, max_size_per_msg=10, max_uncommitted_size=100)
    leader = cluster.elect(1)
    cluster.cut = {2, 3}
    cluster.propose(1, bytes(90))
    with pytest.raises(raw.ProposalDroppedError):
        leader.propose(bytes(90))
    cluster.cut = set()
    cluster.tick(4)
    cluster.propose(1, bytes(90))
    assert len(cluster.applied[3]) == 2


def test_a_leader_may_send_while_it_writes_and_a_follower_may_not() -> None:
    """Section 10.2.1 of the thesis."""
    cluster = Cluster(3)
    leader = cluster.elect(1)
    leader.propose(b"one")
    ready = leader.ready()
    assert [one.msg_type for one in ready.messages] == [MessageType.APPEND] * 2
    assert ready.persisted_messages == ()
    number, entries = ready.number, ready.entries
    cluster.nodes[2].step(ready.messages[0] if ready.messages[0].to == 2 else ready.messages[1])
    answer = cluster.nodes[2].ready()
    assert answer.messages == ()
    assert [one.msg_type for one in answer.persisted_messages] == [MessageType.APPEND_RESPONSE]

    # With an asynchronous fsync, the leader's own copy counts only once it is durable.
    with pytest.raises(ValueError, match="the storage ends at 1, and this Ready at 2"):
        leader.advance_append_async(ready)
    cluster.memories[1].append(entries)
    leader.advance_append_async(ready)
    assert leader.raft.log.persisted == 1
    leader.on_persist_ready(number)
    assert leader.raft.log.persisted == 2
    leader.step(answer.persisted_messages[0])
    assert [one.data for one in leader.ready().committed_entries] == [b"one"]


@pytest.mark.parametrize("skip", [False, True])
def test_followers_get_the_commit_index_at_once_or_with_the_next_heartbeat(skip: bool) -> None:
    cluster = Cluster(3)
    cluster.elect(1).skip_bcast_commit(skip)
    cluster.propose(1, b"one")
    assert (cluster.applied[1], cluster.applied[2]) == ([b"one"], [] if skip else [b"one"])
    cluster.tick(2)
    assert cluster.applied[2] == [b"one"]


def test_batch_append_adds_entries_to_an_unsent_message() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    leader.set_batch_append(True)
    for command in (b"a", b"b", b"c"):
        leader.propose(command)
    assert [len(one.entries) for one in leader.raft.msgs] == [3, 3]


def test_with_group_commit_an_entry_must_reach_two_commit_groups() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    leader.raft.group_commit = True
    leader.raft.assign_commit_groups([(1, 1), (2, 1), (3, 2)])
    cluster.cut = {3}
    cluster.propose(1, b"in one data centre")
    assert cluster.applied[1] == []
    cluster.cut = set()
    cluster.tick(4)
    assert cluster.applied[1] == [b"in one data centre"]
    assert leader.raft.check_group_commit_consistent() is True
