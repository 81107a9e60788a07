"""Compares for which entries a state machine's `apply` has raised on each node (rule E16).

An entry that one node applies and another one refuses leaves their states different. Without `state_digest` nothing
else shows that, because later results need not depend on it. So each node keeps a `History`, which costs nothing for an
entry that succeeds, and adds it to its reports (`_state_comparison`).

A node knows only the entries that it has applied itself: a snapshot has no history. The node stores its own as a memo
in its log, for its next run.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import zlib
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from ...._core import DriverHandle
from ..._errors import WrongLoopError
from ..._runtime._timeouts import call_later_weakly
from ..._wire._entries import plain_index

_RECENT_MAX: Final = 32
"""How many of the newest entries that have raised are listed. Older ones count only in a sum."""

_MEMO: Final = "raised"


class History(NamedTuple):
    """Where `apply` has raised on one node. All indexes are plain ones."""

    replaced_at: int = 0
    """The index of the last snapshot that the node has taken from another one."""
    total_since: int = 0
    total: int = 0
    """The sum of a digest of each index after `total_since` at which `apply` has raised."""
    gap_start: int = 0
    gap_end: int = 0
    """What became of the entries after `gap_start`, through this one, is unknown: a run ended before it stored that."""
    recent_since: int = 0
    source: int = 0
    """The node that has sent the snapshot of `replaced_at`; 0 if that is unknown."""
    recent: tuple[int, ...] = ()
    """All indexes after `recent_since` at which `apply` has raised, except those in the gap."""

    def as_numbers(self) -> tuple[int, ...]:
        *fields, recent = self
        return (*fields, *recent)

    @classmethod
    def from_numbers(cls, numbers: Sequence[int]) -> History:
        replaced_at, total_since, total, gap_start, gap_end, recent_since, source, *recent = numbers
        return cls(replaced_at, total_since, total, gap_start, gap_end, recent_since, source, tuple(recent))

    def with_raised(self, index: int) -> History:
        recent_since, recent = self.recent_since, (*self.recent, index)
        if len(recent) > _RECENT_MAX:
            recent_since, recent = recent[0], recent[1:]
        return self._replace(total=self.total + _digest(index), recent_since=recent_since, recent=recent)

    def resumed(self, known_through: int, start: int) -> History:
        """Return the history of a run that applies the entries after `start`. This one is from the run before."""
        if start < max(self.total_since, self.recent_since):
            # The entries that will be applied again cannot be taken out of the sum.
            return History(self.replaced_at, total_since=start, recent_since=start, source=self.source)
        repeated = [index for index in self.recent if index > start]
        kept = tuple(index for index in self.recent if index <= start)
        if start <= known_through:
            return self._replace(total=self.total - sum_of_digests(repeated), recent=kept)
        # There is room for one gap, so the list now begins after the former one.
        recent_since = max(self.recent_since, self.gap_end)
        kept = tuple(index for index in kept if index > recent_since)
        return History(self.replaced_at, start, 0, known_through, start, recent_since, self.source, kept)

    def knows(self, index: int) -> bool:
        """Whether `recent` says what became of this entry."""
        return index > self.recent_since and not self.gap_start < index <= self.gap_end


def _digest(index: int) -> int:
    return zlib.crc32(index.to_bytes(8))


def sum_of_digests(indexes: Iterable[int]) -> int:
    """Return what these entries add to `History.total`."""
    return sum(map(_digest, indexes))


class Verdict(NamedTuple):
    """The result of the last comparison with one peer. The default describes two nodes before their first entry."""

    compared_at: int = 0
    our_since: int = 0
    their_since: int = 0
    offset: int = 0
    """The peer's `History.total` less ours. It stays the same while both raise for the same entries."""
    equal_at: int = 0
    """The last index at which `state_digest` was equal on both nodes. Earlier entries no longer matter."""
    differs_after: int = 0
    differs_through: int = 0
    """Only one of the nodes has raised for an entry after `differs_after`, through this one; 0 if none is known."""

    def describe(self) -> str | None:
        if not self.differs_through:
            return None
        if self.differs_through == self.differs_after + 1:
            return f"whether apply raised for entry {self.differs_through}"
        return f"where apply raised between entries {self.differs_after} and {self.differs_through}"


