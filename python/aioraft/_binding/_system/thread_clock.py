"""`ThreadClock`: the CPU time of another thread."""

from __future__ import annotations

import contextlib
import sys
import threading
import time


class ThreadClock:
    """Measures the thread that creates it. Except on Linux, it stays at zero."""

    def __init__(self) -> None:
        self._seconds = 0.0
        if sys.platform == "linux":
            # This is how Linux numbers the CPU clock of a thread. `pthread_getcpuclockid` would need `get_ident`, which
            # gevent replaces, and it can crash the process for an ID that is no thread's.
            self._id = (~threading.get_native_id() << 3) | 6

    def read(self) -> float:
        """Return the CPU seconds that the measured thread has used, or the last reading once it has ended. Any thread
        may call this.
        """
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # the thread has ended
                self._seconds = time.clock_gettime(self._id)
        return self._seconds
