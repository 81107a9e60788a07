"""
The implementation of `aioraft.raw`. Private: use `aioraft.raw` instead.
"""

from aioraft.raw._classes import ConfChangeTransition, ConfChangeType, Config, EntryType, MessageType, ProgressState, ReadOnlyOption, SnapshotStatus, StateRole, Storage, VoteResult
from collections.abc import Iterable
from typing import Any, SupportsIndex, final

__all__ = ["Changer", "ConfChange", "ConfChangeSingle", "ConfChangeV2", "ConfState", "ConfigChange", "EntriesContext", "Entry", "HardState", "Inflights", "JointConfig", "LightReady", "MajorityConfig", "MemStorage", "Message", "Progress", "ProgressTracker", "Raft", "RaftLog", "RawNode", "ReadState", "Ready", "Snapshot", "SnapshotMetadata", "SoftState", "Status", "Unstable", "check_config", "restore"]

@final
class Changer:
    """
    Computes membership changes of a `ProgressTracker`. Each method raises `ConfChangeError` if Raft does not allow the
    change.
    """
    def __new__(cls, /, tracker: "ProgressTracker") -> Changer: ...
    def enter_joint(self, /, changes: Iterable[ConfChangeSingle], *, auto_leave: "bool") -> ConfigChange:
        """
        Return a change of any members, which enters a joint configuration.
        """
    def leave_joint(self, /) -> ConfigChange:
        """
        Return the change that leaves the joint configuration.
        """
    def simple(self, /, changes: Iterable[ConfChangeSingle]) -> ConfigChange:
        """
        Return a change that affects at most one voter, and any number of learners.
        """

@final
class ConfChange:
    """
    A change of one member, in the older format.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, change_type: ConfChangeType | None = None, node_id: SupportsIndex | None = None, context: bytes | None = None, id: SupportsIndex | None = None) -> ConfChange: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def change_type(self, /) -> ConfChangeType:
        """
        The type of the change.
        """
    @property
    def context(self, /) -> bytes:
        """
        Data of the application, such as an address.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> ConfChange:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def id(self, /) -> int:
        """
        A number for the application.
        """
    @property
    def node_id(self, /) -> int:
        """
        The member's id.
        """
    def replace(self, /, *, change_type: ConfChangeType | None = None, node_id: SupportsIndex | None = None, context: bytes | None = None, id: SupportsIndex | None = None) -> ConfChange:
        """
        Return a copy with new values for the given fields.
        """

@final
class ConfChangeSingle:
    """
    The change of one member in a `ConfChangeV2`.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, change_type: ConfChangeType | None = None, node_id: SupportsIndex | None = None) -> ConfChangeSingle: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def change_type(self, /) -> ConfChangeType:
        """
        The type of the change.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> ConfChangeSingle:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def node_id(self, /) -> int:
        """
        The member's id.
        """
    def replace(self, /, *, change_type: ConfChangeType | None = None, node_id: SupportsIndex | None = None) -> ConfChangeSingle:
        """
        Return a copy with new values for the given fields.
        """

@final
class ConfChangeV2:
    """
    A change of any number of members, with joint consensus if it needs that (section 6). If `changes` is empty and
    `transition` is `AUTO`, it makes the cluster leave its joint configuration.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, transition: ConfChangeTransition | None = None, changes: Iterable[ConfChangeSingle] | None = None, context: bytes | None = None) -> ConfChangeV2: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def changes(self, /) -> tuple[ConfChangeSingle, ...]:
        """
        The changes of the members.
        """
    @property
    def context(self, /) -> bytes:
        """
        Data of the application.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> ConfChangeV2:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    def replace(self, /, *, transition: ConfChangeTransition | None = None, changes: Iterable[ConfChangeSingle] | None = None, context: bytes | None = None) -> ConfChangeV2:
        """
        Return a copy with new values for the given fields.
        """
    @property
    def transition(self, /) -> ConfChangeTransition:
        """
        Whether the change uses a joint configuration, and whether the leader leaves it automatically.
        """

@final
class ConfState:
    """
    The members. With `voters_outgoing` this is a joint configuration, which needs a majority of both sets of voters
    (section 6).
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, voters: Iterable[SupportsIndex] | None = None, learners: Iterable[SupportsIndex] | None = None, voters_outgoing: Iterable[SupportsIndex] | None = None, learners_next: Iterable[SupportsIndex] | None = None, auto_leave: bool | None = None) -> ConfState: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def auto_leave(self, /) -> bool:
        """
        Whether the leader leaves the joint configuration automatically.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> ConfState:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def learners(self, /) -> tuple[int, ...]:
        """
        The ids of the learners, which get the log but have no vote.
        """
    @property
    def learners_next(self, /) -> tuple[int, ...]:
        """
        The ids of old voters that become learners when the joint configuration is left.
        """
    def replace(self, /, *, voters: Iterable[SupportsIndex] | None = None, learners: Iterable[SupportsIndex] | None = None, voters_outgoing: Iterable[SupportsIndex] | None = None, learners_next: Iterable[SupportsIndex] | None = None, auto_leave: bool | None = None) -> ConfState:
        """
        Return a copy with new values for the given fields.
        """
    @property
    def voters(self, /) -> tuple[int, ...]:
        """
        The ids of the voters.
        """
    @property
    def voters_outgoing(self, /) -> tuple[int, ...]:
        """
        In a joint configuration, the ids of the old voters.
        """

@final
class ConfigChange:
    """
    A valid membership change. `ProgressTracker.apply_conf` applies it.
    """
    def __repr__(self, /) -> str:
        """
        The resulting members, and which are added and removed.
        """
    @property
    def added(self, /) -> list[int]:
        """
        The ids of the new members.
        """
    @property
    def conf_state(self, /) -> ConfState:
        """
        The members after the change.
        """
    @property
    def removed(self, /) -> list[int]:
        """
        The ids of the removed members.
        """

@final
class EntriesContext:
    """
    The context of a call of `entries`. If `can_async`, a storage may raise `LogTemporarilyUnavailableError`, fetch the
    entries in the background, and then pass this context to `RawNode.on_entries_fetched`.
    """
    @property
    def can_async(self, /) -> bool:
        """
        Whether the entries may be fetched later.
        """

