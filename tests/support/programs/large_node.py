"""One replica with large snapshots. It generates and checks their data chunk by chunk, and never holds all of it.

It uses the protocol of `counting_node.py`.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import Iterator
from typing import Any

import aioraft
from tests.support.programs.counting_node import Counts, Replica, Sequence, run
from tests.support.stalls import forget_peak, longest_stall_s, resident_bytes

STATE_VARIABLE = "AIORAFT_STATE_MIB"
STATE_BYTES = int(os.environ.get(STATE_VARIABLE, "96")) << 20
CHUNK_BYTES = 256 * 1024
PADDING = b"x" * (CHUNK_BYTES - 8)
PAUSE_S = 0.005


class Large(Counts):
    """A `Counts` whose snapshots also have numbered chunks. It measures the time that it spends making them."""

    def __init__(self) -> None:
        super().__init__()
        self.wall_s = self.processor_s = 0.0
        self.restored_chunks = 0

    aioraft_snapshot_copies_state = True

    def snapshot(self) -> Iterator[bytes]:
        yield json.dumps(
            [self.last_index, self._sequence.length, self._sequence.chain.hex(), list(self.counts)]
        ).encode()
        for number in range(STATE_BYTES // CHUNK_BYTES):
            wall_s, processor_s = time.perf_counter(), time.thread_time()
            chunk = number.to_bytes(8) + PADDING
            self.wall_s += time.perf_counter() - wall_s
            self.processor_s += time.thread_time() - processor_s
            yield chunk

    def restore(self, data: Iterator[bytes]) -> None:
        self.last_index, length, chain, names = json.loads(next(data))
        self._sequence = Sequence(length, bytes.fromhex(chain))
        self.counts.update(names)
        for chunk in data:
            assert (int.from_bytes(chunk[:8]), len(chunk)) == (self.restored_chunks, CHUNK_BYTES)
            self.restored_chunks += 1


class LargeReplica(Replica):
    """Proposes at a steady pace, and measures its latencies, stalls and memory."""

    padding_bytes = (100,)

    def __init__(self, node: aioraft.Node[int], machine: Large, incarnation: str, seed: str) -> None:
        super().__init__(node, machine, incarnation, seed)
        self._large = machine
        self._resident = forget_peak()
        self._latencies_s: list[float] = []
        self._skills |= {
            "take": self._take,
            "grown": self._grown,
            "measure memory": self._measure_memory,
            "latencies": self._latencies,
            "restored": self._restored,
        }

    async def _propose(self) -> bool:
        # Limit the rate of the load. The pause does not count as latency.
        await asyncio.sleep(PAUSE_S)
        begun = time.perf_counter()
        is_running = await super()._propose()
        self._latencies_s.append(time.perf_counter() - begun)
        return is_running

    async def _latencies(self) -> list[float]:
        """Return the latencies of proposals since the last call, in seconds."""
        latencies_s, self._latencies_s = self._latencies_s, []
        return latencies_s

    async def _take(self, watch: bool) -> dict[str, Any]:
        """Take a snapshot. With `watch`, measure the loop's longest stall, minus the time spent making chunks."""
        begun = time.perf_counter()
        snapshot = asyncio.ensure_future(self._node.snapshot())
        stall_s = await longest_stall_s(self._large, snapshot) if watch else 0.0
        return {"index": await snapshot, "stall_s": stall_s, "took_s": time.perf_counter() - begun}

    async def _measure_memory(self) -> None:
        """Reset the peak and the baseline of resident memory."""
        self._resident = forget_peak()

    async def _grown(self) -> int:
        """Return the peak growth of resident memory since the last reset, in bytes."""
        return resident_bytes("VmHWM") - self._resident

    async def _restored(self) -> int:
        return self._large.restored_chunks


if __name__ == "__main__":
    run(LargeReplica, Large())
