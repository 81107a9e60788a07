"""Detects divergence by comparing for which entries a state machine's `apply` has raised on each node (rule E16).

An entry that one node applies and another one rejects leaves their states different. Without `state_digest` nothing
else shows that, because later results need not depend on it. So each node keeps a `History`, which costs nothing for an
entry that succeeds, and adds it to the digest reports that it sends to its peers through the log.

A node knows only the entries that it has applied itself: a snapshot has no history. The node stores its own history in
a *memo*: a named record in its local log, which its next run gets back. A *plain* index is one without the epoch in its
upper bits. The *driver* is the Rust side of the replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import zlib
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from ...._core import DriverHandle
from ..._errors import WrongLoopError
from ..._runtime._coalesced_timeouts import call_later_weakly
from ..._wire._entries import plain_index

_RECENT_MAX: Final = 32
"""How many of the newest entries that have raised are listed. Older ones count only in a sum."""

_MEMO: Final = "raised"


class History(NamedTuple):
    """The entries for which `apply` has raised on one node: the newest as a list, and all as a checksum.

    All indexes are plain ones.
    """

    replaced_at: int = 0
    """The index of the last snapshot that the node has received from another node."""
    total_since: int = 0
    total: int = 0
    """The sum of a digest of each index after `total_since` at which `apply` has raised."""
    gap_start: int = 0
    gap_end: int = 0
    """Whether `apply` raised for the entries after `gap_start`, through this one, is unknown: a run ended before it
    stored that."""
    recent_since: int = 0
    source: int = 0
    """The node that has sent the snapshot of `replaced_at`; 0 if that is unknown."""
    recent: tuple[int, ...] = ()
    """All indexes after `recent_since` at which `apply` has raised, except those in the gap."""

    def as_numbers(self) -> tuple[int, ...]:
        """Flatten this history into a tuple of numbers, for a digest report or a memo."""
        *fields, recent = self
        return (*fields, *recent)

    @classmethod
    def from_numbers(cls, numbers: Sequence[int]) -> History:
        """Rebuild a history from the result of `as_numbers`."""
        replaced_at, total_since, total, gap_start, gap_end, recent_since, source, *recent = numbers
        return cls(replaced_at, total_since, total, gap_start, gap_end, recent_since, source, tuple(recent))

    def with_raised(self, index: int) -> History:
        """Return this history with one more entry for which `apply` has raised. A full list drops its oldest index."""
        recent_since = self.recent_since
        recent = (*self.recent, index)
        if len(recent) > _RECENT_MAX:
            recent_since = recent[0]
            recent = recent[1:]
        return self._replace(total=self.total + _digest(index), recent_since=recent_since, recent=recent)

    def resumed(self, known_through: int, start: int) -> History:
        """Return the history with which a restarted node continues, given this one from its previous run.

        This history is complete through the index `known_through`. The new run applies the entries after `start`, so
        those are taken out. If `start` is beyond `known_through`, the entries in between become the gap.
        """
        if start < max(self.total_since, self.recent_since):
            # The entries that will be applied again cannot be taken out of the sum.
            return History(self.replaced_at, total_since=start, recent_since=start, source=self.source)
        replayed = [index for index in self.recent if index > start]
        kept = tuple(index for index in self.recent if index <= start)
        if start <= known_through:
            return self._replace(total=self.total - sum_of_digests(replayed), recent=kept)
        # A history can hold only one gap, so the list now begins after the previous gap.
        recent_since = max(self.recent_since, self.gap_end)
        kept = tuple(index for index in kept if index > recent_since)
        return History(self.replaced_at, start, 0, known_through, start, recent_since, self.source, kept)

    def knows(self, index: int) -> bool:
        """Whether this history can say if `apply` raised for the entry at `index`: it did if the index is
        in `recent`.
        """
        return index > self.recent_since and not self.gap_start < index <= self.gap_end

    def describe_change(self, before: History, through: int) -> str | None:
        """Return how this history of a replay differs from the previous run's. Both end at the entry `through`.

        Return None if they are equal, or cannot be compared because they begin at different entries.
        """
        if self.total_since != before.total_since or self.total == before.total:
            return None
        for index in sorted(set(self.recent) ^ set(before.recent)):
            if index in self.recent and before.knows(index):
                return f"it now raises for entry {index}, which it had accepted"
            if index in before.recent and self.knows(index):
                return f"it now accepts entry {index}, for which it had raised"
        return f"it now raises for other entries through {through}"


def _digest(index: int) -> int:
    """Return a hash of an index. Unlike the indexes themselves, hashes rarely add up to the same sum by chance."""
    return zlib.crc32(index.to_bytes(8))


def sum_of_digests(indexes: Iterable[int]) -> int:
    """Return what these entries add to `History.total`."""
    return sum(map(_digest, indexes))


class Verdict(NamedTuple):
    """The result of the last comparison with one peer. The default describes two nodes before their first entry."""

    compared_at: int = 0
    our_since: int = 0
    """Our `History.total_since` at that comparison. `their_since` is the peer's."""
    their_since: int = 0
    offset: int = 0
    """The peer's `History.total` minus ours. It stays the same while both raise for the same entries."""
    equal_at: int = 0
    """The last index at which `state_digest` was equal on both nodes. Earlier entries no longer matter."""
    differs_after: int = 0
    differs_through: int = 0
    """Only one of the nodes has raised for an entry after `differs_after`, through this one; 0 if none is known."""

    def describe(self) -> str | None:
        """Return the phrase that names the divergence in the status and the log; None if there is none."""
        if not self.differs_through:
            return None
        if self.differs_through == self.differs_after + 1:
            return f"whether apply raised for entry {self.differs_through}"
        return f"where apply raised between entries {self.differs_after} and {self.differs_through}"


