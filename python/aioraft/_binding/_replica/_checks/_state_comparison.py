"""`StateComparison`: detects divergence between the replicas of an application's state.

Replicas that apply the same log reach the same state, unless `apply` or a command of an object is not deterministic, or
its code differs between nodes. Raft cannot detect that. So all nodes compute digests of their state at the same entry:
the first one in each period of cluster time, which is the time that the log's entries carry.

The nodes send each other three kinds of entries, all encoded as a `DigestReport`:

- A *report* has a node's digests at some index, by the name of each *part* of the state.
- A *request* is a report for index 0. It makes all nodes report, as when a period begins without a command.
- An *announcement* has other data, for the row checks of a database or for the `Quarantine`.

The *driver* is the Rust side of the replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import json
import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

from ...._core import DriverHandle, Entry
from ..._compat.previous_release import is_only_missing_report
from ..._errors import FatalError, NodeClosedError, WrongLoopError
from ..._runtime._background_proposal_limit import BackgroundProposals
from ..._runtime._futures import has_succeeded, ignore_failure
from ..._wire._digest_reports import ANNOUNCEMENT, DigestReport
from ..._wire._entries import NOTE, plain_index
from ..._wire._status import describe_missing_report
from ._apply_failures import ApplyFailures, History
from ._digest_version import VERSION_PART, DigestVersion
from ._digests import MIGRATION_PART, RAISED_PART, STATE_DIGEST_PART, Digests, differs, has_equal_digest, history_in
from ._idle_comparison_timer import IdleCheck
from ._post_migration_check import PostMigrationCheck
from ._proofs import Proofs

FindKey: TypeAlias = Callable[[str, int], "str | int | None"]
"""Returns the key of a table's row, given the part's name and the row's number in `Table._digest`."""

PERIOD_NS: Final = 20_000_000_000
"""Replicated time between two comparisons: short enough to reveal a faulty deployment soon, and long enough to cost
little."""

GROUP_ENTRIES: Final = 32
"""A group is compared only about once in this many entries. Otherwise each rare command would cause a report of each
node."""

_DIGEST_HISTORY_MAX: Final = 32
"""How many of its newest digests a node keeps, to compare them with reports that arrive later."""

_REPORT_TIMEOUT_S: Final = 5.0
"""The deadline for proposing a report, so that a closing node does not wait long for it."""

_REPAIR_TIMEOUT_S: Final = 300.0
"""The deadline for taking the state of a node that has run the migrations later."""

_OVERDUE_S: Final = 2.0
"""How long after the end of a period its comparison counts as missing."""

_log = logging.getLogger("aioraft.copies")


class RowObserver(Protocol):
    """The methods through which `StateComparison` notifies the `RowChecks` of a database."""

    def receive(self, index: int, node: int, parts: Mapping[str, object]) -> None:
        """Handle the announcement of `node` in the entry at `index`."""
        ...

    def handle_history(self, peer: int, history: History) -> None:
        """Handle the history in a peer's report, which names the last snapshot that it has received."""
        ...


