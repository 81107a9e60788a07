"""`FieldChanges`: what a node has to refuse, propose or warn of, because builds have added and removed fields."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Container
from typing import Any, Final

from ._defaults import added_otherwise, lost_declarations
from .._convert._stored_values import value_in
from ..._tables._table import Table
from ..._wire._registry import Declaration, Mend
from .._registry._registered_object import Held
from .._registry._lookup import Lookup
from ..._site import ObjectSite
from .._announcements import KnownCommands

_log: Final = logging.getLogger("aioraft.objects")

_STEP_ROWS: Final = 50

_OVERWRITING: Final = ("Dict", "List", "Map")


class FieldChanges:
    def __init__(
        self, site: ObjectSite, known: KnownCommands, lookup: Lookup, serving: Callable[[], list[int]]
    ) -> None:
        self._site, self._known, self._catalog = site, known, known.catalog
        self._lookup, self._serving = lookup, serving

    # Defaults (rule E13)

    def refusal(self, name: str, held: Held) -> str | None:
        accepted = self._catalog.accepted
        if held.own is None or accepted.has_run(name, held.own):
            return None
        may_be_restart = accepted.last_of(name, self._site.id) == held.own.stamp
        return self._unclear(name, held.own, self._site.id, may_be_restart=may_be_restart)

    def judge_client(self, name: str, declaration: Declaration) -> None:
        """Raise `TypeError` if a client would read the default of a canary that was rolled back.

        The builds of clients are not recorded. So one that may only have changed its own default draws a warning.
        """
        accepted = self._catalog.accepted
        if accepted.has_run(name, declaration) or (problem := self._unclear(name, declaration, None)) is None:
            return
        if refusal := self._unclear(name, declaration, None, may_be_restart=True, earlier=accepted.judged(name)):
            raise TypeError(f"{refusal}; nothing was sent")
        self._warn_once(f"in a client, {problem}")

    def _unclear(
        self,
        name: str,
        build: Declaration,
        node: int | None,
        *,
        may_be_restart: bool = False,
        earlier: Container[int] | None = None,
    ) -> str | None:
        """`node` is None for a client. `earlier` has the stamps whose defaults count, unless all do."""
        held = self._catalog.held[name]
        if len((lineage := held.with_shapes(self._lookup.path(held, build))).links) == 1:
            return None
        stamps = self._catalog.accepted.beside(name, node, self._site.members())
        running = [lineage.numbers[it] for it in stamps if it in lineage.numbers]
        if node is None and not running:  # only clients have this object
            running = [0]
        if not running or (number := lineage.numbers.get(build.stamp)) is None:
            return None
        ever = [at for stamp, at in lineage.numbers.items() if earlier is None or stamp in earlier]
        problems = [*added_otherwise(lineage, number, build.values, running, ever, may_be_restart=may_be_restart)]
        if node is not None:  # a client may be older than the nodes
            problems += lost_declarations(lineage, number, running, may_be_restart=may_be_restart)
        return f"values of {name!r} may be misread, since {reasons}" if (reasons := "; ".join(problems)) else None

    # The entry `MEND_TYPES` (rules R2 and E14)

    def mend(self, name: str, members: tuple[int, ...] = ()) -> Mend:
        return Mend(name, members, self._catalog.noted_at)

    def due(self, name: str, writer: int | None = None) -> Mend | None:
        """Return the entry that an object lacks. `writer` is the number of a shape in which a call is to write."""
        held = self._catalog.held[name]
        if len((lineage := held.lineage).links) == 1:
            return None
        if (members := self._removing_members(name, held)) and members != held.members:
            return self.mend(name, members)
        if lineage.is_mended:
            return None
        may_drop_defaults = writer is not None and held.kind in _OVERWRITING and lineage.lacks_fields(writer)
        return self.mend(name) if may_drop_defaults or lineage.needs_mend else None

    def awaits_members(self, name: str, writer: int) -> bool:
        """Whether an entry may become due without a note, when a member is removed."""
        held = self._catalog.held[name]
        removing = held.lineage.removing
        return writer in removing and not (held.members and removing.issuperset(held.members))

    def _removing_members(self, name: str, held: Held) -> tuple[int, ...]:
        """Return the shapes of the members that use an object, if each of them declares a removal."""
        noted, lineage = self._known.nodes, held.lineage
        if not lineage.removing or held.kind not in _OVERWRITING or not noted.keys() >= {*self._serving()}:
            return ()
        users = [it for it in self._site.members() if name in noted.get(it, ())]
        numbers = {lineage.numbers.get(self._catalog.stamp_on(it, name), -1) for it in users}
        return tuple(sorted(numbers)) if numbers <= lineage.removing else ()

    # Warnings

    def warn(self, name: str, held: Held) -> None:
        """This build is accepted."""
        if held.own is None or held.lineage.numbers.keys() == {held.own.stamp}:
            return
        if (problem := self._unclear(name, held.own, self._site.id)) is not None:
            self._warn_once(problem)
        if held.kind in _OVERWRITING:
            self._search(name, 0)
        elif held.has_passing_values:
            self._warn_of_missing_classes(name, held, held.own)

    def _warn_of_missing_classes(self, name: str, held: Held, own: Declaration) -> None:
        """A refusal would keep a class in its union for ever: some member has it until the last one is replaced."""
        lineage = held.with_shapes(self._lookup.path(held, own))
        for node in self._serving():
            if (writer := lineage.numbers.get(self._catalog.stamp_on(node, name))) is not None:
                for missing in lineage.translation((writer,), lineage.numbers[own.stamp]).missing_classes:
                    self._warn_once(
                        f"other members may still add a {missing} to {name!r}, which this build cannot read: unless "
                        f"they have stopped that, keep {missing} in the union for one more release"
                    )

    def _search(self, name: str, cursor: int) -> None:
        """Look for a value that this build cannot edit, in steps: there may be millions, and none of that kind."""
        held = self._catalog.held.get(name)
        if held is None or held.own is None or self._site.core.stopped is not None:
            return
        lineage = held.with_shapes(self._lookup.path(held, held.own)).mended()
        if (number := lineage.numbers.get(held.own.stamp)) is None or not (cursor or lineage.may_block_edits(number)):
            return
        table: Table[Any, Any] = getattr(held.target, next(iter(held.tables)))
        keys, cursor = table._rows.page(cursor, _STEP_ROWS)
        for key in keys:
            if (field := lineage.blocks_edits(bytes(value_in(table[key])), number)) is not None:
                record, _, gone = field.partition(".")
                self._warn_once(
                    f"lists in {name!r} have items with the field {field}, which this build lacks, so editing them "
                    f'raises UnknownFieldError: if it is gone for good, declare aioraft.removed({record}, "{gone}")'
                )
                return
        if keys:
            asyncio.get_running_loop().call_soon(self._search, name, cursor)

    def _warn_once(self, message: str) -> None:
        """A node may have thousands of groups of one kind."""
        if message not in self._site.catalogs.warnings:
            self._site.catalogs.warnings.add(message)
            _log.warning("%s", message)
