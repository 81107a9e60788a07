"""`Eviction`: removes keys from a replica's `Dict`s between their commands.

It removes the keys whose *date* has come (rule E10), and the oldest keys of a cache that is over its limits (rule E11).
A date is a `ttl` in wall-clock time. It is compared with the wall time in each entry, so all replicas agree.
"""

from __future__ import annotations

import asyncio
import copy
import math
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, Final

from ..._binding._runtime import runtime
from ..._binding._wire._entries import TIME
from .._apply_progress import Progress
from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._collections._dict import Dict, EvictionHooks
from .._ready_made_bases import ready_made_methods
from .._replica_context import ObjectContext
from .._transactions._read_scopes import scope_of
from .._wire._transactions import KEY, PREFIX, WHOLE
from ._drafts._draft import Draft

_TIMER_MIN_S: Final = 0.125
"""The shortest delay of the timer. Dates that follow each other this closely share an entry."""

_TIMER_MAX_S: Final = 5.0
"""The longest delay of the timer, because the wall clock may be set meanwhile."""


class Eviction(EvictionHooks):
    """Removes due and excess keys while entries are applied, and proposes an entry when a date has passed."""

    def __init__(
        self, progress: Progress, on_change: Callable[[Replicated], None], on_dates: Callable[[], None]
    ) -> None:
        """`on_dates` is called when an object gets its first date, or loses its last."""
        self._progress = progress
        self._on_change = on_change
        self._on_dates = on_dates
        self._context: ObjectContext | None = None
        self.pending: dict[str, Dict[Any]] = {}
        """The objects that need `run` after the present entry."""
        self.first_date = math.inf
        self.applied_at = runtime.monotonic()
        self._dated: dict[str, Dict[Any]] = {}
        self._first_dates: dict[str, float] = {}
        self._timer: asyncio.TimerHandle | None = None

    def attach(self, context: ObjectContext | None) -> None:
        """Start the timer for a running node, or stop it with None when the node has ended."""
        self._context = context
        self._set_timer()

    def request(self, target: Dict[Any]) -> None:
        """Have `run` visit an object after the present entry, and enforce its limits."""
        self.pending[target._name] = target

    def idle_s(self) -> float:
        """Return the seconds since this replica last applied entries."""
        return runtime.monotonic() - self.applied_at

    def run(self) -> Iterator[None]:
        """Remove what is due at the present entry, and yield after each key."""
        wall_time = self._progress.entry.wall_time or 0.0
        targets = self._dated | self.pending if self.first_date <= wall_time else self.pending.copy()
        for name, target in targets.items():
            size = len(rows := target._items._rows)
            yield from target._remove_due(wall_time)
            if self.pending.pop(name, None) is not None:  # `_dated` and `first_date` lag, but not after a restore
                yield from target._remove_excess()
            if len(rows) < size:
                self._on_change(target)
        if any(_first_date(target) != self._first_dates.get(name, math.inf) for name, target in targets.items()):
            self.find_dates((self._dated | targets).values())

    def find_dates(self, targets: Iterable[Any]) -> None:
        """Find which of these objects have keys with dates, and the earliest date.

        Move the timer if that is earlier now.
        """
        before, first_before = self._dated, self.first_date
        self._dated = {
            target._name: target for target in targets if Dict in target.__class__.__mro__ and target._end_dates
        }
        self._first_dates = {name: _first_date(target) for name, target in self._dated.items()}
        self.first_date = min(self._first_dates.values(), default=math.inf)
        if self._dated.keys() != before.keys():
            self._on_dates()
        if self.first_date < first_before:
            self._set_timer()

    def dates(self, names: Container[str]) -> list[tuple[Dict[Any], str, float]]:
        """Return the object, key and date of each key with a date in the named objects, for `aioraft.testing`."""
        targets = [target for name, target in self._dated.items() if name in names]
        return [(target, key, date) for target in targets for key, date in target._end_dates.items()]

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._context is not None and self._dated:
            delay_s = min(max(self.first_date - _wall_time(), _TIMER_MIN_S), _TIMER_MAX_S)
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._log_time, self._context)

    def _log_time(self, context: ObjectContext) -> None:
        """Propose an empty entry if a date has passed, so that its wall time lets the replicas remove the key.

        The driver's alarm cannot do this: it follows replicated time, which stands still during an outage.
        """
        # Without a leader, the entry would delay the closing of the node.
        has_leader = context.driver.leadership[2] is not None
        if self.first_date <= _wall_time() and (context.driver.leads or (has_leader and self.hides_keys())):
            context.unawaited(lambda: context.driver.propose(b"", context.config.propose_timeout, TIME))
        self._set_timer()

    # After an outage, a read may come before the first entry that has the time.

    def hides_keys(self) -> bool:
        """Whether queries must hide overdue keys: a date has passed, and no entry of this term is applied yet."""
        if not self._dated or self._context is None or self.first_date > _wall_time():
            return False
        return self._progress.entry.term < self._context.driver.leadership[1]

    def hiding(self, target: Any, query: str, signature: Signature) -> Signature:
        """Return a query that leaves out the overdue keys while `hides_keys`."""
        scope = scope_of(target, query)
        if target._name not in self._dated or scope == WHOLE or query not in ready_made_methods(target.__class__):
            return signature

        def run(state: Replicated, *args: Any) -> Any:
            if not self.hides_keys():
                return signature.function(state, *args)
            dates, now = target._end_dates, _wall_time()
            if scope == KEY:
                found = ((key, dates.get(key, math.inf)) for key in (args[0] if query == "get_many" else args[:1]))
            else:
                found = dates._under(args[0] if scope == PREFIX else "")
            with Draft(target).at(self._progress.entry) as draft:
                draft._items._rows.hide(key for key, date in found if date <= now)
                return signature.function(draft, *args)

        hiding = copy.copy(signature)
        hiding.function, hiding.unfiltered = run, signature
        return hiding


def _first_date(target: Dict[Any]) -> float:
    return target._end_dates._rows.first_time() or 0 if target._end_dates else math.inf


def _wall_time() -> float:
    return runtime.wall_ns() / 1e9
