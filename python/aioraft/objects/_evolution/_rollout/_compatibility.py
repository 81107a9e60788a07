"""`CompatibilityCheck`: accepts or refuses this node's build, and the types of its clients, for one log.

A build is checked only here, and only on what the log has not accepted yet: a new schema, new defaults, a newly skipped
migration, a new name. Once it has run, it starts on any node (rule E8), so a rollback is never refused.

A *dry run* reads the stored values with a new schema before that enters the log. A replica has *caught up* once it has
applied the announcement of this run of its node, and so every entry from before the node's start.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container
from typing import Final

from ..._replica_context import ObjectContext
from ..._wire._registry import Declaration
from ..._wire._type_ids import ByFingerprint, TypeId
from .._convert._schema_history import REVISIONS_MAX, SchemaHistory
from .._handover._to_custom_class import why_no_successor
from .._registry._lookup import Lookup
from .._registry._registered_object import RegisteredObject
from .._registry._registry import Registry
from ._ambiguous_defaults import added_with_other_defaults, lost_declarations
from ._dry_run import DryRun
from ._member_builds import Members
from ._renamed_objects import RenameCheck
from ._shared_registry_state import NodeRegistries

_log: Final = logging.getLogger("aioraft.objects")


class CompatibilityCheck:
    """Finds the reasons to refuse a build. A *refusal* is such a reason as text, and None accepts the build."""

    def __init__(
        self,
        context: ObjectContext,
        registry: Registry,
        lookup: Lookup,
        members: Members,
        renames: RenameCheck,
        on_dry_run_end: Callable[[], None],
    ) -> None:
        """`on_dry_run_end` is called at the end of a dry run that was still running when `refusal` returned."""
        self._context = context
        self._registry = registry
        self._lookup = lookup
        self._members = members
        self._renames = renames
        self._node_registries = context.shared_instance(NodeRegistries)
        self._on_dry_run_end = on_dry_run_end
        self._dry_runs: dict[str, DryRun] = {}
        self.has_caught_up = False
        """Whether this run's announcement is applied. Before that, the registry may be outdated."""

    # The verdict on the whole build

    def first_refusal(self, *, is_guess: bool = False) -> str | None:
        """Return the first `refusal` among this build's objects."""
        refusals = (self.refusal(name, is_guess=is_guess) for name in self._registry.declared)
        return next((refusal for refusal in refusals if refusal is not None), None)

    def report_verdict(self) -> str | None:
        """Return why the node must stop, if its build is refused.

        In a group, log and record the refusal instead, and return None: the node has other logs to serve.
        """
        refusal = self.first_refusal()
        if not self._context.is_group:
            return refusal
        self._node_registries.set_refused(self._context, is_refused=refusal is not None)
        if refusal is not None:
            _log.error("this node's calls to a group fail: %s (in the group %r)", refusal, self._context.path)
            self._lookup.forget()  # its cached queries must be refused too
        return None

    @property
    def may_refuse(self) -> bool:
        """Whether a deployment should wait for this node's verdict, before it replaces the next node."""
        if self.has_caught_up:
            is_stopping = self.has_failed_dry_run and not self._context.is_group and self.first_refusal() is not None
            return self.is_validating or is_stopping
        with_new_schemas = self.objects_with_new_schemas()
        if not self._context.is_group:
            return bool(with_new_schemas) or self._registry.skipped_migrations.is_any_skipped or self.looks_renamed
        # Thousands of groups take long to catch up, and one without a majority never does. So a deployment waits only
        # for the riskiest change, a migration that this build has and the group's current revision lacks.
        has_new_migration = any(
            registered.host_revision.migration_count > registered.current_revision.migration_count
            for registered in with_new_schemas
        )
        return has_new_migration and self._context.driver.stopped is None and self._context.knows_leader

    @property
    def looks_renamed(self) -> bool:
        """Whether an object of this build looks like a renamed one, as far as the log is applied."""
        return any(map(self._renames.refusal, self._registry.registrable_outside))

    def objects_with_new_schemas(self) -> list[RegisteredObject]:
        return [registered for registered in self._registry.objects.values() if registered.has_new_local_schema]

    def refusal_of_skipped_migration(self, *, is_guess: bool = False) -> str | None:
        """Return why this build is refused if a class of it newly skips a migration of its base.

        A subclass with migrations of its own does not inherit those that its base gets later. The refusal holds for all
        objects of the build: once one of its new schemas is in the log, the build may no longer be recognised as new.
        """
        migrations = self._registry.skipped_migrations
        if not migrations.is_any_skipped:  # the usual case, which saves a look at all objects for each one's verdict
            return None
        # If the builds before have not announced their migrations, only a new schema shows that this one is new. But a
        # replica that has not caught up may lack schemas that other nodes have registered long ago.
        has_new_schemas = (is_guess or self.has_caught_up) and bool(self.objects_with_new_schemas())
        skipped = migrations.first_new(has_new_schemas=has_new_schemas)
        if skipped is None:
            return None
        if self.has_caught_up:
            # A group that is created now has no earlier build. But what this one wrote there would be converted twice
            # once the program has followed the advice.
            migrations.refused_on_node.add(skipped)
        return (
            f"{skipped}. If another migration of {skipped.subclass} does the same already, add none, and declare the "
            f"base's function in its place. If the values do not need it, declare it for the other subclasses, instead "
            f"of {skipped.base}"
        )

    # The verdict on one object

    def refusal(self, name: str, *, is_guess: bool = False) -> str | None:
        """Return why this build must not use an object. For a new schema, this begins a dry run, which may end later.

        Until this replica has caught up, the builds of the other members count only for a guess: they may have stopped
        long ago.
        """
        skipped = self.refusal_of_skipped_migration(is_guess=is_guess)
        if skipped is not None:
            return skipped
        registered, declared = self._registry.objects.get(name), self._registry.declared.get(name)
        if registered is None:  # a custom class is checked when it reads a snapshot or an entry
            return self._renames.refusal(name) if is_guess or self.has_caught_up else None
        if declared is None:
            return None
        if name not in self._registry.registrable:
            # This build has a custom class for it, which lacks what only the registry offers, such as expiry. If it
            # could not take the state at all, that is the more useful message.
            lost_features = self._registry.used_features.why_refused(name, registered, declared)
            if lost_features is not None:
                return why_no_successor(name, registered, declared) or lost_features
        if registered.local_declaration is None:  # it is `LEAVING`
            return why_no_successor(name, registered, declared)
        if registered.has_new_local_schema:
            return self._refusal_of_new_schema(name, registered, registered.local_declaration, is_guess=is_guess)
        return self._refusal_of_defaults(name, registered)

    def _refusal_of_new_schema(
        self, name: str, registered: RegisteredObject, local: Declaration, *, is_guess: bool
    ) -> str | None:
        """Check a schema that the object's history lacks: by the stored values, the other members, and its defaults."""
        history = self._lookup.history_with(registered, local)
        if local.fingerprint not in history.numbers:  # a full history takes no further schema
            return f"the type of {name!r} has had {REVISIONS_MAX} shapes, which is the limit: copy it to another name"
        if self._is_older_than_group(registered, local):
            return None
        problem = self._dry_run_of(name, registered, history).problem
        if problem is not None:
            return f"a stored value of {name!r} cannot be read: {problem}"
        if is_guess or self.has_caught_up:  # otherwise the members' announcements may be outdated
            for node in self._members.serving():
                problem = registered.why_writes_unreadable(history, self._registry.fingerprint_on(node, name))
                if problem is not None:
                    return f"this build could not read what the build of node {node} writes to {name!r}: {problem}"
        return self._refusal_of_defaults(name, registered)

    def _is_older_than_group(self, registered: RegisteredObject, local: Declaration) -> bool:
        """Whether this build is a rollback, although this group has never seen it: a later build has created the group.

        Another group shows that, if it has had this build's schema before the one that this group has now.
        """
        current = registered.current_revision.fingerprint
        for history in self._lookup.other_histories:
            numbers = history.numbers
            if local.fingerprint in numbers and current in numbers and numbers[local.fingerprint] < numbers[current]:
                return True
        return False

    def refusal_in_group(self, name: str, type_id: TypeId) -> str | None:
        """Return why a caller with this build's types is refused, although the log has its schema, or needs none.

        A node does not stop for a group, so its calls are refused instead. That includes its queries, which would
        return a wrong value.
        """
        if not self._context.is_group:
            return None
        registered = self._registry.objects.get(name)
        if registered is None:  # a custom class serves every caller with this build's types
            return self.refusal(name)
        local = registered.local_declaration
        if local is None or type_id != ByFingerprint(local.fingerprint):
            return None
        return self.refusal_of_skipped_migration() or self._refusal_of_defaults(name, registered)

    # Dry runs

    def _dry_run_of(self, name: str, registered: RegisteredObject, history: SchemaHistory) -> DryRun:
        """Return the dry run of this build's new schema, the last of `history`. Begin one if none is still valid.

        An earlier one is invalid if the replica has caught up since, or another build has added a revision.
        """
        dry_run = self._dry_runs.get(name)
        if dry_run is None or dry_run.is_outdated or dry_run.history.revisions != history.revisions:
            self._end_dry_run(name)
            dry_run = self._dry_runs[name] = DryRun(registered, history, dry_run)
            self._node_registries.dry_runs.run(dry_run, self._on_dry_run_end)
        return dry_run

    def _end_dry_run(self, name: str) -> None:
        """Forget an object's dry run, if it has one, and stop that if it is still running."""
        if name in self._dry_runs:
            self._dry_runs.pop(name).is_outdated = True

    def end_needless_dry_runs(self) -> None:
        """End the dry runs of the schemas that have entered the log meanwhile: another node has accepted this build."""
        for name in [*self._dry_runs]:
            registered = self._registry.objects.get(name)
            if (
                registered is not None
                and registered.local_declaration is not None
                and not registered.has_new_local_schema
            ):
                self._end_dry_run(name)

    def cancel_dry_runs(self) -> None:
        """Stop all dry runs. The next `refusal` begins them again, on the values that they have not passed."""
        for dry_run in self._dry_runs.values():
            dry_run.is_outdated = True

    def is_validating_object(self, name: str) -> bool:
        return name in self._dry_runs and self._dry_runs[name].is_running

    @property
    def is_validating(self) -> bool:
        """Whether a dry run is still reading stored values, so that `refusal` may yet find an unreadable one."""
        return any(dry_run.is_running for dry_run in self._dry_runs.values())

    @property
    def has_failed_dry_run(self) -> bool:
        return any(dry_run.problem is not None for dry_run in self._dry_runs.values())

    # Defaults (rule E13)

    def _refusal_of_defaults(self, name: str, registered: RegisteredObject) -> str | None:
        """Return why this build's defaults are refused. Those that have run before never are."""
        local, accepted = registered.local_declaration, self._registry.accepted_defaults
        if local is None or accepted.has_run(name, local):
            return None
        # If this node has had the same schema before, only its process may be new, with a default such as its host
        # name.
        may_be_restart = accepted.last_on(name, self._context.id) == local.fingerprint
        return self.unclear_defaults(name, local, self._context.id, may_be_restart=may_be_restart)

    def check_client(self, name: str, declaration: Declaration) -> None:
        """Raise TypeError if a client would read the default of a canary that was rolled back.

        The builds of clients are not recorded. So one that may only have changed its own default draws a warning.
        """
        accepted = self._registry.accepted_defaults
        if accepted.has_run(name, declaration):
            return
        problem = self.unclear_defaults(name, declaration, None)
        if problem is None:
            return
        # Refuse only what is certain: a default that cannot differ between processes, and that differs from one which
        # nodes are known to have run.
        of_nodes = accepted.with_known_defaults(name)
        refusal = self.unclear_defaults(name, declaration, None, may_be_restart=True, only_against=of_nodes)
        if refusal is not None:
            raise TypeError(f"{refusal}; nothing was sent")
        self._node_registries.warn_once(f"in a client, {problem}")

    def unclear_defaults(
        self,
        name: str,
        build: Declaration,
        node: int | None,
        *,
        may_be_restart: bool = False,
        only_against: Container[int] | None = None,
    ) -> str | None:
        """Return for which fields a build may read older values otherwise than its author expects.

        It is compared with the builds that the other members run, or on a lone node with that node's previous one.
        `node` is None for a client. `may_be_restart` leaves out the defaults that may differ between two processes.
        `only_against` has the fingerprints whose defaults count, unless all do.
        """
        history = self._lookup.history_with(self._registry.objects[name], build)
        if len(history.revisions) == 1:  # no value lacks a field
            return None
        fingerprints = self._registry.accepted_defaults.running_beside(name, node, self._context.members())
        running = [history.numbers[fingerprint] for fingerprint in fingerprints if fingerprint in history.numbers]
        if node is None and not running:  # only clients have this object, so its first schema stands for the nodes
            running = [0]
        number = history.numbers.get(build.fingerprint)
        if not running or number is None:  # there is no build to compare with, or the history is full
            return None

        earlier = [
            other
            for fingerprint, other in history.numbers.items()
            if only_against is None or fingerprint in only_against
        ]
        problems = [
            *added_with_other_defaults(history, number, build.values, running, earlier, may_be_restart=may_be_restart)
        ]
        if node is not None:  # a client may simply be older than the declaration
            problems += lost_declarations(history, number, running, may_be_restart=may_be_restart)
        if not problems:
            return None
        return f"values of {name!r} may be misread, since {'; '.join(problems)}"

    def running_fingerprints(self, name: str) -> set[int]:
        """Return the fingerprints with which the members declare an object."""
        announced = {self._registry.fingerprint_on(node, name) for node in self._context.members()}
        return {fingerprint for fingerprint in announced if fingerprint is not None}
