"""A node's groups: opens them by name, and starts and stops their replicas as the cluster's table of groups changes.

The table is in the main log, and says which groups exist and which nodes have a replica of each. `NodeGroups` follows
it for all kinds of groups. Each kind has a `Kind`, whose public face is `Groups`. The application holds a `Handle`
for each group, whose calls go to the local replica, or else through a session on another node.
"""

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
from ..._replica._checks._restart_replay_check import ReplayCheck
from ..._replica._replica import GroupPlacement, Replica
from ..._replica._upgrades import upgrade_digest
from ..._runtime._failure_backoff import methods_with_failure_backoff
from ..._runtime._time_sliced_jobs import JobQueue
from ..._state_machine import StateMachine
from ..._wire._metrics import GroupMetrics
from ..._wire._status import ORDERS, GroupInfo, GroupOrder, group_info_from_driver
from .._calls import Calls
from ._arrival import ReplicaArrival
from ._build_readiness import BuildOfKind, ReadyBuilds
from ._group import Group, display_name
from ._group_table import check_group_id, outcome_timeout, remove_group
from ._handle import Handle
from ._remote_group import GroupConnections, RemoteGroup, close_all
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
        # A handle whose nearest route is a session on another node does not count as a replica.
        if (group := self._kind.get(name)) is None or group._log.nearest.is_remote:
            raise KeyError(name)
        return group

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of all groups of this kind that this node knows."""
        return iter(
            [name for _, name, _ in self._kind.routes.of_kind(self._kind.name) if name not in self._kind.failed]
        )

    def __len__(self) -> int:
        """Return the number of groups of this kind that this node knows."""
        # Another thread may see a removal half done.
        return max(0, self._kind.routes.count(self._kind.name) - len(self._kind.failed))

    def __contains__(self, name: object) -> bool:
        """Return whether this node knows a group of this kind called `name`."""
        if not isinstance(name, str) or not is_utf8(name) or name in self._kind.failed:
            return False
        return self._kind.routes.route(self._kind.name, name) is not None

    def __repr__(self) -> str:
        return f"<aioraft.Groups {self._kind.name!r}: {len(self)}>"


class Kind(Generic[S]):
    """A node's replicas, sessions and handles for the groups of one kind."""

    def __init__(self, node_groups: NodeGroups, name: str, make: Callable[[], S], replicas: int) -> None:
        """`name` is the kind. `replicas` is how many nodes get a replica of each new group; 0 means all."""
        self.name = name
        self._states = StateFactory(make)
        self.replicas = replicas
        self.groups = Groups(self)
        self.begin(node_groups)

    def begin(self, node_groups: NodeGroups) -> None:
        """Attach to `node_groups`, without any replicas or sessions. Also called when the node restarts or rejoins."""
        self.node_groups = node_groups
        self.routes = node_groups.routes
        self.connections = GroupConnections(node_groups.node, _SESSION_TTL_S, self.name, self._states)
        self.local_replicas: dict[str, Replica] = {}
        self._single_objects: set[str] = set()
        """The replicas whose state is one replicated object."""
        self.handles: dict[str, Handle[S]] = {}
        self._uninitialized_ids: dict[str, int] = {}
        """The ids of groups whose state is not made yet, by their names. States are made a few at a time, because a
        node may start with thousands of groups."""
        self.failed: dict[str, Exception] = {}
        """The groups whose state could not be made on this node, with the error, by name."""
        self._has_announced_version = False

    @property
    def can_have_groups(self) -> bool:
        """False if the class in `make` is known to be unfit for the state of a group."""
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
        """Return the handle of a group, creating the group if it does not exist, within `seconds`. See
        `Groups.open`.
        """
        advice = f"{self.name} {name!r} may still be created: call open() again"
        async with outcome_timeout(seconds, lambda: self.connections.obstacle(name) or advice):
            while True:
                driver = self.node_groups.driver  # raises if the node has ended, also for a group that exists
                # Only groups with `replicas=` move between nodes, so only they need an up-to-date table.
                if self.replicas:
                    await self.node_groups.catch_up()
                if (group := await self.find(name)) is not None:
                    # A local replica is not handed out before its replay has been compared with its earlier state.
                    if isinstance(replica := group._log.nearest, Replica) and replica.replay is not None:
                        await _wait_for_replay(replica.replay)
                    return group
                if (error := self.failed.get(name)) is not None:
                    cause = error.__cause__ or error
                    raise ConfigError(f"{self.name} {name!r} has no state on this node: {error}") from cause
                self._states.check(self.name, name)
                # Even if the result is lost, the group exists afterwards, and the next round finds it in the table.
                with contextlib.suppress(AppliedWithoutResultError):
                    check_group_id(await driver.create(self.name, name, self.replicas))

    def get(self, name: str) -> Handle[S] | None:
        """Return a group's open handle, or a new one if this node has a replica. None if it would need a
        new session.
        """
        self.make_state(name)
        if (handle := self.handles.get(name)) is not None and handle.is_open:
            return handle
        return self._new_handle(name, self.local_replicas[name]) if name in self.local_replicas else None

    def _new_handle(self, name: str, route: Replica | RemoteGroup[S]) -> Handle[S]:
        """Create and store the handle of a group, whose calls first go to `route`: the local replica, or a session."""
        is_object = name in self._single_objects if isinstance(route, Replica) else route._is_object
        handle = self.handles[name] = Handle(
            self.node_groups.node, self.name, name, route, self._staying_replica, self._session_for, is_object=is_object
        )
        # The replica may already be arriving or leaving, so the handle checks its route at once.
        handle._moving.on_change()
        return handle

    async def find(self, name: str) -> Handle[S] | None:
        """Return the handle of a group, connecting to another node if necessary. None if there is no such group."""
        if (route := self.routes.route(self.name, name)) is None:
            return None
        # The table says whether calls must use a session, and whether that session should try this node first.
        group_id, is_remote, is_here_first = route
        if (handle := self.get(name)) is not None or not is_remote:
            return handle
        remote = await self.connections.get(name, group_id, self._addresses(is_here_first))
        # While this call was connecting, the group may have been removed, or another task may have made its handle.
        if remote is None or self.routes.name_of(remote.group_id) is None:
            return None
        handle = self.handles.get(name)
        return handle if handle is not None and handle.is_open else self._new_handle(name, remote)

    def _staying_replica(self, name: str, group_id: int) -> Replica | None:
        """Return this node's replica of the group with this name and ID; None if it has none, or that is
        moving away.
        """
        route = self.routes.route(self.name, name)
        replica = self.local_replicas.get(name)
        if route is None or replica is None:
            return None
        current_id, is_remote, _ = route
        stays = current_id == group_id and not is_remote and not replica.has_moved
        return replica if stays else None

    def _session_for(self, name: str, group_id: int) -> RemoteGroup[S]:
        """Return a session in a group, for a handle without a local replica. Its calls wait until it is connected.

        Raises `FatalError` if the group with this ID was removed.
        """
        route = self.routes.route(self.name, name)
        if route is not None:
            current_id, _, is_here_first = route
            if current_id == group_id:
                return self.connections.get_at_once(name, group_id, self._addresses(is_here_first))
        raise FatalError("the group was removed, with its state", False)

    def on_change(self, name: str) -> None:
        """Let a group's open handle switch between the local replica and a session, after a replica has
        come or gone.
        """
        if (handle := self.handles.get(name)) is not None and handle.is_open:
            handle._moving.on_change()

    def _addresses(self, is_here_first: bool) -> list[str]:
        """Return the addresses at which to open a session in a group: the peers', after this node's own if
        `is_here_first`.
        """
        node = self.node_groups.main_replica.context
        addresses = [peer.address for peer in node.status().peers]
        if is_here_first and (own := node.members().get(node.id)) is not None:
            addresses.insert(0, own.address)
        return [address for address in addresses if address]

    def add_replica(self, group_id: int, name: str) -> Callable[[], None]:
        """Record that this node has got a replica of a group. Return the job that makes its state."""
        self._uninitialized_ids[name] = group_id
        return functools.partial(self.make_state, name)

    def _has_unaccepted_build(self) -> bool:
        """Return whether a replica of this kind has rejected this node's build, or has yet to check it."""
        return bool(self._uninitialized_ids) or any(
            replica.applier.has_unaccepted_build for replica in self.local_replicas.values()
        )

    def all_open(self) -> list[Route]:
        """Return this kind's local replicas and open sessions."""
        return [*self.local_replicas.values(), *(remote.session for remote in self.connections.all_open())]

    def make_first_state(self) -> None:
        """Start one pending replica now if none runs yet, so that a readiness check knows the types of this kind."""
        if self._uninitialized_ids and not self.local_replicas:
            self.make_state(next(iter(self._uninitialized_ids)))

    def make_state(self, name: str) -> None:
        """Make the state of a group that `add_replica` has recorded, and start its replica, unless that was done.

        If this fails, the error is logged and kept in `failed`.
        """
        group_id = self._uninitialized_ids.pop(name, None)
        if group_id is None:
            return
        try:
            state: Any = self._states.make()
            self._announce_version(state)
            self.local_replicas[name] = self.node_groups.start(machine_of(state), group_id, self.name, name)
            if not isinstance(state, StateMachine):
                self._single_objects.add(name)
            # The node must not report ready while a group rejects the types of this build's replicated objects. The
            # first replica of a kind shows these types, so it registers the kind for that readiness check. A plain
            # state machine has no types: its digest is 0.
            builds = self.node_groups.ready_builds
            if not builds.knows(self.name) and (types := self.local_replicas[name].applier.types_digest()):
                builds.add(BuildOfKind(self.name, types, self._has_unaccepted_build))
            self.on_change(name)
        except (NodeClosedError, FatalError):
            pass  # the node has ended: its next call raises the error
        except Exception as error:
            self.failed[name] = error
            _log.exception("%s %r has no state on this node: %s", self.name, name, error)

    def _announce_version(self, state: object) -> None:
        """Announce to the peers, once, which state machine version this build supports for this kind (rule E18).

        `state` is one of the kind's states, or their class. Version 1 needs no announcement.
        """
        if not self._has_announced_version and (version := getattr(state, "_aioraft_version", 1)) > 1:
            made_class = state if isinstance(state, type) else type(state)
            self.node_groups.driver.state_build(self.name, version, upgrade_digest(made_class))
        self._has_announced_version = True

    def announce_version_without_replica(self) -> None:
        """Announce this kind's version although this node has no replica of some group.

        A group is upgraded only once all members support the version, even those without a replica.
        """
        if self._has_announced_version:
            return
        # If `make` raises, this member counts for version 1. It logs the error once it gets a replica.
        with contextlib.suppress(ConfigError, NodeClosedError, FatalError):
            self._announce_version(self._states.made_class or self._states.make())
        self._has_announced_version = True

    def forget(self, name: str) -> None:
        """Drop this node's replica of a group, or its pending or failed state, after a move, a removal or a rebuild."""
        if self.local_replicas.pop(name, None) is not None:
            self._single_objects.discard(name)
            # The node's status must stop reporting that this replica has diverged from its peers.
            self.node_groups.main_replica.copies.forget_group(f"{self.name}/{name}")
            self.node_groups.main_replica.quarantine.show_standing(f"{self.name}/{name}", None)
        self._uninitialized_ids.pop(name, None)
        self.failed.pop(name, None)


