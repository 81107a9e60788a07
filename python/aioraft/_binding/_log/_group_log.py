"""`MovingLog`: the log of a group on a node, whose copy comes and goes (rule G8)."""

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
from ._log import Log
from ._route import Route

T = TypeVar("T")


class MovingLog(Log):
    """Its route is the node's copy; or a session on a host, if that copy is missing, moves away or has to catch up."""

    def __init__(self, route: Route, staying_replica: Callable[[], Route | None], session: Callable[[], Route]) -> None:
        """`staying_replica` returns the node's copy unless that is moving away. `session` may still be connecting."""
        super().__init__(route)
        self.can_move = True
        self.has_had_replica = not route.is_remote
        self._staying_copy, self._session = staying_replica, session
        self._arriving: Route | None = None
        """A new copy, until it has caught up. It could answer no call before, or only without a result."""
        self._arrival: asyncio.Future[None] | None = None

    def current(self) -> Route:
        self._follow_move()
        if self.is_diverted:
            self._open_session()
        return self.route

    def on_change(self) -> None:
        """The node's copy has come, has gone, or has begun to move."""
        with contextlib.suppress(RaftError):  # the next call raises it
            self._reroute()

    def continue_on_new_member(self) -> None:
        """The node has joined anew. Its former copy and session have ended. Raises if the group was removed."""
        self._open_session()
        self._drop_copy()

    def on_route(self, action: Callable[[Route], Awaitable[T]]) -> Awaitable[T]:
        return self.read(lambda _: action(self.current()), None)

    async def barrier(self, seconds: float | None) -> int:
        deadline = Deadline(seconds)
        while True:
            before = self.nearest
            index = await self.read(super().barrier, deadline.seconds())
            # The barrier says nothing about a copy that has arrived meanwhile.
            if self.nearest is before or self.nearest.is_remote:
                return index

    async def wait_for_replica(self) -> None:
        driver = self.driver()
        while self.nearest.is_remote and self.nearest.is_open:
            self._arrival = self._arrival or asyncio.get_running_loop().create_future()
            change = driver.wait_leadership(driver.leadership[0])  # it also ends with the session
            try:
                await asyncio.wait([self._arrival, change], return_when=asyncio.FIRST_COMPLETED)
            finally:
                if not change.cancel():
                    change.exception()  # retrieved, so that asyncio does not report it
            driver = self.driver()

    def _follow_move(self) -> None:
        """The end of a copy can be known before the change of the table."""
        if self.nearest.has_moved:
            self._reroute()

    def _reroute(self) -> None:
        """Follow the node's table of groups. Raises if a session is needed and cannot be made."""
        staying = self._staying_copy()
        if staying is self.nearest:
            self._divert(False)
            self.route = self.nearest
            return
        if staying is not None:
            self._wait_for_catch_up(staying)
        if not self.nearest.is_remote:
            self._leave(self.nearest.started_driver())

    def _divert(self, is_diverted: bool) -> None:
        self.is_diverted = is_diverted
        if self.nearest.held is not None:
            self.nearest.held.set_diverted(is_diverted)

    def _leave(self, copy: DriverHandle) -> None:
        if self.route is self.nearest and not self.is_diverted:
            self._divert(True)
            if copy.stopped is None:
                copy.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._on_copy_ended)
        if isinstance(copy.stopped, FatalError):
            if self.is_diverted:
                self._open_session()
            self._drop_copy()

    def _open_session(self) -> None:
        self.route, self.is_diverted = self._session(), False

    def _drop_copy(self) -> None:
        former, self.nearest = self.nearest, self.route
        former.outdate()

    def _on_copy_ended(self, ended: asyncio.Future[None]) -> None:
        if isinstance(failure_of(ended), FatalError):
            self.on_change()

    def _wait_for_catch_up(self, copy: Route) -> None:
        driver = copy.started_driver()

        def adopt(barrier: asyncio.Future[int]) -> None:
            if self._arriving is copy:
                self._arriving = None
            has_caught_up = has_succeeded(barrier)
            if has_caught_up and self._staying_copy() is copy:
                self.on_change()  # lets go of a former copy
                self._adopt(copy)

        def ask_once_led(change: asyncio.Future[None] | None = None) -> None:
            """An earlier barrier would wake the group before its turn to send the copy (rule G3)."""
            if change is not None and not has_succeeded(change):
                if self._arriving is copy:  # it has ended
                    self._arriving = None
                return
            version, _, leader, _ = driver.leadership
            with contextlib.suppress(RaftError):  # the node is closing
                if leader is None:
                    driver.wait_leadership(version).add_done_callback(ask_once_led)
                else:
                    driver.read_barrier(None).add_done_callback(adopt)

        if self._arriving is not copy and driver.stopped is None:
            self._arriving = copy
            ask_once_led()

    def _adopt(self, copy: Route) -> None:
        self.replace(copy)
        self.has_had_replica, self.is_diverted = True, False
        if self._arrival is not None:
            self._arrival.set_result(None)
            self._arrival = None
