"""One replica whose state machine has snapshots. On request, it pauses at a stage of a snapshot and reports that.

It uses the protocol of `counting_node.py`. It adds events `{"event": "stage", "stage": ...}` for the `STAGES`.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

import aioraft
from tests.support.programs.counting_node import Counts, Replica, Sequence, run, say

CAPTURING, WRITING, RESTORING, RESTORED = STAGES = ("capturing", "writing", "restoring", "restored")
HOLD_S = 120.0
"""How long a replica pauses at a stage: long enough for the test to kill it there."""
CHUNK_BYTES = 64 * 1024


class Snapshots(Counts):
    """A `Counts` whose snapshots have `ballast_bytes` of padding, so that they take as long as a test needs."""

    def __init__(self) -> None:
        super().__init__()
        self.ballast_bytes = 0
        self.applied_here = 0
        self.restored_index = 0
        self.hold_at: str | None = None
        self.released = threading.Event()

    def apply(self, entry: aioraft.Entry) -> int:
        self.applied_here += 1
        return super().apply(entry)

    aioraft_snapshot_copies_state = True

    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        self._reach(CAPTURING)
        sequence = [self._sequence.length, self._sequence.chain.hex()]
        state = [self.last_index, self.ballast_bytes, sequence, self.counts.copy()]
        return lambda: self._chunks(state)

    def _chunks(self, state: list[Any]) -> Iterator[bytes]:
        yield json.dumps(state).encode()
        chunks = state[1] // CHUNK_BYTES
        for number in range(chunks):
            if number == chunks // 2:
                self._reach(WRITING)
            yield number.to_bytes(8) * (CHUNK_BYTES // 8)

    def restore(self, data: Iterator[bytes]) -> None:
        self._reach(RESTORING)
        self.last_index, self.ballast_bytes, (length, chain), counts = json.loads(next(data))
        self.counts.clear()
        self.counts.update(counts)
        self._sequence = Sequence(length, bytes.fromhex(chain))
        chunks = 0
        for number, chunk in enumerate(data):
            assert chunk == number.to_bytes(8) * (CHUNK_BYTES // 8)
            chunks += 1
        assert chunks == self.ballast_bytes // CHUNK_BYTES
        self.restored_index = self.last_index
        self.applied_here = 0
        say({"event": "stage", "stage": RESTORED})

    def _reach(self, stage: str) -> None:
        if self.hold_at == stage:
            say({"event": "stage", "stage": stage})
            self.released.wait(HOLD_S)


class SnapshotReplica(Replica):
    """A `Replica` that also handles requests about snapshots."""

    def __init__(self, node: aioraft.Node[int], machine: Snapshots, incarnation: str, seed: str) -> None:
        super().__init__(node, machine, incarnation, seed)
        self._snapshots = machine
        self._skills |= {
            "load ballast": self._load_ballast,
            "hold": self._hold,
            "snapshot": self._snapshot,
            "read": self._read,
        }

    async def _load_ballast(self, bytes_each: int) -> None:
        """Add `bytes_each` bytes of padding to each later snapshot."""
        self._snapshots.ballast_bytes = bytes_each

    async def _hold(self, stage: str) -> None:
        """Pause at `stage` from now on."""
        self._snapshots.hold_at = stage

    async def _snapshot(self) -> int:
        return await self._node.snapshot()

    async def _read(self, after: int, through: int) -> dict[str, Any]:
        """Read `commits(after)` up to `through`. After `Compacted`, begin again at the index that the error gives."""
        restarts: list[int] = []
        while True:
            sequence = Sequence()
            try:
                async for entry in self._node.commits(after):
                    sequence.add(entry)
                    if entry.index >= through:
                        return {"restarts": restarts, "sequence": sequence.digest()}
            except aioraft.Compacted as error:
                assert error.restart > after
                after = error.restart
                restarts.append(after)

    async def _report(self) -> dict[str, Any]:
        report = await super()._report()
        machine = self._snapshots
        return report | {"applied_here": machine.applied_here, "restored_index": machine.restored_index}


if __name__ == "__main__":
    run(SnapshotReplica, Snapshots())
