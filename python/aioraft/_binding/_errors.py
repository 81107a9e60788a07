"""Every public exception of aioraft, and what it means for the call that raised it.

RaftError                          `.outcome` says what became of the proposal, or is None if there was none
 ├── ConfigError                   an argument or a `Config` field is wrong                       (also ValueError)
 ├── FatalError                    this node has stopped and will answer no more calls
 │    ├── RemovedError             ... because the others have removed it from the cluster
 │    └── SupersededError          ... because the cluster was recovered without it
 ├── NodeClosedError               the node was closed, or not started yet
 ├── ProposalError                 this `propose` failed; the node continues
 │    ├── NotCommittedError        not applied anywhere, and never will be: safe to retry
 │    │    ├── ProposalTimeoutError     the deadline passed before it left this process          (also TimeoutError)
 │    │    ├── MemoryLimitError         a voter has no memory for it, or `Config.max_state_bytes` is reached
 │    │    ├── UnknownFieldError        it would erase what another build has stored in a value
 │    │    ├── UpgradeError             it `needs` a version, and `upgrade` raised: that is the `__cause__`
 │    │    └── ProposalTooLargeError    longer than `Config.max_entry_bytes`                       (also ValueError)
 │    ├── OutcomeUnknownError      the deadline passed while it was in flight: it may be applied  (also TimeoutError)
 │    ├── AppliedWithoutResultError     applied exactly once, but its result is not known here
 │    ├── KeyReusedError           its idempotency key belongs to another call, which was applied
 │    └── ApplyError               applied; `apply` raised, and that exception is the `__cause__`
 │         └── UnreadableResultError    `apply` succeeded, but its result is lost        (also UnreadableValueError)
 ├── ReadTimeoutError              a barrier, or a wait for a leader, passed its deadline         (also TimeoutError)
 ├── UnreadableValueError          a stored value does not fit this build's type                     (also TypeError)
 ├── SnapshotError                 this `snapshot` failed, or there can be none; the node continues
 │    └── SnapshotTimeoutError          its deadline passed; the snapshot continues              (also TimeoutError)
 ├── TransferError                 this `transfer_leader` failed, and says why; the node continues
 │    └── TransferTimeoutError          its deadline passed before another node led              (also TimeoutError)
 ├── MembershipError               this change of the members failed, and says why; the node continues
 │    └── MembershipTimeoutError        its deadline passed                                      (also TimeoutError)
 ├── RemoteError                   a node raised an exception of a class that clients do not have
 ├── JobError                      a job has no result: it was dead-lettered, cancelled or forgotten
 ├── LockLostError                 a lock was lost while the code under it ran, or before a write that it fences
 ├── LockTimeoutError              a lock was not free before its deadline                        (also TimeoutError)
 ├── Compacted                     the log cannot continue after a reader's position: begin again from the state
 ├── MissedMessagesError           a topic no longer has messages that a subscriber has yet to get
 ├── ReentrantCallError            the call would have to wait for itself, as inside `apply`   (also RuntimeError)
 └── WrongLoopError                used from another event loop, thread or process             (also RuntimeError)

A cancelled call raises `asyncio.CancelledError`. Cancelling ends the waiting, not the proposal.
"""

from __future__ import annotations

import enum
import re
import types
from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

from .._importing import publish_errors

__all__ = [
    "AppliedWithoutResultError",
    "ApplyError",
    "Compacted",
    "ConfigError",
    "DivergenceWarning",
    "FatalError",
    "JobError",
    "KeyReusedError",
    "LockLostError",
    "LockTimeoutError",
    "MembershipError",
    "MembershipTimeoutError",
    "MemoryLimitError",
    "MissedMessagesError",
    "NodeClosedError",
    "NotCommittedError",
    "Outcome",
    "OutcomeUnknownError",
    "ProposalError",
    "ProposalTimeoutError",
    "ProposalTooLargeError",
    "RaftError",
    "ReadTimeoutError",
    "ReentrantCallError",
    "RemoteError",
    "RemovedError",
    "SnapshotError",
    "SnapshotTimeoutError",
    "SupersededError",
    "TransferError",
    "TransferTimeoutError",
    "UnknownFieldError",
    "UnreadableResultError",
    "UnreadableValueError",
    "UpgradeError",
    "UsageWarning",
    "WrongLoopError",
    "contains_pem",
    "describe_type",
    "exception_for_log",
    "exception_text",
    "format_bytes",
    "safe_repr",
]

