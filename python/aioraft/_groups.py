"""`Groups`: many Raft logs on the nodes of one cluster, each with its own leader, state and locks. A node's replica of
a group is called its copy. A process that has no copy uses the group as a `RemoteGroup`: nodes that have one propose
the process's commands and answer its queries.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Never, Protocol, TypeVar, cast
from weakref import WeakValueDictionary

from . import _core
from ._calls import Calls, ReplicaCalls
from ._changes import members_from_status
from ._compared_machine import ComparedMachine
from ._comparison import StateComparison
from ._config import DEFAULT_TIMEOUT, Config, Timeout, check_text, check_timeout, is_utf8, resolve_timeout
from ._entries import OBJECT, Commits, Data
from ._errors import (
    AppliedWithoutResultError,
    ConfigError,
    FatalError,
    LockLostError,
    NodeClosedError,
    OutcomeUnknownError,
    RaftError,
    safe_repr,
)
from ._leadership import Leadership, LeadershipChanges, Leading, Term
from ._metrics import GroupMetrics, LockMetrics
from ._moved import CopyMovedError
from ._outcomes import WHY_STOPPED, msgpack
from ._pacing import UNREACHABLE_INDEX, Deadline, JobQueue, paced_calls, paced_iterator, paces_itself
from ._session import Session
from ._state_machine import StateMachine, _overrides, claim, has_batch, has_snapshot, is_claimed
from ._status import ORDERS, GroupInfo, GroupOrder, group_info_from_core
from .coordination._holders import Claims, Leftovers, LockHolder
from .objects._objects import Objects
from .objects._remote import hide_state
from .objects._replica import Replica
from .objects._replicated import UNATTACHED, Replicated

if TYPE_CHECKING:
    from ._changes import MemberInfo
    from ._core import Core, Entry
    from ._memory import Budget
    from ._replay import ReplayCheck

__all__ = [
    "STATE",
    "ClientGroups",
    "Connections",
    "Group",
    "Groups",
    "NodeGroups",
    "RemoteGroup",
    "check_group_id",
    "check_state",
    "close_all",
    "make_state",
    "outcome_timeout",
]

S = TypeVar("S")
R = TypeVar("R")

STATE: Final = "state"
"""If a group's state is a replicated object, that object has this name in the group."""

_REPLICAS_MAX: Final = 64

_SESSION_TTL_S: Final = 60.0
"""The time to live of a node's session with a remote group. No lease in that group may be longer."""

_OBSTACLE_POLL_S: Final = 0.1
"""How often a connection that is not established yet checks why."""

_log = logging.getLogger("aioraft.groups")


class _Home(Protocol):
    """What a group needs of the node or client that has opened it."""

    _is_process_ending: bool

    @property
    def config(self) -> Config: ...
    @property
    def cluster(self) -> str: ...
    @property
    def _core(self) -> Core: ...
    def _running_core(self) -> Core: ...


class _Node(_Home, Replica, Protocol):
    """What the groups of a node need of it."""

    @property
    def address(self) -> str: ...
    def _not_running_error(self) -> NodeClosedError: ...
    def _new_replay_check(
        self, wrapper: Objects | ComparedMachine, machine: StateMachine[Any], group: str | None
    ) -> ReplayCheck | None: ...


class Group(ReplicaCalls[Any], Generic[S]):
    """One group: a log with its own leader, state, locks, elections and timers. Made by `Groups.open`.

    It has the methods of `Node`, except those that change the members: a group has copies on all members of the
    cluster, or on `replicas` of them, and follows changes of the members by itself. It starts and ends with the node.

    If the state fails in a way that stops a node (see `StateMachine.apply`), only this node's copy of the group stops.
    Its calls raise `FatalError` until it is rebuilt from a healthy copy, or the node starts again.

    Calls, locks, timers and watches go on when this node's copy moves away, and when the node gets one.

    Nothing is promised across groups: a call to one may be applied, and a call to another one refused. If two changes
    must come together, put their state into one group.
    """

    _is_group = True

    def __init__(self, home: _Home, group_id: int, kind: str, name: str, state: S) -> None:
        """See `Groups.open`."""
        super().__init__(home.config)
        self._cluster = home.cluster
        self._group_id = group_id
        self._kind = kind
        self._name = name
        self._state = state

    async def start(self) -> None:
        """Do nothing: a group starts with its node."""

    async def aclose(self) -> None:
        """If this object uses the group through other nodes, close its connection. If it is this node's own copy, do
        nothing: a copy ends with its node, or with `Groups.remove`.
        """

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Do nothing: other tasks may use the group."""

    @property
    def kind(self) -> str:
        """The kind of the group, as in `Node.groups`."""
        return self._kind

    @property
    def name(self) -> str:
        """The name of the group."""
        return self._name

    @property
    def state(self) -> S:
        """This node's copy of the state, as `make` has returned it: a replicated object, or a state machine."""
        return self._state

    @property
    def id(self) -> int:
        """The id of this node, as in `Status.leader`."""
        raise NotImplementedError

    def members(self) -> dict[int, MemberInfo]:
        """Return the nodes that have a copy of the group, as `Node.members` does for the cluster."""
        raise NotImplementedError

    def __repr__(self) -> str:
        return f"<aioraft.Group {self._name!r} of {self._kind!r}: {self._repr_state()}>"

    @property
    def _display_name(self) -> str:
        return f"group {self._name!r} of {self._kind!r}"


