"""`Registrar`: proposes the entries that the registry needs for this build and for its clients.

It also says which commands have to wait for these entries. `_planner` decides what is due.
"""

from __future__ import annotations

import asyncio
import functools
from typing import Any, Final

from ...._binding._codec._values import encoder
from ...._binding._errors import FatalError, NodeClosedError, ProposalTooLargeError
from ...._binding._runtime import runtime
from ...._binding._runtime._futures import failure_of
from ...._binding._wire._entries import OBJECT, RELEASE_LEVEL
from ..._classes._bound_command import Method
from ..._classes._replicated import Replicated
from ..._replica_context import ObjectContext
from ..._wire._feature_levels import OPEN_COMMAND_GATE
from ..._wire._registry import (
    EDIT_LIMITS,
    OPEN_TYPE_GATE,
    REGISTER,
    RELEASE,
    Declaration,
    LimitsEdit,
    Registration,
    TypeGate,
)
from ..._wire._type_ids import ByFingerprint
from .._announcements import Announcements
from .._command_feature_gate import CommandGate
from .._handover._to_custom_class import why_unreadable
from .._registry._lookup import Lookup
from .._registry._object_states import ObjectState
from .._registry._registered_object import RegisteredObject
from .._registry._schema_adapters import AdaptedSignature
from ._compatibility import CompatibilityCheck
from ._member_builds import Members
from ._planner import (
    GetMembers,
    Situation,
    due_type_gate,
    needs_type_gate_first,
    next_proposals,
    unable_to_take_over,
    unannounced,
)
from ._shared_registry_state import NodeRegistries, Permission

_RECHECK_S: Final = 10.0
"""How long an unreadable value keeps an object from its custom class, before all values are read again. An edit of
a queue's limits that has not taken effect is planned again after the same time."""


