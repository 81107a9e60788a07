"""Starts a `Worker` that has had no call yet: the other machines need its node for their majority.

WSGI has no event for the start of an application, so the start follows its import.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import threading
import traceback
import weakref
from collections.abc import Callable
from typing import Final

from .._errors import NodeClosedError, RaftError

__all__ = ["start_soon"]

_DELAY_S: Final = 1.0
"""Time for a forked worker to change its user."""

_log: Final = logging.getLogger("aioraft.node")


def start_soon(method: Callable[[], None]) -> None:
    """Call a bound method on another thread. In gunicorn's master, do so in each of its workers instead."""
    reference, creator = weakref.WeakMethod(method), os.getpid()

    def run() -> None:
        try:
            if (start := reference()) is not None:
                with contextlib.suppress(NodeClosedError):
                    start()
        except RaftError as error:
            _log.error("the node has not started, and the next call tries again: %s", error)

    def schedule() -> None:
        timer = threading.Timer(_DELAY_S, run)
        timer.daemon = True
        timer.start()

    callers = {frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(None)}
    if sys.platform != "win32" and "gunicorn.arbiter" in callers and "gunicorn.workers.base" not in callers:
        os.register_at_fork(after_in_child=lambda: schedule() if os.getppid() == creator else None)
    else:
        schedule()
