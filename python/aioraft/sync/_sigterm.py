"""Closes all nodes and clients before SIGTERM ends a process that has no handler for it (`process/sigterm.rs`)."""

from __future__ import annotations

import contextlib
import os
import sys
from typing import Final

from .._binding._log._claims import is_work_past_its_lease
from .._binding._runtime import runtime
from .._core import defer_sigterm, end_by_sigterm
from ._process import close_all_soon, process_state

_CLOSE_S: Final = 30
_CHECK_S: Final = 0.01


def close_all() -> None:
    """Close all nodes and clients of this process, and wait a limited time for that.

    Unlike at `atexit`, locks stay held, even those of this thread: other threads or processes may work for it.

    The caller ends the process. That must not wait for a slow hand-over until another one may have a lock (rule L1).
    """
    end = runtime.monotonic() + _CLOSE_S
    for thread in close_all_soon():
        while not thread.is_over and runtime.monotonic() < end and not is_work_past_its_lease():
            thread.join(_CHECK_S)


def close_at_sigterm() -> None:
    """Arrange for `close_all` to run before SIGTERM ends this process. Any thread may call this."""
    with process_state().creation_lock, contextlib.suppress(OSError, RuntimeError):  # no file or thread is left
        if not _is_daemon() and (reader := defer_sigterm(_CLOSE_S)) is not None:
            runtime.start_thread("aioraft-close", _close_after, reader)


def _is_daemon() -> bool:
    """Whether this is a daemon child of multiprocessing, as in a pool.

    SIGTERM ends it, and its parent waits for that.
    """
    process = sys.modules.get("multiprocessing.process")
    return process is not None and bool(process.current_process().daemon)


def _close_after(reader: int) -> None:
    if os.read(reader, 1):
        process_state().is_terminated = True
        close_all()
        end_by_sigterm()
