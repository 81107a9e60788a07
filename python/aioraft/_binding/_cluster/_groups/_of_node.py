"""`Groups`: a node's groups of one kind. `NodeGroups` has all kinds, and follows the cluster's table of groups."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, TypeVar

from .... import _core
from ... import _objects_layer
from ..._config import DEFAULT_TIMEOUT, Timeout, check_text, is_utf8, is_whole, resolve_timeout
from ..._errors import AppliedWithoutResultError, ConfigError, FatalError, NodeClosedError, ReadTimeoutError, safe_repr
from ..._log._claims import Leftovers
from ..._log._route import Route
from ..._replica._checks._replay_check import ReplayCheck
from ..._replica._replica import Placement, Replica
from ..._replica._upgrades import upgrade_digest
from ..._runtime._failure_backoff import methods_with_failure_backoff
from ..._runtime._job_queue import JobQueue
from ..._state_machine import StateMachine
from ..._wire._metrics import GroupMetrics
from ..._wire._status import ORDERS, GroupInfo, GroupOrder, group_info_from_driver
from .._calls import Calls
from ._arrival import Arrival
from ._group import Group, display_name
from ._group_table import check_group_id, outcome_timeout, remove_group
from ._handle import Handle
from ._ready_builds import KindOfBuild, ReadyBuilds
from ._remote_group import Connections, RemoteGroup, close_all
from ._state_factory import StateFactory, machine_of

S = TypeVar("S")

_REPLICAS_MAX: Final = 64

_SESSION_TTL_S: Final = 60.0
"""The time to live of a node's session with a remote group. No lease in that group may be longer."""

_log = logging.getLogger("aioraft.groups")


