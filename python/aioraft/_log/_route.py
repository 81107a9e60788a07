"""`Route`: one core, through which a `Log` is reached for as long as that core lives.

A `Replica` is the local route, and a `Session` the remote one. They encode, check and answer; only the `Log` sends.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import copy
import dataclasses
import functools
import math
from collections.abc import Callable, Collection, Generator, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol, TypeAlias, TypeVar

from .. import _core
from .._background._loops import Loops
from .._config import Config
from .._core import Core
from .._errors import ApplyError, ConfigError, FatalError, NodeClosedError, Outcome, ProposalTimeoutError, RaftError
from .._memory import Budget
from .._runtime._pacing import Deadline
from .._wire._contents import Page
from .._wire._entries import Data
from .._wire._moved import CopyMovedError
from .._wire._questions import Browse, ReadTogether
from .._wire._transactions import (
    Ask,
    Commit,
    Guarded,
    Read,
    Reading,
)
from ._claims import Claims, Leftovers, LockCounts
from ._fences import LogId

if (
    TYPE_CHECKING
):  # an object calls its log, whose route encodes by that object's class. This layer only passes them on.
    from ..objects._classes._methods import Method
    from ..objects._classes._replicated import Replicated


CHECK_AGAIN_S: Final = 0.5
"""How often a command that waits for notes checks which members are connected."""


_FIRST_PAUSE_S: Final = 0.005

T = TypeVar("T")

Call: TypeAlias = tuple["Replicated", str, tuple[Any, ...], dict[str, Any]]
"""An object, the name of a command or query, and the arguments."""


@dataclasses.dataclass(slots=True)
class Plain:
    """A command for the application's state machine."""

    data: Data
    key: str | None


@dataclasses.dataclass(slots=True)
class Compound:
    """A transaction, or a command with a key or a fence."""

    what: str
    """Its name in errors."""
    content: Commit | Guarded
    methods: list[Method]
    """That of each step."""


Request: TypeAlias = Call | Plain | Compound

Outgoing: TypeAlias = tuple[Data, "Method | None", int | None, bool]
"""The data of an entry; the version of a `Call`; the bytes that it counts for while it is in flight, or None if it must
wait for them; and whether the host has yet to check it. A plain tuple, because each command makes one."""


class Answering(Protocol):
    """What a copy does for the reads of clients."""

    def run_query(self, name: str, query: str, arguments: bytes, generation: int) -> Any: ...
    def read_together(self, question: ReadTogether) -> Reading: ...


