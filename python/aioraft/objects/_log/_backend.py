"""`Backend` is the interface through which objects use one *route* of a log: a local replica, or a session.

`LocalBackend` implements it for this node's replica, and `RemoteBackend` for a session with a host.

A back end encodes, checks and answers. Only the binding's `Log` sends.
"""

from __future__ import annotations

import abc
import asyncio
import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol, TypeAlias, TypeVar, cast, final

from ..._binding._errors import ApplyError, ConfigError, KeyReusedError, MemoryLimitError
from ..._binding._input_copies import copy_deeply
from ..._binding._log._log import Log
from ..._binding._log._object_request_hooks import HostResult
from ..._binding._log._proposal import Proposal
from ..._binding._log._route import Route, not_sent_error
from ..._binding._runtime._deadline import Deadline
from ..._binding._wire._entries import OBJECT
from ..._core import ProposalOptions
from .._wire._queries import Browse
from .._wire._row_pages import Page
from .._wire._transactions import Commit, Guarded, Reading, ReadRequest
from .._wire._type_ids import TypeId

if TYPE_CHECKING:  # an object calls its back end, which encodes the call by the class of that object
    from .._classes._bound_command import Method
    from .._classes._replicated import Replicated
from .._classes._signature import PinnedArguments, Signature

CHECK_AGAIN_S: Final = 0.5
"""How often a command that waits for announcements checks which members are connected."""


_FIRST_BACKOFF_S: Final = 0.005

_NO_LOCK: Final = (0, 0, 0)
"""The fence of a `Compound` whose caller holds no lock. It always holds, and needs the same format as any other fence
(rule R1)."""

CHECKED_COMMAND: Final = ProposalOptions(kind=OBJECT)
CHECKED_COMPOUND: Final = ProposalOptions(kind=OBJECT, fences=[_NO_LOCK])
# A client's host checks the arguments and the version of these before it proposes them, and may decline them.
UNCHECKED_COMMAND: Final = ProposalOptions(kind=OBJECT, unchecked=True)
UNCHECKED_COMPOUND: Final = ProposalOptions(kind=OBJECT, unchecked=True, fences=[_NO_LOCK])

T = TypeVar("T")

Call: TypeAlias = tuple["Replicated", str, tuple[Any, ...], dict[str, Any]]
"""An object, the name of a command or query, and the arguments."""


@final
@dataclasses.dataclass(slots=True)
class Compound:
    """A transaction, or a command with an idempotency key."""

    what: str
    """Its name in errors."""
    content: Commit | Guarded
    methods: list[Method]
    """The command of each of its steps."""


ObjectRequest: TypeAlias = Call | Compound
"""What the objects pass to `Log.send`."""


@dataclasses.dataclass(slots=True)
class ObjectProposal(Proposal):
    """A `Proposal` of an `ObjectRequest`. It narrows two fields, which are never assigned again."""

    request: ObjectRequest  # pyright: ignore[reportIncompatibleVariableOverride]
    method: Method | None = None  # pyright: ignore[reportIncompatibleVariableOverride]
    """For a single command, the version in which it was encoded. That version decodes the result."""


class ReplicaReader(Protocol):
    """The methods with which a replica answers the reads of clients."""

    def run_query(self, name: str, query: str, arguments: bytes, type_number: int) -> Any: ...
    def read_for_client(self, request: ReadRequest) -> Reading | None: ...