_REPR_CHARS_MAX = 200
_EXCEPTION_CHARS_MAX = 1000

_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")

_PEM: Final = re.compile(r"-----(BEGIN|END)|\bM[A-Z][A-Za-z0-9+/]{60,}")
"""The BEGIN and END lines of a PEM file, or base64 text as at the beginning of every key and certificate."""


def cause_or_self(error: BaseException) -> BaseException:
    """Return the `__cause__` of `error` if it has one. That can be false, as an empty collection of errors is."""
    return error if error.__cause__ is None else error.__cause__


def safe_repr(value: object) -> str:
    """Return `repr(value)` for an error message: shortened, without keys and certificates, and never raising."""
    try:
        text = repr(value)
    except Exception:  # such as an int of thousands of digits
        text = f"<{type(value).__name__}>"
    if contains_pem(text):
        return f"<{type(value).__name__} with a key or certificate in it>"
    return text if len(text) <= _REPR_CHARS_MAX else f"{text[:_REPR_CHARS_MAX]}..."


def exception_text(error: BaseException) -> str:
    """Return a text such as "KeyError('nut')" for an exception of other code. Never raises.

    It shows no more than a traceback would. `repr` may: that of aiohttp's errors has the request's headers, and that of
    a UnicodeDecodeError all its bytes, which can be a whole command.
    """
    name = type(error).__name__
    try:
        message = str(error)
        if isinstance(error, RemoteError):  # a node has called this function
            return message
        if isinstance(error, BaseExceptionGroup):
            group = cast("BaseExceptionGroup[BaseException]", error)
            return f"{name}({group.message!r}, [{', '.join(map(exception_text, group.exceptions))}])"
        if type(error).__repr__ is BaseException.__repr__ and all(_shows(message, part) for part in error.args):
            return repr(error)
    except Exception:
        return name
    return f"{name}({message!r})" if message else f"{name}()"


def _shows(message: str, argument: object) -> bool:
    """Whether the message of an exception reveals all that the `repr` of this argument would."""
    return (type(argument) is str and argument in message) or repr(argument) in message


def exception_for_log(error: BaseException) -> str:
    """Return `exception_text` for a message: shortened, without keys and certificates. The driver calls this."""
    text = exception_text(error)
    if contains_pem(text):
        return f"<{type(error).__name__} with a key or certificate in it>"
    return text if len(text) <= _EXCEPTION_CHARS_MAX else f"{text[:_EXCEPTION_CHARS_MAX]}..."


def contains_pem(text: str) -> bool:
    """Whether `text` contains a part of a PEM file, which no message may show."""
    return _PEM.search(text) is not None


def describe_type(value: object) -> str:
    """Return the type of `value`, such as "an int", for errors that must not show commands or state."""
    name = type(value).__name__
    return f"{'an' if name[:1].lower() in 'aeiou' else 'a'} {name}"


def name_nodes(ids: Iterable[int]) -> str:
    """Return a phrase for a message, such as "node 1 and node 3"."""
    return " and ".join(f"node {node_id}" for node_id in ids)


def format_bytes(count: int) -> str:
    """Return a size for a message, such as "512 B" or "1.5 MiB"."""
    size = float(count)
    unit = 0
    while size >= 1024 and unit < len(_UNITS) - 1:
        size = size / 1024
        unit = unit + 1
    return f"{count} B" if unit == 0 else f"{size:.1f} {_UNITS[unit]}"


class Outcome(enum.Enum):
    """The outcome of a proposal whose `await` raised an error."""

    NOT_COMMITTED = "not committed"
    """No node has applied it, and none ever will. It is safe to retry."""
    APPLIED = "applied"
    """Every node applies it exactly once. The error is its result."""
    APPLIED_WITHOUT_RESULT = "applied without result"
    """Every node applies it exactly once, but this node does not know what `apply` returned. Do not retry it."""
    UNKNOWN = "unknown"
    """It may already be applied, be applied later, or never be applied. If it is retried, it may be applied twice."""


