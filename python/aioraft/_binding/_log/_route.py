"""`Route`: the way from a `Log` to the cluster through one Rust driver, for as long as that driver runs.

A `Replica` is the local route, and a `Session` on another node is the remote one. Only the `Log` sends through them.
"""

from __future__ import annotations

import abc
import contextlib
import copy
import functools
import math
from collections.abc import Awaitable, Callable, Generator
from typing import Any

from ... import _core
from ..._core import DriverHandle
from .._background._handler_loops import Loops
from .._config import Config
from .._errors import ConfigError, FatalError, NodeClosedError, Outcome, ProposalTimeoutError, RaftError
from .._memory import Budget
from .._runtime._deadline import Deadline
from .._wire._first_calls import FirstCall
from .._wire._moved import CopyMovedError
from .._wire._version_reports import VersionReport
from .._wire._watched_result import Answer
from ._claims import Claims, Leftovers, LockCounts
from ._fences import LogId
from ._object_request_hooks import AnyBackend
from ._version_gate import VersionGate


class Route(abc.ABC):
    """The driver, the locks and the back end through which a process uses one log."""

    def __init__(self, name: str, config: Config, beside: Route | None, group: int) -> None:
        """`name` appears in errors. `group` is the number of the log, which is 0 for the main log.

        `beside` is another route of the same node or client, if there is one. They share background loops and counters.
        """
        self.name = name
        self.config = config
        self.log_id: LogId = LogId(Loops(config.close_timeout) if beside is None else beside.log_id.home, group)
        """Identifies the log in this process: the background loops of its node or client, and its group."""
        self.lock_totals: LockCounts = LockCounts() if beside is None else beside.lock_totals
        """The lock metrics of the whole node or client."""
        self.of_main_log: Route = beside.of_main_log if beside is not None and group else self
        """The route to the main log of the same node or client, which is this route unless it serves a group."""
        self.driver: DriverHandle | None = None
        self.is_remote = False
        self.is_closing = False
        self.is_serving = True
        """False if a read must pass `wait_until_serving` first. The host of a session checks that itself."""
        self.is_quarantined = False
        """Whether linearizable reads must pass it too, because this route's state has diverged (rule H7)."""
        self.clock: Callable[[], float] | None = None
        """The event loop's clock, if this route can return a request unsent, so that a retry needs its start time."""
        self.budget: Budget | None = None
        """Counts the memory of the commands in flight. For a remote route, the host does that."""
        self.session_ttl = math.inf
        """The seconds without contact after which a session expires, with its locks. A replica never does."""
        self.held: Claims | None = None
        """The locks that are held or awaited through this route. Created at the first use."""
        self.backend: AnyBackend | None = None
        """None if only a state machine and locks use this route."""

    # The driver

    def started_driver(self) -> DriverHandle:
        """Return the driver. Raises `NodeClosedError` before the start; after the end, the driver's methods raise."""
        if self.driver is None:
            raise self.not_running_error()
        return self.driver

    def running_driver(self) -> DriverHandle:
        """Return the driver if it is running. Raises if it has stopped, is closed or is closing."""
        driver = self.driver
        if driver is None:
            raise self.not_running_error()
        stopped = driver.stopped
        if stopped is not None:
            error = copy.copy(stopped)  # a copy, so that each call has its own traceback
            if isinstance(error, RaftError):
                error.outcome = Outcome.NOT_COMMITTED
            raise error from stopped.__cause__
        if self.is_closing:
            raise self.not_running_error()
        return driver

    def not_running_error(self) -> NodeClosedError:
        """Return the error for a call that comes before the start, or after the close has begun."""
        if self.is_closing:
            return NodeClosedError(f"{self.name} is closed")
        return NodeClosedError(f"{self.name} is not started: call its start(), or use it as a context manager")

    @property
    def is_open(self) -> bool:
        """Whether the route takes calls: it has started, and has neither stopped nor begun to close."""
        return self.driver is not None and self.driver.stopped is None and not self.is_closing

    @property
    def has_moved(self) -> bool:
        """Whether the driver has ended because this node's replica of the group has moved to another node."""
        return isinstance(self.started_driver().stopped, CopyMovedError)

    def outdate(self) -> None:  # noqa: B027 - only a replica has a state
        """Called when the log continues on another route. A replica then refuses further reads of its stale state."""

    async def wait_until_serving(self, seconds: float | None) -> None:  # noqa: B027 - only a replica has a state
        """Wait until this route may serve stale reads."""

    def claims(self) -> Claims:
        """Return the locks of this route, creating their `Claims` at first use. Raises unless the route is open."""
        driver = self.running_driver()
        if self.held is None:
            timeout = self.config.propose_timeout
            leftovers = self._leftovers()
            self.held = Claims(
                driver, _core.Claims(driver), timeout, self.session_ttl, leftovers, self.lock_totals, self.log_id
            )
            # A worker uses this hook to record its session, so that the node can free its locks if it is killed.
            self.held.on_claim = functools.partial(self.log_id.home.on_claim, self.log_id.group)
            self.held.describe_node_failure = self.log_id.home.describe_node_failure
        return self.held

    @functools.cached_property
    def version_gate(self) -> VersionGate:
        """Holds back the calls on this route that need a version of the state machine."""
        return VersionGate(self)

    def _leftovers(self) -> Leftovers | None:
        """Return the claims that this node's earlier replicas have left, if this is a replica of a group."""
        return None

    # What differs between a replica and a session

    def declared_result_decoder(self) -> Callable[[bytes], object] | None:
        """Return the decoder for the result type that the state machine declares, if calls here return its classes."""
        return None

    async def host_time_ns(self, seconds: float | None) -> int | None:
        """Return the time of day of a session's host; None if this process must use its own clock, as a node does."""
        return None

    @abc.abstractmethod
    async def key_lifetime(self, deadline: Deadline) -> float:
        """Return for how many seconds the cluster is to remember an idempotency key."""

    @abc.abstractmethod
    async def first_call(self, digest: bytes, repeat: int, deadline: Deadline) -> FirstCall | None:
        """Return the first call with the idempotency key of this `digest`. The entry at index `repeat` is its retry.

        Return None if it is not known. Raises `OutcomeUnknownError` if the host does not answer in time.
        """

    @abc.abstractmethod
    async def query_machine(self, question: bytes, stale: bool, seconds: float | None, copies: bool = True) -> Any:
        """Return the result of the state machine's `query`. The read is linearizable unless `stale`.

        Without `copies`, the result may be a part of the state, and the caller must encode it at once.
        """

    @abc.abstractmethod
    def next_answer(self, question: bytes, seen: bytes, after: int, *, wants_pickle: bool) -> Awaitable[Answer]:
        """Return the state machine's answer once its digest differs from `seen`, at the index `after` or later."""

    @abc.abstractmethod
    async def report_version(self, needed: int, *, stale: bool) -> VersionReport:
        """Return whether this version of the state machine is in effect, or else what prevents the upgrade."""

    def required_backend(self) -> AnyBackend:
        """Return the back end of the replicated objects. Raises `ConfigError` if there are none."""
        if self.backend is None:
            raise self.no_backend_error()
        return self.backend

    def no_backend_error(self) -> ConfigError:
        """Return the error for a call that needs replicated objects, on a node that has only a state machine."""
        return ConfigError(f"{self.name} has no replicated objects, which transactions need: see objects=")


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