class NodeGroups:
    """All groups of a node, of all kinds."""

    main_replica: Replica
    """The node's replica of the main log, once it runs."""
    ready_builds: ReadyBuilds
    """Keeps the node from being ready while a group rejects its new build, which stops a rolling deployment."""

    def __init__(self, node: Calls[Any]) -> None:
        self.node = node
        self._driver: _core.Groups | None = None
        self._state_jobs: JobQueue | None = None
        """Runs the jobs that make states, a few in each turn of the event loop."""
        self.kinds: dict[str, Kind[Any]] = {}
        self.routes = _core.GroupRoutes()
        """This node's view of the cluster's table of groups."""
        self.leftovers: dict[int, Leftovers] = {}
        """The lock claims that could not be released because a replica had moved away, by group ID."""
        self._has_caught_up = False
        self._arrival = ReplicaArrival(node.config.election_timeout)
        """Keeps the node from being ready until the replicas that were assigned to it have arrived."""

    def offer_kinds(self, driver: _core.DriverHandle) -> None:
        """Pass the declared kinds to a starting driver. If the loop is busy, it serves clients before `attach` runs."""
        for of_kind in self.kinds.values():
            if of_kind.can_have_groups:
                _core.Groups(driver).offer(of_kind.name, of_kind.replicas)

    def attach(self, main_replica: Replica) -> None:
        """Begin to follow the table of groups, and let clients create groups. The node calls this once its main log
        runs.
        """
        self.main_replica = main_replica
        self._driver = _core.Groups(main_replica.started_driver())
        self.ready_builds = ReadyBuilds(main_replica, self._driver)
        self._state_jobs = JobQueue(asyncio.get_running_loop())
        # The peers upgrade the state machine only once all members have announced that they support the version. The
        # empty kind stands for the main log.
        if main_replica.known_version > 1:
            self._driver.state_build("", main_replica.known_version, upgrade_digest(type(main_replica.state_machine)))
        self._driver.follow(self._on_group_changed, self._on_rebuilt)
        for of_kind in self.kinds.values():
            of_kind.allow_clients()

    @property
    def driver(self) -> _core.Groups:
        """The driver's interface for groups. Raises `NodeClosedError` or `FatalError` unless the node is running."""
        self.node._log.running_driver()
        if self._driver is None:
            raise self.node._log.route.not_running_error()
        return self._driver

    async def catch_up(self) -> None:
        """Wait until this node's table of groups is current; only the first call waits. Otherwise `open` could return a
        replica that moved to another node while this one was down, and calls to that replica would fail.
        """
        if not self._has_caught_up:
            await self.node._core.read_barrier(None)
            self._has_caught_up = True

    def has_replicas(self) -> bool:
        """Return whether the node's groups let it be ready: its assigned replicas have arrived, and accept
        its build.
        """
        return self._arrival.is_complete(self.node._log.running_driver(), self._may_refuse_build)

    def _may_refuse_build(self) -> bool:
        """Return whether the node must not be ready, because a replica is still checking this build's types, or has
        rejected them.
        """
        for of_kind in self.kinds.values():
            of_kind.make_first_state()  # which shows its types
        is_checking = any(
            route.applier.may_refuse_build for route in (self.main_replica, *self) if isinstance(route, Replica)
        )
        return is_checking or self.ready_builds.holds_back()

    def of_kind(self, kind: str, make: Callable[[], S], replicas: int | None) -> Groups[S]:
        """Declare a kind of groups, schedule the start of its known replicas, and return its `Groups`. See
        `Node.groups`.
        """
        check_kind(kind, make, replicas)
        if kind in self.kinds:
            raise ConfigError(f"groups({kind!r}) was called before: reuse what that call returned")
        if not (isinstance(make, type) and StateMachine in make.__mro__):
            _objects_layer.load()  # now, and not when the first group arrives: its state may be an object
        of_kind = Kind(self, kind, make, replicas or 0)
        if self._driver is not None:
            of_kind.allow_clients()
        self.kinds[kind] = of_kind  # only now: a worker on another thread may be waiting for it
        known = self.routes.of_kind(kind)
        self._make_states([of_kind.add_replica(group_id, name) for group_id, name, has_replica in known if has_replica])
        if not all(has_replica for _, _, has_replica in known):
            of_kind.announce_version_without_replica()
        return of_kind.groups

    def allow(self, kind: str, replicas: int) -> None:
        """Let clients create groups of this kind."""
        if self._driver is not None:
            with contextlib.suppress(NodeClosedError, FatalError):
                self._driver.offer(kind, replicas)

    def inherit(self, previous: NodeGroups) -> None:
        """Take over the `Groups` of a closed node, which the application still has, without their replicas."""
        self.kinds = dict(previous.kinds)
        for of_kind in self.kinds.values():
            of_kind.begin(self)

    def handles(self) -> list[Handle[Any]]:
        """Return the group handles, of all kinds, that the application has not closed."""
        return [
            handle
            for of_kind in self.kinds.values()
            for handle in of_kind.handles.values()
            if not handle._log.route.is_closing
        ]

    def continue_handles(self, handles: list[Handle[Any]]) -> None:
        """Make the `handles` of a removed node usable, once it has rejoined and caught up."""
        for handle in handles:
            with contextlib.suppress(FatalError):  # the group was removed meanwhile
                # All routes of the removed member have ended, so the handle continues on a new session.
                handle._moving.continue_on_new_member()
                # If the application has opened the group again by now, the old handle stays with its session.
                if self.kinds[handle.kind].handles.setdefault(handle.name, handle) is handle:
                    handle._moving.on_change()

    def start(self, machine: StateMachine[Any], group_id: int, kind: str, name: str) -> Replica:
        """Start this node's replica of a group: `machine` applies its log."""
        table = self.driver
        main_replica = self.main_replica
        leftovers = functools.partial(self.leftovers_of, group_id)
        # The flag says that every node has a replica of this group, because its kind has no `replicas=`.
        placement = GroupPlacement(
            main_replica, group_id, kind, f"{kind}/{name}", not self.kinds[kind].replicas, leftovers
        )
        replica = Replica(machine, display_name(kind, name), main_replica.config, placement)
        # The group's driver comes from `table.open`. Attaching then lets the replica's objects take calls.
        replica.open(main_replica.node, functools.partial(table.open, group_id, replica.name))
        replica.attach()
        return replica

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
        return [group_info_from_driver(row, self.main_replica.node.id) for row in rows], total

    def leftovers_of(self, group_id: int) -> Leftovers:
        """Return the group's record of lock claims that a departed replica could not release. It outlives
        each replica.
        """
        numbers_for_replica = functools.partial(self.routes.claims_for_replica, group_id)
        return self.leftovers.setdefault(group_id, Leftovers(numbers_for_replica))

    def why_stopped(self, group_id: int) -> str | None:
        """Return why this node's replica of a group has stopped, if it has."""
        replica = self.replica_of_group(group_id) if 0 <= group_id < 2**64 else None  # a client has sent the id
        error = None if replica is None else replica.context.driver.stopped
        return None if error is None else f"on node {self.main_replica.node.id}, {error}"

    def metrics(self) -> tuple[GroupMetrics, ...]:
        """Return the metrics for each kind of group. Any thread may call this."""

        def metrics_of(of_kind: Kind[Any]) -> GroupMetrics:
            """Count the groups of one kind, and those that this node leads."""
            led = sum(replica.context.driver.leads for replica in list(of_kind.local_replicas.values()))
            return GroupMetrics(kind=of_kind.name, known=len(of_kind.groups), led=led)

        return tuple(metrics_of(of_kind) for of_kind in list(self.kinds.values()))

    def __iter__(self) -> Iterator[Route]:
        """Iterate over the replicas and sessions that this node has."""
        return iter([group for of_kind in self.kinds.values() for group in of_kind.all_open()])

    async def close_remote(self) -> list[str]:
        """End the connections to groups on other nodes; return the calling task's locks that are lost as a result."""
        return await close_all([group for of_kind in self.kinds.values() for group in of_kind.connections.all_open()])

    def _make_states(self, jobs: list[Callable[[], None]]) -> None:
        """Queue jobs from `Kind.add_replica`, which run a few at a time so that they do not block the event loop."""
        if self._state_jobs is not None:
            self._state_jobs.add(jobs)

    def _on_group_changed(
        self, group_id: int, kind: str | None, name: str | None, has_replica: bool, is_leaving: bool
    ) -> None:
        """Update the routes, and start or drop this node's replica, after a change in the table of groups.

        The driver calls this when a group was created or removed, or its replica moves here or away. `kind` and `name`
        are None for a removed group.
        """
        if kind is None or name is None:
            self.leftovers.pop(group_id, None)
            if (removed := self.routes.remove(group_id)) is not None:
                removed_kind, removed_name = removed
                if removed_kind in self.kinds:
                    self.kinds[removed_kind].forget(removed_name)
                    self.kinds[removed_kind].handles.pop(removed_name, None)
            return
        must_open = self.routes.record(group_id, kind, name, has_replica, is_leaving)
        if (of_kind := self.kinds.get(kind)) is None:
            return
        if must_open:
            self._make_states([of_kind.add_replica(group_id, name)])
        elif must_open is not None:  # False: the replica must be closed
            of_kind.forget(name)
        if not has_replica:
            of_kind.announce_version_without_replica()
        of_kind.on_change(name)

    def _on_rebuilt(self, group_id: int) -> None:
        """Restart a failed replica with a new state. The driver calls this once it has a healthy replica's snapshot
        (rule G9).
        """
        replica = self.replica_of_group(group_id)
        found = self.routes.name_of(group_id)
        if replica is not None and found is not None and replica.can_be_rebuilt:
            _log.warning("this node's failed replica of %s continues with the state of a healthy replica", replica.name)
            kind, name = found
            of_kind = self.kinds[kind]
            of_kind.forget(name)
            self._make_states([of_kind.add_replica(group_id, name)])

    def all_replicas(self) -> list[tuple[tuple[str, str], Replica]]:
        """Return this node's replicas, each with the kind and name of its group."""
        return [
            ((kind, name), replica)
            for kind, of_kind in self.kinds.items()
            for name, replica in of_kind.local_replicas.items()
        ]

    async def find(self, path: str) -> Group[Any] | None:
        """Return the group that `path` names as "KIND/NAME", for the admin application; None if it does not exist.

        Unlike `Groups.open`, this creates no group. Raises `ReadTimeoutError`.
        """
        for kind, of_kind in self.kinds.items():
            if path.startswith(f"{kind}/") and (name := path[len(kind) + 1 :]) in of_kind.groups:
                try:
                    async with asyncio.timeout(self.node.config.read_timeout):
                        return await of_kind.find(name)
                except TimeoutError as error:
                    raise ReadTimeoutError(f"no node with a replica of {path!r} responded in time") from error
        return None

    def replica_of_group(self, group_id: int) -> Replica | None:
        """Return this node's running replica of the group with this ID, or None."""
        found = self.routes.name_of(group_id)
        if found is None:
            return None
        kind, name = found
        return self.kinds[kind].local_replicas.get(name) if kind in self.kinds else None


async def _wait_for_replay(replay: ReplayCheck) -> None:
    """Wait until a replica has replayed its log. Raise `FatalError` if that gave a different state than before.

    If the replica ends for another reason, its calls report that.
    """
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