@final
class Entry:
    """
    An entry of the log. Fields that are not given are 0 or empty.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, entry_type: EntryType | None = None, term: SupportsIndex | None = None, index: SupportsIndex | None = None, data: bytes | None = None, context: bytes | None = None, sync_log: bool | None = None) -> Entry: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def context(self, /) -> bytes:
        """
        The context that was proposed with the data.
        """
    @property
    def data(self, /) -> bytes:
        """
        The proposed data. It is empty in the first entry of a leader's term and in an entry that leaves a joint
        configuration, so check `entry_type` first.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> Entry:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def entry_type(self, /) -> EntryType:
        """
        The type of `data`: a command, or an encoded membership change.
        """
    @property
    def index(self, /) -> int:
        """
        The entry's index in the log.
        """
    def replace(self, /, *, entry_type: EntryType | None = None, term: SupportsIndex | None = None, index: SupportsIndex | None = None, data: bytes | None = None, context: bytes | None = None, sync_log: bool | None = None) -> Entry:
        """
        Return a copy with new values for the given fields.
        """
    @property
    def sync_log(self, /) -> bool:
        """
        Unused.
        """
    @property
    def term(self, /) -> int:
        """
        The term of the leader that appended it.
        """

@final
class HardState:
    """
    The state of a node that must be durable before the messages that depend on it are sent (Figure 2 of the paper).
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, term: SupportsIndex | None = None, vote: SupportsIndex | None = None, commit: SupportsIndex | None = None) -> HardState: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def commit(self, /) -> int:
        """
        The highest index that the node knows to be committed.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> HardState:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    def replace(self, /, *, term: SupportsIndex | None = None, vote: SupportsIndex | None = None, commit: SupportsIndex | None = None) -> HardState:
        """
        Return a copy with new values for the given fields.
        """
    @property
    def term(self, /) -> int:
        """
        The latest term that the node has seen.
        """
    @property
    def vote(self, /) -> int:
        """
        The candidate that got the node's vote in that term, or 0.
        """

@final
class Inflights:
    """
    The append messages in flight to a follower: the last index of each, for at most `cap` messages.
    """
    def __copy__(self, /) -> Inflights:
        """
        Return a copy.
        """
    def __deepcopy__(self, /, _memo: Any) -> Inflights:
        """
        Return a copy.
        """
    def __eq__(self, value: object, /) -> bool: ...
    def __len__(self, /) -> int:
        """
        The number of messages in flight.
        """
    def __ne__(self, value: object, /) -> bool: ...
    def __new__(cls, /, cap: "int") -> Inflights: ...
    def __repr__(self, /) -> str:
        """
        The internal representation.
        """
    def add(self, /, index: "int") -> None:
        """
        Add a message whose last entry is at `index`. Raises ValueError if `full`.
        """
    def free_first_one(self, /) -> None:
        """
        Remove the first message, because it has arrived.
        """
    def free_to(self, /, index: "int") -> None:
        """
        Remove the messages up to `index`, because they have arrived.
        """
    @property
    def full(self, /) -> bool:
        """
        Whether no more messages may be sent.
        """
    def reset(self, /) -> None:
        """
        Remove all messages.
        """
    def set_cap(self, /, cap: "int") -> None:
        """
        Set the highest number of messages. If more are in flight, this takes effect once they have arrived.
        """

@final
class JointConfig:
    """
    Two sets of voters. A majority of each must agree. If `outgoing` is empty, only `incoming` counts.
    """
    def __contains__(self, id: SupportsIndex, /) -> bool:
        """
        Whether `id` is a voter in either set.
        """
    def __eq__(self, value: object, /) -> bool: ...
    def __getnewargs__(self, /) -> tuple[set[int], set[int]]:
        """
        For pickle and copy.
        """
    def __hash__(self, /) -> int: ...
    def __ne__(self, value: object, /) -> bool: ...
    def __new__(cls, /, incoming: Iterable[SupportsIndex], outgoing: Iterable[SupportsIndex] = ...) -> JointConfig: ...
    def __repr__(self, /) -> str:
        """
        Its voters.
        """
    def committed_index(self, /, acked: "dict[int, int]", groups: "dict[int, int] | None" = None) -> int:
        """
        Return the highest index that both majorities have. See `MajorityConfig.committed_index`.
        """
    @property
    def ids(self, /) -> set[int]:
        """
        All voters.
        """
    @property
    def incoming(self, /) -> MajorityConfig:
        """
        The new voters.
        """
    @property
    def is_singleton(self, /) -> bool:
        """
        Whether there is only one voter.
        """
    @property
    def outgoing(self, /) -> MajorityConfig:
        """
        The old voters.
        """
    def vote_result(self, /, votes: "dict[int, bool]") -> VoteResult:
        """
        Return the result of these votes: won if both majorities agree, lost if one of them cannot.
        """

@final
class LightReady:
    """
    The further work that `RawNode.advance` and `RawNode.advance_append` return.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __getnewargs_ex__(self, /) -> "tuple[tuple[()], dict[str, Any]]":
        """
        For pickle and copy.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, commit_index: SupportsIndex | None = None, committed_entries: Iterable[Entry] | None = None, messages: Iterable[Message] | None = None) -> LightReady: ...
    def __repr__(self, /) -> str:
        """
        The fields that are not 0, empty or None. Long values are truncated.
        """
    @property
    def commit_index(self, /) -> int | None:
        """
        The new commit index, or None. Store it with the hard state before you apply more entries: a node cannot restart
        if it has applied entries after its stored commit index.
        """
    @property
    def committed_entries(self, /) -> tuple[Entry, ...]:
        """
        Entries to apply in this order, after those of the `Ready`.
        """
    @property
    def messages(self, /) -> tuple[Message, ...]:
        """
        Messages to send.
        """

@final
class MajorityConfig:
    """
    A set of voters whose majority decides. An empty set agrees to everything.
    """
    def __contains__(self, id: SupportsIndex, /) -> bool:
        """
        Whether `id` is a voter.
        """
    def __eq__(self, value: object, /) -> bool: ...
    def __getnewargs__(self, /) -> tuple[set[int]]:
        """
        For pickle and copy.
        """
    def __hash__(self, /) -> int: ...
    def __len__(self, /) -> int:
        """
        The number of voters.
        """
    def __ne__(self, value: object, /) -> bool: ...
    def __new__(cls, /, voters: Iterable[SupportsIndex] = ...) -> MajorityConfig: ...
    def __repr__(self, /) -> str:
        """
        Its voters.
        """
    def committed_index(self, /, acked: "dict[int, int]", groups: "dict[int, int] | None" = None) -> int:
        """
        Return the highest index that a majority has. `acked` maps each voter to the highest index that it has, and
        `groups` maps each voter to its commit group, such as its data centre. If there are two groups or more, the
        index must also have reached voters in at least two of them.
        """
    def vote_result(self, /, votes: "dict[int, bool]") -> VoteResult:
        """
        Return the result of these votes.
        """
    @property
    def voters(self, /) -> set[int]:
        """
        The voters.
        """