def judge(
    before: Verdict, index: int, ours: History, theirs: History, *, has_equal_digest: bool, differing: Container[int]
) -> Verdict:
    """Compare two histories as of the entry at `index`. A difference stays until it is known to be over.

    `differing` has the peers from which this node is known to differ. A snapshot from one of them mends nothing.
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
        summed_after, expected_offset = before.compared_at, before.offset
    elif has_same_start and before.equal_at <= now.our_since:
        summed_after, expected_offset = now.our_since, 0
    else:
        return now  # the sums cover different entries, so this offset is the first one to compare with
    if now.offset != expected_offset and agree_after > summed_after:
        return now._replace(differs_after=summed_after, differs_through=index)
    return now


class Comparison(Protocol):
    """What `ApplyFailures` needs of the `StateComparison` of its log."""

    @property
    def overdue_s(self) -> float: ...

    def peers(self) -> dict[int, bool]: ...
    def differing_peers(self) -> list[int]: ...
    def request(self) -> None: ...
    def show_difference(self, node: int, part: str, index: int) -> None: ...


class Observer(Protocol):
    """What `ApplyFailures` tells the node's `Readiness`."""

    def load(self, stored: Mapping[str, Any], start: int) -> None: ...
    def save(self) -> dict[str, Any]: ...
    def add(self, index: int, error: BaseException) -> None: ...
    def on_restore(self, still_differing: Container[int]) -> None: ...
    def on_verdict(self, peer: int, before: Verdict, verdict: Verdict, theirs: History | None) -> bool: ...


