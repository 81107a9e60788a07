"""Uses a group of which this process has no replica, through a client session in that group.

Nodes that have a replica propose the session's commands and answer its queries.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final, Generic, Never, TypeVar
from weakref import WeakValueDictionary

from ...._core import DriverHandle
from ... import _objects_layer
from ..._compat.previous_release import says_replica_stopped
from ..._errors import ConfigError, FatalError, LockLostError, NodeClosedError, RaftError
from ..._runtime import runtime
from ..._runtime._failure_backoff import methods_with_failure_backoff
from ..._runtime._tasks import start_task
from ..._session._session import Session
from ..._state_machine import StateMachine
from ..._wire._host_info_queries import WhyStopped
from .._calls import Calls
from ._group import Group, display_name
from ._state_factory import STATE, StateFactory

S = TypeVar("S")

_OBSTACLE_POLL_S: Final = 0.1
"""How often a connection that is not established yet checks why."""

_SWEEP_THRESHOLD_MIN: Final = 16
"""`GroupConnections._add` looks for ended connections only if there are at least this many."""


@methods_with_failure_backoff
class RemoteGroup(Group[S]):
    """A group of which this process has no replica, or only one that is moving away."""

    def __init__(
        self,
        owner: Calls[Any],
        session_ttl: float,
        kind: str,
        name: str,
        group_id: int,
        state: S,
        forget: Callable[[RemoteGroup[S]], None],
    ) -> None:
        """The group uses the thread and credentials of `owner`, the node or client that owns it.

        `state`, a new result of `make`, determines the class of `Group.state`. The group calls `forget` when it closes.
        """
        self._owner = owner
        self._forget = forget
        self.obstacle: str | None = None
        """Why `connect` is still waiting, if that is because a replica of the group has stopped."""
        self.session = session = Session(
            display_name(kind, name), owner.config, session_ttl, owner._log.route, group_id
        )
        # A state that has objects has loaded them, and so has a client.
        objects = _objects_layer.objects_of_group(STATE, state) if _objects_layer.is_loaded() else None
        if objects is not None or owner._log.route.is_remote:  # a client can use any object of its nodes
            session.set_backend(_objects_layer.RemoteBackend(session, objects or {}))
        super().__init__(owner, session.log, kind, name, is_object=not isinstance(state, StateMachine))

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
        # Cancelling the future drops only the wait: the driver continues to connect.
        driver.start().cancel()
        self.session.attach()

    def leading(self) -> Never:
        """Raise `ConfigError`: only a replica can lead, and a client never gets one, so the iteration would wait
        forever.

        A node's `Handle` does wait, because a replica may move to the node.
        """
        raise ConfigError(f"lead() and leading(): this process has no replica of {self._display_name}; use an election")

    def _make_driver(self, addresses: list[str]) -> DriverHandle:
        """Create the session's driver, which will connect to one of `addresses`, and runs on the owner's thread."""
        self._address = ", ".join(addresses)
        return self.session.make_driver(addresses, self._cluster, self._owner._core)

    async def _start(self, driver: DriverHandle) -> None:
        """Wait until the session is open. Meanwhile find out whether it is waiting for replicas that have stopped."""
        diagnosing = start_task(self._find_obstacle(driver))
        try:
            await driver.start()
        finally:
            diagnosing.cancel()

    async def _find_obstacle(self, driver: DriverHandle) -> None:
        """Poll until the connecting driver reports a stopped replica, then store that in `obstacle` for a timeout's
        message.

        A client also asks its host why the replica has stopped, which says more.
        """
        while True:
            await asyncio.sleep(_OBSTACLE_POLL_S)
            if says_replica_stopped(driver.obstacle):
                self.obstacle = driver.obstacle
                if isinstance(client := self._owner._log.route, Session):
                    with contextlib.suppress(RaftError):
                        why = await client.ask(WhyStopped(self.group_id), str | None, None, stale=True)
                        self.obstacle = why or self.obstacle
                return

    @property
    def is_open(self) -> bool:
        """Whether the group's session still accepts calls."""
        return self.session.is_open

    async def aclose(self) -> None:
        """Release locks, let pending calls end, and close the session. `open` connects again."""
        began = runtime.monotonic()
        try:
            # The group's background loops stop first, while their work can still use the session.
            await self._loops.close_group(self.group_id)
        finally:
            await self._close(runtime.monotonic() - began)

    async def close_with_owner(self) -> None:
        """Close the group as its node or client closes, within half of `Config.close_timeout`. The owner needs the
        other half.
        """
        self._is_process_ending = self._owner._is_process_ending
        # The argument is the time that counts as used: that of the owner's loops, and half of the rest.
        await self._close((self._config.close_timeout + self._loops.closing_s) / 2)

    async def _close(self, spent_s: float) -> None:
        """Release the locks, leave the owner's connections, and close the session. `spent_s` of the close timeout is
        already used.
        """
        own_locks = self._release_own_locks()
        self._forget(self)
        await self._close_log(own_locks, spent_s)

    @property
    def group_id(self) -> int:
        """The id of the group in its cluster."""
        return self._log.id.group


