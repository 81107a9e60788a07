"""`Rollout`: this node's role in the deployments of one log."""

from __future__ import annotations

import asyncio
import functools
from typing import Final

from ...._binding._replica._missing_machine_guard import MissingMachineGuard
from ...._binding._runtime._background_proposal_limit import BackgroundProposals
from ..._replica_context import ObjectContext
from ..._wire._announcements import Announcement
from ..._wire._registry import Registration
from .._announcements import Announcements
from .._command_feature_gate import CommandGate
from .._describe._migrations import TypeChanged
from .._handover._operator_switch_and_drop import OperatorChanges
from .._registry._lookup import Lookup
from .._registry._object_states import ObjectState, has_rows
from ._announcer import Announcer
from ._compatibility import CompatibilityCheck
from ._member_builds import Members
from ._negotiator import Negotiator
from ._registrar import Registrar
from ._renamed_objects import RenameCheck
from ._shared_registry_state import NodeRegistries, Permission
from ._startup_warnings import StartupWarnings

_ELECTIONS_UNTIL_LEADER: Final = 5
"""A replica that knows no leader this many election timeouts after its start may never get one."""


class Rollout:
    """Creates the other components of this package for one log, and passes them the log's events."""

    def __init__(
        self,
        context: ObjectContext,
        announcements: Announcements,
        command_gate: CommandGate,
        lookup: Lookup,
        background_proposals: BackgroundProposals,
        *,
        has_state_machine: bool,
        machine_guard: MissingMachineGuard | None,
    ) -> None:
        """Call `announcer.announce_when_led` next.

        `background_proposals` lets the logs of a node propose a few at a time.
        """
        self._context = context
        self._announcements = announcements
        self._background_proposals = background_proposals
        self._has_state_machine = has_state_machine
        self._registry = registry = announcements.registry
        self._node_registries = context.shared_instance(NodeRegistries)
        self._loop = asyncio.get_running_loop()
        self._leader_by = self._loop.time() + _ELECTIONS_UNTIL_LEADER * context.config.election_timeout

        members = Members(context, announcements, machine_guard)
        self._renames = RenameCheck(context, announcements)
        self.compatibility = compatibility = CompatibilityCheck(
            context, registry, lookup, members, self._renames, self._on_dry_run_end
        )
        self.announcer = Announcer(context, announcements, background_proposals, lambda: compatibility.has_caught_up)
        self.registrar = Registrar(context, announcements, command_gate, lookup, members, compatibility)
        self.negotiator = Negotiator(
            context, announcements, lookup, members, self.announcer, compatibility, self.registrar
        )
        self.operator_changes = OperatorChanges(context, announcements)
        self._warnings = StartupWarnings(context, registry, lookup, members, compatibility)

        announcements.types.node = context.id
        registry.states.may_register = self.registrar.may_register
        registry.skipped_migrations.refused_on_node = self._node_registries.refused_skips
        lookup.attach(compatibility, self._node_registries.group_histories if context.is_group else ())
        if not context.is_group:
            self._node_registries.permission_by_origin = self._permission_by_origin
        self.on_registry_change()

    @property
    def awaits_verdict(self) -> bool:
        """Whether this build may still be refused, so that `Node.ready` and a deployment have to wait.

        It is checked at its announcement, so never if that cannot be written.
        """
        if self.compatibility.has_caught_up:
            return self.compatibility.may_refuse
        if self.announcer.error is not None or self._context.driver.stopped is not None:
            return False
        if not self._context.is_group:
            return True
        # Thousands of groups take long to catch up, so only those with a new type are awaited, and none that has lost
        # its majority. If one refuses the build later, it reports that.
        is_new = self.compatibility.objects_with_new_schemas() or self.compatibility.looks_renamed
        return self._may_get_leader and bool(is_new)

    @property
    def has_unaccepted_build(self) -> bool:
        """Whether this group has refused the build, or is about to check it."""
        if self.compatibility.has_caught_up:
            return self.compatibility.may_refuse or self._node_registries.is_refused_in(self._context)
        return self.announcer.error is None and self._context.driver.stopped is None and self._may_get_leader

    @property
    def _may_get_leader(self) -> bool:
        return self._context.knows_leader or self._loop.time() < self._leader_by

    def build_of(self, node: int) -> dict[str, str] | None:
        """Return a digest for each object that a member has announced. None for a node that is no member now."""
        if node in self._announcements.commands and node in self._context.members():
            return self._announcements.digests(node)
        return None

    # Events. Those named after an entry are called inside `apply`, after that has changed the replicated state.

    def on_announcement(self, announcement: Announcement) -> None:
        """Handle an applied announcement. Raises `TypeChanged` if it is this node's own, and this build is refused."""
        if announcement.asks_for_repeats and announcement.node != self._context.id:
            self._loop.call_soon(self.announcer.announce)
        self.operator_changes.receive(announcement)
        if announcement.run == self.announcer.run:
            self._on_local_announcement()
        self._update_status()
        # In a new log, the leader alone registers the objects, to save entries. If the application also has a state
        # machine on this log, even that waits for the first call: the build before may have had only that machine, and
        # a rollback to it would stop at the entry.
        may_register = self._registry.is_in_use or (self._context.driver.leads and not self._has_state_machine)
        if may_register or self.registrar.queues_with_edits():
            self._plan_soon()

    def _on_local_announcement(self) -> None:
        """Check this build, now that the replica has all entries from before the node's start. Raises `TypeChanged`.

        A later announcement of this run matters only after a dry run has failed: see `_on_dry_run_end`.
        """
        compatibility = self.compatibility
        if not compatibility.has_caught_up:
            compatibility.has_caught_up = True
            compatibility.cancel_dry_runs()  # they have not seen the values that were written while this node was down
            self._warnings.log_all()
        elif not compatibility.has_failed_dry_run:
            return
        refusal = compatibility.report_verdict()
        if refusal is not None:
            raise TypeChanged(refusal)
        if self._node_registries.is_refused_in(self._context):  # commands that were cleared before must be refused too
            self._announcements.agreed.clear()
        self._switch_soon()

    def on_registrations(self, registrations: list[Registration]) -> None:
        """Follow up on the entry `REGISTER`: plan the limits again, and take a snapshot after a switch."""
        # A member may have announced other limits since the entry was proposed.
        if self._registry.local_limits or self.registrar.queues_with_edits():
            self._plan_soon()
        if any(registration.takes_rows for registration in registrations):
            # After a switch, no other build may replay the entries before it: it would encode their rows differently.
            self._context.unawaited(lambda: self._context.driver.snapshot(None))

    def on_type_gate(self) -> None:
        self._plan_soon()  # this build's schema may have waited for the gate

    def on_release(self) -> None:
        if self._context.driver.leads:  # the object may have left only to convert its keys, and can return now
            self._switch_soon()

    def on_registry_change(self) -> None:
        """Update the dry runs and the node's status after the registry has changed, or a snapshot was restored."""
        self.compatibility.end_needless_dry_runs()
        self._node_registries.is_any_in_use |= self._registry.is_in_use
        if self._context.is_group:
            histories = {registered.history: None for registered in self._registry.objects.values()}
            self._node_registries.group_histories |= histories
            self._renames.share_order()
        self._update_status()

    def on_end(self) -> None:
        """End the dry runs and update the node's status: this replica has stopped, or has moved to another node."""
        self.compatibility.cancel_dry_runs()
        self._update_status()

    def _on_dry_run_end(self) -> None:
        """Act on the result of a long dry run: register the schema, or stop the node.

        A node can only stop at an entry. So it announces its build again, and `_on_local_announcement` raises.
        """
        if not self.compatibility.has_caught_up or self._context.driver.stopped is not None:
            return  # the dry run is repeated once the replica has caught up, or no verdict is needed any more
        if self.compatibility.report_verdict() is not None:
            self.announcer.announce_when_led()
        self.registrar.propose_due_entries()

    def _plan_soon(self) -> None:
        """Have the registrar propose what is due: after the running `apply`, and when it is this log's turn."""
        self._loop.call_soon(self._background_proposals.add, self.registrar.propose_due_entries)

    # Objects that are outside of the registry, although they could be in it

    def _permission_by_origin(self) -> Permission:
        """Say whether this cluster may begin to use the registry without `aioraft switch`, by its main log.

        A node older than format 6 stops at the registry's first entry. So a node writes that by itself only if no such
        node has ever written to the log, and so no rollback to one is possible.
        """
        if self._registry.has_legacy_entries:
            return Permission.NEEDS_SWITCH
        if (
            not self.compatibility.has_caught_up
        ):  # an entry that this replica has not applied yet may come from such a node
            return Permission.UNKNOWN
        return Permission.GRANTED

    def _switch_soon(self) -> None:
        """Have the objects of `_candidates_for_switch` switched: after the running `apply`, and at this log's turn."""
        if self._registry.registrable_outside:
            switch = functools.partial(self.operator_changes.switch_automatically, self._candidates_for_switch)
            self._loop.call_soon(self._background_proposals.add, switch)

    def _candidates_for_switch(self) -> list[str]:
        """Return the objects with rows that may be switched without an operator, because all members declare them
        alike.

        They were custom classes until a rollback, or until a newer aioraft could admit them.
        """
        registry = self._registry
        # A log that a release before the registry has written stays open to a downgrade, even if other logs do not.
        is_permitted = self._node_registries.permission() is Permission.GRANTED and not registry.has_legacy_entries
        if not self.compatibility.has_caught_up or not (registry.is_in_use or is_permitted):
            return []
        return [
            name
            for name in registry.registrable_outside
            if has_rows(registry.targets[name])  # an empty one is registered without a comparison
            and all(
                registry.fingerprint_on(node, name) == registry.registrable[name].fingerprint
                for node in self._context.members()
            )
        ]

    def _needs_switch(self) -> bool:
        """Whether the node's status should say that this log needs `aioraft switch`."""
        states = [self._registry.states.of(name) for name in self._registry.registrable_outside]
        if all(state is ObjectState.AWAITED for state in states):  # they enter the registry by themselves
            return False
        # While a new cluster waits for one of its initial members, a switch would fail, and may turn out to be
        # needless. Only the main log has initial members: other groups are created later.
        is_bootstrapping = (
            not self._context.is_group
            and not self._registry.has_legacy_entries
            and bool(self.registrar.blocking_first_entry())
        )
        return not is_bootstrapping

    def _update_status(self) -> None:
        """Report to the node whether this log needs a switch, and withdraw a refusal of the build that has ended."""
        context, node_registries = self._context, self._node_registries
        if context.node_driver.stopped is not None:  # the whole node has ended, and has no status any more
            return
        is_running = context.driver.stopped is None
        has_objects_outside = (
            is_running and self.compatibility.has_caught_up and bool(self._registry.registrable_outside)
        )
        node_registries.unswitched.report(
            context.node_driver, self._needs_switch, has_objects_outside=has_objects_outside
        )
        if node_registries.is_refused_in(context) and (not is_running or self.compatibility.first_refusal() is None):
            node_registries.set_refused(context, is_refused=False)
