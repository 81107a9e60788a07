"""`ReleaseRepair`: repairs a `Database` replica that has diverged because the members ran different SQLite releases
(rule E30).

Releases round, sum and plan differently, so a new base image can split a database although none of the application's
code is involved. Either result is as good as the other. A replica that is outvoted (`Agreement`) therefore takes the
majority's state by itself. If no two voters agree, the leader's state counts.

A peer is *suspect* from when the releases are seen to differ, until a later pass over the rows finds it equal. Only a
difference from a suspect peer is put down to the releases, however late the pass finds it.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from ...._core import DriverHandle
from ..._errors import RaftError
from ..._runtime import runtime
from ..._runtime._tasks import start_task
from ..._wire._entries import plain_index
from ..._wire._status import from_driver
from ._agreement import Agreement, Voters
from ._state_comparison import StateComparison

_MEMO: Final = "sqlite releases"

_SUSPECT_PART: Final = "differs by release from"
"""The part of an announcement that lists the differing peers that are suspect. Such a peer may not know that the
releases have differed, if it ran aioraft 0.6.0 then."""

_KEPT_PART: Final = "has a write that failed on"
"""The part of an announcement that lists the peers which may have failed a write that its sender has applied."""

_SETTLE_S: Final = 2.0
"""A source must have been the choice for this long, because replicas finish the scan of a range at different times."""

_TURN_S: Final = 60.0
"""If no two voters agree, only enough of them repair at once to form a majority. The others wait this long, and then
find that majority, unless one of the first could not be repaired."""

_INTERVAL_S: Final = 300.0
_INTERVAL_PER_DURATION: Final = 20
"""While the releases differ, each write may cause a new difference. Repairs then pause for `_INTERVAL_S`, or for this
multiple of their duration if that is longer, so that a rollout finds the node ready."""

_RETRY_S: Final = 30.0
"""The pause after a repair that has failed."""

_COMPARISON_TIMEOUT_S: Final = 5.0
_REPAIR_TIMEOUT_S: Final = 3600.0

_log: Final = logging.getLogger("aioraft.copies")


class ReleaseRepair:
    """Tracks which differences the SQLite releases may have caused, and repairs this replica from a peer.

    All indexes are plain ones, without their epoch.
    """

    def __init__(self, comparison: StateComparison, release: str, on_change: Callable[[], None]) -> None:
        """`release` is this node's SQLite release. `on_change` must lead to a call of `review`."""
        self._comparison = comparison
        self._release = release
        self._on_change = on_change
        self._driver: DriverHandle | None = None
        self._has_new_release = False
        """Whether an earlier run had another release, and the peers have yet to become suspect for that."""
        self._suspects: dict[int, int] = {}
        """For each suspect peer, the last index at which the releases were seen to differ."""
        self._failed_alone: set[int] = set()
        """The peers that may have failed a write which this replica has applied."""
        self._keepers: set[int] = set()
        """The peers that have announced such a write of their own."""
        self._source: int | None = None
        self._source_since_s = math.inf
        self._repairing: asyncio.Task[None] | None = None
        self._retry_at_s = -math.inf
        self._next_while_mixed_s = -math.inf
        self._stored = b""

    def attach(self, driver: DriverHandle) -> None:
        """Receive the driver."""
        self._driver = driver

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load what the previous run has stored."""
        if _MEMO in memos:
            self._stored = memos[_MEMO]
            release, has_new_release, suspects, failed_alone = json.loads(self._stored)
            self._has_new_release = has_new_release or release != self._release
            self._suspects = {int(peer): index for peer, index in suspects.items()}
            self._failed_alone = set(failed_alone)
        self._store()

    def on_heartbeat(self) -> None:
        """Update the suspects. The releases may be equal again before the next comparison."""
        if self._stored:  # otherwise `begin` has yet to load them
            self._observe_releases()
            self._store()

    def _observe_releases(self) -> None:
        """Make the peers suspect if the releases differ now, or this node's has changed."""
        if self._driver is None or not (self._has_new_release or self._are_releases_mixed()):
            return
        differing = self._comparison.differing_peers()
        for peer in self._comparison.peers():
            self._has_new_release = False
            # A difference from before the releases were mixed has another cause.
            if peer in self._suspects or peer not in differing:
                self._suspects[peer] = plain_index(self._driver.applied)

    # What the comparisons have found. Called inside `apply`.

    def announced_parts(self, differing: Sequence[int]) -> dict[str, Sequence[int]]:
        """Return what this node adds to its announcements, given the peers from which it differs."""
        return {
            _SUSPECT_PART: [peer for peer in differing if peer in self._suspects],
            _KEPT_PART: [peer for peer in differing if peer in self._failed_alone],
        }

    def receive(self, node: int, parts: Mapping[str, Sequence[Any]]) -> None:
        """Update the suspects, before a report or an announcement of `node` is compared."""
        self._observe_releases()
        if self._driver is not None and self._comparison.node in parts.get(_SUSPECT_PART, ()):
            self._suspects.setdefault(node, plain_index(self._driver.applied))
        self._keepers.discard(node)
        if self._comparison.node in parts.get(_KEPT_PART, ()):
            self._keepers.add(node)
        self._store()

    def on_failed_alone(self, peer: int) -> None:
        """Record that `peer` may have failed a write which this replica has applied."""
        if peer not in self._failed_alone:
            self._failed_alone.add(peer)
            self._store()

    def on_equal_state(self, peer: int, index: int) -> None:
        """Handle a pass in which all rows, each as of `index` or later, were equal to those of `peer`."""
        if index > self._suspects.get(peer, math.inf):
            del self._suspects[peer]
        self._store()

    def _store(self) -> None:
        """Write the memo, if it has changed."""
        memo = json.dumps([self._release, self._has_new_release, self._suspects, sorted(self._failed_alone)]).encode()
        if self._driver is not None and memo != self._stored:
            self._stored = memo
            self._driver.store_memo(_MEMO, memo)

    # The repair

    def excused_peers(self) -> set[int]:
        """Return the peers whose difference must not make this node unready, because that would stop the rollout."""
        return set(self._suspects) if self._are_releases_mixed() else set()

    def describe_remedy(self, outvoted: Iterable[int]) -> str | None:
        """Return what becomes of these outvoted nodes, which may be this one; None if releases are not the cause."""
        node = self._comparison.node
        outvoted = set(outvoted)
        peers = set(self._comparison.differing_peers()) if node in outvoted else outvoted
        if not self._suspects.keys() >= peers:
            return None
        keepers = outvoted & (self._keepers | ({node} if self._failed_alone else set[int]()))
        if not keepers:
            return "the members have run different releases of SQLite, so the replicas will repair themselves"
        return (
            f"node {min(keepers)} has applied a write that failed on another release of SQLite. Once all nodes run the "
            f"same one, `aioraft repair --from {min(keepers)}` keeps that write, and any other source loses it"
        )

    def review(self, voters: Voters, majority: list[int], agreement: Agreement) -> None:
        """Begin a repair if one is due. `majority` has the voters that outvote this replica, if any do."""
        if self._repairing is not None or self._driver is None:
            return
        now_s = runtime.monotonic()
        sources = self._sources(voters, majority, agreement)
        source = min(voters.available.intersection(sources), default=None)
        if source != self._source:
            self._source = source
            self._source_since_s = now_s
        is_first_turn = majority or self._comparison.node in sorted(voters.ids - {source})[: voters.quorum - 1]
        due_s = max(self._source_since_s + (_SETTLE_S if is_first_turn else _TURN_S), self._retry_at_s)
        if self._are_releases_mixed():
            due_s = max(due_s, self._next_while_mixed_s)
        if source is not None and now_s >= due_s:
            self._repairing = start_task(self._repair(self._driver, source, sources), name="aioraft release repair")

    def _sources(self, voters: Voters, majority: list[int], agreement: Agreement) -> list[int]:
        """Return the peers whose common state this replica should take; empty if it must keep its own."""
        differing = self._comparison.differing_peers()
        self._failed_alone.intersection_update(differing)
        sources = majority
        is_split = voters.available >= voters.ids and agreement.is_fully_split(voters.ids)
        if not majority and is_split and voters.leader is not None and voters.leader in differing:
            sources = [voters.leader]
        is_by_release = self._comparison.proven_peers().intersection(self._suspects).issuperset(sources)
        # That write may have been acknowledged, and would be lost.
        has_own_write = not self._failed_alone.isdisjoint(sources)
        return sources if is_by_release and not has_own_write else []

    async def _repair(self, driver: DriverHandle, source: int, sources: list[int]) -> None:
        """Take the state of `source`, unless a last comparison shows a write that only this replica has applied."""
        node = self._comparison.node
        try:
            driver.pause_commands(f"node {node} is replacing its database, which another release of SQLite has changed")
            # The driver has paused the commands before it answers, so the comparison covers every write that this
            # replica can have acknowledged.
            await driver.read_barrier(_COMPARISON_TIMEOUT_S)
            await self._comparison.compare_with(source, _COMPARISON_TIMEOUT_S)
            if self._failed_alone.isdisjoint(sources) and source in self._comparison.proven_peers():
                await self._replace_state(driver, source)
        except (RaftError, TimeoutError) as error:
            self._retry_at_s = runtime.monotonic() + _RETRY_S
            fields = {"aioraft": {"node": node, "peer": source}}
            _log.warning("the database was not repaired from node %d: %r", source, error, extra=fields)
        finally:
            driver.pause_commands(None)
            self._repairing = None
            self._source = None
        self._on_change()

    async def _replace_state(self, driver: DriverHandle, source: int) -> None:
        """Replace the database by that of `source`, and log what has differed."""
        difference = self._comparison.describe(source)
        began_s = runtime.monotonic()
        try:
            index = await driver.repair(source, _REPAIR_TIMEOUT_S)
        finally:
            now_s = runtime.monotonic()
            self._next_while_mixed_s = now_s + max(_INTERVAL_S, _INTERVAL_PER_DURATION * (now_s - began_s))
        _log.warning(
            "node %d has replaced its database with that of node %d, as of entry %d, because the members have run "
            "different releases of SQLite, and %s",
            self._comparison.node,
            source,
            index,
            difference,
            extra={"aioraft": {"node": self._comparison.node, "peer": source}},
        )

    def _are_releases_mixed(self) -> bool:
        """Whether a connected peer runs another release of SQLite."""
        machine = None if self._driver is None else from_driver(self._driver.status()).machine
        return machine is not None and any(release != self._release for release in machine.sqlite_releases.values())
