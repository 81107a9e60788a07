"""`RowChecks`: the consistency check of an embedded database (rule E24).

A node proposes a request for a range of rows. Each replica pins its state when it applies that entry, hashes the range
while later entries are applied, and proposes a report. Each then compares the reports with its own digests.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import logging
from collections.abc import Mapping
from typing import Any, Final

from ...._core import DriverHandle
from ..._codec._type_hints import msgspec
from ..._database import Position, RangeDigests, RowScanner
from ..._errors import WrongLoopError
from ..._runtime import runtime
from ..._runtime._futures import has_succeeded
from ..._runtime._timeouts import call_later_weakly
from ..._wire._entries import plain_index
from ..._wire._row_checks import REPORT_PART, REQUEST_PART, RangeReport, RangeRequest
from ._apply_failures import ApplyFailures, History
from ._paced_scan import BUDGET_MIN_BYTES, PacedScan
from ._pass_schedule import RANGE_INTERVAL_S, PassSchedule
from ._state_comparison import StateComparison
from ._table_differences import ScannedRange, TableDifferences

_MEMO: Final = "tables"

_ROUNDS_MAX: Final = 64
"""How many ranges a node remembers, for the reports of peers that lag."""

_TURN_S: Final = 0.5
"""If the sender of the last request sends no further one, the other nodes take over this far apart."""

_log: Final = logging.getLogger("aioraft.copies")


@dataclasses.dataclass(slots=True)
class _Round:
    request: RangeRequest
    requester: int
    own: ScannedRange | None = None
    waiting_reports: dict[int, RangeDigests] = dataclasses.field(default_factory=dict[int, RangeDigests])


class RowChecks:
    """The core calls `begin` and `on_restore` (`replay_check.rs`). All indexes are plain ones."""

    def __init__(
        self, comparison: StateComparison, raised: ApplyFailures, scanner: RowScanner, max_entry_bytes: int
    ) -> None:
        self.scan = PacedScan(scanner, self._end_scan)
        self.schedule = PassSchedule(runtime.monotonic())
        self._comparison, self._raised, self._scanner = comparison, raised, scanner
        self._part_bytes_max = max_entry_bytes // 2
        self._differences = TableDifferences()
        self._shown: dict[int, tuple[str, int]] = {}
        self._core: DriverHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._rounds: dict[int, _Round] = {}
        self._last_request_at = 0
        self._replays_through = 0
        self._is_paused = False
        self._warnings: set[str] = set()

    # The life of the replica

    def begin(self, memos: Mapping[str, bytes]) -> None:
        if _MEMO in memos:
            self._differences = TableDifferences(memos[_MEMO])
            self._differences.handle_own_snapshot(self._raised.history)  # a run without checks may have been repaired
            self._publish()

    def attach(self, driver: DriverHandle) -> None:
        self._core = driver
        # The reports on these entries may be from before a repair, or from before the last difference was found.
        self._replays_through = plain_index(driver.status()["last_index"])
        self._set_timer()

    def require_pass(self) -> None:
        self.schedule.needs_pass = True
        self._set_timer()

    def pause(self) -> None:
        """The database is about to be replaced or closed."""
        self._is_paused = True
        self.scan.cancel()
        self._rounds.clear()
        self._set_timer()

    def on_restore(self) -> None:
        self._is_paused = False
        self._differences.handle_own_snapshot(self._raised.history)
        self._publish()
        self.require_pass()

    # Requests

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self._is_paused:
            self._timer = call_later_weakly(self.schedule.seconds_until_request(runtime.monotonic()), self._request)

    def _request(self) -> None:
        if self._core is None:
            return
        with contextlib.suppress(WrongLoopError):  # this is a forked child
            request = self.schedule.make_request(plain_index(self._core.applied))
            if any(self._comparison.peers().values()):
                _ = self._comparison.announce({REQUEST_PART: request})
            self._set_timer()

    def receive(self, index: int, node: int, parts: Mapping[str, Any]) -> None:
        """Handle an announcement. Called inside `apply`."""
        if self._core is None or self._is_paused or index <= self._replays_through:
            return
        if REQUEST_PART in parts:
            self._begin_round(index, node, msgspec().convert(parts[REQUEST_PART], RangeRequest))
        elif REPORT_PART in parts:
            self._receive_report(node, msgspec().convert(parts[REPORT_PART], RangeReport))

    def _begin_round(self, index: int, requester: int, request: RangeRequest) -> None:
        if request.seen_through < self._last_request_at:
            return
        self._last_request_at = index
        self._rounds[index] = _Round(request, requester)
        if len(self._rounds) > _ROUNDS_MAX:
            del self._rounds[min(self._rounds)]
        self.schedule.begin_range(request, runtime.monotonic())
        # A node that catches up applies requests faster than they were sent.
        if self.scan.rest_s <= RANGE_INTERVAL_S:
            self.scan.begin(request)
        else:
            self.scan.cancel()
        self._set_timer()

    def _continue_at(self, position: Position | None) -> None:
        node = self._comparison.node
        turn = 1 + sum(peer < node for peer in self._comparison.peers())
        is_requester = self._rounds[self._last_request_at].requester == node
        self.schedule.continue_at(position, 0 if is_requester else turn * _TURN_S)

    # Reports

    def _end_scan(self, digests: RangeDigests | None, end: Position | None) -> None:
        index = self._last_request_at
        current = self._rounds[index]
        if digests is not None and len(digests.tables) > 1 and not self._fits_entry(digests):
            digests = None  # the nodes repeat the range with a smaller budget, and so with fewer tables
        if digests is not None:
            current.own = ScannedRange(index, current.request.start, end, digests)
            if end is not None and not self._fits_entry(end):
                self._warn(f"skips part of table {end.table!r}, whose keys are too long for max_entry_bytes")
                end = Position.after_table(end.table)
            self._continue_at(end)
            self._compare(current)
        report = RangeReport(index, digests, round(self.scan.rest_s * 1000))
        self.schedule.pause_until(runtime.monotonic() + self.scan.rest_s)
        self._set_timer()
        # A checkpoint ends a scan inside `apply`, which must not propose.
        asyncio.get_running_loop().call_soon(self._send_report, report)

    def _fits_entry(self, part: object) -> bool:
        return len(json.dumps(part)) <= self._part_bytes_max

    def _send_report(self, report: RangeReport) -> None:
        def repeat_if_lost(proposed: asyncio.Future[Any] | None) -> None:
            if proposed is None or not has_succeeded(proposed):
                self.require_pass()

        if (proposed := self._comparison.announce({REPORT_PART: report})) is None:
            repeat_if_lost(None)
        else:
            proposed.add_done_callback(repeat_if_lost)

    def _receive_report(self, node: int, report: RangeReport) -> None:
        self.schedule.pause_until(runtime.monotonic() + report.pause_ms / 1000)
        answered = self._rounds.get(report.at)
        if answered is not None and report.digests is None:
            self.schedule.shrink_below(answered.request)
            if self.schedule.budget_bytes == BUDGET_MIN_BYTES:
                self._warn(f"is very slow, because node {node} cannot keep up: is its disk or event loop overloaded?")
            if report.at == self._last_request_at:
                self.scan.cancel()
                self._continue_at(answered.request.start)
        elif answered is not None and report.digests is not None and node != self._comparison.node:
            answered.waiting_reports[node] = report.digests
            self._compare(answered)
        self._set_timer()

    def _warn(self, problem: str) -> None:
        if problem not in self._warnings:
            self._warnings.add(problem)
            _log.warning("the consistency check %s", problem, extra={"aioraft": {"node": self._comparison.node}})

    # Differences

    def _compare(self, answered: _Round) -> None:
        if answered.own is None:
            return
        while answered.waiting_reports:
            peer, theirs = answered.waiting_reports.popitem()
            if (equal_at := self._differences.compare(peer, answered.own, theirs)) is not None:
                self._raised.note_equal_state(peer, equal_at)
        peers = self._comparison.peers()
        self._differences.keep_members(peers)
        self._publish()
        # Only a further pass can show that a difference is over.
        self.schedule.needs_pass |= not peers.keys().isdisjoint([*self._shown, *self._raised.differing()])

    def handle_history(self, peer: int, history: History) -> None:
        """A peer has reported its history, which names the last snapshot that it has taken from another node."""
        self._differences.handle_peer_snapshot(peer, history)
        self._publish()

    def _publish(self) -> None:
        before, self._shown = self._shown, self._differences.describe(self._scanner.spellings)
        if before == self._shown:
            return
        for peer in sorted({*before, *self._shown}):
            self._comparison.show_tables(peer, self._shown.get(peer))
        if self._core is not None:
            self._core.store_memo(_MEMO, self._differences.encode())
