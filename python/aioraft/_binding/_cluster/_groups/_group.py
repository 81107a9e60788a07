"""`Group`, the public class of one Raft group. Its subclasses `Handle` and `RemoteGroup` decide where its calls
go.
"""

from __future__ import annotations

from types import TracebackType
from typing import Any, Generic, TypeVar, cast

from ..._log._log import Log
from ..._replica._replica import Replica
from ..._wire._members import MemberInfo
from ..._wire._metrics import LockMetrics
from .._calls import Calls, ReplicaCalls
from ._state_factory import STATE

S = TypeVar("S")


class Group(ReplicaCalls[Any], Generic[S]):
    """A Raft group: a log with its own leader, state, locks, elections and timers. Returned by `Groups.open`.

    It has the methods of `Node`, except for membership changes. A group is replicated on all cluster members, or on
    `replicas` of them, and follows the cluster's membership changes automatically. It starts and stops with the node.

    If the state fails in a way that stops a node (see `StateMachine.apply`), only this node's replica of the group
    stops. Its calls raise `FatalError` until it is rebuilt from a healthy replica, or the node restarts.

    Calls, locks, timers and watches continue when a replica moves to or from this node.

    There are no guarantees across groups: a call to one group may be applied while a call to another is rejected. If
    two changes must be atomic, keep their state in the same group.
    """

    def __init__(self, home: Calls[Any], log: Log, kind: str, name: str, *, is_object: bool) -> None:
        """See `Groups.open`. `home` is the node or client that owns the group. `is_object` says whether the state is a
        single replicated object.
        """
        super().__init__(home.config)
        self._cluster = home.cluster
        self._address = home._address
        self._log = log
        self._kind = kind
        self._name = name
        self._is_object = is_object

    async def start(self) -> None:
        """Do nothing: a group starts with its node."""

    async def aclose(self) -> None:
        """If this object has always used the group through other nodes, close its session. Otherwise do nothing: a
        replica stops with its node, or with `Groups.remove`.
        """

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Do nothing: other tasks may use the group."""

    @property
    def _is_started(self) -> bool:
        """Whether `start` would refuse a second call. It never does for a group, where it does nothing."""
        return False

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
        """This node's replica of the state, as returned by `make`: a replicated object, or a state machine."""
        return cast(S, self.objects[STATE] if self._is_object else self._copy("state").machine)

    @property
    def id(self) -> int:
        """The ID of this node, as in `Status.leader`. Without a replica, this process's session ID in the group."""
        route = self._log.nearest
        return route.node.id if isinstance(route, Replica) else self.status().id

    def members(self) -> dict[int, MemberInfo]:
        """Return the nodes that have a replica of the group, as `Node.members` does for the cluster."""
        return self._copy("members()").context.members()

    def _lock_metrics(self) -> LockMetrics:
        """Return the metrics of this process's locks in the group; all zero if it has never used one."""
        claims = self._log.nearest.held
        return LockMetrics() if claims is None else claims.metrics()

    def __repr__(self) -> str:
        return f"<aioraft.Group {self._name!r} of {self._kind!r}: {self._repr_state()}>"

    @property
    def _display_name(self) -> str:
        """The name of this group in errors and logs."""
        return self._log.nearest.name


def display_name(kind: str, name: str) -> str:
    """Return how errors and logs name a group."""
    return f"group {name!r} of {kind!r}"
