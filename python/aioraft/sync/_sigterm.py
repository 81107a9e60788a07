"""Closes all nodes and clients before SIGTERM ends a process that has no handler for it.

`signal.signal` cannot do that. Its handlers wait until the main thread returns from C, only that thread can install
them, and a program that finds one takes it for a handler that ends the process. So this uses two functions of C:

1. `faulthandler` writes to a pipe, which wakes a thread that closes, and then raises the signal again.
2. It then calls the former handler, which is libc's `alarm`, with the signal's number. So SIGALRM ends the process
   after 15 seconds even if that thread never gets the GIL.

`signal.getsignal` still returns `SIG_DFL`, and any `signal.signal` replaces both.
"""

from __future__ import annotations

import contextlib
import faulthandler
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from .._runtime import runtime
from .._system.signals import block_sigterm
from ._process import close_all_soon, process_state

__all__ = ["close_all", "close_at_sigterm", "closes_at_sigterm", "restore_sigterm"]

_CLOSE_S: Final = 30


def close_all() -> None:
    """Unlike at `atexit`, locks stay held, also those of this thread: other threads or processes may work for it."""
    end = runtime.monotonic() + _CLOSE_S
    for thread in close_all_soon():
        thread.join(end - runtime.monotonic())


if sys.platform == "win32":

    def close_at_sigterm() -> None:
        """Do nothing: no other process can send that signal."""

    def closes_at_sigterm() -> bool:
        return False

    def restore_sigterm() -> None:
        pass

else:

    class _Handler:
        def __init__(self) -> None:
            import ctypes

            address, api = ctypes.c_void_p, ctypes.pythonapi
            self._get: Callable[[int], int | None] = ctypes.PYFUNCTYPE(address, ctypes.c_int)(("PyOS_getsig", api))
            self._set: Callable[[int, int | None], int | None] = ctypes.PYFUNCTYPE(address, ctypes.c_int, address)(
                ("PyOS_setsig", api)
            )
            self._alarm = ctypes.cast(ctypes.CDLL(None).alarm, address).value
            self._own: int | None = None

        def install(self) -> None:
            """Do nothing if the signal has a handler, also one that Python does not know, such as uWSGI's."""
            if self._get(signal.SIGTERM) is None:
                reader, writer = os.pipe()
                os.set_blocking(writer, False)
                runtime.start_thread("aioraft-sigterm", _watch, reader)
                if self._get(signal.SIGTERM) is None:  # the main thread has run meanwhile
                    faulthandler.unregister(signal.SIGTERM)  # it does not know that it was replaced
                    self._set(signal.SIGTERM, self._alarm)
                    faulthandler.register(signal.SIGTERM, writer, all_threads=False, chain=True)
                    self._own = self._get(signal.SIGTERM)

        def is_installed(self) -> bool:
            return self._get(signal.SIGTERM) in (self._alarm, self._own or self._alarm)

        def remove(self) -> None:
            if self.is_installed():
                self._set(signal.SIGTERM, None)

    _handler: _Handler | None = None
    with contextlib.suppress(ImportError, AttributeError, OSError):  # some builds of Python lack ctypes
        _handler = _Handler()

    def close_at_sigterm() -> None:
        """Any thread may call this."""
        if _handler is not None and not _is_daemon():
            with process_state().creation_lock, contextlib.suppress(OSError, RuntimeError):  # no file or thread is left
                _handler.install()

    def closes_at_sigterm() -> bool:
        return _handler is not None and _handler.is_installed()

    def restore_sigterm() -> None:
        if _handler is not None:
            _handler.remove()

    def _is_daemon() -> bool:
        """Such a child of multiprocessing, as in a pool, is ended by SIGTERM, and its parent waits for that."""
        process = sys.modules.get("multiprocessing.process")
        return process is not None and bool(process.current_process().daemon)

    def _watch(reader: int) -> None:
        while os.read(reader, 1 << 16):
            if _has_alarm():  # else the signal was for a child that C has forked, which shares the pipe
                _end_process()

    def _has_alarm() -> bool:
        for _ in range(1000):
            if signal.getitimer(signal.ITIMER_REAL)[0]:
                return True
            time.sleep(0.001)
        return False

    def _end_process() -> None:
        try:
            restore_sigterm()  # a second signal ends the process at once
            signal.alarm(_CLOSE_S + 1)
            process_state().is_terminated = True
            close_all()
            restore_sigterm()  # faulthandler installs itself again after `alarm`
            block_sigterm(blocks=False)
            signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
        finally:
            os._exit(128 + signal.SIGTERM)  # process 1 of a container ignores the signal

    _forking: Final = threading.local()

    def _before_fork() -> None:
        """Hold SIGTERM back until the child, which has nothing to close yet, has removed the handler."""
        if closes_at_sigterm():
            _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def _after_fork() -> None:
        if (mask := vars(_forking).pop("mask", None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _in_child() -> None:
        restore_sigterm()
        _after_fork()

    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