class Backend(abc.ABC):
    """One route's implementation of commands, queries and transactions.

    The binding uses only the steps of `Log.send`, and the three members before them.
    """

    def __init__(self, route: Route) -> None:
        self.route = route
        self.objects: dict[str, Replicated] = {}

    @abc.abstractmethod
    def serve(self, log: Log) -> None:
        """Let the objects call `log`."""

    def unfinished_calls(self) -> set[asyncio.Task[None]]:
        return {call for target in self.objects.values() for call in target._home._aioraft_unfinished}

    # The steps of `Log.send`

    def pin(self, request: ObjectRequest) -> ObjectRequest:
        """Return a request whose later encodings have the present values of its arguments."""
        return request if isinstance(request, Compound) else pin_arguments(request)

    @abc.abstractmethod
    def encode(self, request: ObjectRequest) -> ObjectProposal | None:
        """Encode a request without waiting. Return None if only `negotiate` can encode it."""

    @abc.abstractmethod
    async def negotiate(self, request: ObjectRequest, declined: bytes | None, deadline: Deadline) -> ObjectProposal:
        """Wait until all serving members can apply a request in some version, and encode it in that version."""

    def subjects_of(self, request: ObjectRequest) -> dict[str | None, Replicated]:
        """Return the objects that a request writes to, by name."""
        if isinstance(request, Compound):
            return {method.target._name: method.target for method in request.methods}
        target, *_ = request
        return {target._name: target}

    async def reserve_memory(self, proposal: ObjectProposal, deadline: Deadline) -> int:
        """Wait until all voters have memory for a proposal, and return its size. For a session, the host does that."""
        return 0

    def decode(self, proposal: ObjectProposal, result: HostResult) -> Any:
        """Return the result that a host has sent, with its declared type. Only the back end of a session gets one."""
        raise NotImplementedError

    def complete_error(self, proposal: ObjectProposal, error: ApplyError) -> None:
        """Raise the cause of `error` if it is the `KeyReusedError` of `Queue.submit`.

        The back end of a session also gives the cause the class that its command declares. A replica has the original.
        """
        if isinstance(error.__cause__, KeyReusedError):
            raise error.__cause__ from None

    # Objects and queries

    def find(self, kind: Any, name: str) -> Replicated | None:
        """Return the object called `name`, if there is one; `kind.on` checks its class."""
        return self.objects.get(name)

    @abc.abstractmethod
    def own(self, target: Replicated) -> Replicated:
        """Return the object that stands for `target`, which may be of an earlier route."""

    @abc.abstractmethod
    async def query(self, call: Call, stale: bool, seconds: float | None) -> Any:
        """Return the result of an object's query."""

    @abc.abstractmethod
    async def next_result(self, target: Replicated, query: str, arguments: bytes, seen: bytes | None) -> bytes:
        """Wait for the next encoded result of a watched query, and return it.

        `WatchedObjectQueries.next` explains `seen`.
        """

    def answers_at(self, index: int) -> ReplicaReader | None:
        """Return this replica for a client in this process; None unless it is healthy and has applied entry `index`."""
        return None

    def signature_for_replica(self, target: Replicated, query: str) -> Signature:
        """Return what encodes a result straight from the object, and decodes it with this build's types."""
        return target._schema().queries[query]

    @abc.abstractmethod
    async def order(self, kind: Literal["drop", "switch"], name: str) -> list[str]:
        """Carry out an operator's `drop` or `switch` of an object: see `OperatorChanges.run`."""

    @abc.abstractmethod
    async def browse(self, asked: Browse) -> Page:
        """Return rows of an object for an operator, as a stale query would."""

    def announce_watch(self, target: Replicated) -> asyncio.Future[Any] | None:
        """Announce to the other replicas that `target` is watched: see `WatchAnnouncer.announce`.

        For a client, its node does that.
        """
        return None

    @abc.abstractmethod
    def future(self) -> asyncio.Future[None]:
        """Return a future for `Waiters`, which fails when the driver stops."""

    # Transactions, and commands with an idempotency key

    @abc.abstractmethod
    def check_transactions(self) -> None:
        """Raise unless a transaction can begin."""

    @abc.abstractmethod
    def type_id(self, target: Replicated) -> TypeId:
        """Return how the calls of `target` name their types."""

    @abc.abstractmethod
    async def follow_type_id(self, target: Replicated, sent: TypeId, error: ConfigError, deadline: Deadline) -> None:
        """Raise `error`, unless a call of `target` can be retried with another `type_id`."""

    @abc.abstractmethod
    def agreed(self, target: Replicated, command: str) -> Method | None:
        """Return the newest version of a command, if every voter is known to have it."""

    @abc.abstractmethod
    async def agree(self, call: Call, deadline: Deadline) -> Method:
        """Return the newest version of a command that every voter knows, and that takes these arguments."""

    @abc.abstractmethod
    async def read(
        self, request: ReadRequest, deadline: Deadline, targets: Sequence[Replicated] = ()
    ) -> Reading | None:
        """Have a replica answer the reads of a transaction: see `Reader.read`. `targets` are the objects of its asks.

        The first request of an attempt, which has no `read_index`, sees all that was committed before it.
        """

    @abc.abstractmethod
    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        """Return whether the commit with this number, whose entry follows `after`, was applied; None if unknown."""


def pin_arguments(call: Call) -> Call:
    """Encode a command or query now, because its caller may change the arguments during a wait."""
    target, name, args, kwargs = call
    if type(args) is PinnedArguments:
        return call
    class_schema = target._schema()
    versions = class_schema.commands.get(name)
    newest = class_schema.queries[name] if versions is None else versions[max(versions)]
    try:
        return target, name, PinnedArguments.of(args, newest, newest.encode(args, kwargs)), kwargs
    except (TypeError, MemoryLimitError):
        return call  # raised again when it is sent. A retry with an idempotency key may not get that far


def copy_arguments(call: Call) -> Call:
    """Return a call with copies of its arguments, for a caller that needs their values after a wait."""
    target, name, args, kwargs = call
    return target, name, copy_deeply(args), copy_deeply(kwargs)


def backend_of(route: Route) -> Backend:
    """Return the back end of a route. Raises `ConfigError` if the route has no objects."""
    if route.backend is None:
        raise route.no_backend_error()
    return cast("Backend", route.backend)


async def back_off_for_admission(what: str, reason: str, last_s: float, deadline: Deadline) -> float:
    """Wait before an entry is checked again, and return for how long. Memory becomes free without any event."""
    seconds = min(2 * last_s, CHECK_AGAIN_S) or _FIRST_BACKOFF_S
    if (left_s := deadline.seconds()) is not None and left_s <= seconds:
        raise not_sent_error(what, reason)
    await asyncio.sleep(seconds)
    return seconds
