"""`Group`: the methods of one group."""

from __future__ import annotations

from types import TracebackType
from typing import Any, Generic, TypeVar, cast

from ..._log._log import Log
from ..._replica._replica import Replica
from ..._wire._members import MemberInfo
from ..._wire._metrics import LockMetrics
from .._calls import Calls, ReplicaCalls
from ._states import STATE

S = TypeVar("S")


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

    def __init__(self, home: Calls[Any], log: Log, kind: str, name: str, *, is_object: bool) -> None:
        """See `Groups.open`. `is_object`: whether the state is a single replicated object."""
        super().__init__(home.config)
        self._cluster, self._address = home.cluster, home._address
        self._log = log
        self._kind = kind
        self._name = name
        self._is_object = is_object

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
    def _is_started(self) -> bool:
        return False  # `start` does nothing, and may be repeated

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
        return cast(S, self.objects[STATE] if self._is_object else self._copy("state").machine)

    @property
    def id(self) -> int:
        """The id of this node, as in `Status.leader`. Without a copy, that of this process's session in the group."""
        return copy.node.id if isinstance(copy := self._log.nearest, Replica) else self.status().id

    def members(self) -> dict[int, MemberInfo]:
        """Return the nodes that have a copy of the group, as `Node.members` does for the cluster."""
        return self._copy("members()").site.members()

    def _lock_metrics(self) -> LockMetrics:
        return LockMetrics() if (held := self._log.nearest.held) is None else held.metrics()

    def __repr__(self) -> str:
        return f"<aioraft.Group {self._name!r} of {self._kind!r}: {self._repr_state()}>"

    @property
    def _display_name(self) -> str:
        return self._log.nearest.name


def display_name(kind: str, name: str) -> str:
    return f"group {name!r} of {kind!r}"
