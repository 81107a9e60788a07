"""Reads single keys from the terminal."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import time
from collections.abc import Generator

from aioraft._binding._system import signals


@contextlib.contextmanager
def unbuffered_keys() -> Generator[None]:
    """Let the program read each key at once. Restore the terminal at the end, even if a signal ends the process."""
    with contextlib.ExitStack() as stack:
        for it in signals.STOPPING:
            stack.callback(signal.signal, it, signal.signal(it, lambda number, _: sys.exit(128 + number)))
        if sys.platform != "win32":
            import termios  # most commands do not need it

            stack.callback(termios.tcsetattr, sys.stdin, termios.TCSADRAIN, termios.tcgetattr(sys.stdin))
            raw_mode = termios.tcgetattr(sys.stdin)
            raw_mode[3] &= ~(termios.ICANON | termios.ECHO | termios.ISIG)
            termios.tcsetattr(sys.stdin, termios.TCSADRAIN, raw_mode)
        yield


def read_key(seconds: float) -> str | None:
    """Return the next key, None if there is none in this time, or "" if the terminal is closed."""
    if sys.platform == "win32":
        import msvcrt

        deadline = time.monotonic() + seconds
        while not msvcrt.kbhit() and time.monotonic() < deadline:
            time.sleep(0.02)
        return msvcrt.getwch() if msvcrt.kbhit() else None
    is_ready = select.select([sys.stdin], [], [], seconds)[0]
    return os.read(sys.stdin.fileno(), 16).decode(errors="replace") if is_ready else None