@methods_with_failure_backoff
class Groups(Generic[S]):
    """The groups of one kind on a node, by name. Returned by `Node.groups`."""

    def __init__(self, kind: Kind[S]) -> None:
        """See `Node.groups`."""
        self._kind = kind

    async def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[S]:
        """Return the group called `name`, creating it if it does not exist.

        Any number of processes may call this at the same time: the group is created once.

        If this node has no replica of the group, the result uses the replicas on other nodes. Connecting to them needs
        the group's leader. The result stays usable when replicas move.

        `timeout`: in seconds, by default `Config.propose_timeout`; None waits indefinitely.

        Raises:
        - `ConfigError`: the name is not valid, there are too many groups (10,000), or `make` raised or returned a state
          that a group cannot have, such as a `SQLiteStateMachine`.
        - `OutcomeUnknownError` (also a TimeoutError): the deadline passed; the group may be created. Call `open` again.
        - `NotCommittedError`: this would be the cluster's first group, and a member runs a release without groups.
        - `FatalError`: the node has stopped, or replaying its replica's log produces a different state than before.
        - `NodeClosedError`.
        """
        check_text("the name of a group", name)
        seconds = resolve_timeout(timeout, self._kind.node_groups.node.config.propose_timeout)
        return await self._kind.open(name, seconds)

    async def remove(self, name: str, *, force: bool = False, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Remove the group called `name` and all its state, on all nodes. Does nothing if it does not exist.

        Once this returns, no later call to the group succeeds, on any node. This requires a quorum of the group's
        replicas. Pending calls to it raise `FatalError`. On another node, `open` may briefly still return the removed
        group. Its calls raise `FatalError`: call `open` again.

        A later `open` creates a new group without any state. Its indexes and fencing tokens are higher than those of
        the removed group. A lock that was held at the removal remains held until its `ttl` expires.

        `force`: do not wait for the group's quorum, because it is permanently lost. Replicas that are merely
        partitioned continue to acknowledge writes, which are lost, and to grant locks that a new group with this name
        also grants (split brain). Locks that were held are immediately free in the new group.

        `timeout`: in seconds, by default `Config.propose_timeout`; None waits indefinitely.

        Raises:
        - `OutcomeUnknownError` (also a TimeoutError): the deadline passed. The group may still be removed, as soon as
          it regains its quorum.
        - `NotCommittedError`: the members that it names must be upgraded first.
        - `ConfigError`, `NodeClosedError`, `FatalError`.
        """
        check_text("the name of a group", name)
        seconds = resolve_timeout(timeout, self._kind.node_groups.node.config.propose_timeout)
        await remove_group(self._kind.node_groups.driver, self._kind.name, name, seconds, force=force)

    def __getitem__(self, name: str) -> Group[S]:
        """Return the group called `name`. Raises KeyError if this node has no replica of it."""
        if (group := self._kind.get(name)) is None or group._log.nearest.is_remote:
            raise KeyError(name)
        return group

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of all groups of this kind that this node knows."""
        return iter(
            [name for _, name, _ in self._kind.routes.of_kind(self._kind.name) if name not in self._kind.failed]
        )

    def __len__(self) -> int:
        # Another thread may see a removal half done.
        return max(0, self._kind.routes.count(self._kind.name) - len(self._kind.failed))

    def __contains__(self, name: object) -> bool:
        if not isinstance(name, str) or not is_utf8(name) or name in self._kind.failed:
            return False
        return self._kind.routes.route(self._kind.name, name) is not None

    def __repr__(self) -> str:
        return f"<aioraft.Groups {self._kind.name!r}: {len(self)}>"


class Kind(Generic[S]):
    """A node's copies, sessions and handles for the groups of one kind."""

    def __init__(self, node_groups: NodeGroups, name: str, make: Callable[[], S], replicas: int) -> None:
        self.name, self._states, self.replicas = name, StateFactory(make), replicas
        self.groups = Groups(self)
        self.begin(node_groups)

    def begin(self, node_groups: NodeGroups) -> None:
        """Begin without copies and connections, also when the node starts again or joins anew."""
        self.node_groups = node_groups
        self.routes = node_groups.routes
        self.connections = Connections(node_groups.node, _SESSION_TTL_S, self.name, self._states)
        self.copies: dict[str, Replica] = {}
        self._single_objects: set[str] = set()
        """The copies whose state is one replicated object."""
        self.handles: dict[str, Handle[S]] = {}
        self._uninitialized_ids: dict[str, int] = {}
        """The ids of groups whose state is not made yet, by their names. States are made a few at a time, because a
        node may start with thousands of groups."""
        self.failed: dict[str, Exception] = {}
        self._has_stated_version = False

    @property
    def can_have_groups(self) -> bool:
        return self._states.known_obstacle is None

    def allow_clients(self) -> None:
        """Let clients create groups of this kind, if it can have any. A client checks only the class that it was given.

        This raises no error, because the application needs its `Groups` to remove a group that exists already.
        """
        if obstacle := self._states.known_obstacle:
            _log.warning("no group of the kind %r can be opened: %s", self.name, obstacle)
        else:
            self.node_groups.allow(self.name, self.replicas)

    async def open(self, name: str, seconds: float | None) -> Handle[S]:
        again = f"{self.name} {name!r} may still be created: call open() again"
        async with outcome_timeout(seconds, again, lambda: self.connections.obstacle(name)):
            while True:
                driver = self.node_groups.driver  # raises if the node has ended, also for a group that exists
                if self.replicas:
                    await self.node_groups.catch_up()
                if (group := await self.find(name)) is not None:
                    if isinstance(copy := group._log.nearest, Replica) and copy.replay is not None:
                        await _wait_for_replay(copy.replay)
                    return group
                if (error := self.failed.get(name)) is not None:
                    cause = error.__cause__ or error
                    raise ConfigError(f"{self.name} {name!r} has no state on this node: {error}") from cause
                self._states.check(self.name, name)
                with contextlib.suppress(AppliedWithoutResultError):
                    check_group_id(await driver.create(self.name, name, self.replicas))

    def get(self, name: str) -> Handle[S] | None:
        """Return the handle of a group, unless that needs a new connection."""
        self.make_state(name)
        if (handle := self.handles.get(name)) is not None and handle.is_open:
            return handle
        return self._new_handle(name, self.copies[name]) if name in self.copies else None

    def _new_handle(self, name: str, route: Replica | RemoteGroup[S]) -> Handle[S]:
        is_object = name in self._single_objects if isinstance(route, Replica) else route._is_object
        handle = self.handles[name] = Handle(
            self.node_groups.node, self.name, name, route, self._staying_copy, self._session_for, is_object=is_object
        )
        handle._moving.on_change()
        return handle

    async def find(self, name: str) -> Handle[S] | None:
        """Return the handle of a group, or None if there is no such group."""
        if (route := self.routes.route(self.name, name)) is None:
            return None
        group_id, is_remote, is_here_first = route
        if (handle := self.get(name)) is not None or not is_remote:
            return handle
        remote = await self.connections.get(name, group_id, self._addresses(is_here_first))
        if remote is None or self.routes.name_of(remote.group_id) is None:
            return None
        handle = self.handles.get(name)
        return handle if handle is not None and handle.is_open else self._new_handle(name, remote)

    def _staying_copy(self, name: str, group_id: int) -> Replica | None:
        """Return this node's copy of a group, unless it is moving away."""
        route, copy = self.routes.route(self.name, name), self.copies.get(name)
        stays = route is not None and route[:2] == (group_id, False)
        return copy if stays and copy is not None and not copy.has_moved else None

    def _session_for(self, name: str, group_id: int) -> RemoteGroup[S]:
        """Return a session in a group. Its calls wait until it is connected."""
        route = self.routes.route(self.name, name)
        if route is None or route[0] != group_id:
            raise FatalError("the group was removed, with its state", False)
        return self.connections.get_at_once(name, group_id, self._addresses(route[2]))

    def on_change(self, name: str) -> None:
        if (handle := self.handles.get(name)) is not None and handle.is_open:
            handle._moving.on_change()

    def _addresses(self, is_here_first: bool) -> list[str]:
        node = self.node_groups.first.context
        addresses = [peer.address for peer in node.status().peers]
        if is_here_first and (own := node.members().get(node.id)) is not None:
            addresses.insert(0, own.address)
        return [address for address in addresses if address]

    def add_copy(self, group_id: int, name: str) -> Callable[[], None]:
        """Record that this node has got a copy of a group. Return the job that makes its state."""
        self._uninitialized_ids[name] = group_id
        return functools.partial(self.make_state, name)

    def _has_unaccepted_build(self) -> bool:
        return bool(self._uninitialized_ids) or any(it.applier.has_unaccepted_build for it in self.copies.values())

    def all_open(self) -> list[Route]:
        return [*self.copies.values(), *(it.session for it in self.connections.all_open())]

    def make_first_state(self) -> None:
        if self._uninitialized_ids and not self.copies:
            self.make_state(next(iter(self._uninitialized_ids)))

    def make_state(self, name: str) -> None:
        """Make the state of a group, unless that was done."""
        group_id = self._uninitialized_ids.pop(name, None)
        if group_id is None:
            return
        try:
            state: Any = self._states.make()
            self._state_version(state)
            self.copies[name] = self.node_groups.start(machine_of(state), group_id, self.name, name)
            if not isinstance(state, StateMachine):
                self._single_objects.add(name)
            builds = self.node_groups.ready_builds
            if not builds.knows(self.name) and (types := self.copies[name].applier.types_digest()):
                builds.add(KindOfBuild(self.name, types, self._has_unaccepted_build))
            self.on_change(name)
        except (NodeClosedError, FatalError):
            pass  # the node has ended: its next call raises the error
        except Exception as error:
            self.failed[name] = error
            _log.exception("%s %r has no state on this node: %s", self.name, name, error)

    def _state_version(self, state: object) -> None:
        """Let the peers know the version of this kind, given one of its states or their class (rule E18)."""
        if not self._has_stated_version and (version := getattr(state, "_aioraft_version", 1)) > 1:
            made_class = state if isinstance(state, type) else type(state)
            self.node_groups.driver.state_build(self.name, version, upgrade_digest(made_class))
        self._has_stated_version = True

    def state_version_without_copy(self) -> None:
        """A group's version is upgraded only once all members know it, also those without a copy."""
        if self._has_stated_version:
            return
        # If `make` raises, this member counts for version 1. It logs the error once it gets a copy.
        with contextlib.suppress(ConfigError, NodeClosedError, FatalError):
            self._state_version(self._states.made_class or self._states.make())
        self._has_stated_version = True

    def forget(self, name: str) -> None:
        if self.copies.pop(name, None) is not None:
            self._single_objects.discard(name)
            self.node_groups.first.copies.forget_group(f"{self.name}/{name}")
        self._uninitialized_ids.pop(name, None)
        self.failed.pop(name, None)


class NodeGroups:
    """All groups of a node, of all kinds."""

    first: Replica
    """The node's copy of its own log, once it runs."""
    ready_builds: ReadyBuilds

    def __init__(self, node: Calls[Any]) -> None:
        self.node = node
        self._core: _core.Groups | None = None
        self._slices: JobQueue | None = None
        self.kinds: dict[str, Kind[Any]] = {}
        self.routes = _core.GroupRoutes()
        """This node's view of the cluster's table of groups."""
        self.leftovers: dict[int, Leftovers] = {}
        """For the groups in which this node has used locks, by their ids."""
        self._has_caught_up = False
        self._arrival = Arrival()
        self.before_start: Callable[[object], None] | None = None
        """Gets the state machine of each copy. Set by `aioraft.testing`."""

    def offer_kinds(self, driver: _core.DriverHandle) -> None:
        """Pass the declared kinds to a starting driver. If the loop is busy, it serves clients before `attach` runs."""
        for of_kind in self.kinds.values():
            if of_kind.can_have_groups:
                _core.Groups(driver).offer(of_kind.name, of_kind.replicas)

    def attach(self, first: Replica) -> None:
        """Called by the node once it runs."""
        self.first = first
        self._core = _core.Groups(first.started_driver())
        self.ready_builds = ReadyBuilds(first, self._core)
        self._slices = JobQueue(asyncio.get_running_loop())
        if first.known_version > 1:
            self._core.state_build("", first.known_version, upgrade_digest(type(first.state_machine)))
        self._core.follow(self._on_group_changed, self._on_rebuilt)
        for of_kind in self.kinds.values():
            of_kind.allow_clients()

    @property
    def driver(self) -> _core.Groups:
        self.node._log.running_driver()
        if self._core is None:
            raise self.node._log.route.not_running_error()
        return self._core

    async def catch_up(self) -> None:
        """Wait until this node's table of groups is current; only the first call waits. Otherwise `open` could return a
        copy that moved to another node while this one was down, and calls to that copy would fail.
        """
        if not self._has_caught_up:
            await self.node._core.read_barrier(None)
            self._has_caught_up = True

    def has_copies(self) -> bool:
        """See `Arrival.is_complete`."""
        return self._arrival.is_complete(self.node._log.running_driver(), self._may_refuse_build)

    def _may_refuse_build(self) -> bool:
        for of_kind in self.kinds.values():
            of_kind.make_first_state()  # which shows its types
        is_trying = any(it.applier.may_refuse_build for it in (self.first, *self) if isinstance(it, Replica))
        return is_trying or self.ready_builds.holds_back()

    def of_kind(self, kind: str, make: Callable[[], S], replicas: int | None) -> Groups[S]:
        """See `Node.groups`."""
        check_kind(kind, make, replicas)
        if kind in self.kinds:
            raise ConfigError(f"groups({kind!r}) was called before: reuse what that call returned")
        if not (isinstance(make, type) and StateMachine in make.__mro__):
            _objects_layer.load()  # now, and not when the first group arrives: its state may be an object
        of_kind = Kind(self, kind, make, replicas or 0)
        if self._core is not None:
            of_kind.allow_clients()
        self.kinds[kind] = of_kind  # only now: a worker on another thread may be waiting for it
        known = self.routes.of_kind(kind)
        self._make_states([of_kind.add_copy(group_id, name) for group_id, name, has_copy in known if has_copy])
        if not all(has_copy for _, _, has_copy in known):
            of_kind.state_version_without_copy()
        return of_kind.groups

    def allow(self, kind: str, replicas: int) -> None:
        """Let clients create groups of this kind."""
        if self._core is not None:
            with contextlib.suppress(NodeClosedError, FatalError):
                self._core.offer(kind, replicas)

    def inherit(self, former: NodeGroups) -> None:
        """Take over the `Groups` of a closed node, which the application still has, without their copies."""
        self.kinds = dict(former.kinds)
        for of_kind in self.kinds.values():
            of_kind.begin(self)

    def handles(self) -> list[Handle[Any]]:
        """Return those that the application has not closed."""
        return [
            it for of_kind in self.kinds.values() for it in of_kind.handles.values() if not it._log.route.is_closing
        ]

    def continue_handles(self, handles: list[Handle[Any]]) -> None:
        """Make the `handles` of a removed node usable, once it has joined anew and caught up."""
        for handle in handles:
            with contextlib.suppress(FatalError):  # the group was removed meanwhile
                handle._moving.continue_on_new_member()
                # If the application has opened the group again by now, the former handle stays with its session.
                if self.kinds[handle.kind].handles.setdefault(handle.name, handle) is handle:
                    handle._moving.on_change()

    def start(self, machine: StateMachine[Any], group_id: int, kind: str, name: str) -> Replica:
        """Start this node's copy of a group: `machine` applies its log."""
        table, first = self.driver, self.first
        if self.before_start is not None:
            self.before_start(machine)
        leftovers = functools.partial(self.leftovers_of, group_id)
        placement = Placement(first, group_id, kind, f"{kind}/{name}", not self.kinds[kind].replicas, leftovers)
        copy = Replica(machine, display_name(kind, name), first.config, placement)
        copy.open(first.node, functools.partial(table.open, group_id, copy.name))
        copy.attach()
        return copy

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
        if not is_whole(limit, 1, 1_000_000):
            raise ConfigError(f"limit = {safe_repr(limit)}: it must be a whole number from 1 to 1000000")
        rows, total = await self.driver.table(kind or "", search, order, limit)
        return [group_info_from_driver(row, self.first.node.id) for row in rows], total

    def leftovers_of(self, group_id: int) -> Leftovers:
        numbers_for_replica = functools.partial(self.routes.claims_for_replica, group_id)
        return self.leftovers.setdefault(group_id, Leftovers(numbers_for_replica))

    def why_stopped(self, group_id: int) -> str | None:
        """Return why this node's copy of a group has stopped, if it has."""
        group = self.copy_of(group_id) if 0 <= group_id < 2**64 else None  # a client has sent the id
        error = None if group is None else group.context.driver.stopped
        return None if error is None else f"on node {self.first.node.id}, {error}"

    def metrics(self) -> tuple[GroupMetrics, ...]:
        """Return the metrics for each kind of group. Any thread may call this."""

        def metrics_of(of_kind: Kind[Any]) -> GroupMetrics:
            led = sum(group.context.driver.leads for group in list(of_kind.copies.values()))
            return GroupMetrics(kind=of_kind.name, known=len(of_kind.groups), led=led)

        return tuple(metrics_of(of_kind) for of_kind in list(self.kinds.values()))

    def __iter__(self) -> Iterator[Route]:
        """Iterate over the copies and sessions that this node has."""
        return iter([group for of_kind in self.kinds.values() for group in of_kind.all_open()])

    async def close_remote(self) -> list[str]:
        """End the connections to groups on other nodes; return the calling task's locks that are lost as a result."""
        return await close_all([group for of_kind in self.kinds.values() for group in of_kind.connections.all_open()])

    def _make_states(self, jobs: list[Callable[[], None]]) -> None:
        if self._slices is not None:
            self._slices.add(jobs)

    def _on_group_changed(
        self, group_id: int, kind: str | None, name: str | None, has_copy: bool, is_leaving: bool
    ) -> None:
        """Called by the core when a group was created or removed, or when its copy moves here or away."""
        if kind is None or name is None:
            self.leftovers.pop(group_id, None)
            if (removed := self.routes.remove(group_id)) is not None and removed[0] in self.kinds:
                self.kinds[removed[0]].forget(removed[1])
                self.kinds[removed[0]].handles.pop(removed[1], None)
            return
        must_open = self.routes.record(group_id, kind, name, has_copy, is_leaving)
        if (of_kind := self.kinds.get(kind)) is None:
            return
        if must_open:
            self._make_states([of_kind.add_copy(group_id, name)])
        elif must_open is not None:
            of_kind.forget(name)
        if not has_copy:
            of_kind.state_version_without_copy()
        of_kind.on_change(name)

    def _on_rebuilt(self, group_id: int) -> None:
        """Called by the core when a failed copy has got the state of a healthy one (rule G9)."""
        copy, found = self.copy_of(group_id), self.routes.name_of(group_id)
        if copy is not None and found is not None and copy.can_be_rebuilt:
            _log.warning("this node's failed replica of %s continues with the state of a healthy replica", copy.name)
            of_kind, name = self.kinds[found[0]], found[1]
            of_kind.forget(name)
            self._make_states([of_kind.add_copy(group_id, name)])

    def copies(self) -> list[tuple[tuple[str, str], Replica]]:
        """Return this node's copies, each with the kind and name of its group."""
        return [((kind, name), copy) for kind, of_kind in self.kinds.items() for name, copy in of_kind.copies.items()]

    async def find(self, path: str) -> Group[Any] | None:
        """As `Groups.open` for KIND/NAME, but it creates no group."""
        for kind, of_kind in self.kinds.items():
            if path.startswith(f"{kind}/") and (name := path[len(kind) + 1 :]) in of_kind.groups:
                try:
                    async with asyncio.timeout(self.node.config.read_timeout):
                        return await of_kind.find(name)
                except TimeoutError as error:
                    raise ReadTimeoutError(f"no node with a replica of {path!r} responded in time") from error
        return None

    def copy_of(self, group_id: int) -> Replica | None:
        found = self.routes.name_of(group_id)
        return self.kinds[found[0]].copies.get(found[1]) if found is not None and found[0] in self.kinds else None


async def _wait_for_replay(replay: ReplayCheck) -> None:
    """Raise `FatalError` if the replay gives another state. If the copy ends for another reason, its calls say so."""
    try:
        await replay.wait()
    except FatalError:
        if replay.has_failed:
            raise


def check_kind(kind: str, make: Callable[[], object], replicas: int | None) -> None:
    """Raise `ConfigError` for wrong arguments of `Node.groups`."""
    check_text("kind", kind)
    if not callable(make):
        raise ConfigError(f"make = {safe_repr(make)}: it must return the state of a new group, as a class does")
    if replicas is not None and (type(replicas) is not int or not 1 <= replicas <= _REPLICAS_MAX):
        raise ConfigError(
            f"replicas = {safe_repr(replicas)}: it must be a whole number from 1 to {_REPLICAS_MAX}, or None for a "
            "replica on every node"
        )
