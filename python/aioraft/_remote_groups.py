"""Groups for processes that have no copy of them: other nodes propose their commands and answer their queries."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, Generic, Never, TypeVar
from weakref import WeakValueDictionary

from . import _core
from ._calls import Calls, wait_uninterrupted
from ._client import Reader, ask_host
from ._config import DEFAULT_TIMEOUT, Timeout, check_text, seconds_of
from ._errors import AppliedWithoutResultError, ConfigError, FatalError, LockLostError
from ._groups import STATE, Group, check_state, checked_id, make_state, within
from ._pacing import paced_calls
from .objects._remote import Remote
from .objects._replicated import Replicated

if TYPE_CHECKING:
    from ._changes import MemberInfo
    from ._client import Client

__all__ = ["ClientGroups", "Connections", "RemoteGroup", "close_all"]

S = TypeVar("S")
T = TypeVar("T", bound=Replicated)

_SWEPT_MIN: Final = 16
"""A process with fewer connections does not look for those that have ended."""


class RemoteGroup(Group[S]):
    """A group of which this process has no copy."""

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
        """`home` is the node or client whose thread and credentials it uses. `forget` is called when it is closed."""
        super(Group, self).__init__(home.config)  # not that of `Group`, which lets the state apply entries
        self._home = home
        self._cluster = home.cluster
        self._kind = kind
        self._name = name
        self.group_id = group_id
        self._session_ttl = session_ttl  # its end frees all locks, so no lease may be longer
        self._state = state
        self._forget = forget
        self._remote = Remote(self._config, {STATE: state} if isinstance(state, Replicated) else {})

    async def connect(self, addresses: list[str]) -> None:
        """Open a session in the group, on one of the nodes at `addresses`."""
        core = self._running = _core.Core.connect(
            loop=asyncio.get_running_loop(),
            addresses=addresses,
            cluster=self._cluster,
            session_ttl=self._session_ttl,
            config=self._config,
            state_machine=Reader(),
            group=(self._home._core, self.group_id, self._who),
        )
        try:
            await core.start()
            self._address = ", ".join(addresses)
            self._remote.attach(core)
        except BaseException:
            self._closing = True
            await wait_uninterrupted(core.close(0))
            raise

    @property
    def is_open(self) -> bool:
        return self._running is not None and self._running.stopped is None and not self._closing

    async def aclose(self) -> None:
        """Release locks, let pending calls end, and close the session. `open` connects again."""
        await self._close(0.0)

    async def close_with_home(self) -> None:
        """The same in half of the time, because the node or client needs the rest to close."""
        self._is_process_ending = self._home._is_process_ending
        await self._close(self._config.close_timeout / 2)

    async def _close(self, spent_s: float) -> None:
        own = self._leave_own_locks()
        self._forget(self)
        closed = await self._begin_to_close(spent_s)
        if closed is not None:
            await closed
        self._raise_if_lost(own)

    @property
    def state(self) -> S:
        if not isinstance(self._state, Replicated):
            raise self._no_copy("state")
        return self._state

    @property
    def state_machine(self) -> Never:
        raise self._no_copy("state_machine")

    @property
    def objects(self) -> Mapping[str, Replicated]:
        return self._remote.targets

    @property
    def id(self) -> int:
        """The id of this process's session in the group."""
        return self.status().id

    def members(self) -> dict[int, MemberInfo]:
        raise self._no_copy("members()")

    def _no_copy(self, what: str) -> ConfigError:
        return ConfigError(f"{what}: this process has no copy of {self._who}; call query(), or ask a node that has one")

    def _find_object(self, kind: type[T], name: str) -> Replicated:
        return self._remote.find(kind, name)

    async def _query(self, question: bytes, seconds: float | None, *, stale: bool) -> Any:
        return await ask_host(self._answering(), question, seconds, stale=stale)


class Connections(Generic[S]):
    """The connections of a process to groups of one kind of which it has no copy."""

    def __init__(self, home: Calls[Any], session_ttl: float, kind: str, make: Callable[[], S]) -> None:
        """`home` is the node or client whose thread and credentials they use."""
        self._home = home
        self._ttl = session_ttl
        self._kind = kind
        self._make = make
        self._open: dict[str, RemoteGroup[S]] = {}
        self._opening: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._sweep_at = _SWEPT_MIN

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
        """Return the group with this name and id, or a later one. Return None if it was removed meanwhile."""
        async with self._opening.setdefault(name, asyncio.Lock()):
            group = self.get_open(name)
            if group is None or group.group_id < group_id:  # the earlier one was removed, and may not know it yet
                state = make_state(self._make)
                check_state(state)
                group = RemoteGroup(self._home, self._ttl, self._kind, name, group_id, state, self.forget)
                try:
                    await group.connect(addresses)
                except FatalError:
                    self._home._answering()  # raises if it was the node or client that has ended
                    return None
                self._sweep()
                self._open[name] = group
            return group

    def _sweep(self) -> None:
        """Forget connections that have ended with their groups, each time that there are twice as many."""
        if len(self._open) >= self._sweep_at:
            self._open = {group.name: group for group in self.all_open()}
            self._sweep_at = max(2 * len(self._open), _SWEPT_MIN)

    def all_open(self) -> list[RemoteGroup[S]]:
        return [group for group in self._open.values() if group.is_open]


async def close_all(groups: list[RemoteGroup[Any]]) -> list[str]:
    """Close connections before the node or client ends; return the locks that the calling task has lost by that."""
    ended = await asyncio.gather(*(group.close_with_home() for group in groups), return_exceptions=True)
    return [str(error) for error in ended if isinstance(error, LockLostError)]


@paced_calls
class ClientGroups(Generic[S]):
    """The groups of one kind, for a client. Made by `Client.groups`."""

    def __init__(self, client: Client, kind: str, make: Callable[[], S]) -> None:
        """See `Client.groups`."""
        self._client = client
        self._kind = check_text("kind", kind)
        self._make = make
        self._connections = Connections(client, client._session_ttl, kind, make)

    async def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[S]:
        """Return the group called `name`. If there is none, create it.

        The client keeps a connection for each group that it has opened, until `Group.aclose` or its own end. The nodes
        must have called `Node.groups` for the same kind. `timeout` and errors are as with `Groups.open`.
        """
        check_text("the name of a group", name)
        seconds = seconds_of(timeout, self._client.config.propose_timeout)
        async with within(seconds, f"{self._kind} {name!r} may still be created: call open() again"):
            while True:
                core = self._client._answering()
                if (group := self._connections.get_open(name)) is not None:
                    return group
                with contextlib.suppress(AppliedWithoutResultError):
                    group_id = checked_id(await _core.Groups(core).create(self._kind, name))
                    group = await self._connections.get(name, group_id, self._client._addresses)
                    if group is not None:
                        return group

    async def remove(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Remove the group called `name` with its whole state: see `Groups.remove`."""
        check_text("the name of a group", name)
        seconds = seconds_of(timeout, self._client.config.propose_timeout)
        async with within(seconds, f"{self._kind} {name!r} may still be removed: call remove() again"):
            former = self._connections.get_open(name)
            with contextlib.suppress(AppliedWithoutResultError):
                await _core.Groups(self._client._answering()).remove(self._kind, name)
            if former is not None:  # the node that serves it may not have reported the removal yet
                self._connections.forget(former)

    def __repr__(self) -> str:
        return f"<aioraft.ClientGroups {self._kind!r}>"