def compare_histories(
    before: Verdict, index: int, ours: History, theirs: History, *, has_equal_digest: bool, differing: Container[int]
) -> Verdict:
    """Compare our history with a peer's as of the entry at `index`, and return the verdict that follows `before`.

    A divergence stays until it is known to be over: by equal state digests, a repair, or a replay that agrees.

    `differing` has the peers from which this node is known to differ. A snapshot from one of them repairs nothing.
    """
    now = Verdict(index, ours.total_since, theirs.total_since, theirs.total - ours.total, before.equal_at)
    if has_equal_digest:
        return now._replace(equal_at=index)
    one_sided = [
        raised
        for raised in sorted(set(ours.recent) ^ set(theirs.recent))
        if raised > before.equal_at and ours.knows(raised) and theirs.knows(raised)
    ]
    has_same_start = now.our_since == now.their_since
    # The histories are known to agree for all entries after this one.
    agree_after = index
    if has_same_start and now.offset == 0:
        agree_after = now.our_since
    elif not one_sided:
        agree_after = max(ours.recent_since, ours.gap_end, theirs.recent_since, theirs.gap_end)

    if before.differs_through:
        is_repaired = theirs.replaced_at > before.differs_after and theirs.source not in differing
        is_replayed_alike = agree_after <= before.differs_after  # a restart has applied the entry with other code
        if not (is_repaired or is_replayed_alike):
            return now._replace(differs_after=before.differs_after, differs_through=before.differs_through)
    if one_sided:
        return now._replace(differs_after=one_sided[0] - 1, differs_through=one_sided[0])

    # More entries may have raised than the lists hold. Then only the sums show a difference.
    if (now.our_since, now.their_since) == (before.our_since, before.their_since):
        summed_after = before.compared_at
        expected_offset = before.offset
    elif has_same_start and before.equal_at <= now.our_since:
        summed_after = now.our_since
        expected_offset = 0
    else:
        return now  # the sums cover different entries, so this offset is the first one to compare with
    if now.offset != expected_offset and agree_after > summed_after:
        return now._replace(differs_after=summed_after, differs_through=index)
    return now


def may_have_failed_alone(before: Verdict, verdict: Verdict, ours: History, theirs: History) -> bool:
    """Whether the peer may have raised for an entry that this node has applied, between two verdicts about it."""
    if not verdict.differs_through:
        return False
    theirs_only = [index for index in theirs.recent if index > verdict.equal_at and index not in ours.recent]
    if any(map(ours.knows, theirs_only)):
        return True
    is_all_listed = max(theirs.recent_since, theirs.gap_end) <= before.compared_at
    if is_all_listed and all(index <= before.compared_at for index in theirs_only):
        return False
    # The lists are too short. The sums still show whether this node's own failures are the whole difference.
    if (before.our_since, before.their_since) != (verdict.our_since, verdict.their_since):
        return True
    ours_only = [it for it in ours.recent if it > before.compared_at and theirs.knows(it) and it not in theirs.recent]
    return before.offset - verdict.offset != sum_of_digests(ours_only)


