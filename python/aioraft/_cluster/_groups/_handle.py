"""`Handle`: what `Groups.open` returns. It outlives the node's copies of its group (rule G8)."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, cast

from ..._config import DEFAULT_TIMEOUT, Timeout, check_timeout, resolve_timeout
from ..._errors import (
    ConfigError,
    FatalError,
    RaftError,
)
from ..._log._fences import Holding
from ..._log._leadership import Leadership, LeadershipChanges, Leading, Term
from ..._runtime import runtime
from ..._runtime._pacing import UNREACHABLE_INDEX, Deadline, paced_calls, paced_iterator, paces_itself
from ..._state_machine import StateMachine
from ..._transactions._channels import Channel
from ..._wire._entries import Commits, Data
from ..._wire._metrics import LockMetrics
from ..._wire._moved import CopyMovedError
from ...coordination._holders import Claims, LockHolder
from ...objects._replicated import Replicated
from ._copy import LocalGroup
from ._group import Group, HomeNode
from ._remote import RemoteGroup

if TYPE_CHECKING:
    from ..._core import Core, Entry
    from .._changes import MemberInfo

__all__ = ["Handle"]

S = TypeVar("S")
R = TypeVar("R")
T = TypeVar("T", bound=Replicated)


class _Directory(Protocol[S]):
    """What a `Handle` needs of its `Groups`."""

    def _staying_copy(self, handle: Group[S]) -> LocalGroup[S] | None: ...
    def _session_for(self, handle: Group[S]) -> RemoteGroup[S]: ...


@paced_calls
class Handle(Group[S]):
    """A group as a node's application holds it, wherever its copies are.

    Commands and claims take the *route*: the node's copy, or a session on a host if that copy is missing, is moving
    away or has yet to catch up. Each ends on the route on which it has begun. Other calls use the copy while there is
    one, and are repeated if it ends under them.
    """

    def __init__(self, node: HomeNode, directory: _Directory[S], route: LocalGroup[S] | RemoteGroup[S]) -> None:
        # The handle has no state of its own: it would keep that of a former copy in memory.
        super().__init__(node, route._group_id, route.kind, route.name, cast(S, None))
        self._directory = directory
        self._route, self._running = route, route._running
        self._copy: LocalGroup[S] | None = None
        self._arriving: LocalGroup[S] | None = None
        """A new copy, until it has caught up. It could answer no call before, or only without a result."""
        self._arrival: asyncio.Future[None] | None = None
        self._has_had_copy = False
        self._is_diverted = False
        """Whether the copy is moving away, and is still the route. The next command opens a session: sessions for all
        handles would wake thousands of groups at once (rule G3)."""
        if isinstance(route, LocalGroup):
            self._adopt(route)

    # The route

    def _reroute(self) -> None:
        """Follow the node's table of groups. Raises if a session is needed and cannot be made."""
        staying, copy = self._directory._staying_copy(self), self._copy
        if staying is not None and staying is not copy:
            self._wait_for_catch_up(staying)
        if copy is not None and copy is staying:
            copy.set_diverted(False)
            self._is_diverted = False
            self._route, self._running = copy, copy._running
        elif copy is not None:
            self._leave(copy)

    def _leave(self, copy: LocalGroup[S]) -> None:
        if self._route is copy and not self._is_diverted:
            self._is_diverted = True
            copy.set_diverted(True)
            if copy._core.stopped is None:
                copy._core.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._on_copy_ended)
        if isinstance(copy._core.stopped, FatalError):
            if self._is_diverted:
                self._open_session()
            self._copy = None
            copy.outdate_state()

    def _open_session(self) -> None:
        self._route = self._directory._session_for(self)
        self._running, self._is_diverted = self._route._running, False

    def _continue_on_new_member(self) -> None:
        """The node has joined anew. Its former copy and session have ended. Raises if the group was removed."""
        former = self._route
        self._open_session()
        if isinstance(former, RemoteGroup):
            former._session.remote.successor = self._current_object
        if self._copy is not None:
            self._copy.set_diverted(True)
            self._leave(self._copy)

    def _on_copy_ended(self, ended: asyncio.Future[None]) -> None:
        if not ended.cancelled() and isinstance(ended.exception(), FatalError):
            self._on_change()

    def _on_change(self) -> None:
        """The node's copy has come, has gone, or has begun to move."""
        with contextlib.suppress(RaftError):  # the next call raises it
            self._reroute()

    def _wait_for_catch_up(self, copy: LocalGroup[S]) -> None:
        def adopt(barrier: asyncio.Future[int]) -> None:
            if self._arriving is copy:
                self._arriving = None
            has_caught_up = not barrier.cancelled() and barrier.exception() is None
            if has_caught_up and self._directory._staying_copy(self) is copy:
                self._on_change()  # lets go of a former copy
                self._adopt(copy)

        def ask_once_led(change: asyncio.Future[None] | None = None) -> None:
            """An earlier barrier would wake the group before its turn to send the copy (rule G3)."""
            if change is not None and (change.cancelled() or change.exception() is not None):
                if self._arriving is copy:  # it has ended
                    self._arriving = None
                return
            version, _, leader, _ = copy._core.leadership
            with contextlib.suppress(RaftError):  # the node is closing
                if leader is None:
                    copy._core.wait_leadership(version).add_done_callback(ask_once_led)
                else:
                    copy._core.read_barrier(None).add_done_callback(adopt)

        if self._arriving is not copy and copy._core.stopped is None:
            self._arriving = copy
            ask_once_led()

    def _adopt(self, copy: LocalGroup[S]) -> None:
        if isinstance(self._route, RemoteGroup):
            self._route._session.remote.successor = self._current_object
        self._copy = self._route = copy
        self._has_had_copy, self._is_diverted = True, False
        self._running = copy._running
        copy.pass_calls_to(self._current_object)
        if self._arrival is not None:
            self._arrival.set_result(None)
            self._arrival = None

    def _follow_move(self) -> None:
        """The end of a copy can be known before the change of the table."""
        if self._copy is not None and self._copy.has_moved:
            self._reroute()

    def _current_route(self) -> LocalGroup[S] | RemoteGroup[S]:
        self._follow_move()
        if self._is_diverted:
            self._open_session()
        return self._route

    def _current_object(self, name: str) -> Replicated:
        if (target := self._current_route().objects.get(name)) is None:
            raise ConfigError(f"this process has no copy of {self._display_name} any more: call its query()")
        return target

    @property
    def _nearest(self) -> Group[S]:
        return self._copy or self._route

    @property
    def _core(self) -> Core:
        return self._nearest._core

    def _current_core(self) -> Core:
        self._follow_move()
        return self._core

    def _running_core(self) -> Core:
        self._follow_move()
        return self._nearest._running_core()

    async def _repeated(self, call: Callable[[Group[S], float | None], Awaitable[R]], seconds: float | None) -> R:
        """Return the result of a call that changes nothing. It gets the nearest copy, and the seconds that are left."""
        deadline = Deadline(seconds)
        while True:
            try:
                return await call(self._nearest, seconds)
            except CopyMovedError:
                self._follow_move()
                seconds = deadline.seconds()

    # Calls

    @paces_itself
    async def propose(
        self, data: Data, *, key: str | None = None, timeout: Timeout = DEFAULT_TIMEOUT, holding: Holding | None = None
    ) -> Any:
        began = runtime.monotonic()
        try:
            if self._is_diverted:
                self._open_session()
            return await self._route.propose(data, key=key, timeout=timeout, holding=holding)
        except CopyMovedError as error:
            error.raise_if_sent()
            seconds = resolve_timeout(timeout, self._propose_timeout)
            left = None if seconds is None else max(0.0, seconds - (runtime.monotonic() - began))
            return await self._current_route().propose(data, key=key, timeout=left, holding=holding)

    def _channel(self) -> Channel:
        return self._current_route()._channel()

    async def _propose_all(self, items: list[Data], seconds: float | None) -> list[Any]:
        deadline = Deadline(seconds)
        try:
            results = await self._current_route()._propose_all(items, seconds)
        except CopyMovedError:  # nothing was proposed
            return await self._propose_all(items, deadline.seconds())
        return [result.for_caller() if isinstance(result, CopyMovedError) else result for result in results]

    def _claims(self) -> Claims:
        claims = self._current_route()._claims()
        claims.current = self._claims
        return claims

    async def _query(self, question: bytes, seconds: float | None, *, stale: bool) -> Any:
        # On the route, so that a stale query sees this node's own commands.
        return await self._repeated(lambda _, left: self._route._query(question, left, stale=stale), seconds)

    async def read_barrier(self, *, timeout: Timeout = DEFAULT_TIMEOUT) -> int:
        deadline = Deadline(resolve_timeout(timeout, self._read_timeout))
        while True:
            copy = self._copy
            index = await self._repeated(lambda group, left: group._core.read_barrier(left), deadline.seconds())
            if self._copy in (copy, None):  # the barrier says nothing about a copy that has arrived meanwhile
                return index

    async def ready(self, *, timeout: float | None = None) -> None:
        await self.read_barrier(timeout=check_timeout(timeout))

    async def wait_for_leader(self, *, timeout: float | None = None) -> Leadership:
        return await self._repeated(lambda group, left: group.wait_for_leader(timeout=left), check_timeout(timeout))

    async def wait_stopped(self) -> None:
        await self._repeated(lambda group, _: group.wait_stopped(), None)

    async def _holders(self, name: str | None, limit: int) -> list[LockHolder]:
        return await self._repeated(lambda group, _: group._holders(name, limit), None)

    async def snapshot(self, *, timeout: float | None = None) -> int:
        return await self._repeated(lambda group, left: group.snapshot(timeout=left), check_timeout(timeout))

    async def transfer_leader(self, to: int | None = None, *, timeout: Timeout = DEFAULT_TIMEOUT) -> int:
        seconds = resolve_timeout(timeout, self._propose_timeout)
        return await self._repeated(lambda group, left: group.transfer_leader(to, timeout=left), seconds)

    @paced_iterator
    def commits(self, after: int | None = None) -> Commits:
        return _MovingCommits(self, self._first_position(after))

    @paced_iterator
    def leadership(self) -> LeadershipChanges:
        return _MovingLeadership(self)

    @paced_iterator
    def leading(self) -> Leading:
        return _MovingLeading(self)

    async def aclose(self) -> None:
        if not self._has_had_copy:  # a move must not change what this call does
            await self._route.aclose()

    # The state

    @property
    def state(self) -> S:
        return self._nearest.state

    @property
    def state_machine(self) -> StateMachine[Any]:
        return self._nearest.state_machine

    @property
    def objects(self) -> Mapping[str, Replicated]:
        return self._nearest.objects

    def _find_object(self, kind: type[T], name: str) -> Replicated | None:
        return self._nearest._find_object(kind, name)

    @property
    def id(self) -> int:
        return self._nearest.id

    @property
    def group_id(self) -> int:
        """The id of the group in its cluster."""
        return self._group_id

    @property
    def is_open(self) -> bool:
        """False once its session was closed, or has found the group removed."""
        return not isinstance(self._route, RemoteGroup) or self._route.is_open

    def members(self) -> dict[int, MemberInfo]:
        return self._nearest.members()

    def _lock_metrics(self) -> LockMetrics:
        return self._nearest._lock_metrics()

    def _repr_state(self) -> str:
        return self._nearest._repr_state()


