"""Starts a `Worker` that has had no call yet, for example because other machines need its node for their majority."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable
from typing import Final

from .._errors import NodeClosedError, RaftError

__all__ = ["start_soon"]

_DELAY_S: Final = 1.0
"""Time for a forked worker to change its user."""
_DELAY_MAX_S: Final = 15.0

_log: Final = logging.getLogger("aioraft.node")


def start_soon(method: weakref.WeakMethod[Callable[[], None]], delay_s: float = _DELAY_S) -> None:
    """Call `method` on another thread, until it succeeds."""

    def run() -> None:
        try:
            if (start := method()) is not None:
                start()
        except NodeClosedError:
            pass
        except RaftError as error:
            _log.error("the node has not started, and tries again: %s", error)
            start_soon(method, min(2 * delay_s, _DELAY_MAX_S))

    timer = threading.Timer(delay_s, run)
    timer.daemon = True
    timer.start()