class ApplyFailures:
    """The history of one log on this node, and the verdicts about its peers.

    The core calls `begin`, `add` and the methods `on_*` (`replay_check.rs`), with plain indexes.
    """

    __slots__ = (
        "__weakref__",
        "_compared_through",
        "_comparison",
        "_core",
        "_drifted_at",
        "_durable_index",
        "_own_snapshot",
        "_start",
        "_timer",
        "_verdicts",
        "history",
        "readiness",
    )

    def __init__(self, comparison: Comparison, durable_index: int) -> None:
        """`durable_index` is the position of a state that is durable by itself, and otherwise 0."""
        self.history = History()
        self.readiness: Observer | None = None
        """None in a group."""
        self._drifted_at = 0
        """The last comparison that has shown further entries for which only one side has raised."""
        self._durable_index = durable_index
        self._comparison = comparison
        self._core: DriverHandle | None = None
        self._verdicts: dict[int, Verdict] = {}
        self._start: int | None = None
        """The index after which this run applies entries. None before `begin`, and without a data directory."""
        self._own_snapshot = 0
        """The index of the snapshot with which this run begins, until that is restored."""
        self._compared_through = 0
        """A comparison has covered the entries through this one, or was asked for."""
        self._timer: asyncio.TimerHandle | None = None

    def attach(self, driver: DriverHandle) -> None:
        self._core = driver

    def begin(self, memos: Mapping[str, bytes], snapshot: int, source: int) -> None:
        """Continue the history of the last run. With a `source`, this run begins with that node's state instead."""
        self._start = start = max(snapshot, self._durable_index)
        self._own_snapshot = 0 if source else snapshot
        if _MEMO not in memos:
            self.history = History(total_since=start, recent_since=start)
            return
        memo = json.loads(memos[_MEMO])
        self.history = History.from_numbers(memo["history"]).resumed(memo["through"], start)
        self._verdicts = {int(peer): Verdict(*numbers) for peer, numbers in memo["verdicts"].items()}
        self._compared_through = memo["compared"]
        if self.readiness is not None and "readiness" in memo:  # release 0.3.0 drops this key
            self.readiness.load(memo["readiness"], start)
        for peer, verdict in self._verdicts.items():
            if (part := verdict.describe()) is not None:
                self._comparison.show_difference(peer, part, verdict.compared_at)
        self._remind()

    def add(self, index: int, error: BaseException | None) -> None:
        """`apply` has raised for this entry. Without `error`, it is an upgrade that has failed."""
        if self._start is not None and plain_index(index) <= self._start:
            return  # it is in the tail of a restored backup, and so a part of the snapshot
        self.history = self.history.with_raised(plain_index(index))
        if self.readiness is not None and error is not None:
            self.readiness.add(plain_index(index), error)
        self._remind()

    def on_capture(self, _: int) -> None:
        """The next run may begin with this snapshot, and then needs the history up to here."""
        self.store()

    def on_restore(self, index: int, source: int) -> None:
        """`source` is the peer that has sent the snapshot, or 0."""
        own_snapshot, self._own_snapshot = self._own_snapshot, 0
        if index == own_snapshot:
            return
        differing = self.differing()
        self.history = History(replaced_at=index, total_since=index, recent_since=index, source=source)
        # A node that only catches up from a peer with the same state differs from the others as it did.
        is_same_state = source != 0 and source not in differing
        self._verdicts = {peer: self._verdicts[peer] for peer in differing if is_same_state}
        if self.readiness is not None:
            self.readiness.on_restore(self._verdicts)
        self.store()
        if self._comparison.differing_peers():  # the peers show it until they get this node's next report
            self._comparison.request()

    def differing(self) -> list[int]:
        return [peer for peer, verdict in self._verdicts.items() if verdict.differs_through]

    def compare(
        self, peer: int, index: int, ours: History, theirs: History | None, *, has_equal_digest: bool
    ) -> str | None:
        """Return what differs between this node and `peer`, as of the entry at `index`.

        `theirs` is None if the peer reports no history: it has no state machine, or runs an older release.
        """
        index, before = plain_index(index), self._verdicts.get(peer, Verdict())
        # A replay meets old reports again, and a report can come after a repair that has followed it.
        if index <= max(before.compared_at, self.history.replaced_at):
            return before.describe()
        if theirs is not None:
            verdict = judge(before, index, ours, theirs, has_equal_digest=has_equal_digest, differing=self.differing())
        elif has_equal_digest:
            verdict = before._replace(compared_at=index, equal_at=index, differs_after=0, differs_through=0)
        else:
            verdict = before._replace(compared_at=index)
        if verdict.offset != before.offset:
            self._drifted_at = index
        self._set_verdict(peer, before, verdict, theirs)
        return verdict.describe()

    def note_equal_state(self, peer: int, index: int) -> None:
        """All data was equal on `peer`, each part at `index` or later. So the earlier entries no longer matter."""
        before = self._verdicts.get(peer, Verdict())
        if before.differs_through and max(before.differs_through, self._drifted_at) <= index:
            self._set_verdict(peer, before, before._replace(equal_at=index, differs_after=0, differs_through=0), None)
            asyncio.get_running_loop().call_soon(self._comparison.request)  # which updates the status

    def _set_verdict(self, peer: int, before: Verdict, verdict: Verdict, theirs: History | None) -> None:
        self._verdicts[peer] = verdict
        affects_readiness = self.readiness is not None and self.readiness.on_verdict(peer, before, verdict, theirs)
        if affects_readiness or verdict.describe() != before.describe():
            self.store()

    def is_compared(self, index: int) -> bool:
        """Whether this entry was compared with all connected peers. An absent one compares when it returns."""
        connected = [peer for peer, is_connected in self._comparison.peers().items() if is_connected]
        return all(self._verdicts.get(peer, Verdict()).compared_at >= index for peer in connected)

    def store(self) -> None:
        """Store what the next run needs."""
        if self._core is None or self._start is None:
            return
        memo: dict[str, object] = {
            "through": max(self._start, plain_index(self._core.applied)),
            "history": self.history.as_numbers(),
            "verdicts": self._verdicts,
            "compared": self._compared_through,
        }
        if self.readiness is not None:
            memo["readiness"] = self.readiness.save()
        self._core.store_memo(_MEMO, json.dumps(memo, separators=(",", ":")).encode())

    def _remind(self) -> None:
        """Comparisons follow commands, so the last ones before a silence would never be compared. Ask for it then."""
        if self._timer is not None or not self.history.recent or self.history.recent[-1] <= self._compared_through:
            return
        self._timer = call_later_weakly(self._comparison.overdue_s, self._ask_unless_compared, self.history.recent[-1])

    def _ask_unless_compared(self, index: int) -> None:
        self._timer = None
        with contextlib.suppress(WrongLoopError):  # this is a forked child
            if self._core is None or self._core.stopped is not None:
                return
            peers = self._comparison.peers()
            self._verdicts = {peer: verdict for peer, verdict in self._verdicts.items() if peer in peers}
            if not self.is_compared(index):
                self._comparison.request()
            self._compared_through = index
            self.store()
            self._remind()
