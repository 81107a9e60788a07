"""The tasks that make calls in the processes of `chaos.py`, through a node or a client. They record each call and its
result.
"""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import random
from typing import Any, TypeAlias

import aioraft
from tests.chaos import clocks, network
from tests.chaos.bank_callers import BankCallers
from tests.chaos.group_callers import GroupCallers
from tests.chaos.history import Recorder, outcome_of
from tests.chaos.holders import WorkLog
from tests.chaos.objects import NOTHING, encode, kind
from tests.chaos.schedule import LOCK_TTL_S
from tests.support.programs.counting_node import Program

Action: TypeAlias = list[Any]
"""An operation and its arguments, as written in a history."""
GENERATION_NS = 2_000_000_000
"""The callers switch to new objects at this interval, so that each object's history stays short enough to check."""
OBJECTS = 12
"""The number of objects in use at the same time."""
PAUSE_S = 0.01
"""The average pause between two calls of one caller."""
PROBE_TIMEOUT_S = 20.0
MAX_STEPS_BY_LOCK = {"brief": 1, "long": 200}
"""The maximum steps of work under each lock. "brief" changes its holder often; "long" is held when a fault occurs."""
STEP_S = 0.02
TICK_S = 1.0


class Callers(Program):
    """Tasks that keep making calls, whatever happens to their node or client."""

    def __init__(self, node: aioraft.Calls[int], incarnation: str, seed: str) -> None:
        super().__init__(node, incarnation, seed)
        self._deliberate_bug = ""
        self._last_seen: dict[int, int] = {}
        self._coordination_tasks: list[asyncio.Task[None]] = []
        self._group_callers = GroupCallers(node, incarnation, seed)
        self._bank_callers = BankCallers(node, incarnation, seed)
        self._skills |= {"probe": self._probe, "close bank": self._bank_callers.close}

    async def _start_load(
        self,
        in_flight: int,
        history: str = "",
        notes: str = "",
        group_notes: str = "",
        bank_notes: str = "",
        breaks: str = "",
    ) -> None:
        """Start the callers. `breaks` names a deliberate mistake for them to make, which the checks must find."""
        self._work_log = WorkLog(pathlib.Path(notes))
        self._history = Recorder(pathlib.Path(history))
        self._deliberate_bug = breaks
        await super()._start_load(in_flight)
        self._coordination_tasks = [asyncio.create_task(self._lock_loop(name)) for name in MAX_STEPS_BY_LOCK]
        self._coordination_tasks.append(asyncio.create_task(self._tick_loop()))
        self._coordination_tasks += self._group_callers.start(pathlib.Path(group_notes))
        self._coordination_tasks += self._bank_callers.start(pathlib.Path(bank_notes))
        for task in self._load + self._coordination_tasks:
            task.add_done_callback(self._ended)

    async def _stop_load(self) -> int:
        for task in self._coordination_tasks:
            task.cancel()
        await asyncio.gather(*self._coordination_tasks, return_exceptions=True)
        return await super()._stop_load()

    async def _work(self) -> None:
        while self._loading and await self._make_random_call():
            await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))

    async def _make_random_call(self) -> bool:
        """Make a random call with a random timeout. Return False once the node or client has stopped."""
        key = clocks.now_ns() // GENERATION_NS * OBJECTS + self._random.randrange(OBJECTS)
        timeout_s = self._random.uniform(0.001, self._random.choice((0.02, 1.0, 1.0, 4.0, 4.0, 15.0)))
        cancel_after_s = timeout_s / 2 if self._random.random() < 0.05 else None
        try:
            await self._call(key, self._choose_action(key), timeout_s, cancel_after_s)
        except (aioraft.NodeClosedError, aioraft.FatalError):
            return False
        except (aioraft.RaftError, TimeoutError):
            pass
        return True

    def _choose_action(self, key: int) -> Action:
        if self._random.random() < 1 / 3:
            return ["read"]
        # Each call writes a unique value.
        process, start = map(int, self._incarnation.split("."))
        value = (start * 1000 + process) * 10_000_000 + self._history.calls
        match kind(key), self._random.randrange(3):
            case "register", 0:
                return ["cas", self._last_seen.get(key, NOTHING), value]
            case "register", _:
                return ["write", value]
            case "counter", _:
                return ["add", value % 7 + 1]
            case "queue", 0:
                return ["pop"]
            case _:
                return ["push", value]

    async def _call(self, key: int, action: Action, timeout_s: float, cancel_after_s: float | None = None) -> None:
        """Make one call and record it. Its exception is recorded and raised again."""
        call = self._history.begin(key, action)
        try:
            async with asyncio.timeout(cancel_after_s):
                if action == ["read"]:
                    answer = await self._read(key, timeout_s)
                else:
                    command = encode(f"{self._incarnation}.{call}", key, action)
                    answer = await self._write(command, timeout_s)
        except aioraft.RaftError as error:
            self._history.end(call, outcome_of(error))
            raise
        except TimeoutError:
            self._history.end(call, "unknown")
            raise
        self._history.answer(call, answer)
        self._last_seen = {key: answer if action[0] in ("read", "cas") else action[-1]}

    async def _read(self, key: int, timeout_s: float) -> int:
        question, is_stale = str(key).encode(), self._deliberate_bug == "stale-reads"
        answer: int = await self._node.query(question, stale=is_stale, timeout=timeout_s)
        return answer

    async def _write(self, command: bytes, timeout_s: float) -> int:
        try:
            return await self._node.propose(command, timeout=timeout_s)
        except aioraft.OutcomeUnknownError:
            if self._deliberate_bug != "retries":
                raise
            return await self._node.propose(command, timeout=PROBE_TIMEOUT_S)

    # Locks and ticks

    async def _lock_loop(self, name: str) -> None:
        """Work under a lock repeatedly, until the node or client stops."""
        with contextlib.suppress(aioraft.NodeClosedError, aioraft.FatalError):
            while True:
                with contextlib.suppress(aioraft.LockLostError):
                    async with self._node.lock(name, ttl=LOCK_TTL_S) as grant:
                        try:
                            for _ in range(self._random.randint(1, MAX_STEPS_BY_LOCK[name])):
                                self._work_log.record_step(grant)
                                await asyncio.sleep(STEP_S)
                        finally:
                            self._work_log.record_end(grant)

    async def _tick_loop(self) -> None:
        """Claim and record the timer's ticks that this process gets."""
        with contextlib.suppress(aioraft.NodeClosedError, aioraft.FatalError):
            async for tick in self._node.every(TICK_S, name="tick", ttl=LOCK_TTL_S):
                async with tick:
                    self._work_log.record_tick(tick)

    # At the end

    async def _probe(self) -> None:
        """Change and read one object of each kind. Every call must succeed. Then write to each group."""
        newest = clocks.now_ns() // GENERATION_NS * OBJECTS
        actions: list[Action] = [["write", 1], ["add", 1], ["pop"]]
        for key, action in enumerate(actions, start=newest):
            await self._call(key, action, PROBE_TIMEOUT_S)
            await self._call(key, ["read"], PROBE_TIMEOUT_S)
        await self._group_callers.probe()


def set_ip_and_clock_drift(number: int, seed: str) -> None:
    """Give this process its own IP address and a drifting clock. Call it before any other thread starts."""
    network.use_own_ip(number)
    clocks.drift(ahead=random.Random(f"clock {seed}").random() < 0.5)
