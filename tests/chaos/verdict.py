"""Checks a run: compares the replicas' reports with each other, and with the results that the callers got."""

from __future__ import annotations

import collections
import pathlib
from collections.abc import Container, Iterable
from typing import Any

from tests.chaos import history
from tests.soak.ledger import Ledger

MAX_CALLS_SHOWN = 10


def replicas_agree(reports: Iterable[dict[str, Any]]) -> bool:
    """Return whether all replicas are at the same index. Raises if two at the same index differ."""
    digests = collections.defaultdict(set)
    for report in reports:
        digests[report["index"]].add((report["digest"], str(report["applied"])))
    for index, found in digests.items():
        assert len(found) == 1, f"the replicas differ at index {index}: {found}"
    return len(digests) == 1


def count_answered(histories: pathlib.Path, processes: Container[int]) -> int:
    """Count the calls that were answered in the processes with these numbers."""
    paths = [path for path in histories.iterdir() if int(path.name.split(".")[0]) in processes]
    return sum(call.end == "ok" for path in paths for call in history.read(path).values())


def check_calls(
    histories: pathlib.Path, report: dict[str, Any], killed: set[str]
) -> tuple[collections.Counter[str], list[str]]:
    """Count the calls' outcomes, and return the counts with all contradictions to what one replica has applied.

    `killed` names the history files of processes that were killed. Their last calls may have no recorded end.
    """
    outcomes: collections.Counter[str] = collections.Counter()
    known, acknowledged, refused = Ledger(), Ledger(), Ledger()
    unfinished: list[str] = []
    for path in sorted(histories.iterdir()):
        for number, call in history.read(path).items():
            name = f"{path.name}.{number}"
            outcomes[call.end or "unended"] += 1
            if call.end is None and path.name not in killed:
                unfinished.append(name)
            if call.is_read:
                continue
            known.add(name)
            if call.end in ("ok", "applied"):
                acknowledged.add(name)
            elif call.end == "refused":
                refused.add(name)
    applied = Ledger.load(report["applied"])
    violations = {
        "acknowledged and lost": acknowledged - applied,
        "refused and applied": refused & applied,
        "applied twice": report["doubled"],
        "applied and never asked for": applied - known,
        "unfinished, though their process was not killed": unfinished,
    }
    return outcomes, [
        f"{len(calls)} calls are {what}: {', '.join(calls[:MAX_CALLS_SHOWN])}"
        for what, calls in violations.items()
        if calls
    ]