@final
class MemStorage:
    """
    The state of a node in memory, for tests, simulators and examples. It is lost with the process. To restart a node,
    create another `RawNode` with the same storage.

    The log begins empty, with the members in `conf_state`. Without members, the node must receive a snapshot first: see
    docs/advanced/raw.md.
    """
    def __new__(cls, /, conf_state: ConfState | None = None) -> MemStorage: ...
    def __repr__(self, /) -> str:
        """
        The first and the last index.
        """
    def append(self, /, entries: Iterable[Entry]) -> None:
        """
        Append entries, which replace all entries from the first one's index on. Raises ValueError for a gap and for
        compacted indexes.
        """
    def apply_snapshot(self, /, snapshot: Snapshot) -> None:
        """
        Replace the log with a snapshot. Raises `SnapshotOutOfDateError`.
        """
    def compact(self, /, index: "int") -> None:
        """
        Remove the entries before `index`. Raises ValueError if `index` is after the last entry. The last entry must
        stay, because its term is needed.
        """
    def entries(self, /, low: "int", high: "int", max_size: "int | None" = None, context: "EntriesContext | None" = None) -> list[Entry]:
        """
        Return the entries from `low` up to, but not including, `high`: at most `max_size` bytes of them, but at least
        one. Raises `CompactedError` and `UnavailableError`.
        """
    def first_index(self, /) -> int:
        """
        Return the index of the first entry.
        """
    def initial_state(self, /) -> tuple[HardState, ConfState]:
        """
        Return the stored hard state and members.
        """
    def last_index(self, /) -> int:
        """
        Return the index of the last entry. In an empty log this is `first_index() - 1`.
        """
    def set_commit(self, /, index: "int") -> None:
        """
        Store a new commit index from `LightReady.commit_index`.
        """
    def set_conf_state(self, /, conf_state: ConfState) -> None:
        """
        Store the members.
        """
    def set_hard_state(self, /, hard_state: HardState) -> None:
        """
        Store the hard state.
        """
    def snapshot(self, /, request_index: "int" = 0, to: "int" = 0) -> Snapshot:
        """
        Return a snapshot without data at the commit index, or at `request_index` if that is higher. Raises
        `SnapshotTemporarilyUnavailableError` once after `trigger_snapshot_unavailable`.
        """
    def take_entries_context(self, /) -> EntriesContext | None:
        """
        Return the context of the last call of `entries` that `trigger_log_unavailable` made fail, for
        `RawNode.on_entries_fetched`.
        """
    def term(self, /, index: "int") -> int:
        """
        Return the term of the entry at `index`. Raises `CompactedError` and `UnavailableError`.
        """
    def trigger_log_unavailable(self, /, unavailable: "bool") -> None:
        """
        Set whether `entries` fails for calls that can wait (`EntriesContext.can_async`).
        """
    def trigger_snapshot_unavailable(self, /) -> None:
        """
        Make the next call of `snapshot` fail, to test how a leader waits for a snapshot.
        """

