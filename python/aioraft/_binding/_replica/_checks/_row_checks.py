"""`RowChecks`: the consistency check of an embedded database (rule E24).

A node proposes a request for a range of rows. Each replica pins its state when it applies that entry, hashes the range
while later entries are applied, and proposes a report. Each then compares the reports with its own digests.

Requests and reports are *announcements*: entries that a node sends to all replicas. One request with its reports is a
*round*, and a *pass* is a series of rounds that covers the whole database. A *memo* is a named record in the local log,
which the node's next run gets back. The *driver* is the Rust side of the replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import logging
from collections.abc import Callable, Mapping
from typing import Final

from ...._core import DriverHandle
from ..._codec._type_hints import msgspec
from ..._embedded_database import Position, RangeDigests, RowScanner
from ..._errors import WrongLoopError
from ..._runtime import runtime
from ..._runtime._coalesced_timeouts import call_later_weakly
from ..._runtime._futures import has_succeeded
from ..._wire._entries import plain_index
from ..._wire._row_checks import REPORT_PART, REQUEST_PART, RangeReport, RangeRequest
from ._apply_failures import ApplyFailures, History
from ._paced_row_scan import BUDGET_MIN_BYTES, PacedScan
from ._row_scan_schedule import RANGE_INTERVAL_S, PassSchedule
from ._state_comparison import StateComparison
from ._table_differences import ScannedRange, TableDifferences

_MEMO: Final = "tables"

_ROUNDS_MAX: Final = 64
"""How many ranges a node remembers, for the reports of peers that lag."""

_TAKEOVER_STAGGER_S: Final = 0.5
"""If the sender of the last request sends no further one, the other nodes take over this far apart."""

_log: Final = logging.getLogger("aioraft.copies")


@dataclasses.dataclass(slots=True)
class _Round:
    """One requested range: this node's digests once its scan has ended, and the peers' reports that wait for those."""

    request: RangeRequest
    requester: int
    own: ScannedRange | None = None
    waiting_reports: dict[int, RangeDigests] = dataclasses.field(default_factory=dict[int, RangeDigests])


class RowChecks:
    """Compares this replica's rows with those of its peers, and shows the tables that differ in the status.

    The driver calls `begin` and `on_restore` (`replay_check.rs`). All indexes are plain ones, without their epoch.
    """

    def __init__(
        self,
        comparison: StateComparison,
        raised: ApplyFailures,
        scanner: RowScanner,
        max_entry_bytes: int,
        is_unused: Callable[[], bool],
    ) -> None:
        """Nothing is compared while the database `is_unused`: a deployment may still replace its schema (rule D8)."""
        self.scan = PacedScan(scanner, self._end_scan)
        self.schedule = PassSchedule(runtime.monotonic())
        self.on_equal_state: Callable[[int, int], None] = lambda _peer, _index: None
        """Gets a peer whose rows were all equal in a pass, and the index at which that pass began."""
        self._comparison = comparison
        self._raised = raised
        self._scanner = scanner
        self._is_unused = is_unused
        self._part_bytes_max = max_entry_bytes // 2
        self._differences = TableDifferences()
        self._shown: dict[int, tuple[str, int]] = {}
        """What the status shows for each peer: the tables that differ, and the index as of which they do."""
        self._driver: DriverHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._rounds: dict[int, _Round] = {}
        """The recent rounds, by the index of their request."""
        self._last_request_at = 0
        self._replays_through = 0
        """The end of the log at startup. Announcements up to there are ignored."""
        self._is_paused = False
        self._warnings: set[str] = set()

    # The life of the replica

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load the differences that the previous run has stored in `memos`, and show them."""
        if _MEMO in memos:
            self._differences = TableDifferences(memos[_MEMO])
            self._differences.handle_own_snapshot(self._raised.history)  # a run without checks may have been repaired
            self._publish()

    def attach(self, driver: DriverHandle) -> None:
        """Receive the running driver, and start the timer for this node's first request."""
        self._driver = driver
        # The reports on these entries may be from before a repair, or from before the last difference was found.
        self._replays_through = plain_index(driver.status()["last_index"])
        self._set_timer()

    def require_pass(self) -> None:
        """Schedule a new pass, because the database has changed, or a report was lost."""
        self.schedule.needs_pass = True
        self._set_timer()

    def pause(self) -> None:
        """Stop scanning and requesting until `on_restore`, because the database is about to be replaced or closed."""
        self._is_paused = True
        self.scan.cancel()
        self._rounds.clear()
        self._set_timer()

    def on_restore(self) -> None:
        """Resume after a snapshot was restored: forget the differences that it has repaired, and schedule a
        new pass.
        """
        self._is_paused = False
        # The history names the node that has sent the snapshot, which decides whether it was a repair.
        self._differences.handle_own_snapshot(self._raised.history)
        self._publish()
        self.require_pass()

    # Requests

    def _set_timer(self) -> None:
        """Restart the timer for this node's next request, at the time that the schedule now gives; stop it
        if paused.
        """
        if self._timer is not None:
            self._timer.cancel()
        if not self._is_paused:
            self._timer = call_later_weakly(self.schedule.seconds_until_request(runtime.monotonic()), self._request)

    def _request(self) -> None:
        """The timer's callback: propose the request for the next range, if any peer is connected."""
        if self._driver is None:
            return
        with contextlib.suppress(WrongLoopError):  # this is a forked child
            request = self.schedule.make_request(plain_index(self._driver.applied))
            if any(self._comparison.peers().values()) and not self._is_unused():
                _ = self._comparison.announce({REQUEST_PART: request})
            self._set_timer()

    def receive(self, index: int, node: int, parts: Mapping[str, object]) -> None:
        """Handle the announcement of `node` in the entry at `index`, if it is a request or a report.

        Called inside `apply`.
        """
        if self._driver is None or self._is_paused or index <= self._replays_through or self._is_unused():
            return
        # The parts were decoded from JSON, and `convert` turns their lists back into named tuples.
        if REQUEST_PART in parts:
            self._begin_round(index, node, msgspec().convert(parts[REQUEST_PART], RangeRequest))
        elif REPORT_PART in parts:
            self._receive_report(node, msgspec().convert(parts[REPORT_PART], RangeReport))

    def _begin_round(self, index: int, requester: int, request: RangeRequest) -> None:
        """Handle the request at `index`: scan its range, unless this node's cooldown after earlier scans is too long.

        A request is ignored if another one came first that its sender had not seen.
        """
        if request.seen_through < self._last_request_at:
            return
        self._last_request_at = index
        self._rounds[index] = _Round(request, requester)
        if len(self._rounds) > _ROUNDS_MAX:
            del self._rounds[min(self._rounds)]
        self.schedule.begin_range(request, runtime.monotonic())
        # A node that catches up applies requests faster than they were sent.
        if self.scan.cooldown_s <= RANGE_INTERVAL_S:
            self.scan.begin(request)
        else:
            self.scan.cancel()
        self._set_timer()

    def _continue_at(self, position: Position | None) -> None:
        """Set where the next range starts; None ends the pass. The last requester sends the next request first, and the
        other nodes wait in the order of their IDs.
        """
        node = self._comparison.node
        rank = 1 + sum(peer < node for peer in self._comparison.peers())
        is_requester = self._rounds[self._last_request_at].requester == node
        self.schedule.continue_at(position, 0 if is_requester else rank * _TAKEOVER_STAGGER_S)

    # Reports

    def _end_scan(self, digests: RangeDigests | None, end: Position | None) -> None:
        """Handle the end of this node's scan: compare its digests with the waiting reports, and send its own report.

        `digests` is None if the scan was given up. `end` is the start of the next range, or None after the last one.
        """
        index = self._last_request_at
        current = self._rounds[index]
        if digests is not None and len(digests.tables) > 1 and not self._fits_entry(digests):
            digests = None  # the nodes retry the range with a smaller budget, and so with fewer tables
        if digests is not None:
            current.own = ScannedRange(index, current.request.start, end, digests)
            if end is not None and not self._fits_entry(end):
                self._warn(f"skips part of table {end.table!r}, whose keys are too long for max_entry_bytes")
                end = Position.after_table(end.table)
            self._continue_at(end)
            self._compare(current)
        report = RangeReport(index, digests, round(self.scan.cooldown_s * 1000))
        self.schedule.pause_until(runtime.monotonic() + self.scan.cooldown_s)
        self._set_timer()
        # A checkpoint ends a scan inside `apply`, which must not propose.
        asyncio.get_running_loop().call_soon(self._send_report, report)

    def _fits_entry(self, part: object) -> bool:
        """Whether `part`, as JSON, is small enough for an announcement."""
        return len(json.dumps(part)) <= self._part_bytes_max

    def _send_report(self, report: RangeReport) -> None:
        """Propose this node's report. If that fails, schedule a new pass, since the peers lack its digests."""

        def retry_if_lost(proposed: asyncio.Future[object] | None) -> None:
            """Schedule a new pass unless the proposal has succeeded. None means that it could not be sent."""
            if proposed is None or not has_succeeded(proposed):
                self.require_pass()

        if (proposed := self._comparison.announce({REPORT_PART: report})) is None:
            retry_if_lost(None)
        else:
            proposed.add_done_callback(retry_if_lost)

    def _receive_report(self, node: int, report: RangeReport) -> None:
        """Handle a node's report: respect its cooldown, and compare its digests.

        If it has none, retry a smaller range.
        """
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
        """Log a problem of the consistency check, once per run."""
        if problem not in self._warnings:
            self._warnings.add(problem)
            _log.warning("the consistency check %s", problem, extra={"aioraft": {"node": self._comparison.node}})

    # Differences

    def _compare(self, answered: _Round) -> None:
        """Compare the waiting reports of a round with this node's digests, if it has them yet, and publish
        the result.
        """
        if answered.own is None:
            return
        while answered.waiting_reports:
            peer, theirs = answered.waiting_reports.popitem()
            # An index is returned only if this range ends a pass in which all rows were equal. An earlier difference in
            # what `apply` has raised has then left no trace.
            if (equal_at := self._differences.compare(peer, answered.own, theirs)) is not None:
                self._raised.note_equal_state(peer, equal_at)
                self.on_equal_state(peer, equal_at)
        peers = self._comparison.peers()
        self._differences.keep_members(peers)
        self._publish()
        # Only a further pass can show that a difference is over.
        self.schedule.needs_pass |= not peers.keys().isdisjoint([*self._shown, *self._raised.differing()])

    def handle_history(self, peer: int, history: History) -> None:
        """Forget the differences from `peer` if its history shows that a snapshot from another node has
        repaired them.
        """
        self._differences.handle_peer_snapshot(peer, history)
        self._publish()

    def _publish(self) -> None:
        """If the differing tables have changed, update the status, and store them in the memo for the next run."""
        before = self._shown
        self._shown = self._differences.describe(self._scanner.spellings)
        if before == self._shown:
            return
        for peer in sorted({*before, *self._shown}):
            self._comparison.show_tables(peer, self._shown.get(peer))
        if self._driver is not None:
            self._driver.store_memo(_MEMO, self._differences.encode())
