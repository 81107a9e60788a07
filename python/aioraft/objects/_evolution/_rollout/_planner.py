"""What a node proposes next for one object, as a pure function of the registry and the members' announcements.

`Registrar` gathers the facts, and proposes the result. Every node plans for itself, so several may propose the same
entry: each of these entries does nothing when it is applied a second time.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from ..._wire._registry import NO_LIMITS, Declaration, Limits, Registration, TypeGate
from .._registry._object_states import ObjectState
from .._registry._registered_object import RegisteredObject


@dataclasses.dataclass(frozen=True, slots=True)
class Member:
    """What one member has announced about the object."""

    node: int
    is_serving: bool = True
    """Whether entries wait for it. A learner that is not connected does not serve."""
    has_announced: bool = True
    """False until the log has any announcement of it. It may then run no objects at all."""
    declares_object: bool = True
    fingerprint: int | None = None
    """The fingerprint of its schema. None if it has a custom class for the object, or does not declare it."""
    limits: Limits = NO_LIMITS


GetMembers: TypeAlias = Callable[[], Sequence[Member]]
"""Returns the same members at each call. Finding them takes a while, and most plans end before they need them."""


@dataclasses.dataclass(frozen=True, slots=True)
class Situation:
    """All that the plan for one object of this build depends on."""

    name: str
    state: ObjectState
    registered: RegisteredObject | None
    """The object in the registry, if it is `REGISTERED` or `LEAVING`."""
    members: GetMembers

    # This build
    path: Sequence[Declaration] = ()
    """Its schema, after the ancestors that the object's history lacks. Empty if it has no schema for this object."""
    initial_fields: dict[str, bytes] = dataclasses.field(default_factory=dict[str, bytes])
    limits: Limits | None = None
    """The limits that it declares for a cache or topic."""
    is_accepted: bool = True
    """False if it is refused for this object, or is still being tried on the stored values."""
    are_defaults_recorded: bool = True
    """Whether the log says that its schema has run with these defaults."""

    # The log
    is_registry_in_use: bool = True
    may_use_registry: bool = True
    """False while the cluster may still have to go back to a release without the registry."""
    last_announced_at: int = 0


class Release(NamedTuple):
    """The entry `RELEASE`. Its proposer must first check that this build can read all rows."""

    name: str


Proposal: TypeAlias = Registration | TypeGate | Release


def next_proposals(situation: Situation) -> list[Proposal]:
    """Return the entries that this node should propose now. Each is followed by a new plan once it is applied."""
    name, state, registered = situation.name, situation.state, situation.registered
    if state is ObjectState.AWAITED:
        return _first_registration(situation)
    if state is ObjectState.DROPPED:
        # Entries about it have no effect until it is released. An object of this build is in this state only if the
        # build will not register the name again: it would be `AWAITED` otherwise.
        return [Release(name)]
    if registered is None:  # a custom class needs no entry, and an unswitched object needs a comparison of the replicas
        return []
    if not situation.is_accepted:  # once a schema is in the log, it is never checked again (rule E8)
        return []

    proposals = _record_build(situation, registered)
    gate = due_type_gate(name, registered, situation.members, situation.last_announced_at)
    if gate is not None:
        proposals.append(gate)
    if state is ObjectState.LEAVING and not unable_to_take_over(registered, situation.members()):
        proposals.append(Release(name))
    return proposals


def _first_registration(situation: Situation) -> list[Proposal]:
    """Return the entry that brings an empty object into the registry, unless that has to wait."""
    if not (situation.may_use_registry and situation.is_accepted):
        return []
    # A registry's first entry would stop a member that runs no objects. Once there is one, all have passed it.
    if not situation.is_registry_in_use and unannounced(situation.members()):
        return []
    return [Registration(situation.name, [*situation.path], situation.initial_fields, limits=_widest_limits(situation))]


