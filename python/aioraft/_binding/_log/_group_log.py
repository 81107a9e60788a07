"""`MovingLog`: the log of a group on a node, whose replica of that group can arrive and leave (rule G8)."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..._core import DriverHandle
from .._errors import FatalError, RaftError
from .._runtime._deadline import Deadline
from .._runtime._futures import failure_of, has_succeeded
from .._wire._entries import UNREACHABLE_INDEX
from ._claims import next_leadership_change
from ._log import Log
from ._route import Route

T = TypeVar("T")


class MovingLog(Log):
    """Routes calls to the node's replica, or to a session on another node while there is no usable replica.

    A replica is unusable while it is missing, is moving away, or has yet to catch up.
    """

    def __init__(self, route: Route, staying_replica: Callable[[], Route | None], session: Callable[[], Route]) -> None:
        """`staying_replica` returns the node's replica unless that is moving away.

        `session` returns the session in this group, and opens it if necessary. It may still be connecting.
        """
        super().__init__(route)
        self.can_move = True
        self.has_had_replica = not route.is_remote
        """Whether a local replica has ever served this log. Closing the group's handle then does nothing."""
        self._staying_replica = staying_replica
        self._session = session
        self._arriving: Route | None = None
        """A new replica, until it has caught up. Before that it could answer no call, or only without a result."""
        self._arrival: asyncio.Future[None] | None = None
        """Resolved when a new replica takes over, for `wait_for_replica`."""

    def current(self) -> Route:
        """Return the route for a new command or claim. If the replica is moving away, this opens the session."""
        self._follow_move()
        if self.is_diverted:
            self._open_session()
        return self.route

    def on_change(self) -> None:
        """Update the routes, because the node's replica has arrived, has ended, or has begun to move away."""
        with contextlib.suppress(RaftError):  # the next call raises it
            self._reroute()

    def continue_on_new_member(self) -> None:
        """Switch to a new session, because the node has joined its cluster again, which ended all its routes.

        Raises if the group was removed.
        """
        self._open_session()
        self._drop_replica()

    def on_route(self, action: Callable[[Route], Awaitable[T]]) -> Awaitable[T]:
        """Run one step of a call on the current route, and again on the next one if the replica moves meanwhile."""
        return self.read(lambda _: action(self.current()), None)

    async def barrier(self, seconds: float | None) -> int:
        """Wait until everything committed so far is applied on the nearest route, even if that changes meanwhile."""
        deadline = Deadline(seconds)
        while True:
            before = self.nearest
            index = await self.read(super().barrier, deadline.seconds())
            # The barrier says nothing about a replica that has arrived meanwhile.
            if self.nearest is before or self.nearest.is_remote:
                return index

    async def wait_for_replica(self) -> None:
        """Wait until this node has a replica of the group, or its session has ended. Only a replica can lead."""
        driver = self.driver()
        while self.nearest.is_remote and self.nearest.is_open:
            self._arrival = self._arrival or asyncio.get_running_loop().create_future()
            change = next_leadership_change(driver)  # it also ends with the session
            try:
                await asyncio.wait([self._arrival, change], return_when=asyncio.FIRST_COMPLETED)
            finally:
                if not change.cancel():
                    change.exception()  # retrieved, so that asyncio does not report it
            driver = self.driver()

    def _follow_move(self) -> None:
        """Switch routes if the replica has moved. Its driver can end before the table of groups shows the move."""
        if self.nearest.has_moved:
            self._reroute()

    def _reroute(self) -> None:
        """Make the routes match the node's table of groups. Raises if a session is needed and cannot be opened."""
        staying = self._staying_replica()
        # The replica in use stays, so any move that had begun is cancelled.
        if staying is self.nearest:
            self._set_diverted(False)
            self.route = self.nearest
            return
        if staying is not None:
            self._adopt_when_caught_up(staying)
        if not self.nearest.is_remote:
            self._leave_replica(self.nearest.started_driver())

    def _set_diverted(self, is_diverted: bool) -> None:
        """Set whether new commands and waiting claims must avoid the replica, because it is moving away."""
        self.is_diverted = is_diverted
        if self.nearest.held is not None:
            self.nearest.held.set_diverted(is_diverted)

    def _leave_replica(self, driver: DriverHandle) -> None:
        """Divert new calls from a replica that is moving away, and drop that replica once its `driver` has ended."""
        if self.route is self.nearest and not self.is_diverted:
            self._set_diverted(True)
            if driver.stopped is None:  # this wait never succeeds, but fails when the driver ends
                driver.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._on_replica_ended)
        if isinstance(driver.stopped, FatalError):
            if self.is_diverted:
                self._open_session()
            self._drop_replica()

    def _open_session(self) -> None:
        """Send new commands and claims through the session."""
        self.route = self._session()
        self.is_diverted = False

    def _drop_replica(self) -> None:
        """Make the session the nearest route too, and have the previous replica refuse reads of its stale state."""
        previous = self.nearest
        self.nearest = self.route
        previous.outdate()

    def _on_replica_ended(self, ended: asyncio.Future[None]) -> None:
        """Update the routes when a diverted replica has left, which its driver reports as a `FatalError`."""
        if isinstance(failure_of(ended), FatalError):
            self.on_change()

    def _adopt_when_caught_up(self, replica: Route) -> None:
        """Switch to a new replica in the background, once it knows a leader and has passed a read barrier."""
        driver = replica.started_driver()

        def adopt(barrier: asyncio.Future[int]) -> None:
            """Switch to the replica if its read barrier has succeeded, and it is still meant to stay on this node."""
            if self._arriving is replica:
                self._arriving = None
            has_caught_up = has_succeeded(barrier)
            if has_caught_up and self._staying_replica() is replica:
                self.on_change()  # drops a previous replica
                self._adopt(replica)

        def read_once_leader_is_known(change: asyncio.Future[None] | None = None) -> None:
            """Start the replica's read barrier if it knows a leader, and otherwise check again at the next change.

            An earlier barrier would wake a hibernating group before its turn to send the state (rule G3).
            """
            if change is not None and not has_succeeded(change):
                if self._arriving is replica:  # it has ended
                    self._arriving = None
                return
            version, _, leader, _ = driver.leadership
            with contextlib.suppress(RaftError):  # the node is closing
                if leader is None:
                    driver.wait_leadership(version).add_done_callback(read_once_leader_is_known)
                else:
                    driver.read_barrier(None).add_done_callback(adopt)

        if self._arriving is not replica and driver.stopped is None:
            self._arriving = replica
            read_once_leader_is_known()

    def _adopt(self, replica: Route) -> None:
        """Send all further calls to a replica that has caught up, and wake the callers of `wait_for_replica`."""
        self.replace(replica)
        self.has_had_replica = True
        self.is_diverted = False
        if self._arrival is not None:
            self._arrival.set_result(None)
            self._arrival = None