class Registrar:
    """Gathers the facts for the planner, and proposes the resulting entries to one log."""

    def __init__(
        self,
        context: ObjectContext,
        announcements: Announcements,
        command_gate: CommandGate,
        lookup: Lookup,
        members: Members,
        compatibility: CompatibilityCheck,
    ) -> None:
        self._context = context
        self._announcements = announcements
        self._registry = announcements.registry
        self._command_gate = command_gate
        self._lookup = lookup
        self._members = members
        self._compatibility = compatibility
        self._node_registries = context.shared_instance(NodeRegistries)
        self._in_flight: set[bytes] = set()
        """The entries that this node has proposed, and whose outcome it does not know yet."""
        self._release_obstacles: dict[str, tuple[float, str]] = {}
        """For an object that is `LEAVING`: why a row cannot be read, and until when that finding counts."""
        self._next_plan: asyncio.TimerHandle | None = None
        self._too_large: ProposalTooLargeError | None = None
        """Set once any schema has not fitted into an entry. Until the node restarts, new objects then stay outside of
        the registry, and the calls that need a new schema fail."""

    def may_register(self, name: str) -> bool:
        """Whether an empty ready-made object is to enter the registry before its first command, by itself."""
        if self._too_large is not None or self._node_registries.permission() is Permission.NEEDS_SWITCH:
            return False
        with_custom_class = {
            node
            for node in self._announcements.commands
            if self._announcements.declares(node, name) and self._registry.fingerprint_on(node, name) is None
        }
        # Removed members do not count.
        return not with_custom_class or with_custom_class.isdisjoint(self._context.members())

    # Proposing what is due

    def propose_due_entries(self) -> asyncio.Future[Any] | None:
        """Plan for each object of this build, and propose the results. Return the future of the entry `REGISTER`."""
        if not self._compatibility.has_caught_up or self._context.driver.stopped is not None:
            return None
        registrations = list[Registration]()
        for name in self._registry.declared:
            situation = self._situation(name)
            for proposal in () if situation is None else next_proposals(situation):
                if isinstance(proposal, Registration):
                    registrations.append(proposal)  # all share one entry
                elif isinstance(proposal, TypeGate):
                    self._propose_type_gate_soon(proposal)
                else:
                    self._release_if_readable(proposal.name)
        for name in self.queues_with_edits():
            self._propose_agreed_limits(name)
            self._plan_again_later()
        return self._propose_registrations(registrations) if registrations else None

    def queues_with_edits(self) -> list[str]:
        """Return the queues for which this build declares limits that have not taken effect."""
        registry = self._registry
        edited = filter(registry.queue_limits.edits, registry.queue_limits.local)
        return [name for name in edited if registry.states.of(name) not in (ObjectState.AWAITED, ObjectState.DROPPED)]

    def _propose_agreed_limits(self, name: str) -> None:
        """Propose the entry `EDIT_LIMITS` if all members declare an edit, and this build is accepted."""
        if self._context.nodes_below(RELEASE_LEVEL):  # the previous release would stop at it (rule R1)
            return
        if self._compatibility.first_refusal() is not None or self._compatibility.is_validating:
            return
        registry, members = self._registry, self._members.about(name)
        # A member that lacks a queue outside of the registry would stop at the entry, as at any of its commands.
        is_lacking = name not in registry.objects and any(it.is_serving and not it.declares_object for it in members)
        if unannounced(members) or is_lacking:
            return
        limits = registry.queue_limits.agreed_edits(name, [member.node for member in members if member.declares_object])
        if limits:
            self._propose(EDIT_LIMITS + encoder()((LimitsEdit(name, limits, registry.last_announced_at),)))

    def _plan_again_later(self) -> None:
        """Plan again in a while. No event shows that the last member with another declaration has been removed."""
        if self._next_plan is not None:
            self._next_plan.cancel()
        self._next_plan = asyncio.get_running_loop().call_later(_RECHECK_S, self.propose_due_entries)

    def _situation(self, name: str) -> Situation | None:
        """Gather what the planner needs to know about one of this build's objects. None if there is no such object."""
        registry = self._registry
        state, registered = registry.states.of(name), registry.objects.get(name)
        if state is None:
            return None
        local = registry.registrable.get(name) if registered is None else registered.local_declaration
        path: list[Declaration] = [] if local is None else [local]
        if registered is not None and local is not None and registered.has_new_local_schema:
            path = self._lookup.path_to(registered, local)
        return Situation(
            name,
            state,
            registered,
            self._members_of(name),
            path=path,
            initial_fields=self._announcements.initial_fields.fields[name],
            limits=registry.local_limits.get(name),
            is_accepted=self._compatibility.refusal(name) is None
            and not self._compatibility.is_validating_object(name),
            are_defaults_recorded=local is None or registry.accepted_defaults.has_run(name, local),
            is_registry_in_use=registry.is_in_use,
            may_use_registry=self._node_registries.permission() is Permission.GRANTED,
            last_announced_at=registry.last_announced_at,
        )

    def _members_of(self, name: str) -> GetMembers:
        """Return the planner's source of the members for one object.

        It reads the driver's status once, at its first call.
        """
        return functools.cache(functools.partial(self._members.about, name))

    def _release_if_readable(self, name: str) -> None:
        """Propose the entry `RELEASE`, unless this build cannot read a row: every node would stop at that entry."""
        entry, registered = RELEASE + encoder()((name,)), self._registry.objects.get(name)
        if registered is not None:  # a dropped object has no rows
            # Reading all rows takes long. So it is not repeated while its last result still counts.
            if self._release_obstacle(name) is not None or entry in self._in_flight:
                return
            problem = why_unreadable(name, registered, self._registry.declared[name])
            if problem is not None:
                self._release_obstacles[name] = runtime.monotonic() + _RECHECK_S, problem
                return
        self._propose(entry)

    def _release_obstacle(self, name: str) -> str | None:
        """Return why an object could not be released lately. That expires, since a client may have deleted the row."""
        until, problem = self._release_obstacles.get(name, (0.0, None))
        return problem if runtime.monotonic() < until else None

    def _propose_registrations(self, registrations: list[Registration]) -> asyncio.Future[Any] | None:
        """Propose one entry `REGISTER`, or one for each object if that is too long. Return the future of the last."""
        entry = REGISTER + encoder()((registrations,))
        if len(registrations) == 1:
            return self._propose(entry)
        try:
            return self._propose_or_raise(entry)
        except ProposalTooLargeError:
            futures = [self._propose_registrations([registration]) for registration in registrations]
            return futures[-1]

    def _propose_type_gate_soon(self, gate: TypeGate) -> None:
        """Propose the entry `OPEN_TYPE_GATE` in the event loop's next turn, since the caller may be inside `apply`."""
        entry = OPEN_TYPE_GATE + encoder()((gate._replace(salt=self._salt),))
        asyncio.get_running_loop().call_soon(self._propose, entry)

    @functools.cached_property
    def _salt(self) -> bytes:
        """The random bytes that this node offers when it opens a gate. They stay, so that a repeated entry is equal."""
        return runtime.random.randbytes(16)

    def _propose(self, entry: bytes) -> asyncio.Future[Any] | None:
        """Propose an entry like `_propose_or_raise`.

        If it is too long, record that in `_too_large` instead of raising.
        """
        try:
            return self._propose_or_raise(entry)
        except ProposalTooLargeError as error:
            self._too_large = error
            return None

    def _propose_or_raise(self, entry: bytes) -> asyncio.Future[Any] | None:
        """Propose an entry, and return its future. None if it is in flight already, or cannot be proposed now.

        Its outcome does not matter: a call that waits for the entry asks again. Raises `ProposalTooLargeError`.
        """
        # Without a leader, the proposal would wait in the driver, and delay the closing of the node.
        if entry in self._in_flight or not self._context.knows_leader:
            return None
        try:
            proposed = self._context.driver.propose(entry, self._context.config.propose_timeout, OBJECT)
        except (NodeClosedError, FatalError):  # the node has ended
            return None

        def end(future: asyncio.Future[Any]) -> None:
            self._in_flight.remove(entry)
            failure_of(future)  # or asyncio would log that it was never retrieved

        self._in_flight.add(entry)
        proposed.add_done_callback(end)
        return proposed

    # What a command waits for. `waits_for` and `object_waits_for` also request the entry that will end the wait.

    def waits_for(self, method: Method) -> list[int] | None:
        """Return the members for which a command must wait. This node's id stands for an entry that the log lacks.

        None if the object is outside of the registry, and stays there. Raises `FatalError` if this build is refused.
        """
        if not method.is_registered:
            return self.object_waits_for(method.target)
        name, type_id = method.target._name, method.type_id
        if isinstance(type_id, ByFingerprint):
            registered = self._registry.objects[name]
            if type_id.fingerprint not in registered.history.numbers:
                self._request_schema(name, registered, type_id.fingerprint)
                return [self._context.id]
            if (
                self._compatibility.has_caught_up
            ):  # a node does not stop for a group that refuses its build, so the calls fail
                _raise_if_refused(self._compatibility.refusal_in_group(name, ByFingerprint(type_id.fingerprint)))
        behind = self.members_behind(method)
        if not behind:  # the usual case, which saves finding the members
            return []
        return [node for node in self._members.serving() if node in behind]

    def object_waits_for(self, target: Replicated) -> list[int] | None:
        """Return the members for which a command must wait if its object is outside of the registry, or `LEAVING`.

        No adapter runs such a command. The result means the same as that of `waits_for`.
        """
        name, registry = target._name, self._registry
        # One instance may be declared under two names. If the other one is `LEAVING`, the registry still has its rows.
        is_settled_outside = registry.states.of(name) in (ObjectState.CUSTOM_CLASS, ObjectState.UNSWITCHED, None)
        if is_settled_outside and not registry.is_state_elsewhere(target):
            _raise_if_refused(self._compatibility.refusal_of_skipped_migration())
            return None
        if self._compatibility.has_caught_up:
            _raise_if_refused(self._compatibility.refusal(name) or self._release_obstacle(name))
        asyncio.get_running_loop().call_soon(self.propose_due_entries)
        if name in registry.objects:
            blocking = unable_to_take_over(registry.objects[name], self._members.about(name))
        else:
            blocking = self.blocking_first_entry()
        return blocking or [self._context.id]

    def blocking_first_entry(self) -> list[int]:
        """Return the members that the registry's first entry waits for: without objects, they would stop at it."""
        return [] if self._registry.is_in_use else unannounced(self._members.about(""))

    def members_behind(self, method: Method) -> list[int]:
        """Return the nodes that could not read or overwrite what a command writes, because they lack a migration.

        A rewrite of the stored values waits for more: for every node whose schema is not the writer's.
        """
        name, signature = method.target._name, method.signature
        if not (isinstance(signature, AdaptedSignature) and signature.writes_values):
            return []
        history, writer = signature.adapter.history, signature.adapter.number

        def is_behind(fingerprint: int, migration_count: int) -> bool:
            if method.command == "_rewrite":  # `rewrite()` erases the fields that only another schema has
                return method.type_id != ByFingerprint(fingerprint)
            if fingerprint not in history.numbers:  # that build is still being checked, so only its count is known
                return migration_count < history.revisions[writer].migration_count
            return history.translation((writer,), history.numbers[fingerprint]).lacks_migration

        by_node = self._registry.member_fingerprints
        return [node for node, announced in by_node.items() if name in announced and is_behind(*announced[name])]

    def _request_schema(self, name: str, registered: RegisteredObject, fingerprint: int) -> None:
        """Have a caller's new schema entered into an object's history. Raises if it never will be."""
        if self._too_large is not None:
            raise ProposalTooLargeError(f"the type of {name!r} is too large for an entry: {self._too_large}")
        loop, local = asyncio.get_running_loop(), registered.local_declaration  # the caller may be inside `apply`
        if local is not None and local.fingerprint == fingerprint:  # it is this build's, so the plan has it
            if self._compatibility.has_caught_up:
                _raise_if_refused(self._compatibility.refusal(name))
            loop.call_soon(self.propose_due_entries)
            return

        # It is a client's, which was checked at its introduction. If that is forgotten, the client repeats it.
        declaration = self._lookup.declaration(name, fingerprint)
        if declaration is None:
            return
        path = self._lookup.path_to(registered, declaration)
        if needs_type_gate_first(registered, path):
            self._propose_type_gate_soon(TypeGate(name, (), self._registry.last_announced_at))
        else:
            loop.call_soon(self._propose_registrations, [Registration(name, path, None)])

    # The gates. With a closed one, a command would do what it did in format 6 (rule R2).

    def needs_gate(self, method: Method) -> bool:
        """Whether a command has to wait for an entry that opens a gate."""
        return (method.is_gated and not self._command_gate.is_open) or self._type_gate_for(method) is not None

    def open_gates_for(self, method: Method) -> bool:
        """Propose the entry that opens a gate, if this command needs one. Return whether it has to wait for that."""
        gate = self._type_gate_for(method)
        if gate is not None:  # this entry opens the command gate too
            self._propose_type_gate_soon(gate)
            return True
        if method.is_gated and not self._command_gate.is_open:
            asyncio.get_running_loop().call_soon(self._propose, OPEN_COMMAND_GATE + encoder()((self._salt,)))
            return True
        return False

    def _type_gate_for(self, method: Method) -> TypeGate | None:
        """Return the entry `OPEN_TYPE_GATE` that must come before this command. Only one that writes may need it."""
        name, writer = method.target._name, self._writer_revision(method)
        if writer is None:
            return None
        registry = self._registry
        return due_type_gate(name, registry.objects[name], self._members_of(name), registry.last_announced_at, writer)

    def _writer_revision(self, method: Method) -> int | None:
        """Return the revision in which a command writes values.

        None if it writes none, or the log lacks that schema.
        """
        registered, signature = self._registry.objects.get(method.target._name), method.signature
        if registered is None or not (isinstance(signature, AdaptedSignature) and signature.writes_values):
            return None
        # The adapter of a new schema has a provisional history, in which that schema comes after those of the log.
        is_in_log = signature.adapter.number < len(registered.history.revisions)
        return signature.adapter.number if is_in_log else None

    def is_clearance_lasting(self, method: Method) -> bool:
        """Whether a command that may be proposed now stays so, until the registry or an announcement changes."""
        if self.members_behind(method):  # an absent learner may connect again at any time
            return False
        writer = self._writer_revision(method)
        if writer is None:
            return True
        registered = self._registry.objects[method.target._name]
        removing, member_revisions = registered.history.removing_revisions, registered.member_revisions
        do_all_remove = bool(member_revisions) and removing.issuperset(member_revisions)
        # If the writer declares a removal, the type gate becomes due when the last other build leaves the cluster.
        return writer not in removing or do_all_remove


def _raise_if_refused(refusal: str | None) -> None:
    """Fail a call with the reason for which this build is refused, if there is one. Waiting would not help it."""
    if refusal is not None:
        raise FatalError(refusal, False)
