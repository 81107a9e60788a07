"""`Quarantine`: takes a replica out of service while its state differs from that of a connected majority (rule H7).

A replica is *outvoted* if it differs in any way from a majority that agrees (`Agreement`). Backups then avoid it. If
the difference is proven to be one of the states (`StateComparison.proven_peers`), it does not lead. If that majority is
also connected, it is *quarantined*: it answers no calls, and the *driver*, the Rust side of the replica, sends its
clients away. A *probe* is a request for `/readyz`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import math
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

from ...._core import DriverHandle
from ..._errors import FatalError, NodeClosedError, ReadTimeoutError, WrongLoopError
from ..._runtime import runtime
from ..._runtime._coalesced_timeouts import call_later_weakly
from ..._wire._status import PeerStatus, Status, from_driver
from ._agreement import Agreement, Voters
from ._digests import DIFFERING_PART
from ._release_repair import ReleaseRepair
from ._state_comparison import StateComparison

_MEMO: Final = "agreement"

_UNAVAILABLE: Final = ("stalled", "hung disk")
"""The impairments with which a connected member cannot serve."""

_SETTLE_S: Final = 0.2
"""A majority must have lasted this long: its members may be about to announce that they differ from each other."""

_REVIEW_INTERVAL_S: Final = 0.25
_GROUP_REVIEW_INTERVAL_S: Final = 10.0
"""How often a replica that differs checks which peers are connected. Thousands of groups may differ at once."""

_REQUEST_INTERVAL_S: Final = 1.0
"""Limits the comparisons in an application whose commands often raise undeclared exceptions on all nodes."""

_RECONNECT_S: Final = 2.0
"""For this long after its start, a replica counts all peers as connected, so that a restart does not end a
quarantine."""

_FIRST_PROBES_S: Final = 5.0
"""For this long after the first probe, probes wait for a comparison. A deployment goes on after one 200."""

_log: Final = logging.getLogger("aioraft.copies")


class _Standing(NamedTuple):
    """Where a replica stands while it differs from a peer. The tuples are ordered from the best to the worst."""

    rank: int
    name: Literal["majority", "minority", "split"]
    summary: str


class Quarantine:
    """Decides whether this node's replica of one log may serve calls."""

    def __init__(
        self,
        comparison: StateComparison,
        on_change: Callable[[bool], None],
        group: str | None = None,
        of_main_log: Quarantine | None = None,
    ) -> None:
        """`on_change` gets whether the replica is quarantined now.

        For a group, `group` is its "kind/name", and `of_main_log` shows its standing in the node's status.
        """
        self.reason: str | None = None
        """Why this replica answers no calls. It names no key or table, because anybody can read it from `/readyz`."""
        self.is_declared: Callable[[BaseException], bool] | None = None
        """Says whether an exception of `apply` is named in `raises=`. Any other one is compared at once."""
        self.release_repair: ReleaseRepair | None = None
        """Set if the state is an `aioraft.sqlite.Database`."""
        self._comparison = comparison
        self._on_change = on_change
        self._group = group
        self._of_main_log = of_main_log
        self._agreement = Agreement()
        self._driver: DriverHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._ended: asyncio.Event | None = None
        """Exists during a quarantine."""
        self._majority: list[int] = []
        self._is_proven = False
        self._outvoted_since_s = math.inf
        self._started_s = math.inf
        self._announcement: asyncio.Future[object] | None = None
        self._needs_comparison = False
        self._requested_s = -math.inf
        self._first_probe_s: float | None = None
        self._standings: dict[str | None, _Standing] = {}
        """In the main log: the standing of each of the node's replicas that differs, by its group."""

    def attach(self, driver: DriverHandle) -> None:
        """Receive the running driver."""
        self._driver = driver
        self._started_s = runtime.monotonic()
        if self._comparison.differing_peers() or self._needs_comparison:
            self._review()

    # What `StateComparison` calls, also inside `apply`

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load the announcements that the previous run has seen."""
        if _MEMO in memos:
            self._agreement.announced = {int(node): peers for node, peers in json.loads(memos[_MEMO]).items()}
        if self._comparison.node in self._agreement.announced:
            self._outvoted_since_s = -math.inf
            self._needs_comparison = True
        if self.release_repair is not None:
            self.release_repair.begin(memos)

    def announced_parts(self) -> dict[str, Sequence[int]]:
        """Return what this node adds to each of its reports and announcements."""
        differing = self._comparison.differing_peers()
        if not differing:
            return {}
        of_repair = {} if self.release_repair is None else self.release_repair.announced_parts(differing)
        return {DIFFERING_PART: differing, **of_repair}

    def receive(self, node: int, parts: Mapping[str, Sequence[Any]]) -> None:
        """Record from which peers `node` differs, given its report or announcement."""
        if self.release_repair is not None:
            self.release_repair.receive(node, parts)
        if self._agreement.record(node, [*parts.get(DIFFERING_PART, ())]):
            if self._driver is not None:
                self._driver.store_memo(_MEMO, json.dumps(self._agreement.announced).encode())
            self.review_soon()

    def on_apply_failure(self, error: BaseException) -> None:
        """Have the replicas compared soon, unless `error` is declared."""
        if self.is_declared is not None and not self._needs_comparison and not self.is_declared(error):
            self._needs_comparison = True
            self.review_soon()

    def review_soon(self, delay_s: float = 0) -> None:
        """Decide again after `delay_s`, instead of at the time that was planned."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = call_later_weakly(delay_s, self._review)

    # Calls and probes

    async def wait_until_over(self, seconds: float | None) -> None:
        """Wait until this replica may answer, or has ended.

        After `seconds`, raise a `ReadTimeoutError` that says why it may not.
        """
        try:
            async with asyncio.timeout(seconds):
                while self._ended is not None and not self._ended.is_set():
                    await self._ended.wait()
        except TimeoutError:
            raise ReadTimeoutError(self.reason or "this node's replica has just been repaired: retry") from None

    def answer_probe(self) -> tuple[str | None, bool]:
        """Return why the node is not ready, or None; and whether the probe should ask again before it reports success.

        It should while the commands that this build has applied at its start have yet to be compared.
        """
        now_s = runtime.monotonic()
        if self._first_probe_s is None:
            self._first_probe_s = now_s
            self._needs_comparison |= self._comparison.has_uncompared_commands()
            self._requested_s = -math.inf
            self.review_soon()  # answering a worker's query must not propose
        if self.reason is not None or now_s >= self._first_probe_s + _FIRST_PROBES_S or self._driver is None:
            return self.reason, False
        if not self._may_be_quarantined_soon(self._voters(self._driver)):
            self._first_probe_s = -math.inf  # later comparisons delay no probe
            return None, False
        return None, True

    def _may_be_quarantined_soon(self, voters: Voters) -> bool:
        """Whether the first probe's comparison, or the verdict on it, is in progress and could still quarantine."""
        peers = (voters.ids & voters.available) - {self._comparison.node}
        is_unsent = self._needs_comparison and self._requested_s == -math.inf
        awaited = peers if is_unsent else peers & self._comparison.awaited_peers()
        is_settling = self._outvoted_since_s < math.inf and not self._majority
        is_in_progress = bool(awaited) or self._must_announce() or is_settling
        return is_in_progress and len(awaited | (peers & self._comparison.proven_peers())) >= voters.quorum

    # The decision

    def _review(self) -> None:
        """Do what is due: request a comparison, announce this node's differences, and begin or end the quarantine."""
        driver = self._driver
        if driver is None:
            return
        with contextlib.suppress(WrongLoopError, NodeClosedError, FatalError):  # a forked child, or the end
            if driver.stopped is None:
                self._compare_and_announce()
                differs = self._decide(driver)
                if self._outvoted_since_s < math.inf and not self._majority:
                    self.review_soon(_SETTLE_S)
                elif differs or self._needs_comparison or self._must_announce():
                    self.review_soon(_REVIEW_INTERVAL_S if self._group is None else _GROUP_REVIEW_INTERVAL_S)
                return
        if self._ended is not None:
            self._ended.set()  # the waiting calls then raise why the replica has ended

    def _compare_and_announce(self) -> None:
        """Propose the request for a comparison and this node's announcement, if they are due."""
        now_s = runtime.monotonic()
        if self._needs_comparison and now_s >= self._requested_s + _REQUEST_INTERVAL_S:
            self._requested_s = now_s
            # If the request is lost, `ApplyFailures` or the next period asks again.
            self._needs_comparison = bool(self._comparison.peers()) and self._comparison.request_once() is None
        if self._must_announce() and (self._announcement is None or self._announcement.done()):
            self._announcement = self._comparison.announce({})  # it gets `announced_parts`

    def _must_announce(self) -> bool:
        """Whether the peers from which this node differs have changed since its last announcement in the log."""
        return self._comparison.differing_peers() != self._agreement.announced.get(self._comparison.node, [])

    def _decide(self, driver: DriverHandle) -> bool:
        """Pass the verdict on this replica to the driver. Return whether the replica differs from any member."""
        node = self._comparison.node
        voters = self._voters(driver)
        differing = self._comparison.peers().keys() & self._comparison.differing_peers()
        majority = self._agreement.majority_against(node, voters.ids & differing, voters.quorum)
        now_s = runtime.monotonic()
        self._outvoted_since_s = min(self._outvoted_since_s, now_s) if majority else math.inf
        if now_s < self._outvoted_since_s + _SETTLE_S:
            majority = []

        witnesses = self._comparison.proven_peers().intersection(majority)
        is_proven = len(witnesses) >= voters.quorum
        if self.release_repair is not None:
            witnesses -= self.release_repair.excused_peers()
            self.release_repair.review(voters, majority, self._agreement)
        reason = self._describe_quarantine(majority) if self._can_serve_instead(witnesses, voters) else None
        if reason not in (None, self.reason):
            _log.error("this replica answers no calls: %s", reason, extra={"aioraft": {"node": node}})
        if (majority, is_proven, reason) != (self._majority, self._is_proven, self.reason):
            self._majority = majority
            self._is_proven = is_proven
            self._set_reason(reason)
            driver.set_divergence(majority, is_proven, reason)
        standing = self._standing(voters, differing) if differing else None
        (self._of_main_log or self).show_standing(self._group, standing)
        return bool(differing)

    def _can_serve_instead(self, witnesses: set[int], voters: Voters) -> bool:
        """Whether the voters in `witnesses`, which agree, are a connected majority.

        Most connected members must share their state. Otherwise two voters could take all learners out of service.
        """
        if len(witnesses & voters.available) < voters.quorum:
            return False
        return self._agreement.is_shared_by_most(min(witnesses), voters.available)

    def _voters(self, driver: DriverHandle) -> Voters:
        """Return the voters of this log, and which members could serve in place of this node."""
        status = from_driver(driver.status())
        members: list[Status | PeerStatus] = [status, *status.peers]
        ids = {member.id for member in members if member.votes}
        available = {member.id for member in members}
        if runtime.monotonic() >= self._started_s + _RECONNECT_S:
            # Only the main log's status has the connections.
            node_driver = (self._of_main_log or self)._driver or driver
            peers = status.peers if node_driver is driver else from_driver(node_driver.status()).peers
            available -= {peer.id for peer in peers if not peer.connected or peer.impairment in _UNAVAILABLE}
        return Voters(ids, available, status.leader)

    def _set_reason(self, reason: str | None) -> None:
        """Make calls wait for `reason`, or with None let them go on."""
        self.reason = reason
        self._on_change(reason is not None)
        if reason is not None:
            self._ended = self._ended or asyncio.Event()
        elif self._ended is not None:
            self._ended.set()
            self._ended = None

    # Texts

    def _describe_quarantine(self, majority: list[int]) -> str:
        """Return why this replica is quarantined, and what to do."""
        where = "" if self._group is None else f" in group {self._group!r}"
        plural = "s" if len(majority) > 1 else ""
        node = self._comparison.node
        remedy = self._remedy_for([node]) or f"roll back or fix its build, and then run {self._command(majority[0])}"
        return f"node {node} has diverged{where}: it differs from node{plural} {_as_majority(majority)}; {remedy}"

    def _remedy_for(self, outvoted: Iterable[int]) -> str | None:
        """Return what becomes of these nodes if releases of SQLite have made them differ; otherwise None."""
        return None if self.release_repair is None else self.release_repair.describe_remedy(outvoted)

    def _command(self, source: object) -> str:
        """Return the command that repairs this log from `source`."""
        group = "" if self._group is None else f" --group {shlex.quote(self._group)}"
        return f"`aioraft repair --from {source}{group}`"

    def _standing(self, voters: Voters, differing: set[int]) -> _Standing:
        """Return where this replica stands, given the peers from which it differs."""
        node = self._comparison.node
        where = "" if self._group is None else f"in group {self._group!r}, "
        if majority := self._majority:
            remedy = self._remedy_for([node]) or f"run {self._command(majority[0])}"
            return _Standing(1, "minority", f"{where}this node differs from {_as_majority(majority)}: {remedy}")
        alike = voters.ids - differing
        if len(alike) >= voters.quorum and self._agreement.has_majority(alike, voters.quorum):
            who = f"node {min(differing)} differs" if len(differing) == 1 else f"nodes {_listed(differing)} differ"
            remedy = self._remedy_for(differing) or f"run {self._command(node)}"
            return _Standing(0, "majority", f"{where}{who} from a majority that agrees with this node: {remedy}")
        remedy = f"choose the correct node, and run {self._command('NODE')}"
        return _Standing(2, "split", f"{where}no majority is known to agree: {remedy}")

    def show_standing(self, group: str | None, standing: _Standing | None) -> None:
        """In the main log: record the standing of the node's replica of `group`, and show the worst in the status."""
        if self._standings.get(group) == standing or self._driver is None:
            return
        if standing is None:
            del self._standings[group]
        else:
            self._standings[group] = standing
        worst = max(self._standings.values(), default=None)
        self._driver.set_standing(worst and worst.name, worst and worst.summary)


def _as_majority(voters: list[int]) -> str:
    """Return voters as "2 and 3, which agree"."""
    return f"{_listed(voters)}, which agree" if len(voters) > 1 else f"{voters[0]}, the only voter"


def _listed(nodes: Iterable[int]) -> str:
    """Return node IDs as "2, 3 and 4"."""
    *others, last = sorted(nodes)
    return f"{', '.join(map(str, others))} and {last}" if others else str(last)
