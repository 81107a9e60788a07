"""`Proofs`: remembers which peers' digests have proven that their state differs from this replica's (rule H7).

Not every difference between two reports is a proof. A result of `apply` may contain the time, or a node's ID. Another
build may compute `state_digest` differently (`DigestVersion`). And replicas that have run migrations at different
indexes converge by themselves.

A proof lasts until the digests are equal, also across restarts: it is stored in a *memo*, a named record in the node's
local log.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from ...._core import DriverHandle
from ..._wire._entries import plain_index
from ._digest_version import is_same_function
from ._digests import MIGRATION_PART, RESULT_PART, STATE_DIGEST_PART, Digests, differs

_MEMO: Final = "differences"


class Proof(NamedTuple):
    """The part of the state that has first differed, and the index of that comparison."""

    part: str
    at: int


class Proofs:
    """The proven differences of one replica."""

    __slots__ = ("_driver", "_on_change", "_replaced_at", "by_peer")

    def __init__(self, on_change: Callable[[], None]) -> None:
        self.by_peer: dict[int, Proof] = {}
        self._on_change = on_change
        self._driver: DriverHandle | None = None
        self._replaced_at = 0
        """The plain index of the last snapshot with which a diverged peer has replaced this state."""

    def attach(self, driver: DriverHandle) -> None:
        """Receive the driver, through which the memo is stored."""
        self._driver = driver

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load what the previous run has stored."""
        self.by_peer = {int(peer): Proof(*proof) for peer, proof in json.loads(memos.get(_MEMO, b"{}")).items()}

    def on_repair(self, index: int) -> None:
        """Forget all proofs, because a peer's snapshot at the plain `index` has replaced the state."""
        self._replaced_at = index
        self._replace({})

    def compare(self, peer: int, index: int, ours: Digests, theirs: Mapping[str, Sequence[int]]) -> None:
        """Add or remove the proof about `peer`, given both reports for `index`."""
        parts = [part for part, digest in sorted(ours.items()) if differs(digest, theirs.get(part))]
        has_other_result = RESULT_PART in parts
        if has_other_result:
            parts.remove(RESULT_PART)
        if not parts:
            self._replace({other: proof for other, proof in self.by_peer.items() if other != peer})
            return
        if STATE_DIGEST_PART in parts and not (has_other_result or is_same_function(ours, theirs)):
            parts.remove(STATE_DIGEST_PART)
        is_migrating = theirs.get(MIGRATION_PART, []) != [*ours.get(MIGRATION_PART, ())]
        if parts and not is_migrating and plain_index(index) > self._replaced_at:
            self._replace({peer: Proof(parts[0], index)} | self.by_peer)

    def _replace(self, by_peer: dict[int, Proof]) -> None:
        """Replace the proofs. If that changes them, store them for the next run."""
        if by_peer != self.by_peer:
            self.by_peer = by_peer
            if self._driver is not None:
                self._driver.store_memo(_MEMO, json.dumps(by_peer).encode())
            self._on_change()
