"""A node is ready only once it has its copies of groups (src/core/node/groups/placement/arrival.rs), and has judged
its new types (rules E8, E21).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from ...._core import DriverHandle
from ..._errors import ReadTimeoutError
from ..._runtime._deadline import Deadline
from ..._session._session import Session
from ..._wire._queries import HasCopies

_POLL_S: Final = 0.05


class CopiesMissingError(ReadTimeoutError):
    """The node has caught up with the cluster, but not with its groups."""


class Arrival:
    """The copies that a node had been assigned when it was first asked whether it is ready.

    Later ones do not count: otherwise a scale-down would make all remaining nodes unready.
    """

    def __init__(self) -> None:
        self._index: int | None = None
        self._is_complete = False

    def is_complete(self, driver: DriverHandle, may_refuse_build: Callable[[], bool]) -> bool:
        """Return whether they have arrived. Call this after a read barrier."""
        if not self._is_complete:
            index = self._index = self._index or driver.status()["applied"]
            self._is_complete = driver.has_replicas_through(index) and not may_refuse_build()
        return self._is_complete


async def host_has_replicas(client: Session, timeout: float | None) -> bool:
    """Return `Arrival.is_complete` of a worker's own node."""
    return bool(await client.ask(HasCopies(), bool, timeout, stale=False, local=True))


async def wait_for_replicas(node: str, has_copies: Callable[[], Awaitable[bool]], deadline: Deadline) -> None:
    while not await has_copies():
        left_s = deadline.seconds()
        # The last question must have time for its answer, or the error would blame the leader.
        if left_s is not None and left_s < 4 * _POLL_S:
            await asyncio.sleep(left_s)
            raise CopiesMissingError(
                f"{node} is still receiving its group replicas, or checking a new type against its stored values: "
                "wait longer. If its log shows that a group rejected its build, roll back that build"
            )
        await asyncio.sleep(_POLL_S)
