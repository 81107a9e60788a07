"""`StartupWarnings`: what a node logs about an accepted build, once it has caught up with the log.

Each of these would be a refusal if a build that has run before did not have to start again, or if aioraft could be
sure.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final

from ..._site import ObjectSite
from ..._tables._table import Table
from ..._wire._registry import Declaration
from .._convert._stored_values import value_in
from .._registry._lookup import Lookup
from .._registry._registered_object import RegisteredObject
from .._registry._registry import Registry
from .._registry._states import ObjectState
from ._judge import Judge
from ._members import Members
from ._node_registries import NodeRegistries

_log: Final = logging.getLogger("aioraft.objects")

_ROWS_PER_TURN: Final = 50
"""How many values a search looks at in one turn of the event loop."""


class StartupWarnings:
    def __init__(self, site: ObjectSite, registry: Registry, lookup: Lookup, members: Members, judge: Judge) -> None:
        self._site, self._registry, self._lookup, self._members, self._judge = site, registry, lookup, members, judge
        self._warn_once = NodeRegistries.of(site).warn_once

    def log_all(self) -> None:
        registry = self._registry
        for name, registered in registry.objects.items():
            local = registered.local_declaration
            if self._judge.refusal(name) is None and local is not None:
                self._warn_of_other_shapes(name, registered, local)
        for name in registry.local_limits:
            is_outside = registry.states.of(name) in (ObjectState.UNSWITCHED, ObjectState.DROPPED)
            if is_outside and registry.has_legacy_entries:
                _log.warning("the size limit of %r takes effect only after `aioraft switch`", name)

    def _warn_of_other_shapes(self, name: str, registered: RegisteredObject, local: Declaration) -> None:
        """Warn of what this build cannot read or write in an object whose values other builds have written too."""
        if registered.history.numbers.keys() == {local.fingerprint}:  # there has never been another build
            return
        problem = self._judge.unclear_defaults(name, local, self._site.id)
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
        if registered is None or registered.local_declaration is None or self._site.core.stopped is not None:
            return  # the object has left the registry meanwhile, or the node has ended
        # The first write that needs the type gate opens it, so the search assumes that it is open.
        history = self._lookup.history_with(registered, registered.local_declaration).with_open_gate()
        number = history.numbers.get(registered.local_declaration.fingerprint)
        if number is None:  # the history is full
            return
        if cursor == 0 and not history.may_block_edits(number):  # the shapes alone rule it out
            return

        table: Table[Any, Any] = getattr(registered.target, next(iter(registered.tables)))
        keys, cursor = table._rows.page(cursor, _ROWS_PER_TURN)
        for key in keys:
            field = history.field_blocking_edits(bytes(value_in(table[key])), number)
            if field is not None:
                record, _, lacking = field.partition(".")
                self._warn_once(
                    f"lists in {name!r} have items with the field {field}, which this build lacks, so editing them "
                    f'raises UnknownFieldError: if it is gone for good, declare aioraft.removed({record}, "{lacking}")'
                )
                return
        if keys:
            asyncio.get_running_loop().call_soon(self._search_for_blocked_writes, name, cursor)
