"""`Past`: lets a node show its ready-made objects as they were a short time ago (rule X1). It is not replicated.

While transactions read, each change leaves what is needed to undo it. A `Moment` lays that over the present rows.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import math
from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from ...objects._classes._replicated import Replicated, schema_of
from ...objects._declarations import ready_made_base
from ._overlay import Overlay

if TYPE_CHECKING:
    from ..._core import Rows
    from ..._memory import Budget
    from ._state import State

__all__ = ["Moment", "Past"]

_KEPT_S: Final = 10.0
"""A state is kept for this long after its last read, and at most twice as long."""

_BYTES_MAX: Final = 32 << 20
"""For all groups of a node together."""

_FREED_BYTES: Final = 32 << 10
"""At a time, so that few changes have to search the groups."""

_CHANGE_BYTES: Final = 300
_MOMENTS_MAX: Final = 32
_DRAFTS_MAX: Final = 256
"""For all moments together: transactions that begin together have the same one."""

_Change: TypeAlias = tuple[int, Replicated, str, str, Any, Any, int]
"""The index of its entry; the object; its table or field; how it was changed; the key; what was there; its bytes."""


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

    def catch_up(self, changes: list[_Change]) -> None:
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
        for name in _tables_of(self.target):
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


class Past:
    def __init__(self, host: State, budget: Budget) -> None:
        self._host, self._budget = host, budget
        self._changes = deque[_Change]()
        self._horizon = math.inf
        """The first entry whose state can be shown."""
        self._oldest_read = math.inf
        """Since the timer was set."""
        self._timer: asyncio.TimerHandle | None = None
        self._recorded: dict[int, Replicated] = {}
        self._moments: dict[tuple[int, int], Moment] = {}

    def keep(self, index: int) -> None:
        """A transaction has read the state after this entry."""
        if self._timer is None:
            self._begin()
        self._oldest_read = min(index, self._oldest_read)

    def at(self, index: int, target: Replicated) -> Moment | None:
        now = self._host.entry.index
        if not self._horizon <= index <= now or id(target) not in self._recorded:
            return None
        moment = self._moments.pop((index, id(target)), None) or Moment(target, index)
        self._moments[index, id(target)] = moment
        if len(self._moments) > _MOMENTS_MAX:
            del self._moments[next(iter(self._moments))]
        later = takewhile(lambda change: change[0] > moment.seen, reversed(self._changes))
        moment.catch_up([it for it in later if it[1] is target][::-1])
        moment.seen = now
        return moment

    def make_room_for_draft(self) -> None:
        drafts = [it.drafts for it in self._moments.values() if it.drafts]
        if sum(map(len, drafts)) >= _DRAFTS_MAX:
            del drafts[0][next(iter(drafts[0]))]

    def forget(self) -> None:
        """Record nothing until the next read. Also for changes that cannot be undone, such as a restore."""
        if self._timer is not None:
            self._timer.cancel()
        while self._recorded:
            _, target = self._recorded.popitem()
            object.__setattr__(target, "_checked", target._schema().checked)
            for name in vars(target).keys() & _tables_of(target):
                vars(target)[name]._before_change = None
        self._drop_until(math.inf)
        self._budget.pasts.pop(self._free, None)
        self._timer, self._oldest_read = None, math.inf

    def _begin(self) -> None:
        self._budget.pasts[self._free] = 0
        self._horizon = self._host.entry.index
        self._timer = asyncio.get_running_loop().call_later(_KEPT_S, self._review)
        self._recorded = {id(it): it for it in self._host.targets.values() if ready_made_base(it.__class__)}
        for target in self._recorded.values():
            object.__setattr__(target, "_checked", self._before_assignment)
            for name in _tables_of(target):
                table = getattr(target, name)
                table._before_change = functools.partial(self._before_change, target, name, table._is_list)

    def _review(self) -> None:
        if self._oldest_read == math.inf:
            return self.forget()
        self._drop_until(min(self._oldest_read, self._host.entry.index))
        self._timer, self._oldest_read = asyncio.get_running_loop().call_later(_KEPT_S, self._review), math.inf

    def _before_assignment(self, target: Replicated, name: str, value: object) -> object:
        checked, base = target._schema().checked(target, name, value), schema_of(ready_made_base(target.__class__))
        if name in base.fields:  # all are immutable
            self._add((self._host.entry.index, target, name, "set", None, getattr(target, name), _CHANGE_BYTES))
        elif name in base.tables:  # by a command of a subclass
            self.forget()
        return checked

    def _before_change(self, target: Replicated, name: str, is_list: bool, rows: Rows, how: str, key: Any) -> None:
        before: Any = None
        size_bytes = _CHANGE_BYTES + (len(key) if type(key) is str else 0)
        if how == "clear":
            before, size_bytes = rows, (1 + len(rows)) * _CHANGE_BYTES + rows.size()[1]
        elif (data := rows.get(key)) is not None:
            before, size_bytes = (key if is_list else rows.place(key), data), size_bytes + len(data)
        self._add((self._host.entry.index, target, name, how, key, before, size_bytes))

    def _add(self, change: _Change) -> None:
        self._changes.append(change)
        self._count(change[-1])
        while self._budget.past_bytes > _BYTES_MAX:  # a busy group must not take the room of the others
            free = max(self._budget.pasts, key=self._budget.pasts.__getitem__)
            free(_FREED_BYTES)

    def _count(self, size_bytes: int) -> None:
        self._budget.past_bytes += size_bytes
        self._budget.pasts[self._free] += size_bytes

    def _free(self, size_bytes: int) -> None:
        goal_bytes = self._budget.past_bytes - size_bytes
        while self._budget.past_bytes > goal_bytes and self._changes:
            self._drop_until(self._changes[0][0])

    def _drop_until(self, index: float) -> None:
        self._horizon = max(self._horizon, index)
        while self._changes and self._changes[0][0] <= index:
            self._count(-self._changes.popleft()[-1])
        if self._moments:
            self._moments = {key: it for key, it in self._moments.items() if key[0] >= index}


def _tables_of(target: Replicated) -> dict[str, Any]:
    return schema_of(ready_made_base(target.__class__)).tables
