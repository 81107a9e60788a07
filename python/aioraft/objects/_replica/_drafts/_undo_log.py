"""`UndoLog`: lets a node show its ready-made objects as they were a short time ago (rule X1). It is not replicated.

While transactions read, the `Journal` has what undoes each change. A `PastState` lays that over the present rows.
"""

from __future__ import annotations

import copy
from itertools import takewhile
from typing import Any, Final

from ...._core import Rows
from ..._classes._replicated import Replicated
from .._change_journal import Change, Journal, UndoBudget, recorded_attributes
from ._overlay import Overlay

_PAST_STATES_MAX: Final = 32
_DRAFTS_MAX: Final = 256
"""The limit on kept drafts, for all past states together: transactions that begin together share one state."""


class PastState:
    """The state of one object after the entry `index`, as the differences from its present state."""

    def __init__(self, target: Replicated, index: int) -> None:
        self.target = target
        self.seen = index
        self.is_present = True
        self.fields: dict[str, Any] = {}
        """The values at `index` of the fields that have changed since."""
        self.rows: dict[str, Any] = {}
        self.drafts: dict[bytes, Any] = {}
        """The drafts that `Reader` keeps between requests. They last as long as this state, on which they are based."""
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
        for name in recorded_attributes(self.target).tables:
            table, undone = getattr(self.target, name), by_table.get(name, [])
            rows = undone.pop()[2] if undone and undone[-1][0] == "clear" else table._rows
            if not table._is_list:
                self._lay_over(name, rows, undone)
            elif name not in self.rows:
                self.rows[name] = _list_before(rows, undone)

    def _lay_over(self, name: str, rows: Rows, undone: list[tuple[str, Any, Any]]) -> None:
        """Add the previous rows from these changes to the overlay of the table `name`. A key's oldest change counts."""
        is_new = name not in self.rows
        overlay: Overlay = self.rows.setdefault(name, Overlay(rows))
        for _, key, before in undone:
            if key not in overlay.differences:
                overlay.differ(key, before)
                overlay.length += (before is not None) - rows.has(key) if is_new else 0


def _list_before(present: Rows, undone: list[tuple[str, Any, Any]]) -> Rows:
    """Return a copy of a list's rows with these changes undone."""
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
    """Rebuilds past states from the journal, and caches the most recently used ones."""

    def __init__(self, journal: Journal, budget: UndoBudget) -> None:
        self._journal = journal
        self._past_states: dict[tuple[int, int], PastState] = {}
        journal.budget, journal.on_drop = budget, self._drop_past_states

    def at(self, index: int, target: Replicated) -> PastState | None:
        """Return an object's state after the entry `index`, or None if the journal cannot rebuild it."""
        now = self._journal.progress.entry.index
        if not self._journal.horizon <= index <= now or id(target) not in self._journal.undoable:
            return None
        past_state = self._past_states.pop((index, id(target)), None) or PastState(target, index)
        self._past_states[index, id(target)] = past_state
        if len(self._past_states) > _PAST_STATES_MAX:
            del self._past_states[next(iter(self._past_states))]
        later = takewhile(lambda change: change[0] > past_state.seen, reversed(self._journal.changes))
        past_state.catch_up([change for change in later if change[1] is target][::-1])
        past_state.seen = now
        return past_state

    def evict_draft_if_full(self) -> None:
        """If `_DRAFTS_MAX` drafts are kept, drop the oldest draft of the least recently used state."""
        drafts = [state.drafts for state in self._past_states.values() if state.drafts]
        if sum(map(len, drafts)) >= _DRAFTS_MAX:
            del drafts[0][next(iter(drafts[0]))]

    def _drop_past_states(self) -> None:
        if self._past_states:
            self._past_states = {
                key: state for key, state in self._past_states.items() if key[0] >= self._journal.horizon
            }
