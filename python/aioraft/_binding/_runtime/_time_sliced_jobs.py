"""`JobQueue`: spreads many small jobs over several iterations (*turns*) of the event loop."""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from ._os_abstraction import runtime

# The minimum number of jobs in each turn of the event loop.
_JOBS_PER_TURN_MIN: Final = 32
# How long the jobs of one turn may take, together with the tasks that they wake, which run in the next turn.
_TURN_BUDGET_S: Final = 0.002


class JobQueue:
    """Runs many small jobs on an event loop, a few in each turn, so that other tasks run in between."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[Iterator[Callable[[], object]]] = deque()
        self._is_running = False
        self._jobs_per_turn = _JOBS_PER_TURN_MIN
        self._worked_s = self._turn_started_at_s = 0.0  # in processor time of this thread

    def add(self, jobs: Iterable[Callable[[], object]]) -> None:
        """Run `jobs` in order, the first ones at once unless earlier jobs wait. Reads the iterator as they run."""
        is_idle = not self._waiting
        self._waiting.append(iter(jobs))
        if is_idle and not self._is_running:
            self._jobs_per_turn = _JOBS_PER_TURN_MIN
            self._run()

    def _run(self) -> None:
        """Run this turn's share of the jobs, measure their CPU time, and schedule the next share if any remain."""
        self._is_running = True
        began_s = runtime.work_time()
        # In the next turn, the tasks that the jobs have woken run between `_record_turn_start` and `_run_next_slice`.
        self._loop.call_soon(self._record_turn_start)
        try:
            remaining = self._jobs_per_turn
            while self._waiting and remaining:
                for job in itertools.islice(self._waiting[0], remaining):
                    remaining -= 1
                    job()
                if remaining:
                    self._waiting.popleft()
        finally:
            self._is_running = False
            self._worked_s = runtime.work_time() - began_s
            if self._waiting:
                self._loop.call_soon(self._run_next_slice)

    def _record_turn_start(self) -> None:
        """Note the CPU time before the tasks run that the last jobs have woken, so that their work is measured too."""
        self._turn_started_at_s = runtime.work_time()

    def _run_next_slice(self) -> None:
        """Run the next jobs: twice as many if the last ones and their tasks stayed within the budget, or else half."""
        took_s = self._worked_s + runtime.work_time() - self._turn_started_at_s
        is_short = took_s < _TURN_BUDGET_S
        self._jobs_per_turn = 2 * self._jobs_per_turn if is_short else max(_JOBS_PER_TURN_MIN, self._jobs_per_turn // 2)
        self._run()
