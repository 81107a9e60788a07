"""Makes a node's first readiness wait for its group replicas, for the check of its new types, and for the vote of the
member that it replaces (rules E8, E21, H9).

Otherwise a rolling deployment would stop the next node too early. The driver knows which replicas have arrived
(src/core/node/groups/placement/arrival.rs).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from ...._core import DriverHandle
from ..._errors import ReadTimeoutError
from ..._runtime import runtime
from ..._runtime._deadline import Deadline
from ..._session._session import Session
from ..._wire._host_info_queries import HasReplicas

_POLL_S: Final = 0.05

_PROMOTION_ELECTION_TIMEOUTS: Final = 10
"""For how many election timeouts, and at least seconds, a replacement that has caught up waits for its vote."""

_log: Final = logging.getLogger("aioraft.node")


class CopiesMissingError(ReadTimeoutError):
    """The node has caught up with the cluster, but not with its groups; or it still waits for its vote."""


class ReplicaArrival:
    """Tracks the replicas that were assigned to a node when its readiness was first checked.

    Later ones do not count: otherwise a scale-down would make all remaining nodes unready.
    """

    def __init__(self, election_timeout_s: float) -> None:
        self._promotion_limit_s = _PROMOTION_ELECTION_TIMEOUTS * max(election_timeout_s, 1.0)
        self._first_check_s = 0.0
        self._index: int | None = None
        """The main log's applied index at the first check. Replicas that were assigned up to it count."""
        self._is_complete = False

    def is_complete(self, driver: DriverHandle, may_refuse_build: Callable[[], bool]) -> bool:
        """Return whether those replicas have arrived, none may still reject this build, and the node waits for no vote.
        Once true, it stays true.

        Call this after a read barrier.
        """
        if self._is_complete:
            return True
        if self._index is None:
            self._index = int(driver.status()["applied"])
            self._first_check_s = runtime.monotonic()
        if not driver.has_replicas_through(self._index) or may_refuse_build():
            return False
        if driver.is_replacing_voter:
            # The leader may refuse the promotion for good, as it does for a build without the state machine.
            if runtime.monotonic() - self._first_check_s < self._promotion_limit_s:
                return False
            node_id = driver.status()["id"]
            _log.warning(
                "node %d is ready, but the member that it replaces still has its vote after %g s: check `aioraft "
                "members` before you stop another voter",
                node_id,
                self._promotion_limit_s,
                extra={"aioraft": {"node": node_id}},
            )
        self._is_complete = True
        return True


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
                f"{node} is still receiving its group replicas, checking a new type against its stored values, or "
                "taking over the vote of the member that it replaces: wait longer. If its log shows that a group "
                "rejected its build, roll back that build"
            )
        await asyncio.sleep(_POLL_S)
