"""`RemoteGroup`: a group of which this process has no copy. Nodes that have one propose its commands and answer its
queries.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final, Generic, Never, TypeVar
from weakref import WeakValueDictionary

from ...._core import DriverHandle
from ... import _objects_layer
from ..._compat.errors import says_replica_stopped
from ..._errors import ConfigError, FatalError, LockLostError, NodeClosedError, RaftError
from ..._runtime import runtime
from ..._runtime._failure_backoff import methods_with_failure_backoff
from ..._runtime._tasks import start_task
from ..._session._session import Session
from ..._state_machine import StateMachine
from ..._wire._queries import WhyStopped
from .._calls import Calls
from ._group import Group, display_name
from ._state_factory import STATE, StateFactory

S = TypeVar("S")

_OBSTACLE_POLL_S: Final = 0.1
"""How often a connection that is not established yet checks why."""

_SWEEP_THRESHOLD_MIN: Final = 16
"""`Connections._add` looks for ended connections only if there are at least this many."""


@methods_with_failure_backoff
class RemoteGroup(Group[S]):
    """A group of which this process has no copy, or only one that is moving away."""

    def __init__(
        self,
        home: Calls[Any],
        session_ttl: float,
        kind: str,
        name: str,
        group_id: int,
        state: S,
        forget: Callable[[RemoteGroup[S]], None],
    ) -> None:
        """The group uses the thread and credentials of `home`, a node or client. It calls `forget` when it closes."""
        self._home = home
        self._forget = forget
        self.obstacle: str | None = None
        """Why `connect` has not ended, if a copy of the group has stopped."""
        self.session = session = Session(display_name(kind, name), home.config, session_ttl, home._log.route, group_id)
        # A state that has objects has loaded them, and so has a client.
        objects = _objects_layer.objects_of_group(STATE, state) if _objects_layer.is_loaded() else None
        if objects is not None or home._log.route.is_remote:  # a client can use any object of its nodes
            session.set_backend(_objects_layer.RemoteBackend(session, objects or {}))
        super().__init__(home, session.log, kind, name, is_object=not isinstance(state, StateMachine))

    async def connect(self, addresses: list[str]) -> None:
        """Open a session in the group, on one of the nodes at `addresses`."""
        driver = self._make_driver(addresses)
        try:
            await self._start(driver)
            self.session.attach()
        except BaseException:
            await self.session.abandon()
            raise

    def begin_to_connect(self, addresses: list[str]) -> None:
        """As `connect`, without waiting: calls wait for the session instead, and raise its errors."""
        driver = self._make_driver(addresses)
        driver.start().cancel()
        self.session.attach()

    def leading(self) -> Never:
        """A client never gets a copy, so the iteration would wait for ever. A node waits for one, in its `Handle`."""
        raise ConfigError(f"lead() and leading(): this process has no replica of {self._display_name}; use an election")

    def _make_driver(self, addresses: list[str]) -> DriverHandle:
        self._address = ", ".join(addresses)
        return self.session.make_driver(addresses, self._cluster, self._home._core)

    async def _start(self, driver: DriverHandle) -> None:
        """Wait for the session. Meanwhile find out whether it waits for copies that have stopped."""
        asking = start_task(self._find_obstacle(driver))
        try:
            await driver.start()
        finally:
            asking.cancel()

    async def _find_obstacle(self, driver: DriverHandle) -> None:
        while True:
            await asyncio.sleep(_OBSTACLE_POLL_S)
            if says_replica_stopped(driver.obstacle):
                self.obstacle = driver.obstacle
                if isinstance(client := self._home._log.route, Session):
                    with contextlib.suppress(RaftError):
                        why = await client.ask(WhyStopped(self.group_id), str | None, None, stale=True)
                        self.obstacle = why or self.obstacle
                return

    @property
    def is_open(self) -> bool:
        return self.session.is_open

    async def aclose(self) -> None:
        """Release locks, let pending calls end, and close the session. `open` connects again."""
        began = runtime.monotonic()
        try:
            await self._loops.close_group(self.group_id)
        finally:
            await self._close(runtime.monotonic() - began)

    async def close_with_home(self) -> None:
        """Close as `aclose` does, within half of `Config.close_timeout`. The node or client needs the other half."""
        self._is_process_ending = self._home._is_process_ending
        await self._close((self._config.close_timeout + self._loops.closing_s) / 2)

    async def _close(self, spent_s: float) -> None:
        own_locks = self._release_own_locks()
        self._forget(self)
        await self._close_log(own_locks, spent_s)

    @property
    def group_id(self) -> int:
        """The id of the group in its cluster."""
        return self._log.id.group


class Connections(Generic[S]):
    """The connections of a node or client to the remote groups of one kind."""

    def __init__(self, home: Calls[Any], session_ttl: float, kind: str, states: StateFactory[S]) -> None:
        """The connections use the thread and credentials of `home`, a node or client."""
        self._home = home
        self._ttl = session_ttl
        self._kind = kind
        self._states = states
        self._open: dict[str, RemoteGroup[S]] = {}
        self._opening: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._sweep_at = _SWEEP_THRESHOLD_MIN
        self._obstacles: dict[str, str] = {}

    def obstacle(self, name: str) -> str | None:
        """Return why the last attempt to connect to a group was given up, if a copy had stopped."""
        return self._obstacles.get(name)

    def get_open(self, name: str) -> RemoteGroup[S] | None:
        """Return the group of this name if there is a connection to it."""
        group = self._open.get(name)
        if group is not None and not group.is_open:
            self.forget(group)
            return None
        return group

    def forget(self, group: RemoteGroup[S]) -> None:
        if self._open.get(group.name) is group:
            del self._open[group.name]

    async def get(self, name: str, group_id: int, addresses: list[str]) -> RemoteGroup[S] | None:
        """Return a connection to the group `name`, or None if the group was removed.

        An open connection is used again unless its group's id is lower than `group_id`.
        """
        async with self._opening.setdefault(name, asyncio.Lock()):
            group = self.get_open(name)
            if group is None or group.group_id < group_id:  # a lower id belongs to a removed or lost group
                group = self._new(name, group_id)
                self._obstacles.pop(name, None)
                try:
                    await group.connect(addresses)
                except FatalError:
                    self._home._log.running_driver()  # raises if it was the node or client that has ended
                    return None
                except asyncio.CancelledError:
                    if group.obstacle is not None:
                        self._obstacles[name] = f"{group.session.name} cannot be used: {group.obstacle}"
                    raise
                if self._home._has_left_groups:  # nothing else would end this session, or release its locks
                    await group.close_with_home()
                    raise NodeClosedError(f"{group.session.name} cannot be opened: its node or client is closing")
                self._add(group)
            return group

    def get_at_once(self, name: str, group_id: int, addresses: list[str]) -> RemoteGroup[S]:
        """As `get`, but the result may still be connecting."""
        group = self.get_open(name)
        if group is None or group.group_id != group_id:
            group = self._new(name, group_id)
            group.begin_to_connect(addresses)
            self._add(group)
        return group

    def _new(self, name: str, group_id: int) -> RemoteGroup[S]:
        return RemoteGroup(self._home, self._ttl, self._kind, name, group_id, self._states.make(), self.forget)

    def _add(self, group: RemoteGroup[S]) -> None:
        """Also forget ended connections, such as to removed groups, each time the number of connections has doubled."""
        if len(self._open) >= self._sweep_at:
            self._open = {group.name: group for group in self.all_open()}
            self._sweep_at = max(2 * len(self._open), _SWEEP_THRESHOLD_MIN)
        self._open[group.name] = group

    def all_open(self) -> list[RemoteGroup[S]]:
        return [group for group in self._open.values() if group.is_open]


async def close_all(groups: list[RemoteGroup[Any]]) -> list[str]:
    """Close connections before the node or client ends; return the calling task's locks that are lost as a result."""
    if not groups:
        return []
    results = await asyncio.gather(*(group.close_with_home() for group in groups), return_exceptions=True)
    return [str(error) for error in results if isinstance(error, LockLostError)]