class LocalGroup(Group[S]):
    """This node's copy of a group."""

    _is_outdated = False

    def __init__(self, node_groups: NodeGroups, group_id: int, kind: str, name: str, state: S) -> None:
        super().__init__(node_groups.node, group_id, kind, name, state)
        self._node = node_groups.node
        self._node_groups = node_groups
        self._state_machine = _machine_of(cast(Any, state))

    @property
    def id(self) -> int:
        return self._node.id

    def members(self) -> dict[int, MemberInfo]:
        cluster, group = self._node.members(), members_from_status(self.status())
        if not any(member.votes for member in group.values()):
            return cluster  # the group was just created, and its status has no voters yet
        return {
            node_id: dataclasses.replace(member, votes=group[node_id].votes)
            for node_id, member in cluster.items()
            if node_id in group
        }

    def _leftovers(self) -> Leftovers | None:
        numbers_for_copy = functools.partial(self._node_groups.routes.claims_for_copy, self._group_id)
        return self._node_groups.leftovers.setdefault(self._group_id, Leftovers(numbers_for_copy))

    def _leads(self) -> bool:
        return self._core.leads

    def _failed_states(self) -> str | None:
        return self._node._failed_states()

    def _nodes_below(self, level: int) -> list[int]:
        return self._node._nodes_below(level)

    def _budget_for_log(self) -> tuple[Budget, bool]:
        return self._node._budget_for_log()[0], not self._node_groups._kinds[self._kind]._replicas

    def _unreachable_nodes(self) -> set[int]:
        return {peer.id for peer in self._node.status().peers if not peer.connected}

    @property
    def state_machine(self) -> StateMachine[Any]:
        if self._is_outdated:
            self._running_core()  # a query whose barrier has ended just before the copy is repeated elsewhere
        return super().state_machine

    @property
    def has_moved(self) -> bool:
        return isinstance(self._core.stopped, CopyMovedError)

    @property
    def can_be_rebuilt(self) -> bool:
        """Whether this copy has failed, and a new state may fare better: not if this build does not fit the log."""
        stopped = self._core.stopped
        is_edited = self._replay is not None and self._replay.has_failed
        return stopped is not None and isinstance(stopped.__cause__, Exception | None) and not is_edited

    def pass_calls_to(self, current: Callable[[str], Replicated]) -> None:
        """From now on, `current` returns the object that stands for this copy's object of a name."""
        if isinstance(self._state_machine, Objects) and self._state_machine.caller is not None:
            self._state_machine.caller.current = current

    def set_diverted(self, is_diverted: bool) -> None:
        """Set whether commands and claims go elsewhere, so that this copy can leave its group (rule G8)."""
        if isinstance(self._state_machine, Objects) and self._state_machine.caller is not None:
            self._state_machine.caller.is_diverted = is_diverted
        if self._held is not None:
            self._held.set_diverted(is_diverted)

    def outdate_state(self) -> None:
        """Make direct reads of this ended copy's state raise an error. The group's `read_barrier` goes on, so a program
        that has kept the state would take it for current.
        """
        state: Any = self._state
        self._is_outdated = True
        if not isinstance(self._state_machine, Objects):
            with contextlib.suppress(TypeError):  # its class allows no subclass
                object.__setattr__(state, "__class__", _outdated(state.__class__))
            return
        for target in self.objects.values():
            for name in target._schema().state:
                vars(target).pop(name, None)
            hide_state(target)


