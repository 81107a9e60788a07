"""`Deadline`: a timeout that several calls share."""

from __future__ import annotations

import asyncio


class Deadline:
    """A timeout that several calls share, in seconds."""

    __slots__ = ("_began", "loop", "timeout")

    def __init__(self, timeout: float | None, began: float | None = None) -> None:
        """`timeout` is None for no limit. It counts from `began`, a time of the event loop; None means now."""
        self.timeout = timeout
        self.loop = asyncio.get_running_loop()  # in Python 3.11, finding the loop takes a system call
        self._began = self.loop.time() if began is None else began

    def seconds(self) -> float | None:
        """Return how many seconds are left; None without a limit."""
        if self.timeout is None:
            return None
        left_s = self.timeout - (self.loop.time() - self._began)
        return left_s if left_s > 0.0 else 0.0
