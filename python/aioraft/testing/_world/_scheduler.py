"""`Scheduler`: virtual time. It alternates between the simulator's events and the turns of the processes' loops.

A *turn* is one iteration of an event loop. The *director* is the loop that runs the test's own script.
"""

from __future__ import annotations

import asyncio
import collections
import gc
import itertools
import random
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, NoReturn

from ..._core import Machines
from ._loop import NEVER, Loop

_TURN_NS: Final = 20_000
"""What a turn takes on average. All processes share one processor."""

_READING_NS: Final = (1_000, 20_000, 150_000)
"""The seed chooses what a reading of the clock takes. With the longest, slices of work end after a few steps."""

_TURNS_PER_COLLECTION: Final = 2000
"""Garbage is collected by count, because finalizers may call a node."""

_CALLS_PER_EVENT: Final = 3


class Failure(NamedTuple):
    check: str
    details: str
    cause: BaseException | None


class Trace:
    """The events of a run, which its report or its failure message lists."""

    def __init__(self) -> None:
        self._sections: list[list[str]] = []
        """The lines for each event (a fault, a start or an exit): the last calls before it, and then the event itself.
        """
        self._calls = collections.deque[str](maxlen=_CALLS_PER_EVENT)

    def add_event(self, now_ns: int, event: str) -> None:
        self._sections.append([*self._calls, _line(now_ns, event)])
        self._calls.clear()

    def add_call(self, now_ns: int, call: str) -> None:
        self._calls.append(_line(now_ns, f"    {call}"))

    def events(self) -> list[str]:
        return [section[-1] for section in self._sections]

    def lines(self) -> list[str]:
        """Return the events, with the application's last calls before each."""
        return [line for section in self._sections for line in section]


def _line(now_ns: int, text: str) -> str:
    return f"{now_ns / 1e9:9.3f} s  {text}"


class Scheduler:
    def __init__(self, seed: int, *, record: bool) -> None:
        self.random = random.Random(seed)
        self._reading_ns = self.random.choice(_READING_NS)
        self.machines = Machines(seed, self._reading_ns, record)
        self.now_ns = self.steady_offset_ns = self.wall_offset_ns = 0
        """The offsets lead from `now_ns` to the clocks of the current machine."""
        self.numbers: Iterator[int] = itertools.count(1)
        self.readers: dict[int, tuple[Loop, asyncio.Handle]] = {}
        self.trace = Trace()
        self.failure: Failure | None = None
        self.on_enter: Callable[[int], object] = id
        """Called with the ID of the process whose turn begins."""
        self._pids = itertools.count()
        self._loops: list[Loop] = []
        self._living: list[Loop] = []
        self.director = self.current = self.new_loop("the test", self.machines.add()[0])
        """The test's own loop runs on machine 0, which no fault strikes."""

    def new_loop(self, name: str, machine: int) -> Loop:
        """Return the main loop of a new process."""
        return self._add(Loop(self, name, machine, next(self._pids)))

    def new_thread(self, on_end: Callable[[], None]) -> Loop:
        """Return another loop for the current process. `on_end` is called after its `stop`."""
        loop = self._add(Loop(self, self.current.name, self.current.machine, self.current.pid))
        loop.main = self.current.main

        def end() -> None:
            self._remove(loop)
            on_end()

        loop.on_stop = end
        return loop

    def loops_of(self, pid: int) -> list[Loop]:
        return [it for it in self._living if it.pid == pid]

    def _remove(self, loop: Loop) -> None:
        loop.kill()
        self._living = [it for it in self._living if it is not loop]

    def _add(self, loop: Loop) -> Loop:
        self._loops.append(loop)
        self._living = [*self._living, loop]
        return loop

    def kill(self, loop: Loop, *, loses_power: bool = False) -> None:
        """End the process that has this loop."""
        for it in self.loops_of(loop.pid):
            self._remove(it)
        self.machines.kill(loop.machine, loop.pid, loses_power)

    def read_ns(self) -> int:
        self.now_ns += self._reading_ns
        return self.now_ns

    def after_ns(self, seconds: float) -> int:
        if not 0 <= seconds < 1e9:
            raise ValueError(f"{seconds} seconds: it must be a number from 0 to 1e9")
        return self.now_ns + round(seconds * 1e9)

    def record_event(self, event: str) -> None:
        if self.failure is None:
            self.trace.add_event(self.now_ns, event)

    def fail(self, check: str, details: str, cause: BaseException | None = None) -> None:
        """End the run after this turn. Only the first failure counts."""
        self.record_event("the test fails")
        self.failure = self.failure or Failure(check, details, cause)

    def refuse(self, what: str) -> NoReturn:
        """Fail, even if the application catches the error."""
        error = RuntimeError(
            f"{self.current.name} {what}, which a seed cannot reproduce: replace it with a test double, such as a "
            "coroutine that sleeps"
        )
        self.fail("the code stays inside the simulation", str(error), error)
        raise error

    def run_machines(self, until_ns: int) -> None:
        """Run nodes, disks and the network until then, or until a loop has got work."""
        self.now_ns, readable = self.machines.run_until(self.now_ns, until_ns)
        for descriptor in readable:
            if (reader := self.readers.get(descriptor)) is not None:
                reader[0].ready.append(reader[1])

    def enter(self, loop: Loop) -> None:
        """Make `loop` the current one, with the clocks of its machine and the modules of its process."""
        steady_ns, wall_ns = self.machines.enter(loop.machine, loop.pid, self.now_ns)
        self.steady_offset_ns = steady_ns - self.now_ns
        self.wall_offset_ns = wall_ns - self.now_ns
        self.current = loop
        self.on_enter(loop.pid)

    def run(self, until: asyncio.Future[None]) -> None:
        draw, turns = self.random.random, 0
        while self.failure is None and not until.done():
            self.run_machines(min(map(Loop.due_ns, self._living), default=NEVER))
            for loop in self._living:
                if loop.due_ns() <= self.now_ns:
                    self.enter(loop)
                    loop.take_turn()
                    self.now_ns += int(draw() * 2 * _TURN_NS)
                    if (turns := turns + 1) % _TURNS_PER_COLLECTION == 0:
                        asyncio._set_running_loop(None)
                        gc.collect(0)

    def dispose(self) -> None:
        while self._living:
            self.kill(self._living[0])
        self.readers.clear()
        for loop in self._loops:
            self.current = loop
            loop.dispose()
