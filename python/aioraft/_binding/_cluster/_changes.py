"""Membership changes: a class for each kind, such as `AddLearner`, and the methods of `Node` that make them."""

from __future__ import annotations

import abc
import dataclasses
from collections.abc import Iterable, Mapping
from typing import TypeAlias

from ..._core import DriverHandle
from .._config import DEFAULT_TIMEOUT, Config, Timeout, check_id, check_reachable, is_utf8, resolve_timeout
from .._errors import ConfigError, MembershipError, MembershipTimeoutError, ReadTimeoutError, safe_repr
from .._runtime._deadline import Deadline
from .._runtime._failure_backoff import methods_with_failure_backoff
from .._wire._members import MemberInfo, members_from_status
from .._wire._status import Status

_METADATA_BYTES_MAX = 4096

EncodedChange: TypeAlias = tuple[str, int, str, dict[str, str] | None]
"""A change as `DriverHandle.change_members` takes it: the action, the node's id, its address and its metadata."""


@dataclasses.dataclass(frozen=True, slots=True)
class AddLearner:
    """Adds a learner (non-voting member). If the node is already a member, only its address and metadata change."""

    id: int
    """An ID that no previous member has used. The caller chooses it, so that a retry does not add a second node."""
    address: str
    """The address at which other nodes reach it, "host:port"."""
    metadata: Mapping[str, str] | None = None
    """Information about the member that all nodes can read; at most 4 KiB."""


@dataclasses.dataclass(frozen=True, slots=True)
class Promote:
    """Promotes a learner to voter once it has caught up. Has no effect if the member is already a voter."""

    id: int
    """The learner's ID."""


@dataclasses.dataclass(frozen=True, slots=True)
class Demote:
    """Demotes a voter to learner. Has no effect if the member is already a learner."""

    id: int
    """The voter's ID."""


@dataclasses.dataclass(frozen=True, slots=True)
class Remove:
    """Permanently removes a member, whether or not it is running. Has no effect if it was already removed."""

    id: int
    """The member ID, which is never reused."""


@dataclasses.dataclass(frozen=True, slots=True)
class UpdateMember:
    """Changes a member's address or metadata. Omitted fields are left unchanged."""

    id: int
    """The member ID."""
    address: str | None = None
    """The address at which other nodes reach it."""
    metadata: Mapping[str, str] | None = None
    """Replaces all existing metadata."""