@functools.cache
def _outdated(kind: Any) -> type:
    """Return a subclass of a state machine's class, whose attributes raise `FatalError`."""

    def refuse(machine: object, name: str) -> Any:
        if name.startswith("__"):
            return object.__getattribute__(machine, name)
        raise FatalError(
            f"{kind.__name__}.{name}: this copy of the group's state has moved or was replaced: call the group's "
            "query(), or take its state again",
            False,
        )

    return type(kind.__name__, (kind,), {"__slots__": (), "__getattribute__": refuse, "__repr__": object.__repr__})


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

    def __init__(self, node: _Node, directory: _Directory[S], route: LocalGroup[S] | RemoteGroup[S]) -> None:
        # The handle has no state of its own: it would keep that of a former copy in memory.
        super().__init__(node, route._group_id, route.kind, route.name, cast(S, None))
        self._directory = directory
        self._route, self._running = route, route._running
        self._copy: LocalGroup[S] | None = None
        self._arriving: LocalGroup[S] | None = None
        """A new copy, until it has caught up. It could answer no call before, or only without a result."""
        self._arrival: asyncio.Future[None] | None = None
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
            self._route, self._running = copy, copy._running
        elif copy is not None:
            self._leave(copy)

    def _leave(self, copy: LocalGroup[S]) -> None:
        if self._route is copy:
            self._route = self._directory._session_for(self)
            self._running = self._route._running
            copy.set_diverted(True)
            if copy._core.stopped is None:
                copy._core.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._on_copy_ended)
        if isinstance(copy._core.stopped, FatalError):
            self._copy = None
            copy.outdate_state()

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

        if self._arriving is not copy and copy._core.stopped is None:
            copy._core.read_barrier(None).add_done_callback(adopt)
            self._arriving = copy

    def _adopt(self, copy: LocalGroup[S]) -> None:
        self._copy = self._route = copy
        self._running = copy._running
        copy.pass_calls_to(self._current_object)
        if self._arrival is not None:
            self._arrival.set_result(None)
            self._arrival = None

    def _current_route(self) -> LocalGroup[S] | RemoteGroup[S]:
        """Return the route. The end of a copy can be known before the change of the table."""
        if self._copy is not None and self._copy.has_moved:
            self._reroute()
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
        self._current_route()
        return self._core

    def _running_core(self) -> Core:
        self._current_route()
        return self._nearest._running_core()

    async def _repeated(self, call: Callable[[Group[S], float | None], Awaitable[R]], seconds: float | None) -> R:
        """Return the result of a call that changes nothing. It gets the nearest copy, and the seconds that are left."""
        deadline = Deadline(seconds)
        while True:
            try:
                return await call(self._nearest, seconds)
            except CopyMovedError:
                self._current_route()
                seconds = deadline.seconds()

    # Calls

    @paces_itself
    async def propose(self, data: Data, *, key: str | None = None, timeout: Timeout = DEFAULT_TIMEOUT) -> Any:
        try:
            return await self._route.propose(data, key=key, timeout=timeout)
        except CopyMovedError as error:
            error.raise_if_sent()
            return await self._current_route().propose(data, key=key, timeout=timeout)

    async def _propose_all(self, items: list[Data], seconds: float | None) -> list[Any]:
        try:
            results = await self._current_route()._propose_all(items, seconds)
        except CopyMovedError:  # nothing was proposed
            return await self._propose_all(items, seconds)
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

    async def locks(self, *, limit: int = 1000) -> list[LockHolder]:
        return await self._repeated(lambda group, _: group.locks(limit=limit), None)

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
        if self._copy is None:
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


