"""`DigestVersion`: tells a changed `state_digest` from a changed state (rule H7).

Two different digests show different states only if the same function has computed both. A node cannot read that from
the code alone, because the function may return a checksum that `apply` maintains. So it also tracks a *version*, which
nodes share while their functions are known to agree:

- The initial members of a cluster begin with version 0.
- A restarted node keeps its version if it reproduces the digest that it stored with its snapshot.
- Any other node has none, until one of its digests equals that in another report. All nodes that see this then take
  the index of that comparison as their version.

The version is stored in a *memo*: a named record in the node's local log, which its next run gets back.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from ...._core import DriverHandle
from ..._runtime._code_digest import digest_of_method
from ..._state_machine import StateMachine
from ._digests import Digests, has_equal_digest
from ._snapshot_check import state_digest_of

VERSION_PART: Final = "state_digest() version"
"""The part of a report with the version, and a hash of the method's code. These follow two zeros, so this part never
differs as a digest."""

_UNKNOWN: Final = -1
_VERSION_AT: Final = 2
_MEMO: Final = "digest version"


class DigestVersion:
    """The version of one replica's `state_digest`. All indexes are plain ones, without their epoch."""

    __slots__ = ("_driver", "_machine", "_previous_version", "_snapshot", "_version")

    def __init__(self, machine: StateMachine[Any]) -> None:
        self._machine = machine
        self._driver: DriverHandle | None = None
        self._version = _UNKNOWN
        self._previous_version = _UNKNOWN
        """The version with which the previous run has computed the digest in `_snapshot`."""
        self._snapshot: tuple[int, int | None] = (0, None)
        """The index of the last snapshot that this node has taken, and the digest of its state."""

    def attach(self, driver: DriverHandle) -> None:
        """Receive the driver, through which the memo is stored."""
        self._driver = driver

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load what the previous run has stored."""
        if _MEMO in memos:
            self._previous_version, index, digest = json.loads(memos[_MEMO])
            self._snapshot = index, digest

    def begin_with_cluster(self) -> None:
        """Take the first version, because this is the first run of an initial member."""
        self._version = max(self._version, 0)

    def on_capture(self, index: int) -> None:
        """Store the digest of the state from which the snapshot at `index` is taken."""
        self._snapshot = index, state_digest_of(self._machine)
        self._store()

    def on_own_restore(self, index: int) -> None:
        """Keep the previous run's version if this build computes the same digest for that run's snapshot."""
        if self._snapshot == (index, state_digest_of(self._machine)):
            self._version = max(self._version, self._previous_version)
        else:
            self._snapshot = (0, None)

    def as_part(self) -> tuple[int, ...]:
        """Return the numbers of `VERSION_PART`."""
        return 0, 0, self._version, _code_of(type(self._machine))

    def compare(self, index: int, ours: Digests, theirs: Mapping[str, Sequence[int]], *, is_own: bool) -> None:
        """Share a version with the sender of a report, if its digest at `index` equals ours.

        With `is_own` this node has sent it. That counts only if an earlier run did, with another version.
        """
        if VERSION_PART not in theirs or not has_equal_digest(ours, theirs):
            return
        versions = [report[VERSION_PART][_VERSION_AT] for report in (ours, theirs)]
        if is_own and versions[0] == versions[1]:
            return
        reported = [index if version == _UNKNOWN else version for version in versions]
        if max(reported) > self._version:
            self._version = max(reported)
            self._store()

    def _store(self) -> None:
        if self._driver is not None:
            self._driver.store_memo(_MEMO, json.dumps([self._version, *self._snapshot]).encode())


def is_same_function(ours: Mapping[str, Sequence[int]], theirs: Mapping[str, Sequence[int]]) -> bool:
    """Whether the same `state_digest` is known to have computed the digests in two reports."""
    part = ours.get(VERSION_PART)
    return part is not None and part[_VERSION_AT] != _UNKNOWN and theirs.get(VERSION_PART) == [*part]


@functools.cache
def _code_of(kind: type) -> int:
    """Return a hash of a class's `state_digest`, with the code that it calls."""
    return int(digest_of_method(kind, "state_digest")[:8], 16)
