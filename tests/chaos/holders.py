"""Records what processes did under locks and at timer ticks, and checks that they excluded each other.

A process that was frozen, or whose loop was blocked, may have lost its lock to another process. It is allowed one
more step of work: `Grant.lost` must be true by then, and the next `await` must end the lock's body.
"""

from __future__ import annotations

import collections
import itertools
import json
import os
import pathlib
from collections.abc import Container
from typing import Any, TypeAlias

from aioraft.coordination import Grant, Tick
from tests.chaos.clocks import now_ns

Step: TypeAlias = tuple[int, int, str, bool]
"""A step of work: its time (`now_ns`), the fencing token, the process, and whether the lock was known to be lost."""

HELD_PER_S_MIN = 0.5
TICKS_PER_S_MIN = 0.05
"""Both minimums are low: no lock is granted without a majority, or until a frozen holder's lease has expired."""


class WorkLog:
    """Records the work of one process. Lines are not buffered, so SIGKILL loses none."""

    def __init__(self, path: pathlib.Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o644)

    def record_step(self, grant: Grant, prefix: str = "") -> None:
        """Record a step of work under a lock. `prefix` tells apart the locks of different groups."""
        self._write_lock_event("works", grant, prefix)

    def record_end(self, grant: Grant, prefix: str = "") -> None:
        """Record the end of the work under a lock."""
        self._write_lock_event("ends", grant, prefix)

    def record_tick(self, tick: Tick) -> None:
        """Record that this process has claimed a tick."""
        self._write("ticks", tick.scheduled, tick.token)

    def _write_lock_event(self, what: str, grant: Grant, prefix: str) -> None:
        now = now_ns()  # before `grant.lost`, which must be true if another process had the lock by this time
        self._write(what, prefix + grant.name, grant.token, now, grant.lost)

    def _write(self, *words: Any) -> None:
        line = json.dumps(words).encode() + b"\n"
        assert os.write(self._file, line) == len(line)


def check_holders(
    notes: pathlib.Path, seconds: float, clients: Container[int] = ()
) -> tuple[collections.Counter[str], list[str]]:
    """Count the locks and ticks of a run of `seconds`, and return the counts with the problems found.

    Each file in `notes` belongs to one process. `clients` are the numbers of the client processes.
    """
    counts = collections.Counter({"locks lost": 0})
    steps: collections.defaultdict[str, list[Step]] = collections.defaultdict(list)
    ticks: list[tuple[float, int]] = []
    for path in sorted(notes.iterdir()):
        for line in path.read_text().splitlines(keepends=True):
            if not line.endswith("\n"):
                break  # its process was killed while it wrote
            match json.loads(line):
                case ["ends", _, _, _, True]:
                    counts["locks lost"] += 1
                case ["works" | "ends", name, token, at_ns, is_lost]:
                    steps[name].append((at_ns, token, path.name, is_lost))
                case ["ticks", scheduled, token]:
                    ticks.append((scheduled, token))
                case _:
                    raise ValueError(f"{path}: {line!r} is no note")
    held = {
        (name, token): int(by.split(".")[0]) for name, lock_steps in steps.items() for _, token, by, _ in lock_steps
    }
    counts["locks held"] = len(held)
    counts["locks held by clients"] = sum(number in clients for number in held.values())
    counts["ticks"] = len(ticks)
    problems = [problem for name, lock_steps in steps.items() for problem in find_lock_violations(name, lock_steps)]
    for (one, token), (later, later_token) in itertools.pairwise(sorted(ticks)):
        if one == later or token >= later_token:
            problems.append(f"tick {one} was claimed with token {token}, and tick {later} with {later_token}")
    if counts["locks held"] < HELD_PER_S_MIN * seconds or counts["ticks"] < TICKS_PER_S_MIN * seconds:
        problems.append(f"only {counts['locks held']} locks were held, and {counts['ticks']} ticks claimed")
    return counts, problems


def find_lock_violations(name: str, steps: list[Step]) -> list[str]:
    """Return the violations of this rule: a step uses the greatest token so far, and no two processes share one."""
    problems = []
    newest, holder = 0, ""
    excused: set[int] = set()
    for _, token, process, is_lost in sorted(steps):
        if token > newest:
            newest, holder = token, process
        elif token < newest and is_lost and token not in excused:
            excused.add(token)
        elif (token, process) != (newest, holder):
            problems.append(f"{process} worked under {name!r} with {token} after {holder} with {newest}")
    return list(dict.fromkeys(problems))