class RaftError(Exception):
    """The base class of all exceptions that aioraft raises intentionally."""

    outcome: Outcome | None = None
    """The outcome of the proposal; None if the call proposed nothing. Any call to a node that is not running has
    `NOT_COMMITTED`, since it has changed nothing."""

    _group: int | None = None
    """If a command has raised the cause of this error: in which group."""

    _lacks_object = False
    """Whether the program has given the call's object to no node or client. Trying again will not help."""
    _is_misuse = False
    """Whether the program has a bug for which a simulation fails its test, even if the program survives the error."""

    def __str__(self) -> str:
        # Subclasses keep further attributes in `args`, so that pickling and copying work. The first is the message.
        return str(self.args[0]) if self.args else ""


class ConfigError(RaftError, ValueError):
    """An argument or a `Config` field is invalid. The message names it, its value, and the valid values."""


class FatalError(RaftError):
    """This node has stopped: its disk failed, `apply` raised an error that other replicas may not raise, or an internal
    data safety check failed. The message says which. An exception from `apply` is the `__cause__`.

    All pending and later calls raise it. The files are left unchanged, and the other nodes continue. `outcome` is
    `Outcome.UNKNOWN` for a proposal that was in flight, because the other nodes may apply it; None for a start, a read
    or a wait that was in progress; and `Outcome.NOT_COMMITTED` for calls that came later, or were still waiting because
    of backpressure.
    """

    needs_new_process: bool
    """Whether the disk failed, or was full, while the node ran. Only a new process can then open the data directory."""

    def __init__(self, message: str, committed: bool | None = None, needs_new_process: bool = False) -> None:
        """`committed` is False if the proposal cannot have been committed, None if that is unknown."""
        super().__init__(message, committed)
        self.outcome = Outcome.UNKNOWN if committed is None else Outcome.NOT_COMMITTED
        self.needs_new_process = needs_new_process


class BuildRefusal(BaseException):
    """Marks the exceptions with which aioraft stops a node whose build does not fit the stored data. Their messages
    have the cause and the remedy.
    """


class OutdatedBuild(BuildRefusal):
    """The state machine was upgraded to a version that this build lacks."""


class FailedAfterCommit(OSError):
    """Stops a node whose database has committed its entries. The `FatalError` must not offer to skip one."""

    def __init__(self, step: str, error: Exception) -> None:
        """`step` says what has failed after the commit, and `error` is its exception."""
        super().__init__(f"the last entry is applied, but {step} ({exception_for_log(error)})")


class RemovedError(FatalError):
    """This node was removed from its cluster (`remove`, `replace`), and its ID is never reused.

    The other nodes have rejected it, or it has applied its removal. To use the machine again, add a node with a new ID
    and an empty data directory. A node with a `name`, and `voters` or `forget_after`, rejoins as a new member
    (docs/operations/scaling.md).
    """


class SupersededError(FatalError):
    """The cluster lost its quorum, and was recovered from another node's data directory (`aioraft recover`).

    The cluster has lost the entries that exist only on this node. To use the machine again, add a node with a new ID
    and an empty data directory.
    """


class NodeClosedError(RaftError):
    """The node was closed before the call finished, or is not started.

    `outcome` is `Outcome.UNKNOWN` for a proposal that had left this process, and otherwise `Outcome.NOT_COMMITTED`.
    """

    def __init__(self, message: str, committed: bool | None = False) -> None:
        """`committed` is False if the proposal cannot have been committed, None if that is unknown."""
        super().__init__(message, committed)
        self.outcome = Outcome.UNKNOWN if committed is None else Outcome.NOT_COMMITTED


class ProposalError(RaftError):
    """The proposal failed; `outcome` indicates whether it was applied. The node keeps running."""


