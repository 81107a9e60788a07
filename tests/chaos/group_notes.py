"""Records what processes did with groups (`group_callers.py`), and checks it.

A lock has one holder and growing fencing tokens, in all lives of its group together. A life acknowledges no call that
begins after its removal has returned. An earlier call proves nothing: its process may have been frozen after the
answer had arrived.
"""

from __future__ import annotations

import collections
import json
import pathlib
from collections.abc import Iterator
from typing import Any

from tests.chaos.clocks import now_ns
from tests.chaos.holders import Step, WorkLog, find_lock_violations

KEPT = "kept"
"""The group that is never removed."""
REPLICAS = 3
SECONDS_PER_EVENT_MAX = 60
"""A run needs a lock, a removal, a new life and a move for each such period: otherwise it shows nothing."""


class GroupLog(WorkLog):
    """Records the work of one process. Each `began_ns` is the time before the call."""

    def record_write(self, group: str, life: str, began_ns: int, count: int, hosts: list[int]) -> None:
        """Record an acknowledged write, the `count`th of its life."""
        self._write("wrote", group, life, began_ns, now_ns(), count, hosts)

    def record_grant(self, group: str, life: str, began_ns: int) -> None:
        """Record that a lock was granted."""
        self._write("granted", group, life, began_ns, now_ns())

    def record_removal(self, group: str, began_ns: int) -> None:
        """Record that `remove` has returned."""
        self._write("removed", group, began_ns, now_ns())


class _Life:
    def __init__(self) -> None:
        self.calls: list[tuple[int, int, str]] = []
        """When each acknowledged call began and ended, and what it was."""
        self.counts: collections.Counter[int] = collections.Counter()
        self.hosts: set[tuple[int, ...]] = set()


def check_groups(notes: pathlib.Path, seconds: float) -> tuple[collections.Counter[str], list[str]]:
    """Count what happened to the groups in a run of `seconds`, and return the counts with the problems found."""
    steps: collections.defaultdict[str, list[Step]] = collections.defaultdict(list)
    lives: collections.defaultdict[tuple[str, str], _Life] = collections.defaultdict(_Life)
    removals: list[tuple[str, int, int]] = []
    for process, note in _read(notes):
        match note:
            case ["ends", _, _, _, True]:
                pass
            case ["works" | "ends", name, token, at_ns, is_lost]:
                steps[name].append((at_ns, token, process, is_lost))
            case ["wrote", group, life, began_ns, ended_ns, count, hosts]:
                lives[group, life].calls.append((began_ns, ended_ns, f"a write of {process}"))
                lives[group, life].counts[count] += 1
                lives[group, life].hosts |= {tuple(hosts)} if len(hosts) == REPLICAS else set()
            case ["granted", group, life, began_ns, ended_ns]:
                lives[group, life].calls.append((began_ns, ended_ns, f"a lock of {process}"))
            case ["removed", group, began_ns, ended_ns]:
                removals.append((group, began_ns, ended_ns))
            case _:
                raise ValueError(f"{process}: {note!r} is no note")
    problems = [problem for name, lock_steps in steps.items() for problem in find_lock_violations(name, lock_steps)]
    for (group, name), life in lives.items():
        problems += _find_violations(f"life {name} of {group!r}", life, [it[1:] for it in removals if it[0] == group])
    if len(kept := [life for group, life in lives if group == KEPT]) > 1:
        problems.append(f"group {KEPT!r} was never removed, but has the lives {', '.join(kept)}")
    counts = collections.Counter(
        {
            "group writes": sum(life.counts.total() for life in lives.values()),
            "group locks": len({(name, step[1]) for name, lock_steps in steps.items() for step in lock_steps}),
            "group removals": len(removals),
            "groups created again": len(lives) - len({group for group, _ in lives}),
            "group moves": sum(max(len(life.hosts) - 1, 0) for life in lives.values()),
        }
    )
    problems += [f"only {count} {what}" for what, count in counts.items() if count < seconds // SECONDS_PER_EVENT_MAX]
    return counts, problems


def _find_violations(name: str, life: _Life, removals: list[tuple[int, int]]) -> Iterator[str]:
    if repeated := [count for count, times in life.counts.items() if times > 1]:
        yield f"{name} has lost a write: it acknowledged number {min(repeated)} twice"
    known_ns = min(ended_ns for _, ended_ns, _ in life.calls)
    removed_ns = min((ended_ns for began_ns, ended_ns in removals if began_ns > known_ns), default=None)
    began_ns, _, what = max(life.calls)
    if removed_ns is not None and began_ns > removed_ns:
        yield f"{name} acknowledged {what} that began {(began_ns - removed_ns) / 1e9:.3f} s after its removal"


def _read(notes: pathlib.Path) -> Iterator[tuple[str, list[Any]]]:
    for path in sorted(notes.iterdir()):
        lines = path.read_text().splitlines(keepends=True)
        # A process may have been killed while it wrote its last line.
        yield from ((path.name, json.loads(line)) for line in lines if line.endswith("\n"))
