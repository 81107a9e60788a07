"""One replica of `soak.py`: a misbehaving application with a light, steady load. Its calls end in every possible way.

It is controlled with the protocol of `counting_node.py`.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import json
import time
from collections.abc import Awaitable, Callable
from typing import Any

import aioraft
from tests.soak.ledger import Ledger
from tests.support.programs.counting_node import ACKNOWLEDGED, UNKNOWN, Counts, Replica, Sequence, run

ABANDONED = "left"
"""The outcome of a command whose proposer did not wait for it."""
PAUSE_S = 0.1
"""The average pause between two calls of one worker."""
SHORT_TIMEOUT_MAX_S = 0.02
"""The longest wait of a caller that gives up early. A proposal takes a few milliseconds."""


class Tally(Counts):
    """Records each applied command in one bit, so that its own growth does not distort the memory measurements."""

    def __init__(self) -> None:
        super().__init__()
        self.applied = Ledger()

    def apply(self, entry: aioraft.Entry) -> int:
        is_new = self.applied.add(json.loads(entry.data)["name"])
        self.last_index = entry.index
        self._sequence.add(entry)
        return 1 if is_new else 2

    aioraft_snapshot_copies_state = True

    def snapshot(self) -> Callable[[], bytes]:
        # Capture the state now, and serialise it in a thread.
        state = (self.last_index, self._sequence.length, self._sequence.chain.hex(), self.applied.dump())
        return lambda: json.dumps(state).encode()

    def restore(self, data: bytes) -> None:
        self.last_index, length, chain, applied = json.loads(data)
        self._sequence = Sequence(length, bytes.fromhex(chain))
        self.applied = Ledger.load(applied)

    def sequence_so_far(self) -> Sequence:
        return Sequence(self._sequence.length, self._sequence.chain)


class SoakReplica(Replica):
    """Proposes, reads and watches continuously, and often abandons its calls."""

    padding_bytes = (0, 20, 200)

    def __init__(self, node: aioraft.Node[int], machine: Tally, incarnation: str, seed: str) -> None:
        super().__init__(node, machine, incarnation, seed)
        self._tally = machine
        self._read_sequence = Sequence()
        self._reader = node.commits(after=0)
        self._abandoned_readers: collections.deque[aioraft.Commits] = collections.deque(maxlen=100)
        self._wait_strategies: dict[Callable[[Awaitable[Any]], Awaitable[Any]], int] = {
            wait_to_completion: 12,
            self._wait_then_cancel: 2,
            self._wait_with_timeout: 2,
            self._wait_with_wait_for: 2,
            self._wait_in_failing_group: 1,
        }
        self._disturbances = (
            self._continue_reading,
            self._abandon_reader,
            self._wait_briefly,
            self._watch_briefly,
            self._work_as_leader,
            self._block_loop,
        )

    async def _start_load(self, in_flight: int) -> None:
        await super()._start_load(in_flight)
        self._load += [asyncio.create_task(self._repeat(one)) for one in self._disturbances]
        for task in self._load:
            task.add_done_callback(self._ended)

    async def _repeat(self, disturbance: Callable[[], Awaitable[None]]) -> None:
        try:
            while self._loading:
                await disturbance()
                await self._pause()
        except aioraft.NodeClosedError:
            pass

    # The load

    async def _work(self) -> None:
        while self._loading and await self._propose_randomly():
            await self._pause()

    async def _pause(self) -> None:
        await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))

    async def _propose_randomly(self) -> bool:
        """Propose one or several commands and record their outcomes. Return False once the node has stopped."""
        commands = [self._next_command() for _ in range(self._random.choice((1, 1, 1, 5)))]
        payloads = [command for _, command in commands]
        timeout_s = self._random.choice((20.0, 20.0, 20.0, self._short_timeout_s()))
        results: list[Any]
        try:
            if len(payloads) == 1:
                results = [await self._wait_randomly(self._node.propose(payloads[0], timeout=timeout_s))]
            else:
                proposing = self._node.propose_many(payloads, timeout=timeout_s, return_exceptions=True)
                results = await self._wait_randomly(proposing)
        except aioraft.RaftError as error:
            results = [error] * len(commands)
        except TimeoutError:
            results = [ABANDONED] * len(commands)
        for (name, _), result in zip(commands, results, strict=True):
            self._note(name, outcome_of(result))
        return not any(isinstance(result, (aioraft.NodeClosedError, aioraft.FatalError)) for result in results)

    def _short_timeout_s(self) -> float:
        return self._random.uniform(0, SHORT_TIMEOUT_MAX_S)

    # Ways to wait for a call. Those that give up raise TimeoutError.

    async def _wait_randomly(self, call: Awaitable[Any]) -> Any:
        (strategy,) = self._random.choices(list(self._wait_strategies), list(self._wait_strategies.values()))
        return await strategy(call)

    async def _wait_then_cancel(self, call: Awaitable[Any]) -> Any:
        task = asyncio.ensure_future(call)
        await asyncio.wait([task], timeout=self._short_timeout_s())
        task.cancel()
        await asyncio.wait([task])
        return result_of(task)

    async def _wait_with_timeout(self, call: Awaitable[Any]) -> Any:
        async with asyncio.timeout(self._short_timeout_s()):
            return await call

    async def _wait_with_wait_for(self, call: Awaitable[Any]) -> Any:
        return await asyncio.wait_for(call, self._short_timeout_s())

    async def _wait_in_failing_group(self, call: Awaitable[Any]) -> Any:
        async def fail() -> None:
            await asyncio.sleep(self._short_timeout_s())
            raise LookupError

        task = asyncio.ensure_future(call)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(wait_to_completion(task))
                tasks.create_task(fail())
        except* (LookupError, aioraft.RaftError):
            pass
        return result_of(task)

    # Disturbances

    async def _continue_reading(self) -> None:
        """Read each committed entry exactly once, however often the wait is cancelled."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._short_timeout_s()):
                try:
                    async for entry in self._reader:
                        self._read_sequence.add(entry)
                except aioraft.Compacted as error:
                    self._restart_reader(error)

    def _restart_reader(self, error: aioraft.Compacted) -> None:
        """After `Compacted`, continue reading from the state machine's last index."""
        assert error.restart <= self._tally.last_index
        self._read_sequence = self._tally.sequence_so_far()
        self._reader = self._node.commits(after=self._tally.last_index)

    async def _abandon_reader(self) -> None:
        """Open `commits()`, read a little, and abandon it. The last hundred abandoned readers are kept alive."""
        back = self._random.choice((0, 10, 1000))
        commits = self._node.commits(after=max(0, self._node.status().python_applied - back))
        self._abandoned_readers.append(commits)
        last = 0
        with contextlib.suppress(TimeoutError, aioraft.Compacted):
            async with asyncio.timeout(self._short_timeout_s()):
                async for entry in commits:
                    assert entry.index > last, f"commits() gave {entry.index} after {last}"
                    last = entry.index

    async def _wait_briefly(self) -> None:
        """Wait for a read barrier, for readiness or for a leader, with a short timeout."""
        node, timeout_s = self._node, self._short_timeout_s()
        calls: list[Callable[[], Awaitable[Any]]] = [
            lambda: node.read_barrier(timeout=timeout_s),
            lambda: node.ready(timeout=timeout_s),
            lambda: node.wait_for_leader(timeout=timeout_s),
        ]
        with contextlib.suppress(TimeoutError):
            await self._wait_randomly(self._random.choice(calls)())

    async def _watch_briefly(self) -> None:
        """Iterate over `leadership()` for a moment."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._short_timeout_s()):
                async for _ in self._node.leadership():
                    pass

    async def _work_as_leader(self) -> None:
        """Work while this node leads, for a while."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(10 * self._short_timeout_s()):
                async for term in self._node.leading():
                    async with term:
                        await self._node.read_barrier()
                        await asyncio.get_running_loop().create_future()

    async def _block_loop(self) -> None:
        """Block the event loop, now and then."""
        if self._random.random() < 0.01:
            time.sleep(self._random.uniform(0, 1.5))

    # At the end

    async def _report(self) -> dict[str, Any]:
        await self._node.read_barrier()
        while self._reader.position < self._tally.last_index:
            try:
                self._read_sequence.add(await anext(self._reader))
            except aioraft.Compacted as error:
                self._restart_reader(error)
        return {
            "applied": self._tally.applied.dump(),
            "sequence": self._tally.sequence(),
            "read": self._read_sequence.digest(),
        }


async def wait_to_completion(call: Awaitable[Any]) -> Any:
    return await call


def result_of(task: asyncio.Future[Any]) -> Any:
    if task.cancelled():
        raise TimeoutError
    return task.result()


def outcome_of(result: Any) -> str:
    """Return the name of a command's outcome."""
    if isinstance(result, aioraft.RaftError):
        return UNKNOWN if result.outcome is None else result.outcome.value
    if result == ABANDONED:
        return ABANDONED
    return ACKNOWLEDGED if result == 1 else f"applied {result} times"


if __name__ == "__main__":
    run(SoakReplica, Tally())
