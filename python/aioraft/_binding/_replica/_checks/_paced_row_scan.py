"""`PacedScan`: hashes a range of a database's rows for the divergence check, on the event loop, in short slices.

It also computes the *cooldown* that must follow this work, so that the check takes only a small share of the CPU.

A thread would not do: `sqlite3` releases the GIL for each row, so beside a busy loop it reads a hundred times slower.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Generator
from typing import Final

from ..._embedded_database import Position, RangeDigests, RowScanner
from ..._runtime import runtime
from ..._wire._row_checks import RangeRequest

BUDGET_MIN_BYTES: Final = 16 << 10
"""A range of this size is never given up, so that a pass always advances."""

_SLICE_MIN_S: Final = 0.0005
_SLICE_MAX_S: Final = 0.004
_SLICE_SHARE: Final = 0.25
"""Within these limits, a slice takes this share of the time that other tasks have taken since the last one."""

_DURATION_MAX_S: Final = 1.5
"""A scan keeps the WAL from being reset, and has to end before the next one begins."""

_COOLDOWN_PER_CPU_S: Final = 37
"""Keeps the check below 3 % of a core, with a margin for its log entries."""
_COOLDOWN_PER_BLOCKED_S: Final = 10
"""Applies instead if the slices mostly wait, for the disk or the GIL."""

_log: Final = logging.getLogger("aioraft.copies")


class PacedScan:
    """Runs one scan of a `RowScanner` at a time, and abandons a large one that takes too long."""

    def __init__(self, scanner: RowScanner, on_end: Callable[[RangeDigests | None, Position | None], None]) -> None:
        """`on_end` gets the digests and the start of the next range, or None for both if the scan was given up."""
        self._scanner = scanner
        self._on_end = on_end
        self._next_slice: asyncio.Handle | None = None
        self._may_give_up = False
        self._began_s = self._slice_ended_s = self._cooldown_ends_s = 0.0
        self._last_failure = ""

    @property
    def cooldown_s(self) -> float:
        """The seconds of cooldown that remain for the work done so far, before the next scan should begin."""
        return max(0.0, self._cooldown_ends_s - runtime.monotonic())

    def begin(self, request: RangeRequest) -> None:
        """Start scanning the requested range of the current state, in place of any running scan.

        Raises nothing, because it is called while an entry is applied.
        """
        self.cancel()
        self._began_s = runtime.monotonic()
        self._may_give_up = request.budget_bytes > BUDGET_MIN_BYTES
        with self._measured_work():
            self._scanner.begin(request.start, request.budget_bytes)
            self._next_slice = asyncio.get_running_loop().call_soon(self._run_slice)

    def cancel(self) -> None:
        """Stop the running scan, if any, and release its state, without calling `on_end`."""
        if self._next_slice is not None:
            self._next_slice.cancel()
            self._next_slice = None
            self._scanner.cancel()

    @property
    def can_be_given_up(self) -> bool:
        """Whether a scan is running, and its range is large enough to be retried as a smaller one."""
        return self._next_slice is not None and self._may_give_up

    def give_up(self) -> None:
        """Stop the running scan, and report to `on_end` that it has no result."""
        self.cancel()
        self._on_end(None, None)

    def _run_slice(self) -> None:
        """Scan for a few milliseconds, and schedule the next slice, or pass the result to `on_end`."""
        now_s = runtime.monotonic()
        if self.can_be_given_up and now_s > self._began_s + _DURATION_MAX_S:
            self.give_up()
            return
        slice_s = min(max(_SLICE_SHARE * (now_s - self._slice_ended_s), _SLICE_MIN_S), _SLICE_MAX_S)
        result = self._next_slice = None
        with self._measured_work():
            # The scanner returns None until the range is finished, and then its digests and the next range's start.
            if (result := self._scanner.proceed(now_s + slice_s)) is None:
                self._next_slice = asyncio.get_running_loop().call_soon(self._run_slice)
        if result is not None:
            self._on_end(*result)

    @contextlib.contextmanager
    def _measured_work(self) -> Generator[None]:
        """Surround work of the scanner: add its cost to the cooldown, and log and suppress its exception."""
        began_s = runtime.monotonic()
        cpu_before_s = runtime.work_time()
        try:
            yield
        except Exception as error:
            if repr(error) != self._last_failure:
                self._last_failure = repr(error)
                _log.exception("the consistency check cannot read this node's database, and will try again")
        self._slice_ended_s = runtime.monotonic()
        blocked_s = min(self._slice_ended_s - began_s, _DURATION_MAX_S)  # the process may have been suspended
        cooldown_s = max(
            _COOLDOWN_PER_CPU_S * (runtime.work_time() - cpu_before_s), _COOLDOWN_PER_BLOCKED_S * blocked_s
        )
        self._cooldown_ends_s = max(self._cooldown_ends_s, began_s) + cooldown_s
