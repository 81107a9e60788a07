"""`Rollout`: this node's part in the deployments of one log. It has the other parts,
and passes them the log's events.
"""

from __future__ import annotations

import asyncio
import functools
from typing import Final

from ...._binding._replica._missing_machine_guard import MissingMachineGuard
from ...._binding._runtime._background_proposals import BackgroundProposals
from ..._replica_context import ObjectContext
from ..._wire._announcements import Announcement
from ..._wire._registry import Registration
from .._announcements import Announcements
from .._command_gate import CommandGate
from .._describe._migrations import TypeChanged
from .._handover._switch import OperatorChanges
from .._registry._lookup import Lookup
from .._registry._states import ObjectState, has_rows
from ._announcer import Announcer
from ._compatibility import CompatibilityCheck
from ._members import Members
from ._negotiator import Negotiator
from ._node_registries import NodeRegistries, Permission
from ._registrar import Registrar
from ._startup_warnings import StartupWarnings

_ELECTIONS_UNTIL_LEADER: Final = 5
"""A copy that knows no leader this many election timeouts after its start may never get one."""


class Rollout:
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
        """Call `announcer.announce_when_led` next. `background_proposals` lets the logs of a node propose a few at a time."""
        self._context, self._announcements, self._background_proposals = context, announcements, background_proposals
        self._has_state_machine = has_state_machine
        self._registry = registry = announcements.registry
        self._node_registries = NodeRegistries.of(context)
        self._loop = asyncio.get_running_loop()
        self._leader_by = self._loop.time() + _ELECTIONS_UNTIL_LEADER * context.config.election_timeout

        members = Members(context, announcements, machine_guard)
        self.judge = judge = CompatibilityCheck(context, registry, lookup, members, self._on_trial_end)
        self.announcer = Announcer(context, announcements, background_proposals, lambda: judge.has_caught_up)
        self.registrar = Registrar(context, announcements, command_gate, lookup, members, judge)
        self.negotiator = Negotiator(context, announcements, lookup, members, self.announcer, judge, self.registrar)
        self.operator_changes = OperatorChanges(context, announcements)
        self._warnings = StartupWarnings(context, registry, lookup, members, judge)

        announcements.types.node = context.id
        registry.states.may_register = self.registrar.may_register
        registry.skipped_migrations.refused_on_node = self._node_registries.refused_skips
        lookup.attach(judge, self._node_registries.group_histories if context.is_group else ())
        if not context.is_group:
            self._node_registries.permission_by_origin = self._permission_by_origin
        self.on_registry_change()

    @property
    def awaits_verdict(self) -> bool:
        """Whether this build may still be refused, so that `Node.ready` and a deployment have to wait.

        It is judged at its announcement, so never if that cannot be written.
        """
        if self.judge.has_caught_up:
            return self.judge.may_refuse
        if self.announcer.error is not None or self._context.driver.stopped is not None:
            return False
        if not self._context.is_group:
            return True
        # Thousands of groups take long to catch up, so only those with a new type are awaited, and none that has lost
        # its majority. If one refuses the build later, it reports that.
        return self._may_get_leader and bool(self.judge.objects_with_new_schemas())

    @property
    def has_unaccepted_build(self) -> bool:
        """Whether this group has refused the build, or is about to judge it."""
        if self.judge.has_caught_up:
            return self.judge.may_refuse or self._node_registries.is_refused_in(self._context)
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
        """Raises `TypeChanged` if it is this node's own, and this build is refused."""
        if announcement.asks_for_repeats and announcement.node != self._context.id:
            self._loop.call_soon(self.announcer.announce)
        self.operator_changes.receive(announcement)
        if announcement.run == self.announcer.run:
            self._on_local_announcement()
        self._update_status()
        # In a new log, the leader alone registers the objects, to save entries. If the application also has a state
        # machine on this log, even that waits for the first call: the build before may have had only that machine, and
        # a rollback to it would stop at the entry.
        if self._registry.is_in_use or (self._context.driver.leads and not self._has_state_machine):
            self._plan_soon()

    def _on_local_announcement(self) -> None:
        """Judge this build, now that the copy has all entries from before the node's start. Raises `TypeChanged`.

        A later announcement of this run matters only after a trial has failed: see `_on_trial_end`.
        """
        judge = self.judge
        if not judge.has_caught_up:
            judge.has_caught_up = True
            judge.outdate_trials()  # they have not seen the values that were written while this node was down
            self._warnings.log_all()
        elif not judge.has_failed_trial:
            return
        refusal = judge.pronounce()
        if refusal is not None:
            raise TypeChanged(refusal)
        if self._node_registries.is_refused_in(self._context):  # commands that were cleared before must be refused too
            self._announcements.agreed.clear()
        self._switch_soon()

    def on_registrations(self, registrations: list[Registration]) -> None:
        if self._registry.local_limits:  # a member may have announced other limits since the entry was proposed
            self._plan_soon()
        if any(registration.takes_rows for registration in registrations):
            # After a switch, no other build may replay the entries before it: it would encode their rows differently.
            self._context.unawaited(lambda: self._context.driver.snapshot(None))

    def on_type_gate(self) -> None:
        self._plan_soon()  # this build's shape may have waited for the gate

    def on_release(self) -> None:
        if self._context.driver.leads:  # the object may have left only to convert its keys, and can return now
            self._switch_soon()

    def on_registry_change(self) -> None:
        """Also call this after a snapshot was restored."""
        self.judge.end_needless_trials()
        self._node_registries.is_any_in_use |= self._registry.is_in_use
        if self._context.is_group:
            histories = {registered.history: None for registered in self._registry.objects.values()}
            self._node_registries.group_histories |= histories
        self._update_status()

    def on_end(self) -> None:
        """This copy has stopped, or has moved to another node."""
        self.judge.outdate_trials()
        self._update_status()

    def _on_trial_end(self) -> None:
        """Act on the result of a long trial: register the shape, or stop the node.

        A node can only stop at an entry. So it announces its build again, and `_on_local_announcement` raises.
        """
        if not self.judge.has_caught_up or self._context.driver.stopped is not None:
            return  # the trial is repeated once the copy has caught up, or no verdict is needed any more
        if self.judge.pronounce() is not None:
            self.announcer.announce_when_led()
        self.registrar.propose_due_entries()

    def _plan_soon(self) -> None:
        """Have the registrar propose what is due: after the running `apply`, and when it is this log's turn."""
        self._loop.call_soon(self._background_proposals.add, self.registrar.propose_due_entries)

    # Objects that are outside of the registry, although they could be in it

    def _permission_by_origin(self) -> Permission:
        """Say whether this cluster may begin to use the registry without `aioraft switch`, by its first group's log.

        A node older than format 6 stops at the registry's first entry. So a node writes that by itself only if no such
        node has ever written to the log, and so no rollback to one is possible.
        """
        if self._registry.has_legacy_entries:
            return Permission.NEEDS_SWITCH
        if not self.judge.has_caught_up:  # an entry that this copy has not applied yet may come from such a node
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

        They were own classes until a rollback, or until a newer aioraft could admit them.
        """
        registry = self._registry
        # A log that a release before the registry has written keeps its way back, even if other logs have left theirs.
        is_permitted = self._node_registries.permission() is Permission.GRANTED and not registry.has_legacy_entries
        if not self.judge.has_caught_up or not (registry.is_in_use or is_permitted):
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
        """Whether the node's status should tell operators to run `aioraft switch` for this log."""
        states = [self._registry.states.of(name) for name in self._registry.registrable_outside]
        if all(state is ObjectState.AWAITED for state in states):  # they enter the registry by themselves
            return False
        # While a new cluster waits for one of its founders, a switch would fail, and may turn out to be needless. Only
        # the first group has founders: other groups are created later.
        is_founding = (
            not self._context.is_group
            and not self._registry.has_legacy_entries
            and bool(self.registrar.blocking_first_entry())
        )
        return not is_founding

    def _update_status(self) -> None:
        """Report to the node whether this log needs a switch, and withdraw a refusal of the build that has ended."""
        context, node_registries = self._context, self._node_registries
        if context.node_driver.stopped is not None:  # the whole node has ended, and has no status any more
            return
        is_running = context.driver.stopped is None
        has_objects_outside = is_running and self.judge.has_caught_up and bool(self._registry.registrable_outside)
        node_registries.unswitched.report(
            context.node_driver, self._needs_switch, has_objects_outside=has_objects_outside
        )
        if node_registries.is_refused_in(context) and (not is_running or self.judge.first_refusal() is None):
            node_registries.set_refused(context, is_refused=False)
