"""Deliberate bugs in transactions, which the checker of the bank must find. Each patches aioraft in this process.

All replicas get the same bug, so their comparison of states finds nothing.
"""

from __future__ import annotations

import os
from typing import Any
from unittest import mock

from aioraft._binding._log import _log
from aioraft.objects._replica._transactions._transaction_applier import Ledger
from aioraft.objects._tables._key_change_history import History
from aioraft.objects._transactions._attempt import Attempt
from aioraft.objects._wire._transactions import KEY, PREFIX, RANGE, Commit, Read

VARIABLE = "CHAOS_BREAKS"
"""Names the bug. A node needs it before it replays its log."""

_apply_steps, _result_of = Ledger._apply_steps, Attempt._result_of


def _apply_half(ledger: Ledger, commit: Commit, entry: Any) -> Any:
    """Of a transfer, only the line in the journal and the payer's side are applied."""
    return _apply_steps(ledger, commit._replace(steps=commit.steps[:2]) if len(commit.steps) == 4 else commit, entry)


async def _read_only_listed_keys(t: Attempt, call: Any, signature: Any) -> Any:
    """A read by prefix depends only on the keys that it has found."""
    result = await _result_of(t, call, signature)
    for read in [read for read in t.reads.subjects if read.scope in (PREFIX, RANGE) and call.method == "items"]:
        del t.reads.subjects[read]
        t.reads.subjects.update({Read(call.target._name, KEY, key): key for key in result})
    return result


BUGS: dict[str, Any] = {
    "missed-conflict": mock.patch.object(History, "has_changed", lambda *_: False),
    "phantom": mock.patch.object(Attempt, "_result_of", _read_only_listed_keys),
    "half-transaction": mock.patch.object(Ledger, "_apply_steps", _apply_half),
    # The grant is still checked when the call begins, but not at its entry.
    "early-fence": mock.patch.object(_log, "fence_of", lambda *_: (None, None)),
}


def enable() -> None:
    if (name := os.environ[VARIABLE]) in BUGS:
        BUGS[name].start()