class DifferenceObserver(Protocol):
    """The methods through which `StateComparison` notifies the replica's `Quarantine`."""

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load what the previous run has stored."""
        ...

    def announced_parts(self) -> dict[str, Sequence[int]]:
        """Return what this node adds to each of its reports and announcements."""
        ...

    def receive(self, node: int, parts: Mapping[str, Sequence[Any]]) -> None:
        """Handle a report or an announcement of `node`."""
        ...

    def on_apply_failure(self, error: BaseException) -> None:
        """Handle an exception that `apply` has raised on this node."""
        ...

    def review_soon(self) -> None:
        """Handle a change in how this replica differs from its peers."""
        ...


class StateComparison:
    """Compares this node's state with that of the other nodes, by exchanging digests through the log."""

    def __init__(
        self, subject: str, encode_note: Callable[[int, bytes], bytes], find_key: FindKey | None = None
    ) -> None:
        """`subject` names what applies the entries, for errors. `encode_note` makes the entry that carries a node's
        report; `find_key` is needed only for tables.
        """
        self.subject = subject
        self.due_ns = 0
        """The state is compared at the first entry with this replicated time or a later one. 0 before the first
        entry."""
        self._block = 0
        """The index at which the current period began, divided by `GROUP_ENTRIES`."""
        self.node = 0
        """The id of this node. It is set before the node starts, because the log may have reports of its earlier
        runs."""
        self.begins_after = 0
        """The plain index of the snapshot with which this run begins. The entries up to there are only applied if they
        are in the tail of a restored backup, and no other node compares its state at those."""
        self.migrated: tuple[int, int] | None = None
        """The number of migrations that the state has had, and the index at which they ran; None without any.

        A node runs them on its snapshot, and the nodes' snapshots differ in index. If that makes a difference, the
        highest index counts: up to there, the previous code has applied the log. The other nodes take that state.
        """
        self.has_just_migrated = False
        """Whether the last restore has run migrations. The nodes should then compare their states."""
        self.on_doubt_changed: Callable[[], None] = lambda: None
        """Called when `is_in_doubt` may have changed, so that it is stored for the next run."""
        self.background_proposals = BackgroundProposals()
        """All groups of a node share them."""
        self.raised: ApplyFailures | None = None
        """Records the entries for which `apply` has raised. Set if the application has a state machine."""
        self.rows: RowObserver | None = None
        """Compares the rows of the state machine's database, if it has one."""
        self.observer: DifferenceObserver | None = None
        self.digest_version: DigestVersion | None = None
        """Set if the state machine has `state_digest`."""
        self._is_requested = False
        """Whether this node has requested a comparison, and no peer's report has arrived since."""
        self._election: asyncio.Future[None] | None = None
        self._repair: asyncio.Future[int] | None = None
        self._migration_check: PostMigrationCheck | None = None
        """Tracks the reports that are missing after a migration. Only for a state with migrations."""
        self._idle_check: IdleCheck | None = None
        """Requests a comparison when the log is idle. Only in the main log, for a state with digests."""
        self._encode_note = encode_note
        self._find_key = find_key
        self._driver: DriverHandle | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._digests_by_index: OrderedDict[int, Digests] = OrderedDict()
        self._pending_report: asyncio.Future[object] | None = None
        self._differences: dict[int, str] = {}
        """For each diverged peer, the sentence that the status shows."""
        self.proofs = Proofs(self._notify_observer)
        self._compared_at: dict[int, int] = {}
        """For each peer, the index of the last digests that were compared with its report."""
        self._requested_after = 0
        """The applied index at the last `request_once`."""
        self._table_differences: dict[int, str] = {}
        """The same for the tables in which `rows` has found differences. Equal digests do not end these."""
        self._group: str | None = None
        self._main_comparison: StateComparison | None = None
        """For a group: the comparison of the main log, which shows all differences in the node's status."""
        self._group_differences: dict[int, dict[str, str]] = {}
        """The differences in this node's groups, by the other node and the group."""

    def attach(self, driver: DriverHandle) -> None:
        """Receive the running driver, and show in its status the differences that are known from the previous run."""
        self._driver, self._loop = driver, asyncio.get_running_loop()
        for node in self.differing_peers():
            self._update_status(node)

    # What the driver calls (`replay_check.rs`), with plain indexes

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: show the differences that the previous run has proven. `memos` are what that run has stored."""
        self.proofs.begin(memos)
        for peer, proof in self.proofs.by_peer.items():
            self.show_difference(peer, proof.part, proof.at)
        if self.digest_version is not None:
            self.digest_version.begin(memos)
        if self.observer is not None:
            self.observer.begin(memos)

    def on_capture(self, index: int) -> None:
        """Called when a snapshot is taken at `index`."""
        if self.digest_version is not None:
            self._find_first_version(self.digest_version)
            self.digest_version.on_capture(index)

    def on_restore(self, index: int, source: int) -> None:
        """Called after the snapshot at `index` was restored. `source` is the peer that has sent it, or 0."""
        if source == 0 and self.digest_version is not None:
            self.digest_version.on_own_restore(index)
        if source in self._differences:
            self.proofs.on_repair(index)
            asyncio.get_running_loop().call_soon(self.request)
        if self._differences:
            self._notify_observer()

    def _find_first_version(self, digest_version: DigestVersion) -> None:
        """Give `state_digest` its first version, if this is the first run of an initial member."""
        driver = (self._main_comparison or self)._driver
        if driver is not None and self.node in driver.initial_members and driver.status()["boot"] == 1:
            digest_version.begin_with_cluster()

    # The differences

    def proven_peers(self) -> set[int]:
        """Return the peers whose state is proven to differ: by digests, by rows, or by where `apply` has raised."""
        of_failures = () if self.raised is None else self.raised.differing()
        return {*self.proofs.by_peer, *self._table_differences, *of_failures}

    def _notify_observer(self) -> None:
        if self.observer is not None:
            self.observer.review_soon()

    def describe(self, peer: int) -> str | None:
        """Return how this replica differs from that of `peer`; None if it is not known to."""
        return "; ".join(filter(None, [self._differences.get(peer), self._table_differences.get(peer)])) or None

    def differing_peers(self) -> list[int]:
        """Return the IDs of the peers from which this replica is known to have diverged."""
        return sorted({*self._differences, *self._table_differences})

    @property
    def is_in_doubt(self) -> bool:
        """Whether a peer's state digest differs from ours, or a `request` is still unanswered.

        If the node stops now, its next run must compare.
        """
        return self._is_requested or bool(
            self._differences or (self._migration_check and self._migration_check.unsettled)
        )

    @property
    def overdue_s(self) -> float:
        """The seconds after a command within which a comparison covers it, if further commands follow."""
        return PERIOD_NS / 1e9 + _OVERDUE_S

    def record_apply_failure(self, entry: Entry, error: Exception) -> None:
        """Record that the state machine's `apply` has raised for this entry, which the next report then includes."""
        if self.raised is not None:
            self.raised.add(entry.index, error)

    def on_apply_failure(self, error: BaseException) -> None:
        """Pass on an exception that `ApplyFailures` has recorded."""
        if self.observer is not None:
            self.observer.on_apply_failure(error)

    def begin_group(self, group: str, main_comparison: StateComparison) -> None:
        """Make this the comparison of `group`, "kind/name". `main_comparison` is that of the same node's main log."""
        self.node = main_comparison.node
        self._group = group
        self._main_comparison = main_comparison
        self.background_proposals = main_comparison.background_proposals

    def compare_when_idle(self) -> None:
        """Turn on the requests for a comparison when the log is idle.

        This is not for groups: each of thousands would wake from hibernation after its last command.
        """
        self._idle_check = IdleCheck(self._request_when_idle)

    def _request_when_idle(self, is_first: bool) -> None:
        """Request the comparison that is overdue because the log is idle. At the first call only the leader does so."""
        if (driver := self._driver) is None or self._idle_check is None:
            return
        with contextlib.suppress(NodeClosedError, FatalError, WrongLoopError):
            if driver.stopped is not None or not self.peers():  # a node that joins sends its own request
                self._idle_check.cancel()
            elif driver.leads or (not is_first and _knows_leader(driver)):
                _ = self._propose(driver, 0, {})

    def forget_group(self, group: str) -> None:
        """Remove the differences in `group` from the status, because this node no longer has a replica of it."""
        for node, differences in self._group_differences.items():
            if differences.pop(group, None) is not None:
                self._update_status(node)

    def _update_status(self, node: int) -> None:
        """Recompute the one text that the status has about divergence from the peer `node`.

        A group passes its text to the comparison of the main log, which shows one difference and counts the others.
        """
        difference = self.describe(node)
        if difference is None and self._migration_check is not None and node in self._migration_check.shown:
            difference = describe_missing_report(node, self._group)
        if self._main_comparison is not None and self._group is not None:
            differences = self._main_comparison._group_differences.setdefault(node, {})
            if difference is None:
                differences.pop(self._group, None)
            else:
                differences[self._group] = difference
            self._main_comparison._update_status(node)
        elif self._driver is not None:
            in_groups = self._group_differences.get(node, {})
            first = _most_certain_difference(itertools.chain([difference] if difference else [], in_groups.values()))
            more = len(in_groups) - (first != difference)
            self._driver.set_difference(node, f"{first}, and in {more} more of the groups" if more > 0 else first)

    def compare(self, entry: Entry, digests: Callable[[], Digests]) -> None:
        """Compute the digests at this entry, which has reached `due_ns`, and report them.

        Called inside `apply`. It raises nothing, because the result of an entry must not depend on the comparison.
        """
        # The first entry after a start or a restore may be in the middle of a period. Other nodes have then compared at
        # an earlier entry, so this one is skipped.
        is_first = self.due_ns == 0
        self.due_ns = (entry.timestamp_ns // PERIOD_NS + 1) * PERIOD_NS
        if self._idle_check is not None:
            self._idle_check.expect((self.due_ns - entry.timestamp_ns) / 1e9)
        block = self._block
        self._block = entry.index // GROUP_ENTRIES
        # A group also has to be in another block of `GROUP_ENTRIES` entries than at the start of the last period.
        if not is_first and (self._group is None or block != self._block):
            self._compare_at(entry, digests)

    def request(self) -> None:
        """Have all nodes compare their states now, or once there is a leader. Older releases ignore the request.

        After a migration, it is sent again until every member has reported.
        """
        if self._driver is None:
            return
        self._is_requested = True
        if self.migrated is not None and (peers := self.peers()):
            if self._migration_check is None or not self._migration_check.unsettled:
                self._migration_check = PostMigrationCheck(self._request_missing_reports)
            self._migration_check.add([self.node, *peers])
        self.background_proposals.add(functools.partial(self._propose_request, self._driver))

    def request_once(self) -> asyncio.Future[Any] | None:
        """Propose one request for a comparison, and return its future; None if there is no leader now.

        Unlike `request`, this never retries.
        """
        if self._driver is not None:
            self._requested_after = self._driver.applied
        return self._try_to_propose(0, {})

    def has_uncompared_commands(self) -> bool:
        """Whether this run has applied commands, or has begun with an exception that no peer has compared."""
        recent = () if self.raised is None else self.raised.history.recent
        return self.due_ns != 0 or (self.raised is not None and any(not self.raised.is_compared(it) for it in recent))

    def awaited_peers(self) -> set[int]:
        """Return the peers that have yet to answer the last `request_once`."""
        after = self._requested_after
        return {peer for peer in self.peers() if after and self._compared_at.get(peer, 0) <= after}

    async def compare_with(self, peer: int, seconds: float) -> None:
        """Compare the state with that of `peer`, as of an entry after all that this node has proposed so far.

        Raises `TimeoutError` after `seconds`, and the errors of a proposal.
        """
        if (driver := self._driver) is None:
            raise TimeoutError
        async with asyncio.timeout(seconds):
            await self._propose(driver, 0, {})
            index = max(self._digests_by_index, default=0)
            while self._compared_at.get(peer, 0) < index:
                await driver.wait_applied(driver.applied)

    def announce(self, parts: Mapping[str, Sequence[Any]]) -> asyncio.Future[Any] | None:
        """Send `parts` to all nodes. Return None if this node has no leader, or has ended."""
        return self._try_to_propose(ANNOUNCEMENT, parts)

    def _try_to_propose(self, index: int, parts: Mapping[str, Sequence[Any]]) -> asyncio.Future[Any] | None:
        """Propose as `_propose` does. Return None instead if this node has no leader, or has ended."""
        with contextlib.suppress(NodeClosedError, FatalError):
            if self._driver is not None and _knows_leader(self._driver):
                return self._propose(self._driver, index, parts)
        return None

    def _propose_request(self, driver: DriverHandle) -> asyncio.Future[Any] | None:
        """The background proposal of `request`: propose the request and return its future, or return None.

        Without a leader, wait for an election and request again. Without peers, there is nothing to compare.
        """
        with contextlib.suppress(NodeClosedError, FatalError):
            # `version` counts the changes of leadership, and `wait_leadership` waits for the next one.
            version, _, leader, _ = driver.leadership
            self._is_requested = leader is None or bool(driver.status()["peers"])
            if self._migration_check is not None:
                self._migration_check.schedule_retry(asyncio.get_running_loop())
            if leader is not None:
                return self._propose(driver, 0, {}) if self._is_requested else None
            if self._election is None or self._election.done():
                self._election = driver.wait_leadership(version)
                self._election.add_done_callback(self._request_after)
        return None

    def _request_after(self, election: asyncio.Future[None]) -> None:
        """Request a comparison again after the leadership has changed, unless the wait for that has failed."""
        if has_succeeded(election):
            self.request()

    def peers(self) -> dict[int, bool]:
        """Return the other members of this log, and whether each is connected."""
        node_driver = (self._main_comparison or self)._driver  # only the main log's status has the connections
        own = self._driver.status()["peers"] if self._driver else ()
        of_main_log = node_driver.status()["peers"] if node_driver else ()
        connected = {peer["id"] for peer in of_main_log if peer["connected"]}
        return {peer["id"]: peer["id"] in connected for peer in own}

    def _request_missing_reports(self) -> None:
        """The callback of the post-migration timer: request the missing reports again, and show overdue ones in the
        status.
        """
        check = self._migration_check
        driver = self._driver
        if check is None or driver is None or driver.stopped is not None:
            return
        with contextlib.suppress(WrongLoopError):  # this is a forked child
            before = check.unsettled - {self.node}
            # `review` stops waiting for members that no longer count, and returns whether a request can still be
            # answered.
            if check.review(self.node, self.peers()):
                self.background_proposals.add(functools.partial(self._propose_request, driver))
            else:
                check.schedule_retry(asyncio.get_running_loop())
            for node in before:
                self._update_status(node)
            if not self.is_in_doubt:
                self.on_doubt_changed()

    def _stop_waiting_for(self, node: int) -> None:
        """Stop waiting for the report of `node` after a migration, and remove it from the status if it was overdue."""
        if self._migration_check is not None:
            was_shown = node in self._migration_check.shown
            self._migration_check.settle(node, is_peer=node != self.node)
            if was_shown:
                self._update_status(node)

    def _compare_at(self, entry: Entry, digests: Callable[[], Digests]) -> None:
        """Compute the digests at this entry, and report them. Log any exception, because this runs inside `apply`."""
        if plain_index(entry.index) <= self.begins_after:
            return
        try:
            self._record_digests(entry.index, digests())
        except Exception:
            fields = {"node": self.node, "index": entry.index}
            _log.exception("the state cannot be compared with the other replicas", extra={"aioraft": fields})

    def restart(self) -> None:
        """Forget when the next comparison is due, because a snapshot was restored."""
        self.due_ns = 0
        if self._idle_check is not None:
            self._idle_check.expect(0)

    def _record_digests(self, index: int, digests: Digests) -> None:
        """Keep the digests of the state at an entry, and report them to the other nodes."""
        if self.migrated is not None:
            migration_count, migrated_at = self.migrated
            digests = {**digests, MIGRATION_PART: (migration_count, 0, migrated_at)}
        if self.raised is not None:
            # The two zeros stand in for the digests of type and content, so the history never differs as a digest.
            digests = {**digests, RAISED_PART: (0, 0, *self.raised.history.as_numbers())}
        if self.digest_version is not None and STATE_DIGEST_PART in digests:
            self._find_first_version(self.digest_version)
            digests = {**digests, VERSION_PART: self.digest_version.as_part()}
        self._digests_by_index[index] = digests
        if len(self._digests_by_index) > _DIGEST_HISTORY_MAX:
            self._digests_by_index.popitem(last=False)
        if self._loop is not None:
            self._loop.call_soon(self._report)

    def _report(self) -> None:
        """Propose the newest digests as a report to the other nodes.

        Only one report is pending at a time, because a node that catches up computes many digests before its report is
        applied.
        """
        if (
            self._driver is None
            or not _knows_leader(self._driver)
            or not (self._pending_report is None or self._pending_report.done())
        ):
            return
        index, digests = next(reversed(self._digests_by_index.items()))
        with contextlib.suppress(NodeClosedError, FatalError):
            self._pending_report = self._propose(self._driver, index, digests)
            self._pending_report.add_done_callback(lambda _: self._report_after(index))

    def _report_after(self, index: int) -> None:
        """After the report for `index` has ended: send the next one, if newer digests were computed meanwhile."""
        if max(self._digests_by_index) > index:
            self._report()

    def _propose(self, driver: DriverHandle, index: int, parts: Mapping[str, Sequence[Any]]) -> asyncio.Future[Any]:
        """Propose an entry with `parts`, and return its future, whose failure may be ignored.

        `index` is that of the digests for a report, 0 for a request, or `ANNOUNCEMENT`. Reports and announcements
        also list the peers from which this node differs.
        """
        if self.observer is not None and index != 0:
            parts = {**parts, **self.observer.announced_parts()}
        report = json.dumps(DigestReport(index, parts), separators=(",", ":")).encode()
        # An entry of the kind `NOTE` reaches every replica, and is not passed to the application.
        proposed = driver.propose(self._encode_note(self.node, report), _REPORT_TIMEOUT_S, NOTE)
        ignore_failure(proposed)  # a failed report does no harm
        return proposed

    def receive(self, entry: Entry, node: int, report: bytes, digests: Callable[[], Digests]) -> None:
        """Handle a report, request or announcement that `node` has sent in `entry`. Called inside `apply`.

        A report is compared with this node's digests for the same index. A request is answered with `digests()`.
        """
        index, theirs = DigestReport(*json.loads(report))
        if index == 0:
            if self._idle_check is not None and entry.timestamp_ns >= self.due_ns:  # the next command reaches `compare`
                self._idle_check.cancel()
            return self._compare_at(entry, digests)
        if self.observer is not None:
            self.observer.receive(node, theirs)
        if self.rows is not None and index == ANNOUNCEMENT:
            self.rows.receive(plain_index(entry.index), node, theirs)
        ours = self._digests_by_index.get(index)
        if ours is None:
            return
        was_in_doubt = self.is_in_doubt
        if self.digest_version is not None:
            self.digest_version.compare(plain_index(index), ours, theirs, is_own=node == self.node)
        if node != self.node:
            self._is_requested = False
            self._compare_reports(node, index, ours, theirs)
        elif theirs.get(MIGRATION_PART) == [*ours.get(MIGRATION_PART, ())]:  # not one of the previous build
            self._stop_waiting_for(node)
        if self.is_in_doubt != was_in_doubt:
            self.on_doubt_changed()

    def _compare_reports(self, node: int, index: int, ours: Digests, theirs: Mapping[str, Any]) -> None:
        """Compare our digests at `index` with those of the peer `node`, and show or clear the divergence in the status.

        If they differ and the peer has run the same migrations at a later index, adopt its state.
        """
        part = next((part for part, digest in sorted(ours.items()) if differs(digest, theirs.get(part))), None)
        match self.migrated, theirs.get(MIGRATION_PART):
            # Both nodes have run the same number of migrations, but on snapshots of different indexes.
            case (count, at), [their_count, _, their_index] if their_count == count and their_index != at:
                if part is None:
                    self.migrated = count, max(at, their_index)
                    self._stop_waiting_for(node)
                elif self._loop is not None and their_index > at:
                    self._loop.call_soon(self._adopt_state, node, their_index)
            case _:
                self._stop_waiting_for(node)
        self._compared_at[node] = index
        self.proofs.compare(node, index, ours, theirs)
        # An entry that only one node has applied is the cause of whatever else differs.
        described = self._compare_raised(node, index, ours, theirs)
        if described is None and part is not None:
            described = self.describe_part(part, ours[part], theirs[part])
        if described is not None:
            self.show_difference(node, described, index)
        elif self._differences.pop(node, None) is not None:
            self._end_difference(node, index=index)

    def _end_difference(self, node: int, **fields: int) -> None:
        """Update the status after a difference from `node` has ended, and log it if it was the last.

        `fields` go into that record.
        """
        self._update_status(node)
        self._notify_observer()
        if node not in self.differing_peers():
            _log.warning(
                "the replicas of node %d and node %d are equal again%s",
                self.node,
                node,
                self._where,
                extra={"aioraft": {"node": self.node, "peer": node, **fields}},
            )

    @property
    def _where(self) -> str:
        """The words that name the group in a message; empty for the main log."""
        return "" if self._group is None else f" in group {self._group!r}"

    def _compare_raised(self, node: int, index: int, ours: Digests, theirs: Mapping[str, Any]) -> str | None:
        """Compare for which entries `apply` has raised, given both reports. Return what differs, or None."""
        if self.raised is None:
            return None
        # The history follows the two zeros that `_record_digests` puts in front of it.
        our_history = History.from_numbers(ours[RAISED_PART][2:])
        their_history = history_in(theirs)
        if self.rows is not None and their_history is not None:
            self.rows.handle_history(node, their_history)
        is_equal = has_equal_digest(ours, theirs)
        return self.raised.compare(node, index, our_history, their_history, has_equal_digest=is_equal)

    def show_tables(self, node: int, difference: tuple[str, int] | None) -> None:
        """Put into the status which tables differ on `node`, and as of which entry; or that none does."""
        if difference is not None:
            self._show(self._table_differences, node, *difference)
        elif self._table_differences.pop(node, None) is not None:
            self._end_difference(node)

    def show_difference(self, node: int, part: str, index: int) -> None:
        """Put into the status that `part` differs on `node`, as of the entry at `index`. Log it if it is new."""
        self._show(self._differences, node, part + self._where, index)

    def _show(self, differences: dict[int, str], node: int, part: str, index: int) -> None:
        """Record in `differences` that `part` differs on `node`, and update the status. Log an error if that is new."""
        if node not in differences:
            _log.error(
                "the replicas have diverged: %s is not the same on node %d and node %d, as of entry %d; do all nodes "
                "run the same program, does applying an entry depend only on the log and the state, and does a "
                "snapshot hold the whole state? `aioraft status` shows which replicas agree, and how to repair the "
                "others",
                part,
                self.node,
                node,
                index,
                extra={"aioraft": {"node": self.node, "peer": node, "index": index, "part": part}},
            )
        differences[node] = f"{part} differs on node {node}, as of entry {index}"
        self._update_status(node)
        self._notify_observer()

    def _adopt_state(self, node: int, index: int) -> None:
        """Start a repair from `node`, which has run the migrations later than this node, after the entry at `index`.

        If this fails, the difference stays reported, and the next comparison tries again.
        """
        self._migration_check = self._migration_check or PostMigrationCheck(self._request_missing_reports)
        self._migration_check.add([node])
        self._migration_check.schedule_retry(asyncio.get_running_loop())
        if self._driver is None or not (self._repair is None or self._repair.done()):
            return
        _log.warning(
            "node %d adopts the state of node %d, which ran the migrations later, after entry %d",
            self.node,
            node,
            index,
            extra={"aioraft": {"node": self.node, "peer": node, "index": index}},
        )
        with contextlib.suppress(NodeClosedError, FatalError):
            self._repair = self._driver.repair(node, _REPAIR_TIMEOUT_S)
            ignore_failure(self._repair)

    def describe_part(self, part: str, ours: Sequence[int], theirs: Sequence[int]) -> str:
        """Return the name of the part, with the key of the row if exactly one row of a table differs.

        A table has two sums in its digests: of the rows' hashes, and of these weighted by a number for each key. If one
        row differs, the quotient of the two differences is that row's number.
        """
        if self._find_key is None or len(ours) < 3 or len(theirs) < 3:
            return part
        row, remainder = divmod(ours[2] - theirs[2], ours[1] - theirs[1])
        key = None if remainder else self._find_key(part, row)
        return part if key is None else f"{part}[{key!r}]"


def _knows_leader(driver: DriverHandle) -> bool:
    """Whether this replica knows a leader, so that a proposal would not have to wait for an election."""
    _, _, leader, _ = driver.leadership
    return leader is not None


def _most_certain_difference(differences: Iterable[str]) -> str | None:
    """Return the first confirmed difference, or else the first that only says that a report is missing; or None.

    The status can show only one difference for each node, and an unconfirmed one must not hide a confirmed one.
    """
    first_unconfirmed = None
    for difference in differences:
        if not is_only_missing_report(difference):
            return difference
        first_unconfirmed = first_unconfirmed or difference
    return first_unconfirmed
