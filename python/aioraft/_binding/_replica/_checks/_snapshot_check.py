"""`SnapshotCheck`: in tests, finds a snapshot that has lost a part of the state.

A node that closes takes a snapshot, and its next run begins with it. If `snapshot` or `restore` leaves out a field,
that restart loses acknowledged data without any error. Production cannot tell this from a new build whose
`state_digest` is another function, and must not refuse that one. A test can afford a digest of the code, which tells
the two apart.

The digests are stored in a *memo*: a named record in the node's local log, which its next run gets back.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ...._core import DriverHandle
from ..._runtime._code_digest import digest_of
from ..._state_machine import StateMachine
from ._digests import value_digest

_MEMO: Final = "snapshot"


def lost_state_text(machine: StateMachine[Any]) -> str:
    """Return the explanation for a state machine whose `state_digest` has changed across `snapshot` and `restore`."""
    return (
        f"{type(machine).__name__}.state_digest() returns a different value after restore() than when snapshot() was "
        "called. Either snapshot() or restore() omits part of the state, so each restart would lose that part: make "
        "both handle every field that apply changes"
    )


def state_digest_of(machine: StateMachine[Any]) -> int | None:
    """Return a hash of the state machine's `state_digest()`.

    Return None if it has none, or if that method raises, which the comparison of the replicas logs.
    """
    try:
        state = machine.state_digest()
    except Exception:
        return None
    return None if state is None else value_digest(state)


class _SnapshotDigest(NamedTuple):
    """The digest of the state from which a snapshot was taken."""

    snapshot_index: int
    digest: int


class SnapshotCheck:
    """Compares the state's digest at a snapshot with its digest after the next run has restored that snapshot."""

    def __init__(self, machine: StateMachine[Any]) -> None:
        self._machine = machine
        # This hashes the code of the state machine's class, so that a run with edited code skips the check.
        self._code = digest_of(type(machine))
        self._expected: _SnapshotDigest | None = None
        """The index of the last run's last snapshot, and the digest of its state, if this code has taken it."""

    def begin(self, memos: Mapping[str, bytes]) -> None:
        """At startup: load the digest of the previous run's last snapshot, unless that run had other code."""
        memo = json.loads(memos.get(_MEMO, b"{}"))
        if memo.get("code") == self._code:
            self._expected = _SnapshotDigest(memo["index"], memo["digest"])

    def on_capture(self, driver: DriverHandle, index: int) -> None:
        """Store the digest of the state, and that of the code, when a snapshot is taken at `index`."""
        if (digest := state_digest_of(self._machine)) is not None:
            driver.store_memo(_MEMO, json.dumps({"index": index, "code": self._code, "digest": digest}).encode())

    def on_restore(self, driver: DriverHandle, index: int) -> str | None:
        """Check the state that was restored from the snapshot at `index`. Return what is wrong with it, or None."""
        expected = self._expected
        self._expected = None
        if expected is None or expected.snapshot_index != index:
            # This may be another node's snapshot, which a repair can send for the very index of the memo.
            driver.store_memo(_MEMO, b"{}")
            return None
        if state_digest_of(self._machine) == expected.digest:
            return None
        return f"the snapshot of index {index} is incomplete: {lost_state_text(self._machine)}"