Change: TypeAlias = AddLearner | Promote | Demote | Remove | UpdateMember
"""A membership change, as accepted by `Node.change_members`."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MembershipChange:
    """A completed membership change."""

    index: int
    """The index of the change's entry in the log. If nothing had to change, or this node was removed: the index of the
    last change that this node has applied."""
    ids: tuple[int, ...]
    """The IDs of the changed nodes, in the order of the changes."""
    members: Mapping[int, MemberInfo]
    """The members by ID, as known to this node when the call returned."""


def encode(change: Change) -> EncodedChange:
    """Check a membership change, and return it as the driver takes it. Raises `ConfigError`."""
    match change:
        case AddLearner(id, address, metadata):
            check_reachable("address", address)
            # The driver takes the same four fields for each action. Only "add" and "update" use the last two.
            return "add", check_id("id", id), address, check_metadata(metadata)
        case Promote(id):
            return "promote", check_id("id", id), "", None
        case Demote(id):
            return "demote", check_id("id", id), "", None
        case Remove(id):
            return "remove", check_id("id", id), "", None
        case UpdateMember(id, address, metadata):
            if address is None and metadata is None:
                raise ConfigError(f"no change is given for node {safe_repr(id)}: give an address, metadata, or both")
            if address is not None:
                check_reachable("address", address)
            return "update", check_id("id", id), address or "", check_metadata(metadata)
        case _:
            raise ConfigError(
                f"{safe_repr(change)} is not a membership change: pass AddLearner, Promote, Demote, Remove or "
                "UpdateMember"
            )


def check_metadata(metadata: Mapping[str, str] | None) -> dict[str, str] | None:
    """Return a member's metadata as a new dict, or None for None. Raises `ConfigError` unless it is at most 4 KiB of
    text.
    """
    if metadata is None:
        return None
    invalid = ConfigError(
        f'metadata = {safe_repr(metadata)}: it must map str to str in UTF-8, such as {{"zone": "a"}}, or be None'
    )
    if not isinstance(metadata, Mapping):
        raise invalid
    checked: dict[str, str] = {}
    for key, value in metadata.items():
        if not isinstance(key, str) or not isinstance(value, str) or not is_utf8(key + value):
            raise invalid
        checked[key] = value
    size = sum(len(f"{key}{value}".encode()) for key, value in checked.items())
    if size > _METADATA_BYTES_MAX:
        raise ConfigError(f"metadata has {size} bytes: its keys and values may total at most {_METADATA_BYTES_MAX}")
    return checked


@methods_with_failure_backoff
class ChangesMembers(abc.ABC):
    """The membership change methods of `Node`. They can be called on any node, not only on the leader.

    They return when the change is complete. All are idempotent: if the result was lost, retry the call, and nothing is
    added or removed twice. IDs of removed nodes are never reused. Concurrent calls take effect sequentially.

    `timeout`: in seconds, by default `Config.membership_timeout`; None waits indefinitely. Cancellation stops the wait,
    but not the change.

    The leader rejects a change after which it would not be connected to a majority of the voters, because the cluster
    could then commit nothing. It also rejects the removal or demotion of a working voter (one without an `impairment`)
    if no majority of working voters would remain, but waits for voters that are only starting or catching up. `force`
    overrides both checks.

    They raise:
    - `ConfigError`: an argument is invalid. Nothing has changed.
    - `MembershipError`: the change is not possible, and the message says why. Nothing has changed, except that
      `replace` may have added its learner.
    - `MembershipTimeoutError` (also a TimeoutError): the deadline passed. The message says what delayed the change, and
      `outcome` indicates whether it may still take effect.
    - `RemovedError` (a `FatalError`): this node itself was removed meanwhile.
    - `NodeClosedError`, `FatalError`.
    """

    _config: Config

    @property
    @abc.abstractmethod
    def _core(self) -> DriverHandle:
        """The driver that runs this node's consensus, to which membership changes are sent."""
        ...

    @property
    @abc.abstractmethod
    def id(self) -> int:
        """This node's ID."""

    @abc.abstractmethod
    def status(self) -> Status:
        """Return this node's role, indexes and counters. Never blocks."""

    def members(self) -> dict[int, MemberInfo]:
        """Return the members of the cluster, this node included, by ID. Never blocks.

        The result may be slightly stale; right after `read_barrier` it includes all changes that were committed before
        that call. Until the cluster is bootstrapped, it contains the members that this node was started with.
        """
        return members_from_status(self.status())

    async def add_learner(
        self, id: int, address: str, *, metadata: Mapping[str, str] | None = None, timeout: Timeout = DEFAULT_TIMEOUT
    ) -> MembershipChange:
        """Add a new node as a learner: it receives the log, but does not vote until you call `promote`.

        Start the node before or after this call, with this `id`, an empty data directory, and `members=` with some
        existing members and the node itself at `address`. The first data directory that connects with this ID is bound
        to the member.

        The ID and the data directory of a removed member are rejected. See `ChangesMembers` for common behavior and
        errors.
        """
        return await self.change_members([AddLearner(id, address, metadata)], timeout=timeout)

    async def promote(self, id: int, *, timeout: Timeout = DEFAULT_TIMEOUT, force: bool = False) -> MembershipChange:
        """Promote a learner to voter. This waits until the learner has caught up, or the deadline has passed.

        The learner catches up in rounds. In each, it must receive all entries that the log had when the round began. It
        has caught up once a round takes less than an election timeout. If it is down, unreachable, stalled or too slow,
        it stays a learner, even with `force`, and the `MembershipTimeoutError` reports the reason. See `ChangesMembers`
        for common behavior and errors.
        """
        return await self.change_members([Promote(id)], timeout=timeout, force=force)

    async def demote(self, id: int, *, timeout: Timeout = DEFAULT_TIMEOUT, force: bool = False) -> MembershipChange:
        """Demote a voter to learner, which receives the log but does not vote. A leader first transfers leadership.

        See `ChangesMembers` for common behavior and errors.
        """
        return await self.change_members([Demote(id)], timeout=timeout, force=force)

    async def remove(self, id: int, *, timeout: Timeout = DEFAULT_TIMEOUT, force: bool = False) -> MembershipChange:
        """Permanently remove a member, which may be down or be this node. A leader first transfers leadership.

        The removed node stops with `RemovedError` once it learns of its removal. The change needs a majority of the
        current voters, so remove a failed node before more of them fail. See `ChangesMembers` for common behavior and
        errors.
        """
        return await self.change_members([Remove(id)], timeout=timeout, force=force)

    async def update_member(
        self,
        id: int,
        *,
        address: str | None = None,
        metadata: Mapping[str, str] | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> MembershipChange:
        """Change a member's address or metadata. Omitted values are left unchanged.

        A running node announces its address to the others automatically. Use this method if the node cannot connect to
        them. `metadata` replaces all existing metadata. See `ChangesMembers` for common behavior and errors.
        """
        return await self.change_members([UpdateMember(id, address, metadata)], timeout=timeout)

    async def change_members(
        self, changes: Iterable[Change], *, timeout: Timeout = DEFAULT_TIMEOUT, force: bool = False
    ) -> MembershipChange:
        """Apply several membership changes atomically.

        `changes` are 1 to 32 of `AddLearner`, `Promote`, `Demote`, `Remove` and `UpdateMember`. Several changes go
        through joint consensus, in which majorities of both the old and the new voters must agree. See `ChangesMembers`
        for common behavior and errors.
        """
        seconds = self._timeout_seconds(timeout)
        requested = list(changes)
        index, ids = await self._change([encode(change) for change in requested], seconds, force)
        removed_ids = {change.id for change in requested if isinstance(change, Remove)}
        # Removed members are left out explicitly: if this node was removed, it may have learnt that from the others
        # without applying the change.
        members = {node_id: member for node_id, member in self.members().items() if node_id not in removed_ids}
        return MembershipChange(index=index, ids=tuple(ids), members=members)

    async def replace(
        self,
        old: int,
        new: int,
        address: str,
        *,
        metadata: Mapping[str, str] | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
        force: bool = False,
    ) -> MembershipChange:
        """Replace the node `old`, which may be down or be this node, with a new one.

        The new node is added as a learner. When it has caught up, it is promoted and the old node is removed in a
        single joint consensus change, or in two changes if the old node is the only voter. Start the new node as for
        `add_learner`.

        After a lost response, an error or a crash partway through, retry the call on any node: it resumes where it
        stopped. If the call fails after it has added the new node, the error says so. See `ChangesMembers` for common
        behavior and errors.
        """
        added = AddLearner(check_id("new", new), address, metadata)
        swap: list[Change] = [Promote(new), Remove(check_id("old", old))]
        if old == new:
            raise ConfigError(f"old = new = {new}: node IDs are never reused, so the new node needs a different ID")
        encode(added)  # checks the address and the metadata
        deadline = Deadline(self._timeout_seconds(timeout))
        members = await self._read_current_members(deadline)
        # With groups, `old` loses its vote when `new` gets one, and stays a learner until it has left them all.
        has_swapped = new in members and members[new].votes
        if old in members and not members[old].votes and not has_swapped:
            raise MembershipError(
                f"only voters can be replaced, and node {old} is a learner: remove it, then add node {new}"
            )
        if new in members:
            await self.change_members([UpdateMember(new, address, metadata)], timeout=deadline.seconds())
        elif old in members:
            await self.change_members([added], timeout=deadline.seconds())
        else:
            raise MembershipError(f"neither node {old} nor node {new} is a member of this cluster: add node {new}")
        try:
            if not any(member.votes for node_id, member in members.items() if node_id != old):
                # `old` is the only voter, so it leads. A leader can be removed only if another voter can take over.
                await self.change_members(swap[:1], timeout=deadline.seconds(), force=force)
                removed = await self.change_members(swap[1:], timeout=deadline.seconds(), force=force)
                return dataclasses.replace(removed, ids=(new, old))
            return await self.change_members(swap, timeout=deadline.seconds(), force=force)
        except MembershipError as error:
            raise type(error)(
                f"{error}; node {new} is already a member: retry the replacement to continue, or remove it", None
            ) from error

    async def _read_current_members(self, deadline: Deadline) -> dict[int, MemberInfo]:
        """Return the members after a read barrier, so that `replace` decides on up-to-date facts.

        A timeout raises a `MembershipTimeoutError` which says that nothing has changed.
        """
        try:
            await self._catch_up(deadline.seconds())
        except ReadTimeoutError as error:
            raise MembershipTimeoutError(f"nothing has changed: {error}", False) from error
        return self.members()

    async def _change(self, changes: list[EncodedChange], seconds: float | None, force: bool) -> tuple[int, list[int]]:
        """Make the changes, and return the index of their entry and the changed IDs. A `Worker` overrides this to
        forward them.
        """
        return await self._core.change_members(changes, seconds, force)

    async def _catch_up(self, seconds: float | None) -> None:
        """Wait until `members` has all committed changes."""
        await self._core.read_barrier(seconds)

    def _timeout_seconds(self, timeout: Timeout) -> float | None:
        """Return a `timeout` argument in seconds, by default `Config.membership_timeout`; None for no limit."""
        return resolve_timeout(timeout, self._config.membership_timeout)