class PeerComparison(Protocol):
    """What `ApplyFailures` needs of the `StateComparison` of its log."""

    @property
    def overdue_s(self) -> float:
        """The seconds after a command within which a comparison covers it, if further commands follow."""
        ...

    def peers(self) -> dict[int, bool]:
        """Return the other members of the log, and whether each is connected."""
        ...

    def differing_peers(self) -> list[int]:
        """Return the peers that the status shows as diverged, for any reason."""
        ...

    def request(self) -> None:
        """Ask all nodes to compare their states now."""
        ...

    def show_difference(self, node: int, part: str, index: int) -> None:
        """Show in the status that `part` differs on `node`, as of the entry at `index`."""
        ...

    def on_apply_failure(self, error: BaseException) -> None:
        """Handle an exception that `apply` has raised on this node."""
        ...


class ApplyFailures:
    """Keeps this node's `History` for one log, and the `Verdict` of its last comparison with each peer.

    The driver calls `begin`, `add` and the methods `on_*` (`replay_check.rs`), with plain indexes.
    """

    __slots__ = (
        "__weakref__",
        "_compared_through",
        "_comparison",
        "_drifted_at",
        "_driver",
        "_durable_index",
        "_own_snapshot",
        "_start",
        "_timer",
        "_verdicts",
        "history",
        "on_failed_alone",
    )

    def __init__(self, comparison: PeerComparison, durable_index: int) -> None:
        """`durable_index` is the position of a state that is durable by itself, and otherwise 0."""
        self.history = History()
        self.on_failed_alone: Callable[[int], None] | None = None
        """Gets each peer that may have raised for an entry which this node has applied."""
        self._drifted_at = 0
        """The last comparison that has shown further entries for which only one side has raised."""
        self._durable_index = durable_index
        self._comparison = comparison
        self._driver: DriverHandle | None = None
        self._verdicts: dict[int, Verdict] = {}
        self._start: int | None = None
        """The index after which this run applies entries. None before `begin`, and without a data directory."""
        self._own_snapshot = 0
        """The index of the snapshot with which this run begins, until that is restored."""
        self._compared_through = 0
        """A comparison has covered the entries through this one, or was asked for."""
        self._timer: asyncio.TimerHandle | None = None

    def attach(self, driver: DriverHandle) -> None:
        """Receive the driver, through which the memo is stored."""
        self._driver = driver

    def begin(self, memos: Mapping[str, bytes], snapshot: int, source: int) -> None:
        """At startup: load the history and the verdicts of the previous run from `memos`, and show any divergence
        again.

        `snapshot` is the index of the snapshot with which this run begins. If `source` is not 0, the run begins with
        that node's state instead.
        """
        # A state that is durable by itself may be ahead of the snapshot, and then continues from its own position.
        self._start = start = max(snapshot, self._durable_index)
        self._own_snapshot = 0 if source else snapshot
        if _MEMO not in memos:
            self.history = History(total_since=start, recent_since=start)
            return
        memo = json.loads(memos[_MEMO])
        self.history = History.from_numbers(memo["history"]).resumed(memo["through"], start)
        self._verdicts = {int(peer): Verdict(*numbers) for peer, numbers in memo["verdicts"].items()}
        self._compared_through = memo["compared"]
        for peer, verdict in self._verdicts.items():
            if (part := verdict.describe()) is not None:
                self._comparison.show_difference(peer, part, verdict.compared_at)
        self._schedule_comparison()

    def add(self, index: int, error: BaseException | None) -> None:
        """Record that `apply` has raised for the entry at `index`.

        With None for `error`, a version upgrade has failed.
        """
        if self._start is not None and plain_index(index) <= self._start:
            return  # it is in the tail of a restored backup, and so a part of the snapshot
        self.history = self.history.with_raised(plain_index(index))
        if error is not None:
            self._comparison.on_apply_failure(error)
        self._schedule_comparison()

    def on_capture(self, _: int) -> None:
        """Store the history when a snapshot is taken: the next run may begin with it, and needs the history
        up to here.
        """
        self.store()

    def on_restore(self, index: int, source: int) -> None:
        """Begin a new history after a restore, unless the snapshot is this node's own one at startup.

        `source` is the peer that has sent the snapshot, or 0 if that is unknown.
        """
        own_snapshot = self._own_snapshot
        self._own_snapshot = 0
        if index == own_snapshot:
            return
        differing = self.differing()
        self.history = History(replaced_at=index, total_since=index, recent_since=index, source=source)
        # A node that only catches up from a peer with the same state differs from the others as it did.
        is_same_state = source != 0 and source not in differing
        self._verdicts = {peer: self._verdicts[peer] for peer in differing if is_same_state}
        self.store()
        if self._comparison.differing_peers():  # the peers show it until they get this node's next report
            self._comparison.request()

    def differing(self) -> list[int]:
        """Return the peers for which an entry is known at which only one of the two nodes has raised."""
        return [peer for peer, verdict in self._verdicts.items() if verdict.differs_through]

    def compare(
        self, peer: int, index: int, ours: History, theirs: History | None, *, has_equal_digest: bool
    ) -> str | None:
        """Update the verdict about `peer` from both histories as of the entry at `index`. Return what differs, or None.

        `theirs` is None if the peer reports no history: it has no state machine.
        """
        index = plain_index(index)
        before = self._verdicts.get(peer, Verdict())
        # A replay applies old reports again, and a report can come after a repair that has followed it.
        if index <= max(before.compared_at, self.history.replaced_at):
            return before.describe()
        if theirs is not None:
            verdict = compare_histories(
                before, index, ours, theirs, has_equal_digest=has_equal_digest, differing=self.differing()
            )
            if self.on_failed_alone is not None and may_have_failed_alone(before, verdict, ours, theirs):
                self.on_failed_alone(peer)
        elif has_equal_digest:
            verdict = before._replace(compared_at=index, equal_at=index, differs_after=0, differs_through=0)
        else:
            verdict = before._replace(compared_at=index)
        if verdict.offset != before.offset:
            self._drifted_at = index
        self._set_verdict(peer, before, verdict)
        return verdict.describe()

    def note_equal_state(self, peer: int, index: int) -> None:
        """End the divergence from `peer`, because the check of a database's rows has found all of them equal.

        Each range of rows was compared at `index` or later, so only failures through that index no longer matter.
        """
        before = self._verdicts.get(peer, Verdict())
        if before.differs_through and max(before.differs_through, self._drifted_at) <= index:
            self._set_verdict(peer, before, before._replace(equal_at=index, differs_after=0, differs_through=0))
            asyncio.get_running_loop().call_soon(self._comparison.request)  # which updates the status

    def _set_verdict(self, peer: int, before: Verdict, verdict: Verdict) -> None:
        """Replace the verdict about `peer`, and store the memo if it has changed in substance."""
        self._verdicts[peer] = verdict
        if verdict.describe() != before.describe():
            self.store()

    def is_compared(self, index: int) -> bool:
        """Whether this entry was compared with all connected peers. An absent one compares when it returns."""
        connected = [peer for peer, is_connected in self._comparison.peers().items() if is_connected]
        return all(self._verdicts.get(peer, Verdict()).compared_at >= index for peer in connected)

    def store(self) -> None:
        """Write the history and the verdicts into the memo, for the next run."""
        if self._driver is None or self._start is None:
            return
        memo: dict[str, object] = {
            "through": max(self._start, plain_index(self._driver.applied)),
            "history": self.history.as_numbers(),
            "verdicts": self._verdicts,
            "compared": self._compared_through,
        }
        self._driver.store_memo(_MEMO, json.dumps(memo, separators=(",", ":")).encode())

    def _schedule_comparison(self) -> None:
        """Start a timer that requests a comparison, if the latest failure has not been compared by then.

        Only a later command triggers a comparison, so the last commands before an idle period would never be compared.
        """
        if self._timer is not None or not self.history.recent or self.history.recent[-1] <= self._compared_through:
            return
        self._timer = call_later_weakly(
            self._comparison.overdue_s, self._request_unless_compared, self.history.recent[-1]
        )

    def _request_unless_compared(self, index: int) -> None:
        """The timer's callback: request a comparison unless one has covered the failure at `index`.

        It also drops the verdicts about removed members, and restarts the timer for any later failure.
        """
        self._timer = None
        with contextlib.suppress(WrongLoopError):  # this is a forked child
            if self._driver is None or self._driver.stopped is not None:
                return
            peers = self._comparison.peers()
            self._verdicts = {peer: verdict for peer, verdict in self._verdicts.items() if peer in peers}
            if not self.is_compared(index):
                self._comparison.request()
            self._compared_through = index
            self.store()
            self._schedule_comparison()
