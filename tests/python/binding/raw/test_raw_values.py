"""Messages are value objects, and their protobuf encoding is that of raft-rs."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from aioraft import raw
from aioraft.raw import ConfChangeTransition, ConfChangeType, EntryType, MessageType

ids = st.integers(0, 2**64 - 1)
data = st.binary(max_size=20)
entries = st.builds(
    raw.Entry,
    entry_type=st.sampled_from(EntryType),
    term=ids,
    index=ids,
    data=data,
    context=data,
    sync_log=st.booleans(),
)
some = st.lists(ids, max_size=3)
conf_states = st.builds(
    raw.ConfState, voters=some, learners=some, voters_outgoing=some, learners_next=some, auto_leave=st.booleans()
)
metadata = st.builds(raw.SnapshotMetadata, conf_state=conf_states, index=ids, term=ids)
snapshots = st.builds(raw.Snapshot, data=data, metadata=metadata)
messages = st.builds(
    raw.Message,
    msg_type=st.sampled_from(MessageType),
    to=ids,
    from_=ids,
    term=ids,
    log_term=ids,
    index=ids,
    entries=st.lists(entries, max_size=3),
    commit=ids,
    commit_term=ids,
    snapshot=snapshots,
    request_snapshot=ids,
    reject=st.booleans(),
    reject_hint=ids,
    context=data,
    deprecated_priority=ids,
    priority=st.integers(-(2**63), 2**63 - 1),
)
singles = st.builds(raw.ConfChangeSingle, change_type=st.sampled_from(ConfChangeType), node_id=ids)
changes = st.builds(
    raw.ConfChangeV2,
    transition=st.sampled_from(ConfChangeTransition),
    changes=st.lists(singles, max_size=3),
    context=data,
)
hard_states = st.builds(raw.HardState, term=ids, vote=ids, commit=ids)
change = st.builds(raw.ConfChange, change_type=st.sampled_from(ConfChangeType), node_id=ids, context=data, id=ids)


@pytest.mark.slow
@given(st.one_of(entries, conf_states, metadata, snapshots, messages, singles, changes, hard_states, change))
def test_values_survive_encoding_pickling_and_copying(value: Any) -> None:
    for other in (type(value).decode(value.encode()), pickle.loads(pickle.dumps(value)), copy.deepcopy(value)):
        assert other == value
        assert hash(other) == hash(value)
        assert repr(other) == repr(value)
    assert value.replace() == value


@pytest.mark.parametrize(
    ("value", "written"),
    [
        # Field numbers and wire types as in raft-rs' eraftpb.proto.
        (raw.Entry(), ""),
        (raw.Entry(term=1, index=300, data=b"x"), "10 01 18 ac02 22 01 78"),
        (raw.Entry(entry_type=EntryType.CONF_CHANGE_V2, context=b"y", sync_log=True), "08 02 28 01 32 01 79"),
        (raw.HardState(term=3, vote=2, commit=1), "08 03 10 02 18 01"),
        (raw.ConfState(voters=[1, 2], learners=[3], auto_leave=True), "0a 02 0102 12 01 03 28 01"),
        (raw.Snapshot(metadata=raw.SnapshotMetadata(index=5, term=1)), "12 04 10 05 18 01"),
        (
            raw.Message(msg_type=MessageType.APPEND, to=2, from_=1, entries=[raw.Entry(index=1)]),
            "08 03 10 02 18 01 3a 02 18 01",
        ),
        (raw.Message(priority=-1), "80 01 ff ff ff ff ff ff ff ff ff 01"),
        (raw.ConfChange(change_type=ConfChangeType.REMOVE_NODE, node_id=3), "10 01 18 03"),
        (raw.ConfChangeV2(changes=[raw.ConfChangeSingle(node_id=3)]), "12 02 10 03"),
    ],
)
def test_the_bytes_are_those_of_other_raft_rs_nodes(value: Any, written: str) -> None:
    assert value.encode() == bytes.fromhex(written)
    assert type(value).decode(bytes.fromhex(written)) == value


def test_values_are_immutable_and_hashable() -> None:
    one = raw.Entry(term=1, index=2, data=b"x")
    with pytest.raises(AttributeError):
        one.term = 5
    other = one.replace(term=5)
    assert (one.term, other.term, other.data) == (1, 5, b"x")
    assert raw.Message(entries=[one]).entries == (one,)
    assert raw.ConfState(voters={1, 2}).voters == (1, 2)
    assert one != other != "another type"
    assert len({one, other, raw.Entry(term=1, index=2, data=b"x")}) == 2


def test_a_repr_evaluates_to_the_same_value() -> None:
    message = raw.Message(msg_type=MessageType.APPEND, from_=1, entries=[raw.Entry(term=1, data=b"x")], reject=True)
    assert (
        repr(message)
        == "Message(msg_type=MessageType.APPEND, from_=1, entries=(Entry(term=1, data=b'x'),), reject=True)"
    )
    assert eval(repr(message), vars(raw)) == message
    assert len(repr(raw.Entry(data=bytes(10_000)))) < 300


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (raw.Entry, b"\xff"),
        (raw.Entry, b"\x08\x09"),  # an unknown entry type
        (raw.Message, b"\x08\x63"),
        (raw.Message, b"\x3a\x02\x08\x09"),
    ],
)
def test_invalid_protobuf_is_refused(kind: type[raw.Entry] | type[raw.Message], data: bytes) -> None:
    with pytest.raises(raw.CodecError, match=kind.__name__):
        kind.decode(data)


def test_an_unknown_message_type_is_refused() -> None:
    assert raw.Message(msg_type=3).msg_type is MessageType.APPEND
    with pytest.raises(ValueError, match="19 is not a valid MessageType"):
        raw.Message(msg_type=19)


def test_a_ready_can_be_compared_pickled_and_constructed() -> None:
    storage = raw.MemStorage(raw.ConfState(voters=[1]))
    node = raw.RawNode(raw.Config(id=1), storage)
    node.campaign()
    ready = node.ready()
    kept = pickle.loads(pickle.dumps(ready))
    assert ready == ready != raw.Ready()
    assert kept == ready == copy.deepcopy(ready)
    by_hand = raw.Ready(
        number=1,
        soft_state=raw.SoftState(leader_id=1, raft_state=raw.StateRole.LEADER),
        hard_state=raw.HardState(term=1, vote=1),
        entries=[raw.Entry(term=1, index=1)],
        must_sync=True,
    )
    assert by_hand == ready
    assert eval(repr(ready), vars(raw)) == ready
    with pytest.raises(ValueError, match="or a copy"):
        node.advance(kept)
    storage.append(ready.entries)
    light = node.advance(ready)
    assert light == raw.LightReady(commit_index=1, committed_entries=kept.entries)
    assert pickle.loads(pickle.dumps(light)) == light != raw.LightReady()
    assert repr(ready) == "<Ready, given back>"
    assert ready == ready != kept
    assert kept.entries == (raw.Entry(term=1, index=1),)


@pytest.mark.slow
@given(
    st.one_of(
        st.builds(raw.SoftState, leader_id=ids, raft_state=st.sampled_from(raw.StateRole)),
        st.builds(raw.ReadState, index=ids, request_ctx=data),
        st.builds(
            raw.LightReady,
            commit_index=st.none() | ids,
            committed_entries=st.lists(entries, max_size=2),
            messages=st.lists(messages, max_size=2),
        ),
    )
)
def test_values_without_protobuf_survive_pickling_and_copying(value: Any) -> None:
    for other in (pickle.loads(pickle.dumps(value)), copy.deepcopy(value)):
        assert other == value
        assert hash(other) == hash(value)
        assert repr(other) == repr(value)
    assert value == mock.ANY


def test_the_repr_of_many_entries_is_truncated() -> None:
    entries = [raw.Entry(index=index, data=bytes(10_000)) for index in range(1, 1000)]
    assert len(repr(raw.Message(entries=entries))) < 1000
    assert len(repr(raw.LightReady(committed_entries=entries))) < 1000
    assert repr(raw.Message(entries=[raw.Entry(index=index) for index in (1, 2, 3)])).count("Entry(") == 3


def test_mutable_objects_can_be_copied_and_quorums_pickled() -> None:
    progress = raw.Progress(1, 2)
    for other in (copy.copy(progress), copy.deepcopy(progress)):
        assert other == progress
        other.matched = 5
        assert other != progress
    inflights = raw.Inflights(2)
    copy.copy(inflights).add(1)
    tracker = raw.restore(raw.ConfState(voters=[1, 2]))
    copy.deepcopy(tracker).record_vote(1, True)
    assert (len(inflights), tracker.votes) == (0, {})
    for config in (raw.MajorityConfig([1, 2]), raw.JointConfig([1], [2, 3])):
        assert pickle.loads(pickle.dumps(config)) == config


def test_the_highest_index_is_refused_where_the_next_index_would_overflow() -> None:
    highest = 2**64 - 1
    progress, memory = raw.Progress(1, 2), raw.MemStorage()
    snapshot = raw.Snapshot(metadata=raw.SnapshotMetadata(index=highest, term=1))
    calls: list[Callable[[], object]] = [
        lambda: progress.maybe_update(highest),
        lambda: progress.optimistic_update(highest),
        lambda: progress.update_state(highest),
        lambda: progress.maybe_decr_to(0, highest),
        lambda: memory.append([raw.Entry(index=highest, term=1)]),
        lambda: memory.apply_snapshot(snapshot),
    ]
    for call in calls:
        with pytest.raises(ValueError, match=r"no entry can follow index 2\*\*64 - 1"):
            call()
    progress.matched = highest
    for change in (progress.become_probe, progress.become_replicate):
        with pytest.raises(ValueError, match="no entry can follow"):
            change()
    assert (progress.next_idx, memory.last_index()) == (1, 0)


def test_the_reprs_of_a_node_and_its_parts() -> None:
    node = raw.RawNode(raw.Config(id=1), raw.MemStorage(raw.ConfState(voters=[1, 2])))
    assert repr(node) == "<RawNode 1: Follower in term 0, committed 0, applied 0>"
    assert repr(node.raft.log.unstable) == "Unstable(offset=1)"
    assert "ConfState(voters=(1, 2))" in repr(node.raft.tracker)
    assert repr(node.status()).startswith("Status(id=1")
    assert node.status() == node.status()
    assert node.raft.log.unstable == node.raft.log.unstable
    assert repr(node.raft) == "<Raft 1: Follower in term 0, committed 0, applied 0>"
    assert repr(node.raft.log) == "<RaftLog 1 to 0, committed 0, applied 0>"
    change = raw.Changer(node.raft.tracker).simple([raw.ConfChangeSingle(node_id=3)])
    assert repr(change) == "<ConfigChange(conf_state=ConfState(voters=(1, 2, 3)), added=[3])>"


def test_an_invalid_argument_is_reported_in_python_terms() -> None:
    node = raw.RawNode(raw.Config(id=1), raw.MemStorage(raw.ConfState(voters=[1])))
    node.campaign()
    with pytest.raises(TypeError, match="expected bytes, not <class 'str'>"):
        node.propose("text")
    with pytest.raises(TypeError, match="ConfChangeV2 is needed, not <class 'bytes'>; `decode`"):
        node.apply_conf_change(b"")
    with pytest.raises(raw.ConfigInvalidError, match=r"Config.id: can't convert negative"):
        raw.Config(id=-1)


def test_inflights_count_unacknowledged_messages() -> None:
    inflights = raw.Inflights(3)
    for index in (5, 7, 9):
        inflights.add(index)
    assert (len(inflights), inflights.full) == (3, True)
    with pytest.raises(ValueError, match="no more"):
        inflights.add(11)
    inflights.free_to(7)
    assert len(inflights) == 1
    inflights.set_cap(1)
    assert inflights.full
    inflights.free_first_one()
    assert (len(inflights), inflights.full) == (0, False)


def test_progress_is_a_copy_until_set_progress_stores_it() -> None:
    node = raw.RawNode(raw.Config(id=1), raw.MemStorage(raw.ConfState(voters=[1, 2])))
    progress = node.raft.progress[2]
    progress.become_replicate()
    progress.maybe_update(5)
    assert node.raft.progress[2] != progress
    node.raft.set_progress(2, progress)
    assert node.raft.progress[2] == progress
    with pytest.raises(KeyError):
        node.raft.set_progress(3, progress)


def test_a_config_that_cannot_work_says_why() -> None:
    for settings, reason in (
        ({"id": 0}, "invalid node id"),
        ({"id": 1, "heartbeat_tick": 0}, "heartbeat tick"),
        ({"id": 1, "election_tick": 2}, "election tick"),
        ({"id": 1, "max_inflight_msgs": 2**40}, "in flight"),
        ({"id": 1, "election_tick": 2**63}, "ticks at most"),
        ({"id": 1, "read_only_option": raw.ReadOnlyOption.LEASE_BASED}, "check_quorum"),
    ):
        with pytest.raises(raw.ConfigInvalidError, match=reason):
            raw.Config(**settings)