class NotCommittedError(ProposalError):
    """No node has applied the proposal, and none ever will. It is safe to retry."""

    outcome: Outcome | None = Outcome.NOT_COMMITTED


class ProposalTimeoutError(NotCommittedError, TimeoutError):
    """The deadline passed before the proposal left this process, because of backpressure or a missing leader."""


class ProposalTooLargeError(NotCommittedError, ValueError):
    """The command exceeds `Config.max_entry_bytes` on this node or on the leader, or a client's query is too large."""


class UpgradeError(NotCommittedError):
    """The call `needs` a higher version of the state machine, whose `upgrade` raised the exception in `__cause__`.

    The version is unchanged, and the call was not made. A later call retries the upgrade, after a backoff of at least
    ten times the attempt's duration. If the backoff is more than four seconds, calls raise this error immediately until
    it has elapsed. A `SQLiteStateMachine` also refuses an upgrade to a schema with an index that would read the clock.
    """


class MemoryLimitError(NotCommittedError):
    """A voter has insufficient memory for this object command, or the state has reached `Config.max_state_bytes`.

    Reads and deletions still work. A retry helps only after data was deleted or the limit was raised, or with less data
    in one call. The message names the node, its limit, and the largest objects.

    A read raises it if there is not enough memory for its result: use `scan`, or read less data per call.
    """

    _limit = "memory"
    """Under which name `Metrics.limits` counts it."""


class OutcomeUnknownError(ProposalError, TimeoutError):
    """The deadline passed while the proposal was in flight. It may be applied already, later, or never.

    It is applied at most once. If you retry it, both proposals may be applied, even if the state does not show the
    first one yet. Proposals with the same `key` are applied only once.

    Clients also raise this when their session has expired, after `session_ttl` without contact. The message says which.
    """

    outcome: Outcome | None = Outcome.UNKNOWN


class AppliedWithoutResultError(ProposalError):
    """The proposal was applied exactly once, and its result is not known here.

    This node learned of a call without a `key` from a snapshot; or the call is a retry, and the first result with its
    `key` is not kept.
    """

    outcome: Outcome | None = Outcome.APPLIED_WITHOUT_RESULT

    accepted: bool | None = None
    """After a call with a `key`: True if the key's first call has returned, and False if it was rejected. None for a
    call without a key, and in the rare cases in which this node does not know (docs/reference/retries.md)."""

    def __init__(self, message: str, index: int) -> None:
        """`index` is the log index at or before which it was applied."""
        super().__init__(message, index)

    @property
    def index(self) -> int:
        """The log index at or before which the proposal was applied."""
        return int(self.args[1])


class _AboutValue(RaftError):
    """The base of the errors about one stored value, which they identify by `key` and `field`."""

    def __init__(self, message: str, key: Any = None, field: str = "") -> None:
        super().__init__(message, key, field)

    @property
    def key(self) -> Any:
        """The value's key; its position in a list; the lease of a queue's item; or a message's position."""
        return self.args[1]

    @property
    def field(self) -> str:
        """The part of the value, such as "Order.state"."""
        return str(self.args[2])


class UnknownFieldError(_AboutValue, NotCommittedError):
    """The call would overwrite a value containing a field that this build does not recognize and cannot preserve.
    Either the field is in an item of a list that the call changes, or the stored value went through different
    migrations than this build has. Nothing was changed. A retry does not help; the message describes the fix.
    """


class UnreadableValueError(_AboutValue, TypeError):
    """Another build stored a value that does not match this build's type, or a migration failed for it.

    The value stays stored, unless `outcome` is `APPLIED` after a `pop`. Other calls are not affected.

    `propose` and `query` raise it for a result that does not match their `result=`. Such a proposal is `APPLIED`.
    """

    values: Mapping[Any, Any] = types.MappingProxyType({})
    """All values of the result that could not be read, as builtin types, by key."""
    rest: Any = None
    """For a result with several values, the result without the unreadable ones."""


class JobError(RaftError):
    """`Queue.result` has no result to return. `Queue.status` has the job's last error."""

    def __init__(self, message: str, state: str | None = None) -> None:
        super().__init__(message, state)

    @property
    def state(self) -> str | None:
        """Either "failed" or "cancelled"; "done" if the result was not kept; None if the job is not known."""
        return None if self.args[1] is None else str(self.args[1])


