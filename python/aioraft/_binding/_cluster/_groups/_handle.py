"""`Handle`: what `Groups.open` returns. It outlives the node's copies of its group (rule G8)."""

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
    """A group as a node's application holds it, wherever its copies are."""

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
        """The two functions get the name and the id of the group."""
        self._staying_copy, self._session_for = staying_replica, session_for
        self._remote = None if isinstance(route, Replica) else route
        first = route if isinstance(route, Replica) else route.session
        self._moving = MovingLog(first, self._find_copy, self._open_session)
        first.serve(self._moving)
        super().__init__(node, self._moving, kind, name, is_object=is_object)

    def _find_copy(self) -> Replica | None:
        if (copy := self._staying_copy(self.name, self.group_id)) is not None:
            copy.serve(self._log)
        return copy

    def _open_session(self) -> Session:
        self._remote = self._session_for(self.name, self.group_id)
        self._remote.session.serve(self._log)
        return self._remote.session

    async def aclose(self) -> None:
        if self._remote is not None and not self._moving.has_had_replica:  # a move must not change what this call does
            await self._remote.aclose()

    @property
    def group_id(self) -> int:
        """The id of the group in its cluster."""
        return self._log.id.group

    @property
    def is_open(self) -> bool:
        """False once its session was closed, or has found the group removed."""
        return not self._log.route.is_remote or self._log.route.is_open
