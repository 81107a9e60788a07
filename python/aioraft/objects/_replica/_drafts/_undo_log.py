"""`UndoLog`: lets a node show its ready-made objects as they were a short time ago (rule X1). It is not replicated.

While transactions read, the `Journal` has what undoes each change. A `Moment` lays that over the present rows.
"""

from __future__ import annotations

import copy
from itertools import takewhile
from typing import Any, Final

from ...._binding._memory import Budget
from ...._core import Rows
from ..._classes._replicated import Replicated
from .._journal import Change, Journal, base_schema
from ._overlay import Overlay

_MOMENTS_MAX: Final = 32
_DRAFTS_MAX: Final = 256
"""For all moments together: transactions that begin together have the same one."""


class Moment:
    """One object after the entry `index`."""

    def __init__(self, target: Replicated, index: int) -> None:
        self.target, self.seen = target, index
        self.is_present = True
        self.fields: dict[str, Any] = {}
        """Those that have changed since."""
        self.rows: dict[str, Any] = {}
        self.drafts: dict[bytes, Any] = {}
        """For `Reader`: they last as long as the state on which they lie."""
        self._cleared: set[str] = set()

    def catch_up(self, changes: list[Change]) -> None:
        """Undo the changes after `seen`, which are given oldest first."""
        self.is_present &= not changes
        by_table: dict[str, list[tuple[str, Any, Any]]] = {}
        for _, _, part, how, key, before, _ in changes:
            if how == "set":
                self.fields.setdefault(part, before)
            elif part not in self._cleared:
                by_table.setdefault(part, []).append((how, key, before))
                if how == "clear":  # the table has other rows from here on
                    self._cleared.add(part)
        for name in base_schema(self.target).tables:
            table, undone = getattr(self.target, name), by_table.get(name, [])
            rows = undone.pop()[2] if undone and undone[-1][0] == "clear" else table._rows
            if not table._is_list:
                self._lay_over(name, rows, undone)
            elif name not in self.rows:
                self.rows[name] = _list_before(rows, undone)

    def _lay_over(self, name: str, rows: Rows, undone: list[tuple[str, Any, Any]]) -> None:
        is_new = name not in self.rows
        overlay: Overlay = self.rows.setdefault(name, Overlay(rows))
        for _, key, before in undone:
            if key not in overlay.differences:
                overlay.differ(key, before)
                overlay.length += (before is not None) - rows.has(key) if is_new else 0


def _list_before(present: Rows, undone: list[tuple[str, Any, Any]]) -> Rows:
    rows = copy.deepcopy(present)  # it shares their blocks
    for how, place, before in reversed(undone):
        moves_earlier = how.endswith("earlier")
        if before is None or how.startswith("insert"):
            rows.cut(place, moves_earlier=moves_earlier)
        elif how == "put":
            rows.put(place, before[1])
        else:
            rows.insert(place, before[1], moves_earlier=moves_earlier)
    return rows


class UndoLog:
    def __init__(self, journal: Journal, budget: Budget) -> None:
        self._journal = journal
        self._moments: dict[tuple[int, int], Moment] = {}
        journal.budget, journal.on_drop = budget, self._drop_moments

    def at(self, index: int, target: Replicated) -> Moment | None:
        now = self._journal.progress.entry.index
        if not self._journal.horizon <= index <= now or id(target) not in self._journal.undoable:
            return None
        moment = self._moments.pop((index, id(target)), None) or Moment(target, index)
        self._moments[index, id(target)] = moment
        if len(self._moments) > _MOMENTS_MAX:
            del self._moments[next(iter(self._moments))]
        later = takewhile(lambda change: change[0] > moment.seen, reversed(self._journal.changes))
        moment.catch_up([it for it in later if it[1] is target][::-1])
        moment.seen = now
        return moment

    def make_room_for_draft(self) -> None:
        drafts = [it.drafts for it in self._moments.values() if it.drafts]
        if sum(map(len, drafts)) >= _DRAFTS_MAX:
            del drafts[0][next(iter(drafts[0]))]

    def _drop_moments(self) -> None:
        if self._moments:
            self._moments = {key: it for key, it in self._moments.items() if key[0] >= self._journal.horizon}