class GroupConnections(Generic[S]):
    """The connections of a node or client to the remote groups of one kind."""

    def __init__(self, owner: Calls[Any], session_ttl: float, kind: str, states: StateFactory[S]) -> None:
        """The connections use the thread and credentials of `owner`, a node or client."""
        self._owner = owner
        self._ttl = session_ttl
        self._kind = kind
        self._states = states
        self._open: dict[str, RemoteGroup[S]] = {}
        self._opening: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """A lock for each name that is being opened, so that concurrent calls share one session."""
        self._sweep_at = _SWEEP_THRESHOLD_MIN
        """The number of connections at which `_add` next drops the ended ones."""
        self._obstacles: dict[str, str] = {}
        """By group name, the explanation for a timeout of `open` that was caused by a stopped replica."""

    def obstacle(self, name: str) -> str | None:
        """Return why the last attempt to connect to a group was cancelled, if it was waiting for a stopped replica."""
        return self._obstacles.get(name)

    def get_open(self, name: str) -> RemoteGroup[S] | None:
        """Return the group of this name if there is a connection to it."""
        group = self._open.get(name)
        if group is not None and not group.is_open:
            self.forget(group)
            return None
        return group

    def forget(self, group: RemoteGroup[S]) -> None:
        """Drop a closed or removed group from the connections, unless a newer one has taken its name."""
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
                    self._owner._log.running_driver()  # raises if it was the node or client that has ended
                    return None
                except asyncio.CancelledError:
                    if group.obstacle is not None:
                        self._obstacles[name] = f"{group.session.name} cannot be used: {group.obstacle}"
                    raise
                if self._owner._has_left_groups:  # nothing else would end this session, or release its locks
                    await group.close_with_owner()
                    raise NodeClosedError(f"{group.session.name} cannot be opened: its node or client is closing")
                self._add(group)
            return group

    def get_at_once(self, name: str, group_id: int, addresses: list[str]) -> RemoteGroup[S]:
        """Return a connection to the group with this name and ID without waiting. Its calls wait until it
        is connected.
        """
        group = self.get_open(name)
        if group is None or group.group_id != group_id:
            group = self._new(name, group_id)
            group.begin_to_connect(addresses)
            self._add(group)
        return group

    def _new(self, name: str, group_id: int) -> RemoteGroup[S]:
        """Return a new, unconnected `RemoteGroup`, with a new state from `make`."""
        return RemoteGroup(self._owner, self._ttl, self._kind, name, group_id, self._states.make(), self.forget)

    def _add(self, group: RemoteGroup[S]) -> None:
        """Store a connection under its group's name.

        Each time their number has doubled, ended connections, such as to removed groups, are dropped first.
        """
        if len(self._open) >= self._sweep_at:
            self._open = {group.name: group for group in self.all_open()}
            self._sweep_at = max(2 * len(self._open), _SWEEP_THRESHOLD_MIN)
        self._open[group.name] = group

    def all_open(self) -> list[RemoteGroup[S]]:
        """Return the groups whose sessions are still open."""
        return [group for group in self._open.values() if group.is_open]


async def close_all(groups: list[RemoteGroup[Any]]) -> list[str]:
    """Close connections before the node or client ends; return the calling task's locks that are lost as a result."""
    if not groups:
        return []
    results = await asyncio.gather(*(group.close_with_owner() for group in groups), return_exceptions=True)
    return [str(error) for error in results if isinstance(error, LockLostError)]