@final
class Message:
    """
    A message between nodes. Which fields are used depends on `msg_type`.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, msg_type: MessageType | None = None, to: SupportsIndex | None = None, from_: SupportsIndex | None = None, term: SupportsIndex | None = None, log_term: SupportsIndex | None = None, index: SupportsIndex | None = None, entries: Iterable[Entry] | None = None, commit: SupportsIndex | None = None, commit_term: SupportsIndex | None = None, snapshot: Snapshot | None = None, request_snapshot: SupportsIndex | None = None, reject: bool | None = None, reject_hint: SupportsIndex | None = None, context: bytes | None = None, deprecated_priority: SupportsIndex | None = None, priority: SupportsIndex | None = None) -> Message: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def commit(self, /) -> int:
        """
        The sender's commit index.
        """
    @property
    def commit_term(self, /) -> int:
        """
        In vote requests and their answers, the term of the entry at the commit index.
        """
    @property
    def context(self, /) -> bytes:
        """
        The context of a read, or the reason of a request for votes.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> Message:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    @property
    def deprecated_priority(self, /) -> int:
        """
        `priority` in older versions.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def entries(self, /) -> tuple[Entry, ...]:
        """
        The entries to append or to propose.
        """
    @property
    def from_(self, /) -> int:
        """
        The sender's ID.
        """
    @property
    def index(self, /) -> int:
        """
        Index of the entry before `entries`, or of the entry that is acknowledged or refused.
        """
    @property
    def log_term(self, /) -> int:
        """
        The term of the entry at `index`.
        """
    @property
    def msg_type(self, /) -> MessageType:
        """
        The message's type.
        """
    @property
    def priority(self, /) -> int:
        """
        The candidate's priority.
        """
    @property
    def reject(self, /) -> bool:
        """
        Whether this is a refusal.
        """
    @property
    def reject_hint(self, /) -> int:
        """
        In a refusal, the highest index at which the logs may agree.
        """
    def replace(self, /, *, msg_type: MessageType | None = None, to: SupportsIndex | None = None, from_: SupportsIndex | None = None, term: SupportsIndex | None = None, log_term: SupportsIndex | None = None, index: SupportsIndex | None = None, entries: Iterable[Entry] | None = None, commit: SupportsIndex | None = None, commit_term: SupportsIndex | None = None, snapshot: Snapshot | None = None, request_snapshot: SupportsIndex | None = None, reject: bool | None = None, reject_hint: SupportsIndex | None = None, context: bytes | None = None, deprecated_priority: SupportsIndex | None = None, priority: SupportsIndex | None = None) -> Message:
        """
        Return a copy with new values for the given fields.
        """
    @property
    def request_snapshot(self, /) -> int:
        """
        The lowest index of a snapshot that a follower requests.
        """
    @property
    def snapshot(self, /) -> Snapshot:
        """
        A snapshot, if the sender no longer has the entries that the receiver needs.
        """
    @property
    def term(self, /) -> int:
        """
        The sender's term; 0 in messages that a node sends to itself.
        """
    @property
    def to(self, /) -> int:
        """
        The receiver's ID.
        """

@final
class Progress:
    """
    A leader's view of one member's progress. This is a copy: a change of it affects a node only through
    `Raft.set_progress`.
    """
    def __copy__(self, /) -> Progress:
        """
        Return a copy.
        """
    def __deepcopy__(self, /, _memo: Any) -> Progress:
        """
        Return a copy.
        """
    def __eq__(self, value: object, /) -> bool: ...
    def __ne__(self, value: object, /) -> bool: ...
    def __new__(cls, /, next_idx: "int", max_inflight: "int") -> Progress: ...
    def __repr__(self, /) -> str:
        """
        The most important fields.
        """
    def become_probe(self, /) -> None:
        """
        Change to probing: one message at a time, until the leader knows where the logs agree.
        """
    def become_replicate(self, /) -> None:
        """
        Change to replicating: several messages at a time.
        """
    def become_snapshot(self, /, index: "int") -> None:
        """
        Change to the snapshot state: send no entries until the snapshot of this index has arrived.
        """
    @property
    def commit_group_id(self, /) -> int:
        """
        The member's commit group, or 0. See `ProgressTracker.group_commit`.
        """
    @commit_group_id.setter
    def commit_group_id(self, /, value: SupportsIndex) -> None: ...
    @property
    def committed_index(self, /) -> int:
        """
        The last commit index that the member has reported.
        """
    @committed_index.setter
    def committed_index(self, /, value: SupportsIndex) -> None: ...
    @property
    def ins(self, /) -> Inflights:
        """
        A copy of the messages in flight.
        """
    @ins.setter
    def ins(self, /, inflights: Inflights) -> None: ...
    @property
    def is_paused(self, /) -> bool:
        """
        Whether nothing may be sent to the member.
        """
    @property
    def is_snapshot_caught_up(self, /) -> bool:
        """
        Whether the member already has the entries of the snapshot that is being sent.
        """
    @property
    def matched(self, /) -> int:
        """
        The highest index that the member is known to have.
        """
    @matched.setter
    def matched(self, /, value: SupportsIndex) -> None: ...
    def maybe_decr_to(self, /, rejected: "int", match_hint: "int", request_snapshot: "int" = 0) -> bool:
        """
        Report that the member has refused the entries after `rejected`. Returns False if the refusal is outdated.
        """
    def maybe_update(self, /, index: "int") -> bool:
        """
        Report that the member has the entries up to `index`. Returns False if the leader knew that already.
        """
    @property
    def next_idx(self, /) -> int:
        """
        Index of the next entry to send.
        """
    @next_idx.setter
    def next_idx(self, /, value: SupportsIndex) -> None: ...
    def optimistic_update(self, /, index: "int") -> None:
        """
        Report that entries up to `index` are sent, and assume that they arrive.
        """
    def pause(self, /) -> None:
        """
        Send nothing more until the member answers.
        """
    @property
    def paused(self, /) -> bool:
        """
        While probing, whether the leader waits for an answer.
        """
    @paused.setter
    def paused(self, /, value: bool) -> None: ...
    @property
    def pending_request_snapshot(self, /) -> int:
        """
        If the member has requested a snapshot: the lowest index that this snapshot may have. Otherwise 0.
        """
    @pending_request_snapshot.setter
    def pending_request_snapshot(self, /, value: SupportsIndex) -> None: ...
    @property
    def pending_snapshot(self, /) -> int:
        """
        Index of the snapshot that is being sent, or 0.
        """
    @pending_snapshot.setter
    def pending_snapshot(self, /, value: SupportsIndex) -> None: ...
    @property
    def recent_active(self, /) -> bool:
        """
        Whether the member has answered since the leader's last quorum check.
        """
    @recent_active.setter
    def recent_active(self, /, value: bool) -> None: ...
    def resume(self, /) -> None:
        """
        Continue to send.
        """
    def snapshot_failure(self, /) -> None:
        """
        Report that the snapshot has not arrived.
        """
    @property
    def state(self, /) -> ProgressState:
        """
        How the leader replicates to the member.
        """
    @state.setter
    def state(self, /, state: ProgressState) -> None: ...
    def update_committed(self, /, index: "int") -> None:
        """
        Report the member's commit index.
        """
    def update_state(self, /, index: "int") -> None:
        """
        Report that a message with entries up to `index` is sent. Raises ValueError if `is_paused`.
        """

@final
class ProgressTracker:
    """
    A leader's view of all members. This is a copy: a change of it affects no node.
    """
    def __copy__(self, /) -> ProgressTracker:
        """
        Return a copy.
        """
    def __deepcopy__(self, /, _memo: Any) -> ProgressTracker:
        """
        Return a copy.
        """
    def __new__(cls, /, max_inflight: "int" = 256) -> ProgressTracker: ...
    def __repr__(self, /) -> str:
        """
        The members and their progress.
        """
    def apply_conf(self, /, change: "ConfigChange", next_idx: "int") -> None:
        """
        Apply a change that a `Changer` has computed for this tracker. New members are sent the entries from `next_idx`
        on. If the members have changed since, the change is computed again for the current ones: raises
        `ConfChangeError` if it is no longer allowed.
        """
    @property
    def conf_state(self, /) -> ConfState:
        """
        The members.
        """
    @property
    def group_commit(self, /) -> bool:
        """
        Whether an entry is committed only when members of two commit groups have it. See `Raft.assign_commit_groups`.
        """
    @group_commit.setter
    def group_commit(self, /, enable: bool) -> None: ...
    def has_quorum(self, /, ids: Iterable[SupportsIndex]) -> bool:
        """
        Return whether these members are a quorum.
        """
    @property
    def is_singleton(self, /) -> bool:
        """
        Whether there is only one voter.
        """
    def maximal_committed_index(self, /) -> tuple[int, bool]:
        """
        Return the highest index that a majority has, and whether commit groups were used to compute it.
        """
    @property
    def progress(self, /) -> dict[int, Progress]:
        """
        A copy of each member's progress, by id.
        """
    def quorum_recently_active(self, /, id: "int") -> bool:
        """
        Return whether node `id` and the members that have answered since the last call are a quorum.
        """
    def record_vote(self, /, id: "int", vote: "bool") -> None:
        """
        Record a vote. Only the first one of each member counts.
        """
    def reset_votes(self, /) -> None:
        """
        Remove all votes, for a new election.
        """
    def set_progress(self, /, id: "int", progress: "Progress") -> None:
        """
        Set the progress of a member. Raises KeyError if there is no such member.
        """
    def tally_votes(self, /) -> tuple[int, int, VoteResult]:
        """
        Return how many members have granted their vote, how many have refused it, and the result.
        """
    @property
    def votes(self, /) -> dict[int, bool]:
        """
        The votes by member.
        """

@final
class Raft:
    """
    The current internal state of a node, for tests and teaching. You can set any state. A state that Raft itself never
    reaches can cause a `PanickedError`, or violate Raft's guarantees.
    """
    def __repr__(self, /) -> str:
        """
        The node's role, term and indexes.
        """
    def abort_leader_transfer(self, /) -> None:
        """
        Cancel the transfer of the leadership.
        """
    def adjust_max_inflight_msgs(self, /, id: "int", cap: "int") -> None:
        """
        Set the highest number of append messages in flight to node `id`.
        """
    def append_entry(self, /, entries: Iterable[Entry]) -> bool:
        """
        Append entries as a leader does, with the next indexes and the current term. Returns False if too much is
        uncommitted.
        """
    def apply_conf_change(self, /, change: ConfChangeV2) -> ConfState:
        """
        Apply a membership change, and return the new members. Raises `ConfChangeError`.
        """
    def apply_to_current_term(self, /) -> bool:
        """
        Return whether an entry of the current term is applied.
        """
    def assign_commit_groups(self, /, groups: "list[tuple[int, int]]") -> None:
        """
        Put members into commit groups, such as one for each data centre. `groups` has pairs of (member, group). Raises
        ValueError for group 0.
        """
    def bcast_append(self, /) -> None:
        """
        Send missing entries to all members.
        """
    def bcast_heartbeat(self, /) -> None:
        """
        Send a heartbeat to all members.
        """
    def become_candidate(self, /) -> None:
        """
        Become a candidate: begin a new term and vote for this node, without requesting votes.
        """
    def become_follower(self, /, term: "int", leader_id: "int") -> None:
        """
        Become a follower of `leader_id`, or of no leader if that is 0.
        """
    def become_leader(self, /) -> None:
        """
        Become the leader, and append the first entry of the term.
        """
    def become_pre_candidate(self, /) -> None:
        """
        Become a pre-candidate, without requesting votes.
        """
    def check_group_commit_consistent(self, /) -> bool | None:
        """
        Return whether members of two commit groups have all committed entries, or None if this node cannot know that.
        """
    @property
    def check_quorum(self, /) -> bool:
        """
        Whether a leader steps down if no majority answers (section 6.2 of the thesis).
        """
    @check_quorum.setter
    def check_quorum(self, /, value: bool) -> None: ...
    def clear_commit_group(self, /) -> None:
        """
        Remove all members from their commit groups.
        """
    def commit_apply(self, /, applied: "int") -> None:
        """
        Report that the entries up to `applied` are applied.
        """
    def commit_to_current_term(self, /) -> bool:
        """
        Return whether an entry of the current term is committed.
        """
    @property
    def election_elapsed(self, /) -> int:
        """
        On a follower, ticks since the last message of the leader. On a leader, ticks since its last quorum check.
        """
    @election_elapsed.setter
    def election_elapsed(self, /, value: SupportsIndex) -> None: ...
    @property
    def election_timeout(self, /) -> int:
        """
        `Config.election_tick`: the interval in ticks at which a leader checks that it has a majority. With
        `check_quorum`, a follower refuses votes for this long after a message from its leader.
        """
    @property
    def group_commit(self, /) -> bool:
        """
        Whether an entry is committed only when members of two commit groups have it. See `assign_commit_groups`.
        """
    @group_commit.setter
    def group_commit(self, /, enable: bool) -> None: ...
    @property
    def hard_state(self, /) -> HardState:
        """
        The term, vote and commit index.
        """
    @property
    def has_pending_conf(self, /) -> bool:
        """
        Whether there may be a membership change that is not applied yet.
        """
    @property
    def heartbeat_elapsed(self, /) -> int:
        """
        Ticks since the last heartbeats.
        """
    @property
    def heartbeat_timeout(self, /) -> int:
        """
        The interval of a leader's heartbeats in ticks.
        """
    @property
    def id(self, /) -> int:
        """
        The node's id.
        """
    @property
    def in_lease(self, /) -> bool:
        """
        Whether this node leads and has `check_quorum`, which lease-based reads need (section 6.4.1 of the thesis).
        """
    @property
    def inflight_buffers_size(self, /) -> int:
        """
        The memory in bytes that raft-rs has allocated for messages in flight.
        """
    @property
    def lead_transferee(self, /) -> int | None:
        """
        The member to which this leader transfers its leadership, or None.
        """
    @lead_transferee.setter
    def lead_transferee(self, /, value: SupportsIndex | None) -> None: ...
    @property
    def leader_id(self, /) -> int:
        """
        The leader's ID, or 0 if it is unknown.
        """
    @leader_id.setter
    def leader_id(self, /, value: SupportsIndex) -> None: ...
    def load_state(self, /, hard_state: HardState) -> None:
        """
        Set the hard state, as at a start.
        """
    @property
    def log(self, /) -> RaftLog:
        """
        The node's log.
        """
    @property
    def max_msg_size(self, /) -> int:
        """
        The highest number of bytes of entries in a message. A single entry may be larger.
        """
    @max_msg_size.setter
    def max_msg_size(self, /, value: SupportsIndex) -> None: ...
    def maybe_commit(self, /) -> bool:
        """
        Commit the entries that a majority has, if the last of them has the current term (section 5.4.2 of the paper).
        Returns whether the commit index has grown.
        """
    def maybe_free_inflight_buffers(self, /) -> None:
        """
        Free the unused part of the memory that `inflight_buffers_size` counts.
        """
    @property
    def msgs(self, /) -> list[Message]:
        """
        Copies of the messages for the next `Ready`.
        """
    def on_persist_entries(self, /, index: "int", term: "int") -> None:
        """
        Report that the entries up to `index`, which has this term, are durable.
        """
    def on_persist_snapshot(self, /, index: "int") -> None:
        """
        Report that a snapshot of this index is durable.
        """
    @property
    def pass_election_timeout(self, /) -> bool:
        """
        Whether the election timeout has passed.
        """
    @property
    def pending_conf_index(self, /) -> int:
        """
        Entries up to this index may contain a membership change that is not applied.
        """
    @pending_conf_index.setter
    def pending_conf_index(self, /, value: SupportsIndex) -> None: ...
    @property
    def pending_reads(self, /) -> list[tuple[bytes, int, list[int]]]:
        """
        Reads that wait for a majority, in order: the context, the read index, and the members that have confirmed it.
        """
    @property
    def pending_request_snapshot(self, /) -> int:
        """
        The lowest index of the snapshot that the node has requested, or 0.
        """
    @pending_request_snapshot.setter
    def pending_request_snapshot(self, /, value: SupportsIndex) -> None: ...
    @property
    def pre_vote(self, /) -> bool:
        """
        Whether the node holds a pre-election before each election (section 9.6 of the thesis).
        """
    @pre_vote.setter
    def pre_vote(self, /, value: bool) -> None: ...
    @property
    def priority(self, /) -> int:
        """
        The priority for elections.
        """
    @priority.setter
    def priority(self, /, value: SupportsIndex) -> None: ...
    @property
    def progress(self, /) -> dict[int, Progress]:
        """
        A copy of each member's progress, by id.
        """
    @property
    def promotable(self, /) -> bool:
        """
        Whether the node has a vote, and so can start an election.
        """
    @property
    def randomized_election_timeout(self, /) -> int:
        """
        The current election timeout in ticks. It is random, so that two nodes rarely start an election at the same
        time.
        """
    @randomized_election_timeout.setter
    def randomized_election_timeout(self, /, ticks: SupportsIndex) -> None: ...
    @property
    def read_only_option(self, /) -> ReadOnlyOption:
        """
        How the leader confirms its leadership for a read.
        """
    @read_only_option.setter
    def read_only_option(self, /, option: ReadOnlyOption) -> None: ...
    @property
    def read_states(self, /) -> list[ReadState]:
        """
        Copies of the read states for the next `Ready`.
        """
    def reset(self, /, term: "int") -> None:
        """
        Begin `term`, and forget the leader, the received votes and the members' progress.
        """
    def reset_randomized_election_timeout(self, /) -> None:
        """
        Choose a new random election timeout.
        """
    def restore(self, /, snapshot: Snapshot) -> bool:
        """
        Replace the log with a snapshot. Returns whether the snapshot was used.
        """
    def send_append(self, /, to: "int") -> None:
        """
        Send missing entries to node `to`.
        """
    def send_timeout_now(self, /, to: "int") -> None:
        """
        Make node `to` start an election immediately.
        """
    def set_max_committed_size_per_ready(self, /, size: "int") -> None:
        """
        Set the highest number of bytes of committed entries in a `Ready`. A single entry may be larger.
        """
    def set_progress(self, /, id: "int", progress: "Progress") -> None:
        """
        Set the progress of a member. Raises KeyError if there is no such member.
        """
    @property
    def soft_state(self, /) -> SoftState:
        """
        The leader and the node's role.
        """
    @property
    def state(self, /) -> StateRole:
        """
        The node's role.
        """
    @state.setter
    def state(self, /, state: StateRole) -> None: ...
    def step(self, /, message: Message) -> None:
        """
        Process a message as `RawNode.step` does, but also accept the types that a node sends only to itself.
        """
    def take_msgs(self, /) -> list[Message]:
        """
        Remove and return the messages for the next `Ready`.
        """
    @property
    def term(self, /) -> int:
        """
        The latest term that the node has seen.
        """
    @term.setter
    def term(self, /, value: SupportsIndex) -> None: ...
    @property
    def tracker(self, /) -> ProgressTracker:
        """
        A copy of the tracker of all members.
        """
    @property
    def uncommitted_size(self, /) -> int:
        """
        Bytes of this leader's uncommitted proposals.
        """
    @property
    def vote(self, /) -> int:
        """
        The candidate that got the node's vote in that term, or 0.
        """
    @vote.setter
    def vote(self, /, value: SupportsIndex) -> None: ...

@final
class RaftLog:
    """
    The current log of a node. Methods raise `CompactedError` and `UnavailableError` for entries that it does not have.
    """
    def __repr__(self, /) -> str:
        """
        The first, last, committed and applied indexes.
        """
    def all_entries(self, /) -> list[Entry]:
        """
        Return all entries.
        """
    def append(self, /, entries: Iterable[Entry]) -> int:
        """
        Append entries, which replace all entries from the first one's index on. Returns the log's last index.
        """
    @property
    def applied(self, /) -> int:
        """
        The highest index that is applied.
        """
    @applied.setter
    def applied(self, /, index: SupportsIndex) -> None: ...
    def commit_to(self, /, index: "int") -> None:
        """
        Set the commit index, if it is higher than before.
        """
    @property
    def committed(self, /) -> int:
        """
        The highest index that is known to be committed.
        """
    @committed.setter
    def committed(self, /, index: SupportsIndex) -> None: ...
    def entries(self, /, low: "int", max_size: "int | None" = None) -> list[Entry]:
        """
        Return the entries from `low` on: at most `max_size` bytes of them, but at least one.
        """
    def find_conflict(self, /, entries: Iterable[Entry]) -> int:
        """
        Return the index of the first of these entries that the log does not have, or has with another term; 0 if it has
        all.
        """
    def find_conflict_by_term(self, /, index: "int", term: "int") -> tuple[int, int | None]:
        """
        Return the highest index up to `index` whose term is at most `term`, and that entry's term.
        """
    @property
    def first_index(self, /) -> int:
        """
        Index of the first entry.
        """
    @property
    def has_next_entries(self, /) -> bool:
        """
        Whether `next_entries` would return any.
        """
    def is_up_to_date(self, /, last_index: "int", term: "int") -> bool:
        """
        Return whether a log with this last entry is at least as up-to-date as this one. If not, this node refuses to
        vote for a candidate with that log (section 5.4.1 of the paper).
        """
    @property
    def last_index(self, /) -> int:
        """
        Index of the last entry.
        """
    @property
    def last_term(self, /) -> int:
        """
        Term of the last entry.
        """
    def match_term(self, /, index: "int", term: "int") -> bool:
        """
        Return whether the entry at `index` has this term. Then all earlier entries match as well (section 5.3 of the
        paper).
        """
    def maybe_append(self, /, index: "int", term: "int", committed: "int", entries: Iterable[Entry]) -> tuple[int, int] | None:
        """
        Append entries as a follower does, if the entry before them, at `index`, has this `term`, and update the commit
        index. Returns the first conflicting index, or 0, and the index of the last new entry. Returns None if the entry
        before them does not match.
        """
    def maybe_commit(self, /, index: "int", term: "int") -> bool:
        """
        Commit the entries up to `index` if the entry there has this `term`. Returns whether the commit index has grown.
        """
    def maybe_persist(self, /, index: "int", term: "int") -> bool:
        """
        Report that the entries up to `index` are durable, if the entry there still has this `term`. Returns whether
        `persisted` has grown.
        """
    def maybe_persist_snapshot(self, /, index: "int") -> bool:
        """
        Report that a snapshot of this index is durable. Returns whether `persisted` has grown.
        """
    def next_entries(self, /, max_size: "int | None" = None) -> list[Entry]:
        """
        Return the entries to apply next: committed and durable, but not applied.
        """
    @property
    def persisted(self, /) -> int:
        """
        The highest index that is durable.
        """
    @persisted.setter
    def persisted(self, /, index: SupportsIndex) -> None: ...
    def restore(self, /, snapshot: Snapshot) -> None:
        """
        Replace the log with a snapshot.
        """
    def slice(self, /, low: "int", high: "int", max_size: "int | None" = None) -> list[Entry]:
        """
        Return the entries from `low` up to, but not including, `high`. Raises ValueError if `low` is greater than
        `high`.
        """
    def snapshot(self, /, request_index: "int" = 0, to: "int" = 0) -> Snapshot:
        """
        Return a snapshot for node `to` whose index is at least `request_index`.
        """
    def stable_entries(self, /, index: "int", term: "int") -> None:
        """
        Remove the unstable entries up to `index`, because the storage has them.
        """
    def stable_snapshot(self, /, index: "int") -> None:
        """
        Remove the unstable snapshot, because the storage has it.
        """
    def term(self, /, index: "int") -> int:
        """
        Return the term of the entry at `index`, or 0 if there is none.
        """
    @property
    def unstable(self, /) -> Unstable:
        """
        A copy of the entries and the snapshot that are not stored yet.
        """

@final
class RawNode:
    """
    One node of a Raft cluster, without a clock, a network or a disk. You call `tick`, send its messages, and store its
    state. It runs only inside your calls. docs/advanced/raw.md shows the loop.

    The constructor raises `ConfigInvalidError`, exceptions of `storage`, and `PanickedError` if raft-rs cannot start
    from the stored state. All methods raise exceptions of `storage` unchanged, except the `StorageError`s that raft-rs
    handles. They raise `PanickedError` if raft-rs finds an invalid state. If a method that changes the node raises one
    of these, the node has stopped, and each further call raises `PanickedError`: create another node with the same
    storage, as after a crash. A node is not for use by several threads at the same time.
    """
    def __new__(cls, /, config: Config, storage: Storage) -> RawNode: ...
    def __repr__(self, /) -> str:
        """
        The node's role, term and indexes.
        """
    def advance(self, /, ready: Ready) -> LightReady:
        """
        Report that `ready` is stored and its `committed_entries` are applied. Returns further work: a commit index to
        store, messages to send and entries to apply. When that is done, call `advance_apply`. Raises ValueError if the
        storage lacks the entries.
        """
    def advance_append(self, /, ready: Ready) -> LightReady:
        """
        Report that `ready` is stored, but its `committed_entries` are not applied yet. When they are, call
        `advance_apply` or `advance_apply_to`.
        """
    def advance_append_async(self, /, ready: Ready) -> None:
        """
        Report that the storage can return the entries of `ready`, but has not synced them yet. When it has, call
        `on_persist_ready`, in the order of the `Ready`s, and only then send `persisted_messages`. Report applied
        entries as after `advance_append`.
        """
    def advance_apply(self, /) -> None:
        """
        Report that all committed entries that you have received are applied.
        """
    def advance_apply_to(self, /, applied: "int") -> None:
        """
        Report that the entries up to `applied` are applied.
        """
    def apply_conf_change(self, /, change: "ConfChange | ConfChangeV2") -> ConfState:
        """
        Apply a committed membership change, before you pass its `Ready` to `advance`. Returns the new members, which
        you must store. Raises `ConfChangeError` if the change is not allowed: then it has no effect on any node. Also
        raises that error if this node knows no members yet, because it was started without any and has received no
        snapshot.
        """
    def campaign(self, /) -> None:
        """
        Start an election now (section 5.2 of the paper). Raises `RawError` if this node has no vote.
        """
    def has_ready(self, /) -> bool:
        """
        Whether there is a new `Ready`.
        """
    def on_entries_fetched(self, /, context: EntriesContext) -> None:
        """
        Report that the storage now has entries for which it raised `LogTemporarilyUnavailableError`. `context` is from
        that call.
        """
    def on_persist_ready(self, /, number: "int") -> None:
        """
        Report that the `Ready` with this number, and all earlier ones, are durable.
        """
    def ping(self, /) -> None:
        """
        Send heartbeats now, if this node leads.
        """
    def propose(self, /, data: bytes, context: bytes | None = None) -> None:
        """
        Propose `data` for the log. A follower forwards the proposal to the leader, and does not report whether it
        arrives. `context` is stored with the entry. Raises `ProposalDroppedError`.
        """
    def propose_conf_change(self, /, change: "ConfChange | ConfChangeV2", context: bytes | None = None) -> None:
        """
        Propose a membership change. There can be only one at a time: while another one is not applied, the leader
        appends an empty entry instead. Call `apply_conf_change` when the change is committed. Raises
        `ProposalDroppedError`.
        """
    @property
    def raft(self, /) -> Raft:
        """
        The internal state, which tests can also change.
        """
    def read_index(self, /, context: bytes) -> None:
        """
        Request a read index. Once that index is applied, this node's state includes everything that was committed
        before this call (section 6.4 of the thesis). A later `Ready` has the index in a `ReadState` with the same
        `context`. If there is no leader or a message is lost, there is no answer: call this again with another context.
        """
    def ready(self, /) -> Ready:
        """
        Return the work to do. Until you pass it to one of the `advance` methods, methods that can create new work, such
        as `tick`, `step` and `propose`, raise ValueError. `apply_conf_change` is allowed.
        """
    def report_snapshot(self, /, id: "int", status: SnapshotStatus) -> None:
        """
        Report whether a snapshot has reached node `id`. A failed one is sent again only after this call. The leader
        also learns of a success from that node's next answer.
        """
    def report_unreachable(self, /, id: "int") -> None:
        """
        Report that messages to node `id` could not be delivered.
        """
    def request_snapshot(self, /) -> None:
        """
        Request a snapshot from the leader. Raises `RequestSnapshotDroppedError`.
        """
    def set_batch_append(self, /, batch: "bool") -> None:
        """
        Set whether new entries are added to an append message that is not sent yet.
        """
    def set_priority(self, /, priority: "int") -> None:
        """
        Set the priority for elections. A node votes for a candidate with a lower priority than its own only if the
        candidate's log is longer.
        """
    def skip_bcast_commit(self, /, skip: "bool") -> None:
        """
        Set whether the leader sends a new commit index only with the next entries or heartbeat.
        """
    def snapshot(self, /) -> Snapshot | None:
        """
        Return the received snapshot that is not stored yet, or None.
        """
    def status(self, /) -> Status:
        """
        Return the node's status.
        """
    def step(self, /, message: Message) -> None:
        """
        Process a message from another node. Raises `StepLocalMessageError` for types that nodes never send each other,
        `StepPeerNotFoundError` for an answer from a node that is not a member, and `ProposalDroppedError`.
        """
    @property
    def storage(self, /) -> Any:
        """
        The node's storage.
        """
    def tick(self, /) -> bool:
        """
        Advance the node's clock by one tick. Call this at regular intervals of 10 to 100 ms. Returns whether there may
        be a new `Ready`.
        """
    def transfer_leader(self, /, transferee: "int") -> None:
        """
        Transfer the leadership to another voter. A follower forwards the request to the leader (section 3.10 of the
        thesis).
        """

@final
class ReadState:
    """
    The answer to `RawNode.read_index`. Once `index` is applied, the node's state includes everything that was committed
    before that call (section 8 of the Raft paper).
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __getnewargs_ex__(self, /) -> "tuple[tuple[()], dict[str, Any]]":
        """
        For pickle and copy.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, index: SupportsIndex = 0, request_ctx: bytes | None = None) -> ReadState: ...
    def __repr__(self, /) -> str:
        """
        The fields that are not 0, empty or None. Long values are truncated.
        """
    @property
    def index(self, /) -> int:
        """
        The index that must be applied before the read.
        """
    @property
    def request_ctx(self, /) -> bytes:
        """
        The context that was passed to `read_index`.
        """

@final
class Ready:
    """
    The work that a node has for you. Do it in this order: send `messages`; store `snapshot`, `entries` and
    `hard_state`, synced if `must_sync`; send `persisted_messages`; apply `committed_entries`; pass the `Ready` to
    `RawNode.advance`. After that, its attributes raise `ConsumedError`; values that you have read before stay valid. A
    `Ready` that you create or copy is only for reading: no node accepts it.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __getnewargs_ex__(self, /) -> "tuple[tuple[()], dict[str, Any]]":
        """
        For pickle and copy.
        """
    def __new__(cls, /, *, number: SupportsIndex = 0, soft_state: SoftState | None = None, hard_state: HardState | None = None, read_states: Iterable[ReadState] | None = None, entries: Iterable[Entry] | None = None, snapshot: Snapshot | None = None, committed_entries: Iterable[Entry] | None = None, messages: Iterable[Message] | None = None, persisted_messages: Iterable[Message] | None = None, must_sync: bool = False) -> Ready: ...
    def __repr__(self, /) -> str:
        """
        The fields that are not 0, empty or None. Long values are truncated.
        """
    @property
    def committed_entries(self, /) -> tuple[Entry, ...]:
        """
        Entries to apply in this order.
        """
    @property
    def entries(self, /) -> tuple[Entry, ...]:
        """
        Entries to store. They replace all entries from the first one's index on.
        """
    @property
    def hard_state(self, /) -> HardState | None:
        """
        The hard state if it has changed, or None. Store it before you send `persisted_messages`.
        """
    @property
    def messages(self, /) -> tuple[Message, ...]:
        """
        Messages to send immediately. A leader's messages may be sent while it writes its log (section 10.2.1 of
        Ongaro's thesis).
        """
    @property
    def must_sync(self, /) -> bool:
        """
        Whether the stored data must be synced to the disk.
        """
    @property
    def number(self, /) -> int:
        """
        The sequence number of this `Ready`, for `RawNode.on_persist_ready`.
        """
    @property
    def persisted_messages(self, /) -> tuple[Message, ...]:
        """
        Messages to send after the hard state, the entries and the snapshot are stored.
        """
    @property
    def read_states(self, /) -> tuple[ReadState, ...]:
        """
        Answers to `RawNode.read_index`.
        """
    @property
    def snapshot(self, /) -> Snapshot | None:
        """
        A snapshot to store and to restore, or None. It replaces the log and the application's state.
        """
    @property
    def soft_state(self, /) -> SoftState | None:
        """
        The leader and this node's role if they have changed, or None.
        """