class _MovingCommits(Commits):
    def __init__(self, handle: Handle[Any], after: int) -> None:
        super().__init__(handle._core, after)
        self._handle = handle

    async def _fetch(self) -> list[Entry]:
        # It stays on a session when a copy arrives, whose log begins later.
        if isinstance(self._core.stopped, FatalError):
            self._core = self._handle._current_core()
        try:
            return await super()._fetch()
        except CopyMovedError:
            return []


class _MovingLeadership(LeadershipChanges):
    def __init__(self, handle: Handle[Any]) -> None:
        super().__init__(handle._running_core())
        self._handle = handle

    async def __anext__(self) -> Leadership:
        while True:
            self._core = self._handle._current_core()
            with contextlib.suppress(CopyMovedError):
                return await super().__anext__()


class _MovingLeading(Leading):
    def __init__(self, handle: Handle[Any]) -> None:
        super().__init__(handle._running_core())
        self._handle = handle

    async def __anext__(self) -> Term:
        handle = self._handle
        while True:
            self._core = handle._current_core()
            if handle._copy is None and handle.is_open:
                await self._wait_for_copy()
                continue
            with contextlib.suppress(CopyMovedError):
                return await super().__anext__()

    async def _wait_for_copy(self) -> None:
        """Only a copy can lead. The wait also ends with the session, and with a change of the leader."""
        arrival = self._handle._arrival = self._handle._arrival or asyncio.get_running_loop().create_future()
        change = self._core.wait_leadership(self._core.leadership[0])
        try:
            await asyncio.wait([arrival, change], return_when=asyncio.FIRST_COMPLETED)
        finally:
            if not change.cancel():
                change.exception()  # retrieved, so that asyncio does not report it
