"""A replica that proposes commands of about 64 bytes, and measures pauses between answers and event loop stalls."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from tests.support.programs.counting_node import Counts, Replica, run

# The interval at which the replica checks for stalls.
CHECK_INTERVAL_S = 0.01


class Steady(Replica):
    """Measures the pauses between the answers to its proposals, and the stalls of its event loop and disk."""

    padding_bytes = (24,)  # makes a command about 64 bytes long

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._answered_at: float | None = None
        self._longest_pause = 0.0
        self._longest_stall = 0.0
        self._answers = 0
        self._skills |= {"pauses": self._pauses}

    async def serve(self, questions: asyncio.StreamReader) -> None:
        self._spawn(self._watch_stalls())
        await super().serve(questions)

    async def _propose(self) -> bool:
        is_running = await super()._propose()
        now = time.monotonic()
        if self._answered_at is not None:
            self._longest_pause = max(self._longest_pause, now - self._answered_at)
        self._answered_at = now
        self._answers += 1
        return is_running

    async def _pauses(self) -> dict[str, float]:
        """Return the number of answers, the longest pause between two and the longest stall, since the last call.

        The stall is at least the longest fsync that the node's status reports.
        """
        if self._answered_at is not None:
            self._longest_pause = max(self._longest_pause, time.monotonic() - self._answered_at)
        stall = max(self._longest_stall, self._node.status().fsync_max_ns / 1e9)
        seen = {"answers": self._answers, "pause_s": self._longest_pause, "stall_s": stall}
        self._answers, self._longest_pause, self._longest_stall = 0, 0.0, 0.0
        return seen

    async def _watch_stalls(self) -> None:
        while True:
            slept_at = time.monotonic()
            await asyncio.sleep(CHECK_INTERVAL_S)
            self._longest_stall = max(self._longest_stall, time.monotonic() - slept_at - CHECK_INTERVAL_S)


if __name__ == "__main__":
    run(Steady, Counts())
