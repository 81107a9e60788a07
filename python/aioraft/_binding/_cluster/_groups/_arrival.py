"""Makes a node's readiness wait for its group replicas, and for the check of its new types (rules E8, E21).

Otherwise a rolling deployment would stop the next node too early. The driver knows which replicas have arrived
(src/core/node/groups/placement/arrival.rs).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from ...._core import DriverHandle
from ..._errors import ReadTimeoutError
from ..._runtime._deadline import Deadline
from ..._session._session import Session
from ..._wire._host_info_queries import HasReplicas

_POLL_S: Final = 0.05


class CopiesMissingError(ReadTimeoutError):
    """The node has caught up with the cluster, but not with its groups."""


class ReplicaArrival:
    """Tracks the replicas that were assigned to a node when its readiness was first checked.

    Later ones do not count: otherwise a scale-down would make all remaining nodes unready.
    """

    def __init__(self) -> None:
        self._index: int | None = None
        """The main log's applied index at the first check. Replicas that were assigned up to it count."""
        self._is_complete = False

    def is_complete(self, driver: DriverHandle, may_refuse_build: Callable[[], bool]) -> bool:
        """Return whether those replicas have arrived, and none may still reject this build. Once true, it stays true.

        Call this after a read barrier.
        """
        if not self._is_complete:
            index = self._index = self._index or driver.status()["applied"]
            self._is_complete = driver.has_replicas_through(index) and not may_refuse_build()
        return self._is_complete


async def host_has_replicas(client: Session, timeout: float | None) -> bool:
    """Ask a worker's own node whether its group replicas have arrived (`ReplicaArrival.is_complete`)."""
    return bool(await client.ask(HasReplicas(), bool, timeout, stale=False, local=True))


async def wait_for_replicas(node: str, has_replicas: Callable[[], Awaitable[bool]], deadline: Deadline) -> None:
    """Poll until `has_replicas` is true. Raises `CopiesMissingError` at the deadline; `node` names the node in its
    message.
    """
    while not await has_replicas():
        left_s = deadline.seconds()
        # The last query must have time for its answer, or the error would blame the leader.
        if left_s is not None and left_s < 4 * _POLL_S:
            await asyncio.sleep(left_s)
            raise CopiesMissingError(
                f"{node} is still receiving its group replicas, or checking a new type against its stored values: "
                "wait longer. If its log shows that a group rejected its build, roll back that build"
            )
        await asyncio.sleep(_POLL_S)