class Route(abc.ABC):
    objects: dict[str, Replicated]

    def __init__(self, name: str, config: Config, beside: Route | None, group: int) -> None:
        """`name` is for errors. `beside` is another route of the same node or client, if there is one."""
        self.name = name
        self.config = config
        self.log_id: LogId = LogId(Loops(config.close_timeout) if beside is None else beside.log_id.home, group)
        self.lock_totals: LockCounts = LockCounts() if beside is None else beside.lock_totals
        self.of_first_group: Route = beside.of_first_group if beside is not None and group else self
        self.core: Core | None = None
        self.is_remote = False
        self.is_closing = False
        self.clock: Callable[[], float] | None = None
        """That of the event loop, if a request can come back unsent from this route. Others need no time of start."""
        self.budget: Budget | None = None
        """Counts the commands in flight. For a remote route, the host does that."""
        self.session_ttl = math.inf
        self.held: Claims | None = None
        """The locks that are held or awaited through this route. Created at the first use."""

    # The core

    def started_core(self) -> Core:
        """Raises if it is not started. After its end, the core's own methods raise."""
        if self.core is None:
            raise self.not_running_error()
        return self.core

    def running_core(self) -> Core:
        """Return the core if it runs. Raises if it has stopped, is closed or is closing."""
        core = self.started_core()
        stopped = core.stopped
        if stopped is not None:
            error = copy.copy(stopped)  # a copy, so that each call has its own traceback
            if isinstance(error, RaftError):
                error.outcome = Outcome.NOT_COMMITTED
            raise error from stopped.__cause__
        if self.is_closing:
            raise self.not_running_error()
        return core

    def not_running_error(self) -> NodeClosedError:
        if self.is_closing:
            return NodeClosedError(f"{self.name} is closed")
        return NodeClosedError(f"{self.name} is not started: call its start(), or use it as a context manager")

    @property
    def is_open(self) -> bool:
        return self.core is not None and self.core.stopped is None and not self.is_closing

    @property
    def has_moved(self) -> bool:
        return isinstance(self.started_core().stopped, CopyMovedError)

    def outdate(self) -> None:  # noqa: B027 - only a copy has a state
        """This route has ended, and its log goes on through another one."""

    def claims(self) -> Claims:
        core = self.running_core()
        if self.held is None:
            timeout, leftovers = self.config.propose_timeout, self._leftovers()
            self.held = Claims(
                core, _core.Claims(core), timeout, self.session_ttl, leftovers, self.lock_totals, self.log_id
            )
            self.held.on_claim = functools.partial(self.log_id.home.on_claim, self.log_id.group)
        return self.held

    def _leftovers(self) -> Leftovers | None:
        """Return the claims that this node's earlier copies have left, if this is a node's copy of a group."""
        return None

    # The steps of `Log.send`

    @abc.abstractmethod
    def prepare(self, request: Call | Compound) -> Outgoing | None:
        """Encode a request. Return None if that needs `negotiate`."""

    @abc.abstractmethod
    async def negotiate(self, request: Call | Compound, declined: bytes | None, deadline: Deadline) -> Outgoing:
        """Wait until all serving members can apply a request in some version, and encode it in that."""

    async def reserve(self, request: Call | Compound, data: bytes, version: Method | None, deadline: Deadline) -> int:
        """Wait until the voters have memory for a request, and return the bytes that it counts for."""
        return 0

    def decode(self, request: Request, version: Method | None, result: Any) -> Any:
        """Return a result with its declared type. Called for remote routes."""
        return result

    def cause_of(self, error: ApplyError, version: Method | None) -> BaseException | None:
        """Return what a command has raised, with its declared class."""
        return error.__cause__

    async def key_lifetime(self, deadline: Deadline) -> float:
        return self.config.key_lifetime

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
    async def query_machine(self, question: bytes, stale: bool, seconds: float | None) -> Any:
        """Return the answer of the application's state machine."""

    @abc.abstractmethod
    async def next_result(self, target: Replicated, query: str, arguments: bytes, seen: bytes | None) -> bytes:
        """As `Results.next`."""

    def declares(self, name: str) -> bool:
        """Whether this process has made that object. A client that has only found it does not know its limits."""
        return True

    def answers_at(self, index: int) -> Answering | None:
        """For a client in this process. None unless this is a sound copy that has applied the entry `index`."""
        return None

    def as_read(self, target: Replicated, query: str, result: T) -> T:
        """Return a result with the types of this build, if it comes straight from this node's copy."""
        return result

    @abc.abstractmethod
    async def order(self, kind: Literal["drop", "switch"], name: str) -> list[str]:
        """See `Orders.run`."""

    @abc.abstractmethod
    async def browse(self, asked: Browse) -> Page:
        """Return rows of an object for an operator, as a stale query would."""

    def announce_watch(self, target: Replicated) -> asyncio.Future[Any] | None:
        """See `WatchAnnouncer.announce`. For a client, its node does that."""
        return None

    @abc.abstractmethod
    def future(self) -> asyncio.Future[None]:
        """Return a future for `Waiters`, which fails when the core ends."""

    # What a `Compound` is made from

    @abc.abstractmethod
    def check_transactions(self) -> None:
        """Raise unless a transaction can begin."""

    @abc.abstractmethod
    def generation(self, target: Replicated) -> int: ...

    @abc.abstractmethod
    async def follow_generation(self, target: Replicated, sent: int, error: ConfigError, deadline: Deadline) -> None:
        """Raise `error`, unless a call of `target` can be repeated with the node's generation."""

    @abc.abstractmethod
    def agreed(self, target: Replicated, command: str) -> Method | None:
        """Return the newest version of a command, if every voter is known to have it."""

    @abc.abstractmethod
    async def agree(self, call: Call, deadline: Deadline) -> Method:
        """Return the newest version of a command that every voter knows, and that takes these arguments."""

    @abc.abstractmethod
    async def read(
        self,
        index: int | None,
        reads: Collection[Read] | None,
        asks: Sequence[Ask],
        deadline: Deadline,
        targets: Sequence[Replicated] = (),
    ) -> Reading:
        """See `Reader.read`. The first read, without an `index`, is linearizable. `targets` are those of `asks`."""

    @abc.abstractmethod
    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        """See `Reader.was_applied`."""


def not_sent_error(what: str, reason: str) -> ProposalTimeoutError:
    """Return the error for a command whose deadline passed before it could be sent."""
    return ProposalTimeoutError(f"{what} was not sent: {reason}")


@contextlib.contextmanager
def before_sending(what: str, why: Callable[[], str | None] = lambda: None) -> Generator[None]:
    """Surround a wait of a command that is not proposed yet, so that its errors say so. `why` explains a timeout."""
    try:
        yield
    except ProposalTimeoutError:  # a wait inside of this one has explained it
        raise
    except TimeoutError as error:
        raise not_sent_error(what, why() or str(error)) from error
    except (FatalError, NodeClosedError) as error:
        error.outcome = Outcome.NOT_COMMITTED
        raise


async def pause_for_admission(what: str, reason: str, last_s: float, deadline: Deadline) -> float:
    """Wait before an entry is checked again, and return for how long. Memory becomes free without any event."""
    seconds = min(2 * last_s, CHECK_AGAIN_S) or _FIRST_PAUSE_S
    if (left_s := deadline.seconds()) is not None and left_s <= seconds:
        raise not_sent_error(what, reason)
    await asyncio.sleep(seconds)
    return seconds
