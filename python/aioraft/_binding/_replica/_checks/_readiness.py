"""`Readiness`: takes a node out of service if its `apply` has failed where a majority has succeeded (rule H7).

A *witness* is a peer that has applied an entry for which this node raised an undeclared exception. The node is unready
while a majority of the voters are connected witnesses, no two of which differ.

Each node announces in the log from which peers it differs, and counts only the witnesses that it has announced. So no
member of that majority is unready too: its own majority would overlap this one, in a node from which it has announced
that it differs.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import math
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from ...._core import DriverHandle
from ..._errors import FatalError, NodeClosedError
from ..._runtime import runtime
from ..._runtime._futures import ignore_failure
from ..._wire._digest_reports import DigestReport
from ..._wire._status import Status, from_driver
from ._apply_failures import ApplyFailures, History, Verdict, sum_of_digests
from ._digests import DIFFERING_PART, are_in_conflict
from ._state_comparison import StateComparison

_FAILURES_MAX: Final = 1024
_STORED_FAILURES_MAX: Final = 32

_REQUEST_INTERVAL_S: Final = 1.0
"""Limits the comparisons in an application whose commands often raise undeclared exceptions on all nodes."""

_STARTUP_S: Final = 5.0
"""For this long after the first probe, probes wait for a comparison that is due. A deployment goes on after one 200."""

_TRANSFER_BACKOFF_S: Final = 2.0
_TRANSFER_BACKOFF_MAX_S: Final = 300.0
"""A node with a higher priority than its peers gets the leadership back after each transfer."""

_log: Final = logging.getLogger("aioraft.copies")


class _Failure(NamedTuple):
    """An undeclared exception of `apply`. Its text is left out, because it may quote the command."""

    at: int
    exception: str


class Readiness:
    """Exists for a state machine in the cluster's own log. All indexes are plain ones."""

    def __init__(
        self, comparison: StateComparison, raised: ApplyFailures, is_declared: Callable[[BaseException], bool]
    ) -> None:
        self._comparison, self._raised, self._is_declared = comparison, raised, is_declared
        self._failures: deque[_Failure] = deque(maxlen=_FAILURES_MAX)
        self._witnesses: dict[int, _Failure] = {}
        self._announced: dict[int, list[int]] = {}
        """For each node, including this one, the peers from which it has last said that it differs."""
        self._legacy_reports: dict[int, DigestReport] = {}
        self._legacy_conflicts: dict[frozenset[int], bool] = {}
        """Release 0.3.0 announces nothing, so this node compares the reports of such peers with each other."""
        self._needs_comparison = False
        self._requested_s = -math.inf
        self._announcement: asyncio.Future[Any] | None = None
        self._first_probe_s: float | None = None
        self._transfer_at_s, self._transfer_backoff_s = -math.inf, _TRANSFER_BACKOFF_S
        self._logged_reason: str | None = None

    # What `ApplyFailures` calls

    def load(self, stored: Mapping[str, Any], start: int) -> None:
        """The entries after `start` will be applied again, perhaps by another build."""
        self._failures.extend(_Failure(*failure) for failure in stored["failures"] if failure[0] <= start)
        witnesses = {int(peer): _Failure(*failure) for peer, failure in stored["witnesses"].items()}
        self._witnesses = {peer: failure for peer, failure in witnesses.items() if failure.at <= start}
        self._announced = {int(node): peers for node, peers in stored["announced"].items()}
        self._needs_comparison = bool(witnesses) or stored["needs_comparison"]

    def save(self) -> dict[str, Any]:
        return {
            "failures": list(self._failures)[-_STORED_FAILURES_MAX:],
            "witnesses": self._witnesses,
            "announced": {node: peers for node, peers in self._announced.items() if peers},
            "needs_comparison": self._needs_comparison,
        }

    def add(self, index: int, error: BaseException) -> None:
        if not self._is_declared(error):
            self._failures.append(_Failure(index, type(error).__name__))
            self._needs_comparison = True

    def on_restore(self, still_differing: Container[int]) -> None:
        self._failures.clear()
        self._witnesses = {peer: failure for peer, failure in self._witnesses.items() if peer in still_differing}

    def on_verdict(self, peer: int, before: Verdict, verdict: Verdict, theirs: History | None) -> bool:
        """Decide whether `peer` is a witness, and return whether that has changed."""
        known = witnessed = self._witnesses.pop(peer, None)
        if not verdict.differs_through:
            witnessed = None
        elif theirs is not None and (known is None or known.at in theirs.recent):  # it may have replayed that entry
            witnessed = next(self._applied_by_peer(before, verdict, theirs), None)
        if witnessed is not None:
            self._witnesses[peer] = witnessed
        return witnessed != known

    def _applied_by_peer(self, before: Verdict, verdict: Verdict, theirs: History) -> Iterator[_Failure]:
        failures = [failure for failure in self._failures if verdict.equal_at < failure.at <= verdict.compared_at]
        yield from (failure for failure in failures if theirs.knows(failure.at) and failure.at not in theirs.recent)

        # Where many commands raise, the peer's list is too short. But its sum lacks exactly the one-sided failures.
        if (before.our_since, before.their_since) != (verdict.our_since, verdict.their_since):
            return
        new = [failure for failure in failures if failure.at > before.compared_at]
        by_class: dict[str, list[_Failure]] = {}
        for failure in new:
            by_class.setdefault(failure.exception, []).append(failure)
        for suspects in (new, *by_class.values(), *([failure] for failure in new)):
            if sum_of_digests(failure.at for failure in suspects) == before.offset - verdict.offset:
                yield from suspects

    # What `StateComparison` calls

    def receive(self, node: int, report: DigestReport) -> None:
        """Called inside `apply`, for each report and announcement."""
        if DIFFERING_PART in report.digests:
            self._legacy_reports.pop(node, None)
        else:
            for other, of_other in self._legacy_reports.items():
                if other != node and of_other.at == report.at:
                    self._legacy_conflicts[frozenset({node, other})] = are_in_conflict(report, of_other)
            self._legacy_reports[node] = report
        announced = [*report.digests.get(DIFFERING_PART, ())]
        if announced != self._announced.get(node, []):
            self._announced[node] = announced
            self._raised.store()

    # The decision

    def review(self, driver: DriverHandle) -> str | None:
        """Do what is due, and return why the node is not ready. Called about once a second, and after each probe."""
        now_s, (_, _, leader, _) = runtime.monotonic(), driver.leadership
        if self._needs_comparison and leader is not None and now_s >= self._requested_s + _REQUEST_INTERVAL_S:
            self._needs_comparison, self._requested_s = False, now_s
            if self._has_uncompared_failure() or self._raised.differing():
                self._comparison.request_once()  # if this is lost, `ApplyFailures` asks again later
        if self._must_announce() and (self._announcement is None or self._announcement.done()):
            self._announcement = self._comparison.announce({})
        if not self._witnesses:
            self._transfer_at_s, self._transfer_backoff_s = -math.inf, _TRANSFER_BACKOFF_S
        elif driver.leads and now_s >= self._transfer_at_s:
            self._transfer_leadership(driver)
        reason = self._why_unready(driver)
        if reason not in (None, self._logged_reason):
            _log.error("/readyz fails: %s", reason, extra={"aioraft": {"node": self._comparison.node}})
        self._logged_reason = reason
        return reason

    def answer_probe(self, driver: DriverHandle) -> tuple[str | None, bool]:
        """Return why the node is not ready, and whether the probe should ask again before it reports success."""
        if self._first_probe_s is None:
            self._first_probe_s, self._requested_s = runtime.monotonic(), -math.inf
        asyncio.get_running_loop().call_soon(self.review, driver)  # the answer to a worker's question must not propose
        is_starting = runtime.monotonic() < self._first_probe_s + _STARTUP_S
        return self._why_unready(driver), is_starting and (self._has_uncompared_failure() or self._must_announce())

    def _has_uncompared_failure(self) -> bool:
        return bool(self._failures) and not self._raised.is_compared(self._failures[-1].at)

    def _must_announce(self) -> bool:
        return self._comparison.differing_peers() != self._announced.get(self._comparison.node, [])

    def _why_unready(self, driver: DriverHandle) -> str | None:
        if not self._witnesses:
            return None
        status = from_driver(driver.status())
        if not (majority := self._agreeing_majority(status, _working_peers(status))):
            return None
        failure = max(self._witnesses[peer] for peer in majority)
        return (
            f"node {status.id} has diverged: its apply raised {failure.exception} for entry {failure.at}, which a "
            "majority of the voters applied successfully. Roll back or fix this node's build, and then run "
            f"`aioraft repair --from {majority[0]}`"
        )

    def _transfer_leadership(self, driver: DriverHandle) -> None:
        """A leader sends its state to each member that needs a snapshot, such as a witness that is down now."""
        status = from_driver(driver.status())
        if successors := _working_peers(status).intersection(self._agreeing_majority(status, self._witnesses)):
            self._transfer_at_s = runtime.monotonic() + self._transfer_backoff_s
            self._transfer_backoff_s = min(2 * self._transfer_backoff_s, _TRANSFER_BACKOFF_MAX_S)
            with contextlib.suppress(NodeClosedError, FatalError):
                ignore_failure(driver.transfer_leader(min(successors), _TRANSFER_BACKOFF_S))

    def _agreeing_majority(self, status: Status, candidates: Iterable[int]) -> tuple[int, ...]:
        """Return witnesses among `candidates` that are a majority of the voters and do not differ, or nothing."""
        voters = {peer.id for peer in status.peers if peer.votes}
        witnesses = sorted(voters.intersection(candidates, self._witnesses, self._announced.get(status.id, ())))
        for majority in itertools.combinations(witnesses, status.voters // 2 + 1):
            if not any(itertools.starmap(self._differs, itertools.permutations(majority, 2))):
                return majority
        return ()

    def _differs(self, one: int, other: int) -> bool:
        if one in self._legacy_reports and other in self._legacy_reports:
            return self._legacy_conflicts.get(frozenset({one, other}), False)
        return other in self._announced.get(one, ())


def _working_peers(status: Status) -> set[int]:
    return {peer.id for peer in status.peers if peer.connected and not peer.impairment}
