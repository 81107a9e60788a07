"""`Registry`: the ready-made objects that each replica holds, whether its build declares them or not (rule E6).

It is replicated state: only entries and snapshots change it. `_object_states` says which states an object passes
through.
"""

from __future__ import annotations

import types
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from ...._binding._errors import ConfigError
from ..._classes._replicated import Replicated, class_schema_of
from ..._wire._announcements import Announcement
from ..._wire._registry import NAME_BYTES_MAX, NO_LIMITS, Declaration, Limits, Registration, TypeGate
from .._custom_classes._initial_fields import InitialFields, read_fields
from .._custom_classes._registry_eligibility import decoded_for_other_objects, is_registrable, overridden_helpers
from .._describe._migrations import TypeChanged
from ._accepted_defaults import AcceptedDefaults
from ._declarations import declaration_of, replica_class
from ._deregistration_guard import UsedFeatures
from ._object_states import ObjectStates, has_rows
from ._queue_limits import QueueLimits
from ._registered_object import RegisteredObject, revision_of
from ._skipped_migrations import SkippedMigrations


class Registry:
    """The registered objects of one log, and what the members have announced about ready-made objects."""

    def __init__(
        self,
        declared: Mapping[str, Replicated],
        targets: dict[str, Replicated],
        initial_fields: InitialFields,
        adopt: Callable[[str, Replicated], None],
        on_change: Callable[[str, bool], None],
    ) -> None:
        """`targets` begins as a copy of `declared`, and the registry changes it in place.

        `adopt` makes a new instance a part of the replica. `on_change` gets the name of an object, and whether another
        instance has its state now.
        """
        self._initial_fields = initial_fields
        self._adopt = adopt
        self._on_change = on_change

        # What this build declares
        self.declared = declared
        name_counts = Counter(map(id, declared.values()))
        self._with_one_name = {name: target for name, target in declared.items() if name_counts[id(target)] == 1}
        self.registrable = _registrable_among(self._with_one_name, declared)
        """The objects of this build that need none of its code."""
        for declaration in self.registrable.values():  # now, and not while the first command holds the event loop
            class_schema_of(replica_class(declaration.kind, declaration.keys))
        all_limits = {name: getattr(target, "_declared_limits", NO_LIMITS) for name, target in declared.items()}
        self.local_limits: dict[str, Limits] = {name: limits for name, limits in all_limits.items() if any(limits)}
        for name in self.local_limits.keys() - self.registrable.keys():
            raise ConfigError(f"objects[{name!r}]: a cache or a Topic must have one name, and no commands of your own")

        # What the log says about the objects
        self.states = ObjectStates(declared, self.registrable)
        self.objects: Mapping[str, RegisteredObject] = self.states.registered
        self.targets = targets
        """The instances that have the state of all objects, also of custom classes, sorted by their names."""
        self.is_in_use = False
        """Whether the log has had the entry `REGISTER`, which releases before format 6 cannot apply."""
        self.has_legacy_entries = False
        """Whether such a release has written into the log."""

        # What it says about the members' builds
        self.member_fingerprints: dict[int, dict[str, tuple[int, int]]] = {}
        """`Announcement.fingerprints` of each member."""
        self.member_limits: dict[int, dict[str, tuple[int, ...]]] = {}
        """`Announcement.limits` of each member that has some."""
        self.last_announced_at = 0
        """The index of the last announcement, once the registry is in use. An entry that depends on all members' builds
        carries the one that its proposer has seen, so that replicas notice if a member has restarted in between."""
        self.accepted_defaults = AcceptedDefaults()
        self.queue_limits = QueueLimits(declared)
        self.used_features = UsedFeatures()
        self.skipped_migrations = SkippedMigrations(declared)

    @property
    def local_fingerprints(self) -> dict[str, tuple[int, int]]:
        """`Announcement.fingerprints` of this node."""
        return {name: (local.fingerprint, local.migration_count) for name, local in self.registrable.items()}

    @property
    def registrable_outside(self) -> list[str]:
        """The ready-made objects of this build that are not in the registry."""
        return [name for name in self.registrable if name not in self.objects]

    def fingerprint_on(self, node: int, name: str) -> int | None:
        """Return the fingerprint with which a member declares an object.

        None if it has a custom class for it, or none.
        """
        announced = self.member_fingerprints.get(node, {}).get(name)
        return None if announced is None else announced[0]

    def is_state_elsewhere(self, target: Replicated) -> bool:
        """Whether the registry still has the state of this build's object in another instance, under any name."""
        return any(
            registered.local_declaration is None and self.declared.get(name) is target
            for name, registered in self.objects.items()
        )

    # Entries

    def receive(self, announcement: Announcement) -> bool:
        """Record a member's build. Return whether it has other schemas than before."""
        node, fingerprints = announcement.node, announcement.fingerprints
        before = self.member_fingerprints.get(node)
        self.member_fingerprints[node] = fingerprints
        self.has_legacy_entries |= not announcement.has_registry
        self.accepted_defaults.receive(announcement)
        self.member_limits.pop(node, None)
        if announcement.limits:
            self.member_limits[node] = announcement.limits

        for name, registered in self.objects.items():
            fingerprint = self.fingerprint_on(node, name)
            if name in announcement.commands:  # its build declares the object, with any class
                # Both take effect at once, so that nothing is dropped which this member's build would keep.
                registered.set_limits(registered.limits.widened(announcement.limits.get(name, NO_LIMITS)))
                registered.on_member_started(fingerprint)
            # A new schema becomes the current one only by its registration, since its build may be refused.
            number = None if fingerprint is None else registered.history.numbers.get(fingerprint)
            if number is not None and number != registered.current:
                registered.current = number
                self._on_change(name, False)
        self.used_features.receive(announcement, self.objects, before)
        has_new_schemas = any(
            name in self.objects and fingerprint not in self.objects[name].history.numbers
            for name, (fingerprint, _) in fingerprints.items()
        )
        self.skipped_migrations.receive(announcement, has_new_schemas=has_new_schemas)
        return fingerprints != before

    def apply_registrations(self, registrations: list[Registration]) -> None:
        """Apply the entry `REGISTER`. Raises `TypeChanged` if this build cannot take part in a switch."""
        self.is_in_use = True
        for registration in registrations:
            name, initial_fields = registration.name, registration.initial_fields
            if name in self.objects:
                self._add_schemas(registration)
            elif initial_fields is not None:
                self._add_object(
                    name, registration.declarations[-1], initial_fields, takes_rows=registration.takes_rows
                )
            if initial_fields is not None:
                self.accepted_defaults.accept(name, registration.declarations[-1])
            if registration.limits is not None and name in self.objects:
                self._set_limits(self.objects[name], registration.limits, registration.last_announced_at)

    def _add_schemas(self, registration: Registration) -> None:
        """Add the schemas of a build, or of a client, to the history of an object that is registered already."""
        registered, declaration = self.objects[registration.name], registration.declarations[-1]
        if not registered.matches(declaration):  # two builds have raced for the name with different classes or keys
            return
        if declaration.keys != registered.keys and not registered.history.is_gate_open:
            return  # its keys have other members of an enum, which format 6 skips (rule R2)
        registered.add_schemas(registration.declarations)
        if registration.initial_fields is not None:  # a node's build becomes the current one, and a client's does not
            registered.current = registered.history.numbers.get(declaration.fingerprint, registered.current)
            registered.keys = declaration.keys
        self._on_change(registration.name, False)

    def _add_object(self, name: str, declaration: Declaration, fields: dict[str, bytes], *, takes_rows: bool) -> None:
        """Bring an object into the registry. Its rows, if it has any, become the values of revision 0 as they are.

        `takes_rows`: the members have compared their replicas for this entry. Raises `TypeChanged`.
        """
        # Only commands make rows, and those of an object outside of the registry wait until all members declare it. So
        # the replicas agree here, although each looks at its own build.
        if name in self.declared and has_rows(self.declared[name]):
            if not takes_rows:  # a command has overtaken this entry, so the object needs a switch now
                return
            if name not in self.registrable or self.registrable[name].fingerprint != declaration.fingerprint:
                # This node has decoded and stored the rows with another type, so its bytes are not those compared.
                raise TypeChanged(
                    f"{name!r} was switched with another type than this build has: start this node once with the build "
                    "that ran at `aioraft switch`, or take a peer's state: `aioraft replay DATA_DIR --from NODE`"
                )
        # `fields` has the initial values of the attributes that are no tables, such as the total of a `Counter`.
        self._initial_fields.receive({name: fields}, {})
        first = revision_of(declaration, 0, is_gate_open=False)
        registered = self._make_object(name, declaration.kind, declaration.keys, [first], 0)
        self.states.register(name, registered)
        if registered.local_declaration is None:  # its instance is new, and has not got the initial values yet
            read_fields(registered.target, self._initial_fields.logged_values[name])
        for table, values in registered.value_tables.items():
            getattr(registered.target, table)._set_encoded(values)
        # The changes that a `Dict` has recorded for its watchers have decoded values, which it cannot serve any more.
        changes = getattr(registered.target, "_changes", None)
        if changes is not None and changes.has_values:
            changes.reset()
        self._update_targets()
        self._on_change(name, False)

    def _set_limits(self, registered: RegisteredObject, limits: Limits, proposer_announced_at: int | None) -> None:
        """Give a cache or topic the widest limits that the proposer of an entry has seen among the members.

        If a member has announced its build since, that may need wider ones. So the limits are not narrowed then, and
        the proposer, which also applies that announcement, proposes them again.
        """
        if proposer_announced_at is not None and proposer_announced_at < self.last_announced_at:
            limits = limits.widened(registered.limits)
        registered.set_limits(limits)

    def apply_type_gate(self, gate: TypeGate) -> None:
        """Apply the entry `OPEN_TYPE_GATE`."""
        registered = self.objects.get(gate.name)
        if registered is None:
            return
        member_revisions = registered.member_revisions
        # A member that has announced its build since the proposal may be a rollback, which needs the removed field.
        is_up_to_date = gate.last_announced_at >= self.last_announced_at
        if (
            gate.member_revisions
            and is_up_to_date
            and {*gate.member_revisions} <= registered.history.removing_revisions
        ):
            member_revisions = gate.member_revisions
        registered.update(registered.history.with_open_gate(), member_revisions)
        self._on_change(gate.name, False)

    def apply_release(self, name: str) -> None:
        """Finish the entry `RELEASE`, after `hand_over` has given the rows to this build's class."""
        registered = self.states.release(name)
        if registered is not None:
            registered.set_limits(NO_LIMITS)
            self._update_targets()
        self._on_change(name, registered is not None)

    def apply_drop(self, name: str) -> None:
        """Apply the entry `DROP`. The instance is reset, since it may be the application's, after a restart."""
        registered = self.states.drop(name)
        if registered is None:
            return
        target = registered.target
        registered.set_limits(NO_LIMITS)
        target._registry_features = ()
        if "clear" in registered.class_schema.commands:  # this also wakes its waiters
            registered.class_schema.commands["clear"][1].function(target)
        for table in registered.class_schema.tables:
            if getattr(target, table):  # `clear` leaves the schemas of a queue's results
                getattr(target, table).clear()
        for table in registered.value_tables:
            getattr(target, table)._set_encoded(None)
        if registered.local_declaration is not None:
            read_fields(target, self._initial_fields.fields[name])
        self._initial_fields.forget(name)
        self.queue_limits.forget(name)
        self._update_targets()
        self._on_change(name, True)

    # The instances that have the state

    def _make_object(self, name: str, kind: str, keys: bytes, revisions: list[Any], current: int) -> RegisteredObject:
        """Return a `RegisteredObject` whose instance is a part of this replica. The registry itself does not change."""
        registered = RegisteredObject(kind, keys, revisions, current, self._with_one_name.get(name))
        before = self.objects.get(name)
        if before is not None and before.class_schema is registered.class_schema:
            registered.target = before.target  # a snapshot is being restored, and clients wait at the present instance
        elif registered.local_declaration is None:  # the application's own instances are adopted from the start
            self._adopt(name, registered.target)
        return registered

    def targets_with(self, objects: Mapping[str, RegisteredObject]) -> dict[str, Replicated]:
        """Return what `targets` would be with these registered objects."""
        targets = {**self.declared, **{name: registered.target for name, registered in objects.items()}}
        return dict(sorted(targets.items()))

    def _update_targets(self) -> None:
        """Bring `targets` and this build's overrides up to date, after an object has entered or left the registry."""
        self.targets.clear()  # others refer to this dict
        self.targets.update(self.targets_with(self.objects))
        for name, target in self._with_one_name.items():
            set_overrides_suspended(target, is_suspended=name in self.objects)

    # Snapshots

    def save(self) -> dict[str, Any]:
        """Return a part of a snapshot's head. Its keys are those that released versions read."""
        objects = dict(sorted(self.objects.items()))
        saved: dict[str, Any] = {
            "is_new": not self.has_legacy_entries,
            "stamps": dict(sorted(self.member_fingerprints.items())),
            "uses": self.used_features.save(objects),
        }
        object_limits = {name: registered.limits for name, registered in objects.items() if any(registered.limits)}
        if self.member_limits or object_limits:
            saved |= {"limits": dict(sorted(self.member_limits.items())), "caches": object_limits}
        saved["accepted"] = self.accepted_defaults.save()
        saved |= self.queue_limits.save()
        if self.skipped_migrations.save():
            saved["base_migrations"] = self.skipped_migrations.save()
        member_revisions = {name: registered.member_revisions for name, registered in objects.items()}
        if any(member_revisions.values()):
            saved["members"] = {name: revisions for name, revisions in member_revisions.items() if revisions}
        if self.is_in_use:
            saved["held"] = {name: registered.save() for name, registered in objects.items()}
            saved["dropped"] = self.states.dropped_names()
            saved["noted_at"] = self.last_announced_at
        return saved

    def stage(self, saved: Mapping[str, Any]) -> dict[str, RegisteredObject]:
        """Return the objects of a snapshot. They take the place of the present ones only in `restore`."""
        return {name: self._make_object(name, *arguments) for name, arguments in saved.get("held", {}).items()}

    def restore(self, saved: Mapping[str, Any], staged: dict[str, RegisteredObject]) -> None:
        """Replace the state by that of a snapshot. `staged` is from `stage`.

        `Announcements.restore` does that for `used_features`, later.
        """
        targets_before, dropped = dict(self.targets), saved.get("dropped", ())
        affected = {*self.objects, *staged, *self.states.dropped_names(), *dropped}
        self.has_legacy_entries, self.is_in_use = not saved["is_new"], "held" in saved
        self.member_fingerprints, self.member_limits = saved["stamps"], saved.get("limits", {})
        self.last_announced_at = saved.get("noted_at", 0)
        # The limits are kept on the instances, so those that leave the registry must lose theirs.
        for name, registered in (*self.objects.items(), *staged.items()):
            registered.set_limits(Limits(*saved.get("caches", {}).get(name, NO_LIMITS)))
        for name, member_revisions in saved.get("members", {}).items():
            staged[name].update(staged[name].history, tuple(member_revisions))
        self.accepted_defaults.restore(saved["accepted"])
        self.queue_limits.restore(saved)
        self.skipped_migrations.restore(saved.get("base_migrations", {}))
        self.states.restore(staged, dropped)
        self._update_targets()
        for name in sorted(affected):
            self._on_change(name, targets_before.get(name) is not self.targets.get(name))


def _registrable_among(
    candidates: Mapping[str, Replicated], declared: Mapping[str, Replicated]
) -> dict[str, Declaration]:
    """Return the declarations of those `candidates` that can enter the registry. `declared` has all of this build."""
    # An object that another one has as an attribute stays decoded, since that one's commands may read its values.
    used_by_others = decoded_for_other_objects(declared)
    found = dict[str, Declaration]()
    for name, target in candidates.items():
        if not is_registrable(target._schema()) or name in used_by_others or len(name.encode()) > NAME_BYTES_MAX:
            continue
        declaration = declaration_of(target._schema())
        if declaration is not None:
            found[name] = declaration
    return found


def set_overrides_suspended(target: Replicated, *, is_suspended: bool) -> None:
    """Let a subclass use the helpers of its ready-made base instead of its own, or end that.

    While its object is in the registry, an entry must do the same as on the members that lack this class.
    """
    # `Replicated` lets `setattr` and `delattr` replace only public methods, and these are helpers.
    for name, function in overridden_helpers(target._schema()).items():
        if is_suspended:
            vars(target)[name] = types.MethodType(function, target)
        else:
            vars(target).pop(name, None)