def _record_build(situation: Situation, registered: RegisteredObject) -> list[Proposal]:
    """Return the next entry by which the registry learns of this build: its schema, its defaults, or its limits."""
    name, local = situation.name, registered.local_declaration
    if local is None:  # the object is `LEAVING`, so this build only waits for its release
        return []
    if registered.has_new_local_schema:
        if needs_type_gate_first(registered, situation.path):
            return [TypeGate(name, (), situation.last_announced_at)]
        return [Registration(name, [*situation.path], situation.initial_fields)]
    # The schema is known, as after a rollback. Registering it again records its defaults and the enums in its keys.
    if registered.has_outdated_keys or not situation.are_defaults_recorded:
        return [Registration(name, [local], situation.initial_fields)]
    # An announcement widens the limits at once. Only this entry narrows them, when the last member needs no more.
    limits = _widest_limits(situation)
    if limits is not None and limits != registered.limits:
        return [Registration(name, [local], None, limits=limits, last_announced_at=situation.last_announced_at)]
    return []


def _widest_limits(situation: Situation) -> Limits | None:
    """Return the limits under which a cache drops nothing that the build of some member would keep (rule E11).

    None if this build declares no limits. Its own announcement has lifted them then, and it has nothing to propose.
    """
    if situation.limits is None:
        return None
    limits = situation.limits
    for member in situation.members():
        if member.declares_object:
            limits = limits.widened(member.limits)
    return limits


# The type gate


def needs_type_gate_first(registered: RegisteredObject, path: Sequence[Declaration]) -> bool:
    """Whether these new schemas would be registered with another meaning than their build's while the gate is closed.

    The provisional history with them has an open gate in just that case, as for a schema whose `removed` frees a name.
    """
    return registered.history_with(path).is_gate_open and not registered.history.is_gate_open


def due_type_gate(
    name: str, registered: RegisteredObject, members: GetMembers, last_announced_at: int, writer: int | None = None
) -> TypeGate | None:
    """Return the entry `OPEN_TYPE_GATE` if an object needs one. `writer` is the revision of a call that is to write."""
    history = registered.history
    if len(history.revisions) == 1:  # no field has been added or removed, so the gate makes no difference
        return None
    removing = _revisions_if_all_remove(registered, members)
    if removing and removing != registered.member_revisions:
        return TypeGate(name, removing, last_announced_at)
    if history.is_gate_open:
        return None
    # With a closed gate, an overwrite drops the unknown fields that have their defaults. The gate is also due if the
    # history already has an `added` or `removed` that it keeps from having an effect.
    would_drop_defaults = writer is not None and registered.overwrites_values and history.lacks_fields(writer)
    if would_drop_defaults or history.needs_open_gate:
        return TypeGate(name, (), last_announced_at)
    return None


def _revisions_if_all_remove(registered: RegisteredObject, members: GetMembers) -> tuple[int, ...]:
    """Return the revisions of all members that use an object, if each declares the removal of a field. Otherwise none.

    Only then may writes begin to drop such a field, because no member needs it any more (rule E14).
    """
    history = registered.history
    if not history.removing_revisions or not registered.overwrites_values:  # no write could drop anything
        return ()
    if unannounced(members()):  # such a member may turn out to need the field
        return ()
    revisions = set[int]()
    for member in members():  # a learner that is down counts too: it will return with the build that it has announced
        if not member.declares_object:
            continue
        number = None if member.fingerprint is None else history.numbers.get(member.fingerprint)
        if number is None or number not in history.removing_revisions:
            return ()
        revisions.add(number)
    return tuple(sorted(revisions))


# The members that an entry waits for


def unannounced(members: Sequence[Member]) -> list[int]:
    """Return the serving members that have not announced their builds yet."""
    return [member.node for member in members if member.is_serving and not member.has_announced]


def unable_to_take_over(registered: RegisteredObject, members: Sequence[Member]) -> list[int]:
    """Return the serving members that have no other class for an object yet, and would stop at its release.

    A member with a custom class announces no fingerprint, and one with other keys a fingerprint that the history lacks.
    """
    return [
        member.node
        for member in members
        if member.is_serving and (not member.declares_object or member.fingerprint in registered.history.numbers)
    ]