class KeyReusedError(ProposalError):
    """The idempotency key, or a job's ID, belongs to another request: one with another operation, or with other data or
    another `fingerprint`. That request was applied, and `outcome` refers to it. This one was not applied, and its retry
    would not be applied either.
    """

    outcome: Outcome | None = Outcome.APPLIED_WITHOUT_RESULT

    def __init__(self, message: str, index: int) -> None:
        """`index` is the log index of the key's first call."""
        super().__init__(message, index)

    @property
    def index(self) -> int:
        """The log index of the key's first call."""
        return int(self.args[1])


class ApplyError(ProposalError):
    """`apply` raised an exception for this entry, which is the `__cause__`.

    The entry counts as applied: the state machine has seen it and will not see it again.

    Its subclass `UnreadableResultError` is raised for a command that succeeded, so treat an `ApplyError` as a rejection
    only if its `__cause__` is one of your own exceptions.
    """

    outcome: Outcome | None = Outcome.APPLIED

    def __init__(self, message: str, index: int) -> None:
        """`index` is the log index of the entry."""
        super().__init__(message, index)

    @property
    def index(self) -> int:
        """The log index of the entry."""
        return int(self.args[1])


class UnreadableResultError(ApplyError, UnreadableValueError):
    """`apply` succeeded, but its result cannot be serialized for a worker or client, or is too large.

    The command has taken effect, so do not retry it. The `__cause__` says what is wrong with the result.
    """

    def __init__(self, message: str, index: int) -> None:
        """`index` is the log index of the entry."""
        RaftError.__init__(self, message, index)

    @classmethod
    def _caused_by(cls, cause: Exception, index: int) -> UnreadableResultError:
        """Return the error for the command at `index`, whose result could not be encoded or decoded because
        of `cause`.
        """
        message = f"the command at index {index} has succeeded, so do not retry it, but its result cannot be delivered"
        return cls(f"{message}: {cause}", index)

    @property
    def key(self) -> Any:
        """Always None."""
        return None

    @property
    def field(self) -> str:
        """Always empty."""
        return ""


class ReadTimeoutError(RaftError, TimeoutError):
    """A read barrier, a wait for a leader, or `connect` timed out. Nothing was proposed, so it is safe to retry."""


class SnapshotError(RaftError):
    """The state machine has no method `snapshot`, or it raised an exception, or the disk failed or was full.

    The node keeps running, and retries later. Until then its log keeps the entries that the snapshot would have
    replaced.
    """


class SnapshotTimeoutError(SnapshotError, TimeoutError):
    """The deadline passed, but the snapshot continues; another `snapshot()` waits for it."""


class TransferError(RaftError):
    """Leadership transfer failed: this node was not the leader, or no voter could take over. The message says which.

    The node continues, and accepts proposals again.
    """


class TransferTimeoutError(TransferError, TimeoutError):
    """The deadline passed before another node became the leader. The target may still take over."""


class MembershipError(RaftError):
    """The membership change failed, or its outcome is unknown to this node. The message gives the reason.

    `outcome` is `Outcome.NOT_COMMITTED` if nothing has changed, and `Outcome.UNKNOWN` if the change may have taken
    effect, or may still do so. It is safe to retry the call: the same change is made only once.
    """

    def __init__(self, message: str, committed: bool | None = False) -> None:
        """`committed` is False if nothing has changed, None if that is unknown."""
        super().__init__(message, committed)
        self.outcome = Outcome.UNKNOWN if committed is None else Outcome.NOT_COMMITTED


class MembershipTimeoutError(MembershipError, TimeoutError):
    """The deadline passed: a learner has not caught up, there is no quorum, or another change is in progress."""


