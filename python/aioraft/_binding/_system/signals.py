"""Signals. A process on Windows gets only Ctrl-C and Ctrl-Break, and its event loops handle neither."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Callable

DUPLICATE_WINDOW_S: Final = 1.0
"""For how long after the first signal a SIGTERM is a duplicate. `process/sigterm.rs` has the same limit."""


class DuplicateFilter:
    """Recognizes a SIGTERM that only repeats the first request to stop.

    systemd signals every process of a service, as a terminal does at Ctrl-C. A parent such as uvicorn's then sends its
    children a SIGTERM of its own.
    """

    def __init__(self) -> None:
        self._first_signal_s: float | None = None

    def is_duplicate(self, number: int) -> bool:
        """Record a signal that asks the process to stop, and return whether to ignore it."""
        now_s = time.monotonic()
        if self._first_signal_s is None:
            self._first_signal_s = now_s
            return False
        return number == signal.SIGTERM and now_s - self._first_signal_s < DUPLICATE_WINDOW_S


if sys.platform == "win32":
    STOPPING = (signal.SIGTERM, signal.SIGINT, signal.SIGBREAK)
    _STATUS_CONTROL_C_EXIT = 0xC000_013A - (1 << 32)

    def add_handler(loop: AbstractEventLoop, number: int, handler: Callable[[int], object]) -> None:
        """Have the loop call `handler` with the signal's number, by a plain signal handler, as Windows requires."""

        def on_signal(*_: object) -> None:
            """Pass the signal to the loop, or to the previous signal handler once the loop is closed."""
            if loop.is_closed():
                signal.signal(number, previous)
                signal.raise_signal(number)
            else:
                loop.call_soon_threadsafe(handler, number)

        previous = signal.signal(number, on_signal)

    def restore_default(loop: AbstractEventLoop, number: int) -> None:
        """Let the signal end the process."""
        signal.signal(number, signal.SIG_DFL)

    def block_sigterm(*, blocks: bool = True) -> None:
        """Do nothing: on Windows, threads have no signal masks."""

    def send_to_main_thread(number: int) -> None:
        """Raise the signal in this process. Python runs its handler on the main thread."""
        signal.raise_signal(number)

    def on_broken_pipe(action: signal.Handlers) -> None:
        """Do nothing: Windows has no SIGPIPE, and a write to a closed pipe raises an error."""

    def end_as_interrupted() -> None:
        """End this process so that its parent sees Ctrl-C as the reason."""
        os._exit(_STATUS_CONTROL_C_EXIT)  # a raised signal would give the status 3, which means something else

else:
    STOPPING = (signal.SIGTERM, signal.SIGINT)
    """The signals that ask a server to end."""

    def add_handler(loop: AbstractEventLoop, number: int, handler: Callable[[int], object]) -> None:
        """Have the loop call `handler` with the signal's number, until the loop is closed."""
        loop.add_signal_handler(number, handler, number)

    def restore_default(loop: AbstractEventLoop, number: int) -> None:
        """Let the signal end the process."""
        loop.remove_signal_handler(number)
        signal.signal(number, signal.SIG_DFL)

    def block_sigterm(*, blocks: bool = True) -> None:
        """Block or unblock SIGTERM in this thread, and in the threads that it starts, which inherit its mask."""
        signal.pthread_sigmask(signal.SIG_BLOCK if blocks else signal.SIG_UNBLOCK, [signal.SIGTERM])

    def send_to_main_thread(number: int) -> None:
        """Send a signal to the main thread, which also interrupts any system call in which that thread waits."""
        signal.pthread_kill(threading.main_thread().ident or threading.get_ident(), number)

    def on_broken_pipe(action: signal.Handlers) -> None:
        """Set what a write to a closed pipe does: SIG_DFL ends the process silently, and SIG_IGN makes the
        write raise.
        """
        signal.signal(signal.SIGPIPE, action)

    def end_as_interrupted() -> None:
        """End this process so that its parent sees Ctrl-C as the reason."""
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
