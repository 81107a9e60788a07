"""`FieldChanges`: what a node has to refuse, propose or warn of, because builds have added and removed fields."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final

from .._codec._defaults import unclear_defaults
from .._wire._catalog import Mend
from ..objects._kept import value_in
from ..objects._table import Table
from ._held import Held
from ._known_commands import KnownCommands
from ._lookup import Lookup
from ._site import CopySite

__all__ = ["FieldChanges"]

_log: Final = logging.getLogger("aioraft.objects")

_STEP_ROWS: Final = 50

_OVERWRITING: Final = ("Dict", "List", "Map")


class FieldChanges:
    def __init__(self, site: CopySite, known: KnownCommands, lookup: Lookup, serving: Callable[[], list[int]]) -> None:
        self._site, self._known, self._catalog = site, known, known.catalog
        self._lookup, self._serving = lookup, serving

    # Defaults (rule E13)

    def refusal(self, name: str, held: Held) -> str | None:
        accepted = self._catalog.accepted
        if held.own is None or accepted.has_run(name, held.own):
            return None
        return self._unclear(name, held, may_be_restart=accepted.last_of(name, self._site.id) == held.own.stamp)

    def refusal_in_group(self, name: str, stamp: int) -> str | None:
        """A group's node goes on, so its calls are refused. Also its queries, which would return the wrong default."""
        held = self._catalog.held[name]
        return self.refusal(name, held) if self._site.is_group and held.own and held.own.stamp == stamp else None

    def _unclear(self, name: str, held: Held, *, may_be_restart: bool = False) -> str | None:
        if held.own is None or len((lineage := held.with_shapes(self._lookup.path(held, held.own))).links) == 1:
            return None
        stamps = self._catalog.accepted.beside(name, self._site.id, self._site.members())
        running = [lineage.numbers[it] for it in stamps if it in lineage.numbers]
        if not running or (number := lineage.numbers.get(held.own.stamp)) is None:
            return None
        problems = unclear_defaults(lineage, number, held.own.values, running, may_be_restart=may_be_restart)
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
        if lineage.needs_mend:
            return self.mend(name)
        if writer is None or held.kind not in _OVERWRITING or not lineage.lacks_fields(writer):
            return None
        is_unchanged = all(self._catalog.accepted.is_of_format_6(name, it) for it in lineage.numbers)
        return None if is_unchanged else self.mend(name)  # an unchanged program keeps its way back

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
        users = [self._catalog.stamps.get(it, {}) for it in self._site.members() if name in noted.get(it, ())]
        numbers = {lineage.numbers.get(it.get(name, (0, 0))[0], -1) for it in users}
        return tuple(sorted(numbers)) if numbers <= lineage.removing else ()

    # Warnings

    def warn(self, name: str, held: Held) -> None:
        """This build is accepted."""
        if held.own is None or held.lineage.numbers.keys() == {held.own.stamp}:
            return
        if (problem := self._unclear(name, held)) is not None:
            self._warn_once(problem)
        if held.kind in _OVERWRITING:
            self._search(name, 0)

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
