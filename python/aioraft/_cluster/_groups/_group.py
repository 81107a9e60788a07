"""`Group`: the methods of one group, and the checks of its state."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar, cast

from ..._config import Config
from ..._errors import (
    ConfigError,
    NodeClosedError,
    safe_repr,
)
from ..._log._fences import LogId
from ..._replica._compared_machine import ComparedMachine
from ..._replica._objects import Objects
from ..._replica._replica import Replica
from ..._state_machine import StateMachine, is_claimed
from ..._wire._metrics import LockMetrics
from ...coordination._holders import LockCounts
from ...objects._replicated import UNATTACHED, Replicated
from .._calls import ReplicaCalls

if TYPE_CHECKING:
    from ..._core import Core
    from ..._replica._replay import ReplayCheck
    from .._changes import MemberInfo

__all__ = ["STATE", "Group", "Home", "HomeNode", "check_state", "make_state"]

S = TypeVar("S")

STATE: Final = "state"
"""If a group's state is a replicated object, that object has this name in the group."""


class Home(Protocol):
    """What a group needs of the node or client that has opened it."""

    _has_left_groups: bool
    _is_process_ending: bool
    _lock_totals: LockCounts
    _log_id: LogId

    @property
    def config(self) -> Config: ...
    @property
    def cluster(self) -> str: ...
    @property
    def _core(self) -> Core: ...
    def _running_core(self) -> Core: ...


class HomeNode(Home, Replica, Protocol):
    """What the groups of a node need of it."""

    @property
    def address(self) -> str: ...
    def _not_running_error(self) -> NodeClosedError: ...
    def _new_replay_check(
        self, wrapper: Objects | ComparedMachine, machine: StateMachine[Any], group: str | None
    ) -> ReplayCheck | None: ...


class Group(ReplicaCalls[Any], Generic[S]):
    """One group: a log with its own leader, state, locks, elections and timers. Made by `Groups.open`.

    It has the methods of `Node`, except those that change the members: a group has copies on all members of the
    cluster, or on `replicas` of them, and follows changes of the members by itself. It starts and ends with the node.

    If the state fails in a way that stops a node (see `StateMachine.apply`), only this node's copy of the group stops.
    Its calls raise `FatalError` until it is rebuilt from a healthy copy, or the node starts again.

    Calls, locks, timers and watches go on when this node's copy moves away, and when the node gets one.

    Nothing is promised across groups: a call to one may be applied, and a call to another one refused. If two changes
    must come together, put their state into one group.
    """

    _is_group = True

    def __init__(self, home: Home, group_id: int, kind: str, name: str, state: S) -> None:
        """See `Groups.open`."""
        super().__init__(home.config)
        self._cluster = home.cluster
        self._lock_totals = home._lock_totals
        self._log_id = LogId(home._log_id.home, group_id)
        self._group_id = group_id
        self._kind = kind
        self._name = name
        self._state = state

    async def start(self) -> None:
        """Do nothing: a group starts with its node."""

    async def aclose(self) -> None:
        """If this object has always used the group through other nodes, close its session. Otherwise do nothing: a copy
        ends with its node, or with `Groups.remove`.
        """

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Do nothing: other tasks may use the group."""

    @property
    def kind(self) -> str:
        """The kind of the group, as in `Node.groups`."""
        return self._kind

    @property
    def name(self) -> str:
        """The name of the group."""
        return self._name

    @property
    def state(self) -> S:
        """This node's copy of the state, as `make` has returned it: a replicated object, or a state machine."""
        return self._state

    @property
    def id(self) -> int:
        """The id of this node, as in `Status.leader`."""
        raise NotImplementedError

    def members(self) -> dict[int, MemberInfo]:
        """Return the nodes that have a copy of the group, as `Node.members` does for the cluster."""
        raise NotImplementedError

    def _lock_metrics(self) -> LockMetrics:
        return LockMetrics() if self._held is None else self._held.metrics()

    def __repr__(self) -> str:
        return f"<aioraft.Group {self._name!r} of {self._kind!r}: {self._repr_state()}>"

    @property
    def _display_name(self) -> str:
        return f"group {self._name!r} of {self._kind!r}"


def make_state(make: Callable[[], S]) -> S:
    """Call the application's `make`, and return the new state. Raises `ConfigError` if `make` raises."""
    try:
        return make()
    except Exception as error:
        raise ConfigError(f"`make` raised {safe_repr(error)}: see the cause") from error


def check_state(state: object) -> None:
    """Raise `ConfigError` unless `make` has returned the state of a new group."""
    if not isinstance(state, (Replicated, StateMachine)):
        raise ConfigError(
            f"`make` returned {safe_repr(state)}: it must return an instance of a subclass of aioraft.Replicated or "
            "aioraft.StateMachine"
        )
    untyped = cast(Any, state)
    if is_claimed(untyped) if isinstance(state, StateMachine) else untyped._home is not UNATTACHED:
        raise ConfigError(
            f"`make` returned {safe_repr(untyped)}, which is in use already: it must make a new state each time"
        )
