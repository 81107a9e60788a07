"""The `Group` that `Groups.open` returns on a node. It stays usable while replicas move (rule G8).

Its calls go to the local replica while there is one, and otherwise through a session on another node. A `MovingLog`
switches between the two.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from ..._log._group_log import MovingLog
from ..._replica._replica import Replica
from ..._runtime._failure_backoff import methods_with_failure_backoff
from ..._session._session import Session
from .._calls import Calls
from ._group import Group
from ._remote_group import RemoteGroup

S = TypeVar("S")


@methods_with_failure_backoff
class Handle(Group[S]):
    """A group as a node's application holds it, wherever its replicas are."""

    def __init__(
        self,
        node: Calls[Any],
        kind: str,
        name: str,
        route: Replica | RemoteGroup[S],
        staying_replica: Callable[[str, int], Replica | None],
        session_for: Callable[[str, int], RemoteGroup[S]],
        *,
        is_object: bool,
    ) -> None:
        """`route` serves the first calls. The two functions take the group's name and ID.

        `staying_replica` returns the local replica, unless there is none or it is moving away. `session_for` returns a
        session in the group.
        """
        self._staying_replica = staying_replica
        self._session_for = session_for
        self._remote = None if isinstance(route, Replica) else route
        """The last connection to the group on other nodes; None if this handle has only used a local replica."""
        first_route = route if isinstance(route, Replica) else route.session
        self._moving = MovingLog(first_route, self._find_replica, self._open_session)
        # The group's replicated objects must call through the `MovingLog` too, so that they follow a move.
        first_route.serve(self._moving)
        super().__init__(node, self._moving, kind, name, is_object=is_object)

    def _find_replica(self) -> Replica | None:
        """Attach the local replica to this handle's log, and return it. None if there is none, or it is moving away."""
        replica = self._staying_replica(self.name, self.group_id)
        if replica is not None:
            replica.serve(self._log)
        return replica

    def _open_session(self) -> Session:
        """Attach a session on another node to this handle's log, and return it. Used while there is no
        local replica.
        """
        self._remote = self._session_for(self.name, self.group_id)
        self._remote.session.serve(self._log)
        return self._remote.session

    async def aclose(self) -> None:
        """Close the group's session if this handle has never had a local replica. Otherwise do nothing."""
        if self._remote is not None and not self._moving.has_had_replica:  # a move must not change what this call does
            await self._remote.aclose()

    @property
    def group_id(self) -> int:
        """The id of the group in its cluster."""
        return self._log.id.group

    @property
    def is_open(self) -> bool:
        """Whether the handle is usable: False once its session was closed, or has found the group removed."""
        return not self._log.route.is_remote or self._log.route.is_open