class RemoteError(RaftError):
    """Raised in a client for an exception that `apply` or `query` raised on a node.

    The message has the original's class and message, as in "OutOfStock('no nuts')".

    This is for an application's own exceptions, whose classes the client may not have. Builtin exceptions, such as
    ValueError, and aioraft's exceptions reach the client unchanged. After an error in `apply`, this is the `__cause__`
    of the `ApplyError`. An exception that a state machine, a command or a query declares with `raises=` reaches the
    client with its original class. For an undeclared one, the node's traceback is the `__cause__` of this error.
    """

    _details: dict[str, Any] | None = None
    """The attributes of an exception that `raises=` declares."""

    def __init__(self, message: str, type: str) -> None:
        """`type` is the class of the original exception, such as "shop.OutOfStock"."""
        super().__init__(message, type)

    @property
    def type(self) -> str:
        """The class of the original exception, such as "shop.OutOfStock"."""
        return str(self.args[1])

    def __repr__(self) -> str:
        return f"<aioraft.RemoteError: {self}>"


class LockLostError(RaftError):
    """The lock was lost while the body of its `async with` ran. Another node may hold it now.

    The body was cancelled before another node could get the lock, unless the event loop was blocked. If the body still
    writes with its fencing token, every resource that has seen a later token rejects the write.

    A write in the body of a lock, tick or term, or with `holding=`, raises it if that was lost before the write's
    entry. `outcome` is then `Outcome.NOT_COMMITTED`: the write was not applied. See `unfenced`.

    `aioraft.coordination.DistributedLock` raises a subclass that is also a TimeoutError.
    """

    def __init__(self, *args: object) -> None:
        """False as the second argument indicates that the call was not applied."""
        super().__init__(*args)
        if args[1:] == (False,):
            self.outcome = Outcome.NOT_COMMITTED


def is_fence_refusal(error: BaseException | None) -> bool:
    """Whether `error` only says that writes were refused, because their lock or term had ended."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_fence_refusal, cast("BaseExceptionGroup[BaseException]", error).exceptions))
    return isinstance(error, LockLostError) and error.outcome is Outcome.NOT_COMMITTED


class LockTimeoutError(RaftError, TimeoutError):
    """The lock did not become free before the deadline. The call no longer waits in its queue."""


class Compacted(RaftError):
    """A reader cannot resume from its position. Either log compaction removed the next entries, or the position refers
    to lost entries, a removed group or another cluster.

    Resume from the current state. Have the state machine keep `entry.index` in `apply` and in its snapshot, and return
    it from `query` together with the state. Then continue with `commits(after=max(index, error.restart))`
    (docs/guide/log.md#resuming-after-log-compaction).
    """

    def __init__(self, message: str, restart: int) -> None:
        """`restart` is the index after which the log begins."""
        super().__init__(message, restart)

    @property
    def restart(self) -> int:
        """The index after which the log begins. The state is usually ahead of it, and includes many later entries."""
        return int(self.args[1])


class MissedMessagesError(RaftError):
    """A subscriber cannot resume from its position in the topic: read the current state, and resubscribe.

    Either messages for that subscriber were dropped, or the position is from another topic, from a removed group, or
    from entries lost in `aioraft recover` or `aioraft restore`.

    `Connection.follow` of `aioraft.sqlite` raises it if the IDs of its table have gone back.
    """


class ReentrantCallError(RaftError, RuntimeError):
    """The call would have to wait for itself, for example because it was made inside `apply`. Or it would make the
    transaction in which it was made conflict with itself.
    """

    outcome: Outcome | None = Outcome.NOT_COMMITTED


class WrongLoopError(RaftError, RuntimeError):
    """A node belongs to the event loop, thread and process in which it was started, and was used from another."""

    outcome: Outcome | None = Outcome.NOT_COMMITTED


class UsageWarning(UserWarning):
    """A call is accepted, but probably does not do what was intended. The message suggests a fix.

    Make it an error in your tests, with `filterwarnings = error::aioraft.UsageWarning` in `pytest.ini`.
    """


class DivergenceWarning(RuntimeWarning):
    """No longer issued: a test cluster raises AssertionError if its replicas have diverged.

    The class remains, so that a `filterwarnings` setting that names it stays valid.
    """


publish_errors("aioraft", [globals()[name] for name in __all__])