@final
class Snapshot:
    """
    A snapshot of the application's state. It replaces the log up to its index (section 7).
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, data: bytes | None = None, metadata: SnapshotMetadata | None = None) -> Snapshot: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def data(self, /) -> bytes:
        """
        The application's state, or a reference to it.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> Snapshot:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def metadata(self, /) -> SnapshotMetadata:
        """
        The snapshot's position and members.
        """
    def replace(self, /, *, data: bytes | None = None, metadata: SnapshotMetadata | None = None) -> Snapshot:
        """
        Return a copy with new values for the given fields.
        """

@final
class SnapshotMetadata:
    """
    The position and the members of a snapshot.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, conf_state: ConfState | None = None, index: SupportsIndex | None = None, term: SupportsIndex | None = None) -> SnapshotMetadata: ...
    def __reduce__(self, /) -> "tuple[Any, tuple[bytes]]":
        """
        For pickle and copy.
        """
    def __repr__(self, /) -> str:
        """
        The fields that are not 0 or empty. Long values are truncated.
        """
    @property
    def conf_state(self, /) -> ConfState:
        """
        The members at `index`.
        """
    @classmethod
    def decode(cls, /, data: bytes) -> SnapshotMetadata:
        """
        Return the message with this protobuf encoding, which any implementation may have written. Raises
        `CodecError`.
        """
    def encode(self, /) -> bytes:
        """
        Return the protobuf encoding, with the same bytes as raft-rs writes.
        """
    @property
    def index(self, /) -> int:
        """
        Index of the last entry that the snapshot contains.
        """
    def replace(self, /, *, conf_state: ConfState | None = None, index: SupportsIndex | None = None, term: SupportsIndex | None = None) -> SnapshotMetadata:
        """
        Return a copy with new values for the given fields.
        """
    @property
    def term(self, /) -> int:
        """
        Term of that entry.
        """

@final
class SoftState:
    """
    The leader and this node's role. They need not be stored.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether all fields are equal.
        """
    def __getnewargs_ex__(self, /) -> "tuple[tuple[()], dict[str, Any]]":
        """
        For pickle and copy.
        """
    def __hash__(self, /) -> int:
        """
        The hash of all fields.
        """
    def __new__(cls, /, *, leader_id: SupportsIndex = 0, raft_state: StateRole | None = None) -> SoftState: ...
    def __repr__(self, /) -> str:
        """
        The fields that are not 0, empty or None. Long values are truncated.
        """
    @property
    def leader_id(self, /) -> int:
        """
        The leader's ID, or 0 if it is unknown.
        """
    @property
    def raft_state(self, /) -> StateRole:
        """
        This node's role.
        """

@final
class Status:
    """
    The status of a node.
    """
    def __eq__(self, value: object, /) -> bool: ...
    def __ne__(self, value: object, /) -> bool: ...
    def __repr__(self, /) -> str:
        """
        The fields that are not empty.
        """
    @property
    def applied(self, /) -> int:
        """
        The highest index that the application has reported as applied.
        """
    @property
    def hard_state(self, /) -> HardState:
        """
        The term, vote and commit index.
        """
    @property
    def id(self, /) -> int:
        """
        The node's id.
        """
    @property
    def progress(self, /) -> dict[int, Progress] | None:
        """
        The progress of each member if this node leads, or None.
        """
    @property
    def soft_state(self, /) -> SoftState:
        """
        The leader and the node's role.
        """

@final
class Unstable:
    """
    The entries and the snapshot that a node has not stored yet.
    """
    def __eq__(self, value: object, /) -> bool: ...
    def __ne__(self, value: object, /) -> bool: ...
    def __repr__(self, /) -> str:
        """
        The fields that are not empty.
        """
    @property
    def entries(self, /) -> list[Entry]:
        """
        The entries, in order.
        """
    @property
    def entries_size(self, /) -> int:
        """
        The size of `entries` in bytes.
        """
    @property
    def offset(self, /) -> int:
        """
        Index of the first of `entries`, or of the next one to append.
        """
    @property
    def snapshot(self, /) -> Snapshot | None:
        """
        The snapshot, which replaces all entries before `entries`; or None.
        """

def check_config(config: Config) -> None:
    """
    Raise `ConfigInvalidError` if raft-rs would refuse this `Config`.
    """

def restore(conf_state: ConfState, *, next_idx: "int" = 1, max_inflight: "int" = 256) -> ProgressTracker:
    """
    Return the tracker of a node that starts with the members in `conf_state`. `next_idx` is the index of the first
    entry that this node, as the leader, would send to each member. Raises `ConfChangeError` if no changes can lead to
    these members.
    """