@paced_calls
class Groups(Generic[S]):
    """The groups of one kind on a node, by their names. Made by `Node.groups`."""

    def __init__(self, node_groups: NodeGroups, kind: str, make: Callable[[], S], replicas: int) -> None:
        """See `Node.groups`."""
        self._node_groups = node_groups
        self._kind = kind
        self._make = make
        self._replicas = replicas
        self._routes = node_groups.routes
        self._connections = Connections(node_groups.node, _SESSION_TTL_S, kind, make)
        self._open: dict[str, LocalGroup[S]] = {}
        self._handles: dict[str, Handle[S]] = {}
        self._uninitialized_ids: dict[str, int] = {}
        """The ids of groups whose state is not made yet, by their names. States are made a few at a time, because a
        node may start with thousands of groups."""
        self._failed: dict[str, Exception] = {}

    async def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[S]:
        """Return the group called `name`. If there is none, create it.

        Any number of processes may call this at the same time: the group is created once.

        If this node has no copy of the group, the result uses the copies of other nodes. Connecting to them needs the
        group's leader. The result stays usable when copies move.

        `timeout`: seconds, by default `Config.propose_timeout`; None waits for ever.

        Raises:
        - `ConfigError`: the name is not valid, there are too many groups (10,000), or `make` has raised.
        - `OutcomeUnknownError` (also a TimeoutError): the deadline passed; the group may be created. Call `open` again.
        - `NotCommittedError`: this would be the cluster's first group, and a member runs a release without groups.
        - `FatalError`: the node has stopped, or the replay of its copy gives another state than it had.
        - `NodeClosedError`.
        """
        self._check_name(name)
        seconds = resolve_timeout(timeout, self._node_groups.node.config.propose_timeout)
        again = f"{self._kind} {name!r} may still be created: call open() again"
        async with outcome_timeout(seconds, again, lambda: self._connections.obstacle(name)):
            while True:
                core = self._node_groups.core  # raises if the node has ended, also for a group that exists
                if self._replicas:
                    await self._node_groups.catch_up()
                if (group := await self._find(name)) is not None:
                    if (replay := group._nearest._replay) is not None and not replay.is_passed:
                        await _wait_for_replay(replay)
                    return group
                if (error := self._failed.get(name)) is not None:
                    cause = error.__cause__ or error
                    raise ConfigError(f"{self._kind} {name!r} has no state on this node: {error}") from cause
                with contextlib.suppress(AppliedWithoutResultError):
                    check_group_id(await core.create(self._kind, name, self._replicas))

    async def remove(self, name: str, *, force: bool = False, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Remove the group called `name` with its whole state, on all nodes. Does nothing if there is none.

        Once this returns, no later call to the group succeeds, on any node. That needs a majority of the group's
        copies. Pending calls to it raise `FatalError`. On another node, `open` may still return the removed group for a
        moment. Its calls raise `FatalError`: call `open` again.

        A later `open` creates a new group without any state. Its indexes and fencing tokens are higher than those of
        the removed group. A lock that was held at the removal stays taken until its `ttl` has passed.

        `force`: do not wait for the group's majority, because it is lost for good. Copies that are only cut off go on
        acknowledging writes, which are lost, and granting locks that a new group of this name grants too. Locks that
        were held are free in the new group at once.

        `timeout`: seconds, by default `Config.propose_timeout`; None waits for ever.

        Raises:
        - `OutcomeUnknownError` (also a TimeoutError): the deadline passed. The group may still be removed, as soon as
          it has a majority again.
        - `NotCommittedError`: the members that it names must be upgraded first.
        - `ConfigError`, `NodeClosedError`, `FatalError`.
        """
        self._check_name(name)
        seconds = resolve_timeout(timeout, self._node_groups.node.config.propose_timeout)
        await _remove(self._node_groups.core, self._kind, name, seconds, force=force)

    def __getitem__(self, name: str) -> Group[S]:
        """Return the group called `name`. Raises KeyError if this node has no copy of it."""
        if (group := self._get(name)) is None or group._copy is None:
            raise KeyError(name)
        return group

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of all groups of this kind that this node knows."""
        return iter([name for _, name, _ in self._routes.of_kind(self._kind) if name not in self._failed])

    def __len__(self) -> int:
        return max(0, self._routes.count(self._kind) - len(self._failed))  # another thread may see a removal half done

    def __contains__(self, name: object) -> bool:
        if not isinstance(name, str) or not is_utf8(name) or name in self._failed:
            return False
        return self._routes.route(self._kind, name) is not None

    def __repr__(self) -> str:
        return f"<aioraft.Groups {self._kind!r}: {len(self)}>"

    def _check_name(self, name: object) -> None:
        check_text("the name of a group", name)

    def _get(self, name: str) -> Handle[S] | None:
        """Return the handle of a group, unless that needs a new connection."""
        self._make_state(name)
        if (handle := self._handles.get(name)) is not None and handle.is_open:
            return handle
        return self._new_handle(self._open[name]) if name in self._open else None

    def _new_handle(self, route: LocalGroup[S] | RemoteGroup[S]) -> Handle[S]:
        handle = self._handles[route.name] = Handle(self._node_groups.node, self, route)
        handle._on_change()
        return handle

    async def _find(self, name: str) -> Handle[S] | None:
        """Return the handle of a group, or None if there is no such group."""
        if (route := self._routes.route(self._kind, name)) is None:
            return None
        group_id, is_remote, is_here_first = route
        if (handle := self._get(name)) is not None or not is_remote:
            return handle
        remote = await self._connections.get(name, group_id, self._addresses(is_here_first))
        if remote is None or self._routes.name_of(remote.group_id) is None:
            return None
        handle = self._handles.get(name)
        return handle if handle is not None and handle.is_open else self._new_handle(remote)

    def _staying_copy(self, handle: Group[S]) -> LocalGroup[S] | None:
        """Return this node's copy of a handle's group, unless it is moving away."""
        route, copy = self._routes.route(self._kind, handle.name), self._open.get(handle.name)
        stays = route is not None and route[:2] == (handle._group_id, False)
        return copy if stays and copy is not None and not copy.has_moved else None

    def _session_for(self, handle: Group[S]) -> RemoteGroup[S]:
        """Return a session in a handle's group. Its calls wait until it is connected."""
        route = self._routes.route(self._kind, handle.name)
        if route is None or route[0] != handle._group_id:
            raise FatalError("the group was removed, with its state", False)
        return self._connections.get_at_once(handle.name, handle._group_id, self._addresses(route[2]))

    def _on_change(self, name: str) -> None:
        if (handle := self._handles.get(name)) is not None and handle.is_open:
            handle._on_change()

    def _addresses(self, is_here_first: bool) -> list[str]:
        node = self._node_groups.node
        addresses = [peer.address for peer in node.status().peers]
        if is_here_first and (own := node.members().get(node.id)) is not None:
            addresses.insert(0, own.address)
        return [address for address in addresses if address]

    def _add_copy(self, group_id: int, name: str) -> Callable[[], None]:
        """Record that this node has got a copy of a group. Return the job that makes its state."""
        self._uninitialized_ids[name] = group_id
        return functools.partial(self._make_state, name)

    def _all_open(self) -> list[Group[S]]:
        return [*self._open.values(), *self._remote()]

    def _remote(self) -> list[RemoteGroup[S]]:
        return self._connections.all_open()

    def _make_state(self, name: str) -> None:
        """Make the state of a group, unless that was done."""
        group_id = self._uninitialized_ids.pop(name, None)
        if group_id is None:
            return
        try:
            group = LocalGroup(self._node_groups, group_id, self._kind, name, make_state(self._make))
            self._open[name] = self._node_groups.start(group, group_id)
            self._on_change(name)
        except (NodeClosedError, FatalError):
            pass  # the node has ended: its next call raises the error
        except Exception as error:
            self._failed[name] = error
            _log.exception("%s %r has no state on this node: %s", self._kind, name, error)

    def _forget(self, name: str) -> None:
        if self._open.pop(name, None) is not None and self._node_groups.copies is not None:
            self._node_groups.copies.forget_group(f"{self._kind}/{name}")
        self._uninitialized_ids.pop(name, None)
        self._failed.pop(name, None)


class NodeGroups:
    """All groups of a node, of all kinds."""

    def __init__(self, node: _Node) -> None:
        self.node = node
        self._core: _core.Groups | None = None
        self._slices: JobQueue | None = None
        self._kinds: dict[str, Groups[Any]] = {}
        self.routes = _core.GroupRoutes()
        """This node's view of the cluster's table of groups."""
        self.leftovers: dict[int, Leftovers] = {}
        """For the groups in which this node has used locks, by their ids."""
        self._has_caught_up = False
        self.copies: StateComparison | None = None
        """The comparison of the node's own state, once the node starts."""
        self.before_start: Callable[[object], None] | None = None
        """Gets the state machine of each copy. Set by `aioraft.testing`."""

    def attach(self, core: Core) -> None:
        """Called by the node once it runs."""
        self._core = _core.Groups(core)
        self._slices = JobQueue(asyncio.get_running_loop())
        self._core.follow(self._on_group_changed, self._on_rebuilt)
        for kind, groups in self._kinds.items():
            self._core.offer(kind, groups._replicas)

    @property
    def core(self) -> _core.Groups:
        self.node._running_core()
        if self._core is None:
            raise self.node._not_running_error()
        return self._core

    async def catch_up(self) -> None:
        """Wait until this node's table of groups is current; only the first call waits. Otherwise `open` could return a
        copy that moved to another node while this one was down, and calls to that copy would fail.
        """
        if not self._has_caught_up:
            await self.node._core.read_barrier(None)
            self._has_caught_up = True

    def of_kind(self, kind: str, make: Callable[[], S], replicas: int | None) -> Groups[S]:
        """See `Node.groups`."""
        check_text("kind", kind)
        if kind in self._kinds:
            raise ConfigError(f"groups({kind!r}) was called before: reuse what that call returned")
        if not callable(make):
            raise ConfigError(f"make = {safe_repr(make)}: it must return the state of a new group, as a class does")
        if replicas is not None and (type(replicas) is not int or not 1 <= replicas <= _REPLICAS_MAX):
            raise ConfigError(
                f"replicas = {safe_repr(replicas)}: it must be a whole number from 1 to {_REPLICAS_MAX}, or None for a "
                "copy on every node"
            )
        groups = self._kinds[kind] = Groups(self, kind, make, replicas or 0)
        if self._core is not None:
            with contextlib.suppress(NodeClosedError, FatalError):
                self._core.offer(kind, groups._replicas)
        known = self.routes.of_kind(kind)
        self._make_states([groups._add_copy(group_id, name) for group_id, name, has_copy in known if has_copy])
        return groups

    def start(self, group: LocalGroup[S], group_id: int) -> LocalGroup[S]:
        """Start this node's copy of `group`: its state applies the log."""
        machine = group._state_machine
        if self.before_start is not None:
            self.before_start(machine)
        compared = machine if isinstance(machine, Objects) else ComparedMachine(machine)
        if self.copies is not None:
            compared.copies.begin_group(f"{group.kind}/{group.name}", self.copies)
        group._replay = compared.replay = self.node._new_replay_check(compared, machine, f"{group.kind}/{group.name}")
        core = group._running = self.core.open(
            group_id,
            group._display_name,
            compared,
            has_batch(machine),
            has_snapshot(machine),
        )
        group._address = self.node.address
        if group._replay is not None:
            group._replay.attach(core)
        if isinstance(machine, Objects):
            machine.attach(group, core)
        compared.copies.attach(core)
        return group

    async def list_groups(
        self, kind: str | None, search: str, order: GroupOrder, limit: int
    ) -> tuple[list[GroupInfo], int]:
        """See `Node.list_groups`. Also return how many groups match, regardless of `limit`."""
        if kind is not None:
            check_text("kind", kind)
        if search != "":
            check_text("search", search)
        if order not in ORDERS:
            raise ConfigError(f"order = {safe_repr(order)}: it must be 'name', 'size' or 'rate'")
        if not isinstance(limit, int) or isinstance(limit, bool) or not 1 <= limit <= 1_000_000:
            raise ConfigError(f"limit = {safe_repr(limit)}: it must be a whole number from 1 to 1000000")
        rows, total = await self.core.table(kind or "", search, order, limit)
        return [group_info_from_core(row, self.node.id) for row in rows], total

    def why_stopped(self, group_id: int) -> str | None:
        """Return why this node's copy of a group has stopped, if it has."""
        group = self._copy_of(group_id) if 0 <= group_id < 2**64 else None  # a client has sent the id
        error = None if group is None else group._core.stopped
        return None if error is None else f"on node {self.node.id}, {error}"

    def metrics(self) -> tuple[GroupMetrics, ...]:
        """Return the metrics for each kind of group. Any thread may call this."""

        def metrics_of(groups: Groups[Any]) -> GroupMetrics:
            led = sum(group._leads() for group in list(groups._open.values()))
            return GroupMetrics(kind=groups._kind, known=len(groups), led=led)

        return tuple(metrics_of(groups) for groups in list(self._kinds.values()))

    def __iter__(self) -> Iterator[Group[Any]]:
        """Iterate over the groups that this node uses."""
        return iter([group for groups in self._kinds.values() for group in groups._all_open()])

    async def close_remote(self) -> list[str]:
        """End the connections to groups on other nodes; return the calling task's locks that are lost as a result."""
        remote = [group for groups in self._kinds.values() for group in groups._remote()]
        if not remote:
            return []

        return await close_all(remote)

    def _make_states(self, jobs: list[Callable[[], None]]) -> None:
        if self._slices is not None:
            self._slices.add(jobs)

    def _on_group_changed(
        self, group_id: int, kind: str | None, name: str | None, has_copy: bool, is_leaving: bool
    ) -> None:
        """Called by the core when a group was created or removed, or when its copy moves here or away."""
        if kind is None or name is None:
            self.leftovers.pop(group_id, None)
            if (removed := self.routes.remove(group_id)) is not None and removed[0] in self._kinds:
                self._kinds[removed[0]]._forget(removed[1])
                self._kinds[removed[0]]._handles.pop(removed[1], None)
            return
        must_open = self.routes.record(group_id, kind, name, has_copy, is_leaving)
        if (groups := self._kinds.get(kind)) is None:
            return
        if must_open:
            self._make_states([groups._add_copy(group_id, name)])
        elif must_open is not None:
            groups._forget(name)
        groups._on_change(name)

    def _on_rebuilt(self, group_id: int) -> None:
        """Called by the core when a failed copy has got the state of a healthy one (rule G9)."""
        if (copy := self._copy_of(group_id)) is not None and copy.can_be_rebuilt:
            _log.warning("this node's failed copy of %s continues with the state of a healthy one", copy._display_name)
            groups = self._kinds[copy.kind]
            groups._forget(copy.name)
            self._make_states([groups._add_copy(group_id, copy.name)])

    def _copy_of(self, group_id: int) -> LocalGroup[Any] | None:
        found = self.routes.name_of(group_id)
        return self._kinds[found[0]]._open.get(found[1]) if found is not None and found[0] in self._kinds else None


async def _wait_for_replay(replay: ReplayCheck) -> None:
    """Raise `FatalError` if the replay gives another state. If the copy ends for another reason, its calls say so."""
    try:
        await replay.wait()
    except FatalError:
        if replay.has_failed:
            raise


async def _remove(table: _core.Groups, kind: str, name: str, seconds: float | None, *, force: bool) -> None:
    """Remove a group, and wait until it is gone."""
    advice = "call remove() again, with force=True if a majority of its copies is lost for good"
    async with outcome_timeout(seconds, f"{kind} {name!r} may still be removed: {advice}"):
        removing = table.remove(kind, name, force)
        while True:
            with contextlib.suppress(AppliedWithoutResultError):
                await removing
                return
            # The removal has begun. A second `remove` could hit a group that was created since.
            removing = table.wait_removed(kind, name)


def check_group_id(group_id: int) -> int:
    """Return `group_id`, a result of `_core.Groups.create`. Raise `ConfigError` for 0, which means too many groups."""
    if group_id == 0:
        raise ConfigError("the cluster has 10,000 groups already: remove some")
    return group_id


def make_state(make: Callable[[], S]) -> S:
    """Call the application's `make`, and return the new state. Raises `ConfigError` if `make` raises."""
    try:
        return make()
    except Exception as error:
        raise ConfigError(f"`make` raised {safe_repr(error)}: see the cause") from error


def check_state(state: object) -> None:
    """Raise `ConfigError` unless `make` has returned the state of a new group."""
    if not isinstance(state, (Replicated, StateMachine)):
        raise ConfigError(
            f"`make` returned {safe_repr(state)}: it must return an instance of a subclass of aioraft.Replicated or "
            "aioraft.StateMachine"
        )
    untyped = cast(Any, state)
    if is_claimed(untyped) if isinstance(state, StateMachine) else untyped._home is not UNATTACHED:
        raise ConfigError(
            f"`make` returned {safe_repr(untyped)}, which is in use already: it must make a new state each time"
        )


def _machine_of(state: Replicated | StateMachine[Any]) -> StateMachine[Any]:
    """Return the state machine for a group's state. A replicated object is wrapped in `Objects`."""
    check_state(state)
    if isinstance(state, Replicated):
        return Objects({STATE: state})
    if _overrides(state, "durable_applied"):
        raise ConfigError("the state of a group cannot be durable by itself: remove durable_applied()")
    claim(state)
    return state


@contextlib.asynccontextmanager
async def outcome_timeout(
    seconds: float | None, what: str, obstacle: Callable[[], str | None] = lambda: None
) -> AsyncGenerator[None]:
    """Raise `OutcomeUnknownError` if the body takes longer than `seconds`. `what` says what may still happen, unless
    `obstacle` returns why the body could not end.
    """
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        if isinstance(error, RaftError):
            raise
        raise OutcomeUnknownError(f"there was no answer within {seconds:g} s, and {obstacle() or what}") from error


T = TypeVar("T", bound=Replicated)

_SWEEP_THRESHOLD_MIN: Final = 16
"""`Connections._sweep` looks for ended connections only if there are at least this many."""


class RemoteGroup(Group[S]):
    """A group of which this process has no copy, or only one that is moving away."""

    def __init__(
        self,
        home: _Home,
        session_ttl: float,
        kind: str,
        name: str,
        group_id: int,
        state: S,
        forget: Callable[[RemoteGroup[S]], None],
    ) -> None:
        """The group uses the thread and credentials of `home`, a node or client. It calls `forget` when it closes."""
        super().__init__(home, group_id, kind, name, state)
        self._home = home
        self._session_ttl = session_ttl  # the session's end frees all its locks, so no lease may be longer
        self._forget = forget
        self.obstacle: str | None = None
        """Why `connect` has not ended, if a copy of the group has stopped."""
        objects = {STATE: state} if isinstance(state, Replicated) else {}
        self._session = Session(self._config, self._cluster, session_ttl, objects)

    async def connect(self, addresses: list[str]) -> None:
        """Open a session in the group, on one of the nodes at `addresses`."""
        core = self._make_core(addresses)
        try:
            await self._start(core)
            self._address = self._session.attach(core)
        except BaseException:
            self._closing = True
            await self._session.abandon(core)
            raise

    def begin_to_connect(self, addresses: list[str]) -> None:
        """As `connect`, without waiting: calls wait for the session instead, and raise its errors."""
        core = self._make_core(addresses)
        core.start().cancel()
        self._address = self._session.attach(core)

    def _make_core(self, addresses: list[str]) -> Core:
        self._running = self._session.make_core(addresses, (self._home._core, self._group_id, self._display_name))
        return self._running

    async def _start(self, core: Core) -> None:
        """Wait for the session. Meanwhile find out whether it waits for copies that have stopped."""
        asking = asyncio.create_task(self._find_obstacle(core))
        try:
            await core.start()
        finally:
            asking.cancel()

    async def _find_obstacle(self, core: Core) -> None:
        while True:
            await asyncio.sleep(_OBSTACLE_POLL_S)
            if "has stopped" in (core.obstacle or ""):
                self.obstacle = core.obstacle
                if not isinstance(self._home, ReplicaCalls):
                    with contextlib.suppress(RaftError, ValueError):  # the first release does not know the question
                        question = WHY_STOPPED + b"%d" % self._group_id
                        _, answer = await self._home._core.query(question, OBJECT, True, None)
                        self.obstacle = msgpack().decode(answer) or self.obstacle
                return

    @property
    def is_open(self) -> bool:
        return self._running is not None and self._running.stopped is None and not self._closing

    async def aclose(self) -> None:
        """Release locks, let pending calls end, and close the session. `open` connects again."""
        await self._close(0.0)

    async def close_with_home(self) -> None:
        """Close as `aclose` does, within half of `Config.close_timeout`. The node or client needs the other half."""
        self._is_process_ending = self._home._is_process_ending
        await self._close(self._config.close_timeout / 2)

    async def _close(self, spent_s: float) -> None:
        own_locks = self._release_own_locks()
        self._forget(self)
        closed = await self._begin_to_close(spent_s)
        if closed is not None:
            await closed
        self._raise_if_lost(own_locks)

    @property
    def state(self) -> S:
        if not isinstance(self._state, Replicated):
            raise self._no_copy_error("state")
        return self._state

    @property
    def state_machine(self) -> Never:
        raise self._no_copy_error("state_machine")

    @property
    def group_id(self) -> int:
        """The id of the group in its cluster."""
        return self._group_id

    @property
    def objects(self) -> Mapping[str, Replicated]:
        return self._session.remote.targets

    @property
    def id(self) -> int:
        """The id of this process's session in the group."""
        return self.status().id

    def members(self) -> dict[int, MemberInfo]:
        raise self._no_copy_error("members()")

    def _no_copy_error(self, what: str) -> ConfigError:
        return ConfigError(
            f"{what}: this process has no copy of {self._display_name}; call query(), or ask a node that has one"
        )

    def _find_object(self, kind: type[T], name: str) -> Replicated:
        return self._session.remote.find(kind, name)

    async def _query(self, question: bytes, seconds: float | None, *, stale: bool) -> Any:
        return await self._session.query(self._running_core(), question, seconds, stale=stale)


class Connections(Generic[S]):
    """The connections of a node or client to the remote groups of one kind."""

    def __init__(self, home: _Home, session_ttl: float, kind: str, make: Callable[[], S]) -> None:
        """The connections use the thread and credentials of `home`, a node or client."""
        self._home = home
        self._ttl = session_ttl
        self._kind = kind
        self._make = make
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
                    self._home._running_core()  # raises if it was the node or client that has ended
                    return None
                except asyncio.CancelledError:
                    if group.obstacle is not None:
                        self._obstacles[name] = f"{group._display_name} cannot be used: {group.obstacle}"
                    raise
                self._sweep()
                self._open[name] = group
            return group

    def get_at_once(self, name: str, group_id: int, addresses: list[str]) -> RemoteGroup[S]:
        """As `get`, but the result may still be connecting."""
        group = self.get_open(name)
        if group is None or group.group_id != group_id:
            group = self._new(name, group_id)
            group.begin_to_connect(addresses)
            self._sweep()
            self._open[name] = group
        return group

    def _new(self, name: str, group_id: int) -> RemoteGroup[S]:
        state = make_state(self._make)
        check_state(state)
        return RemoteGroup(self._home, self._ttl, self._kind, name, group_id, state, self.forget)

    def _sweep(self) -> None:
        """Forget ended connections, such as to removed groups, each time the number of connections has doubled."""
        if len(self._open) >= self._sweep_at:
            self._open = {group.name: group for group in self.all_open()}
            self._sweep_at = max(2 * len(self._open), _SWEEP_THRESHOLD_MIN)

    def all_open(self) -> list[RemoteGroup[S]]:
        return [group for group in self._open.values() if group.is_open]


async def close_all(groups: list[RemoteGroup[Any]]) -> list[str]:
    """Close connections before the node or client ends; return the calling task's locks that are lost as a result."""
    results = await asyncio.gather(*(group.close_with_home() for group in groups), return_exceptions=True)
    return [str(error) for error in results if isinstance(error, LockLostError)]


@paced_calls
class ClientGroups(Generic[S]):
    """The groups of one kind, for a client. Made by `Client.groups`."""

    def __init__(self, client: Calls[Any], addresses: list[str], kind: str, make: Callable[[], S]) -> None:
        """See `Client.groups`."""
        self._client = client
        self._addresses = addresses
        self._kind = check_text("kind", kind)
        self._make = make
        self._connections = Connections(client, client._session_ttl, kind, make)

    async def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[S]:
        """Return the group called `name`. If there is none, create it.

        All groups share the client's connection to each node, and an unused group needs no closing. The nodes must have
        called `Node.groups` for the same kind. `timeout` and errors are as with `Groups.open`. A read-only client gets
        `NotCommittedError` if the group does not exist.
        """
        check_text("the name of a group", name)
        seconds = resolve_timeout(timeout, self._client.config.propose_timeout)
        again = f"{self._kind} {name!r} may still be created: call open() again"
        async with outcome_timeout(seconds, again, lambda: self._connections.obstacle(name)):
            while True:
                core = self._client._running_core()
                if (group := self._connections.get_open(name)) is not None:
                    return group
                with contextlib.suppress(AppliedWithoutResultError):
                    group_id = check_group_id(await _core.Groups(core).create(self._kind, name))
                    group = await self._connections.get(name, group_id, self._addresses)
                    if group is not None:
                        return group

    async def remove(self, name: str, *, force: bool = False, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Remove the group called `name` with its whole state: see `Groups.remove`."""
        check_text("the name of a group", name)
        seconds = resolve_timeout(timeout, self._client.config.propose_timeout)
        former = self._connections.get_open(name)
        await _remove(_core.Groups(self._client._running_core()), self._kind, name, seconds, force=force)
        if former is not None:  # it can still look open, because its node may report the removal later
            self._connections.forget(former)

    def __repr__(self) -> str:
        return f"<aioraft.ClientGroups {self._kind!r}>"
