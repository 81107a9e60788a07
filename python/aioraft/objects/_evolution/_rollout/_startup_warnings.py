"""`StartupWarnings`: what a node logs about an accepted build, once it has caught up with the log.

These are warnings, and not refusals, because a build that has run before must be able to start again, or because the
finding is not certain.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final

from ..._replica_context import ObjectContext
from ..._tables._table import Table
from ..._wire._registry import Declaration
from .._convert._opaque_values import value_in
from .._convert._unmigrated_fields import remedy_for_unmigrated, unmigrated_fields
from .._registry._lookup import Lookup
from .._registry._object_states import ObjectState
from .._registry._registered_object import RegisteredObject
from .._registry._registry import Registry
from ._compatibility import CompatibilityCheck
from ._member_builds import Members
from ._shared_registry_state import NodeRegistries

_log: Final = logging.getLogger("aioraft.objects")

_ROWS_PER_TURN: Final = 50
"""How many values a search looks at in one turn of the event loop."""


class StartupWarnings:
    """Looks for likely mistakes in an accepted build, and logs a warning for each."""

    def __init__(
        self,
        context: ObjectContext,
        registry: Registry,
        lookup: Lookup,
        members: Members,
        compatibility: CompatibilityCheck,
    ) -> None:
        self._context = context
        self._registry = registry
        self._lookup = lookup
        self._members = members
        self._compatibility = compatibility
        self._warn_once = context.shared_instance(NodeRegistries).warn_once

    def log_all(self) -> None:
        registry = self._registry
        for name, registered in registry.objects.items():
            local = registered.local_declaration
            if self._compatibility.refusal(name) is None and local is not None:
                self._warn_of_other_schemas(name, registered, local)
        for name in registry.local_limits:
            # Only the registry enforces limits. If a release without it has written to this log, an object does not
            # enter it by itself, not even an empty one whose name was dropped.
            is_outside = registry.states.of(name) in (ObjectState.UNSWITCHED, ObjectState.DROPPED)
            if is_outside and registry.has_legacy_entries:
                _log.warning("the size limit of %r takes effect only after `aioraft switch`", name)

    def _warn_of_other_schemas(self, name: str, registered: RegisteredObject, local: Declaration) -> None:
        """Warn of what this build cannot read or write in an object whose values other builds have written too."""
        if registered.history.numbers.keys() == {local.fingerprint}:  # there has never been another build
            return
        problem = self._compatibility.unclear_defaults(name, local, self._context.id)
        if problem is not None:
            self._warn_once(problem)
        if registered.overwrites_values:
            self._search_for_blocked_writes(name, 0)
        elif registered.has_passing_values:
            self._warn_of_missing_classes(name, registered, local)

    def _warn_of_missing_classes(self, name: str, registered: RegisteredObject, local: Declaration) -> None:
        """Warn if another member may still add a job or message of a class that has left this build's union.

        A refusal would keep the class in its union for ever: some member has it until the last one is replaced.
        """
        history = self._lookup.history_with(registered, local)
        for node in self._members.serving():
            fingerprint = self._registry.fingerprint_on(node, name)
            if fingerprint is None or fingerprint not in history.numbers:  # its build cannot write to the object yet
                continue
            reading = history.translation((history.numbers[fingerprint],), history.numbers[local.fingerprint])
            for missing in reading.missing_classes:
                self._warn_once(
                    f"other members may still add a {missing} to {name!r}, which this build cannot read: unless "
                    f"they have stopped that, keep {missing} in the union for one more release"
                )

    def _search_for_blocked_writes(self, name: str, cursor: int) -> None:
        """Look for one value that this build will not be allowed to write, from the row at `cursor` on, and warn of it.

        There may be millions of values, and none of that kind. So each call looks at a few, and schedules the next.
        """
        registered = self._registry.objects.get(name)
        if registered is None or registered.local_declaration is None or self._context.driver.stopped is not None:
            return  # the object has left the registry meanwhile, or the node has ended
        # The first write that needs the type gate opens it, so the search assumes that it is open.
        history = self._lookup.history_with(registered, registered.local_declaration).with_open_gate()
        number = history.numbers.get(registered.local_declaration.fingerprint)
        if number is None:  # the history is full
            return
        # The members will all come to declare the removals that this build declares.
        unmigrated = unmigrated_fields(history, number, (number,))
        if cursor == 0 and not (history.may_block_edits(number) or unmigrated):  # the schemas alone rule it out
            return

        # Each kind of object that overwrites values has them in a single table.
        table: Table[Any, Any] = getattr(registered.target, next(iter(registered.value_tables)))
        keys, cursor = table._rows.page(cursor, _ROWS_PER_TURN)
        for key in keys:
            stored = bytes(value_in(table[key]))
            field = history.field_blocking_edits(stored, number)
            if field is not None:
                record, _, lacking = field.partition(".")
                self._warn_once(
                    f"lists in {name!r} have items with the field {field}, which is missing from this build, so "
                    "editing them raises UnknownFieldError: if it was removed permanently, declare "
                    f'aioraft.removed({record}, "{lacking}")'
                )
                return
            field = unmigrated.lost_by_overwriting(stored) if unmigrated else None
            if field is not None:
                self._warn_once(
                    f"{name!r} has values from before a migration, which cannot keep the field {field} that this build "
                    f"lacks, so overwriting them raises UnknownFieldError: {remedy_for_unmigrated(field)}"
                )
                return
        if keys:
            asyncio.get_running_loop().call_soon(self._search_for_blocked_writes, name, cursor)
