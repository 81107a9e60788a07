"""The tasks that use groups in the processes of `chaos.py`: they write, work under locks, and remove groups.

A *life* of a group lasts from its creation to its removal. Its first write gives it a unique name.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import pathlib
import random
from collections.abc import Iterator

import aioraft
from tests.chaos.clocks import now_ns
from tests.chaos.group_notes import KEPT, REPLICAS, GroupLog
from tests.chaos.schedule import LOCK_TTL_S

KIND = "tallies"
NAMES = (KEPT, "first", "second")
MAX_STEPS_BY_LOCK = {"brief": 1, "long": 60}
STEP_S = 0.05
PAUSE_S = 0.1
"""The average pause between two uses of a group by one task."""
REMOVAL_PAUSE_S = 30.0
"""The average pause between two removals by one process."""
TIMEOUT_S = 5.0


class Tally(aioraft.Replicated):
    """The state of a group."""

    life: str
    count: int

    def __init__(self) -> None:
        self.life = ""
        self.count = 0

    @aioraft.command
    def add(self, new_life: str) -> tuple[str, int]:
        self.life = self.life or new_life
        self.count += 1
        return self.life, self.count


class GroupCallers:
    """The tasks of one process."""

    def __init__(self, home: aioraft.Calls[int], incarnation: str, seed: str) -> None:
        assert isinstance(home, (aioraft.Node, aioraft.Client))
        self._groups = (
            home.groups(KIND, Tally, replicas=REPLICAS) if isinstance(home, aioraft.Node) else home.groups(KIND, Tally)
        )
        self._new_lives = (f"{incarnation}.{number}" for number in itertools.count())
        self._random = random.Random(f"groups {seed} {incarnation}")

    def start(self, notes: pathlib.Path) -> list[asyncio.Task[None]]:
        """Start the tasks, which run until they are cancelled."""
        self._log = GroupLog(notes)
        loops = [self._use_loop(name, lock) for name in NAMES for lock in (None, *MAX_STEPS_BY_LOCK)]
        return [asyncio.create_task(loop) for loop in (*loops, self._removal_loop())]

    async def probe(self) -> None:
        """Return once each group has answered a write. A call may fail, because its group is removed or moves."""
        for name in NAMES:
            while not await self._use(name, None):
                await asyncio.sleep(PAUSE_S)

    async def _use_loop(self, name: str, lock: str | None) -> None:
        while not is_cancelled():
            await self._use(name, lock)
            await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))

    async def _use(self, name: str, lock: str | None) -> bool:
        """Write to a group, and then work under its `lock`, if there is one. Return whether that succeeded."""
        with tolerating_faults():
            group = await self._groups.open(name, timeout=TIMEOUT_S)
            life = await self._write(group)
            if lock is not None:
                await self._work_under(group, life, lock)
            # The same object again: by now its group may be removed, or its copy may have moved.
            await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))
            await self._write(group)
            return True
        return False

    async def _write(self, group: aioraft.Group[Tally]) -> str:
        began_ns = now_ns()
        async with asyncio.timeout(TIMEOUT_S):
            life, count = await group.state.add(next(self._new_lives))
        self._log.record_write(group.name, life, began_ns, count, _hosts(group))
        return life

    async def _work_under(self, group: aioraft.Group[Tally], life: str, lock: str) -> None:
        began_ns = now_ns()
        async with group.lock(lock, ttl=LOCK_TTL_S) as grant:
            self._log.record_grant(group.name, life, began_ns)
            try:
                for _ in range(self._random.randint(1, MAX_STEPS_BY_LOCK[lock])):
                    self._log.record_step(grant, f"{group.name}/")
                    await asyncio.sleep(STEP_S)
            finally:
                self._log.record_end(grant, f"{group.name}/")

    async def _removal_loop(self) -> None:
        while not is_cancelled():
            await asyncio.sleep(self._random.expovariate(1 / REMOVAL_PAUSE_S))
            name, began_ns = self._random.choice([name for name in NAMES if name != KEPT]), now_ns()
            with tolerating_faults():
                await self._groups.remove(name, timeout=TIMEOUT_S)
                self._log.record_removal(name, began_ns)


def _hosts(group: aioraft.Group[Tally]) -> list[int]:
    """Return the group's voters; none if this process has no copy."""
    with contextlib.suppress(aioraft.RaftError):
        return sorted(number for number, member in group.members().items() if member.votes)
    return []


def is_cancelled() -> bool:
    """Whether this task was cancelled. If its lock is lost at the same time, it may get only that error."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


@contextlib.contextmanager
def tolerating_faults() -> Iterator[None]:
    """Suppress the errors that faults, moves and removals cause."""
    try:
        yield
    except aioraft.ConfigError:
        raise
    except (aioraft.RaftError, TimeoutError):
        pass
