"""Starts a `Worker` that has had no call yet, for example because other machines need its node for their majority."""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
import weakref
from collections.abc import Callable
from typing import Final

from .._binding._cluster._failure_log import LastFailure
from .._binding._cluster._workers import Worker
from .._binding._errors import FatalError, NodeClosedError, RaftError
from .._binding._runtime import runtime
from .._binding._system.server_detection import SOCKET_SCANS_S
from .._core import recorded

_DELAY_S: Final = 1.0
"""Time for a forked worker to change its user."""
_DELAY_MAX_S: Final = 15.0

_log: Final = logging.getLogger("aioraft.node")


def start_soon(method: weakref.WeakMethod[Callable[[], None]], data_dir: str | None = None) -> None:
    """Call `method` on another thread, until it succeeds.

    With `data_dir`, only if that belongs to a member already, or once this process serves. A script that became a new
    member would leave a voter behind that never returns.
    """

    def run() -> None:
        if data_dir is None:
            time.sleep(_DELAY_S)
        elif not is_needed(data_dir):
            return
        delay_s, last_failure = _DELAY_S, LastFailure()
        while not _try(method, last_failure):
            time.sleep(delay_s := min(2 * delay_s, _DELAY_MAX_S))

    def is_needed(data_dir: str) -> bool:
        for last_s, next_s in itertools.pairwise((0, *SOCKET_SCANS_S)):
            time.sleep(next_s - last_s)
            if method() is None:
                break
            if _is_of_member(data_dir) or runtime.serves():
                return True
        return False

    runtime.start_thread("aioraft-start", run)


def explain_first_timeout(worker: Worker, error: RaftError) -> None:
    """Add to the timeout of a first call why the node is down, or that it may wait for processes that made no call."""
    with contextlib.suppress(RaftError):  # it has not connected
        if worker.status().leader is not None:
            return
    hint = "If another machine's process only imports its node, call node.start() there, so that it joins the cluster"
    if worker._supervisor is not None and (reason := worker._supervisor.why_down()) is not None:
        hint = f"This machine's node is down: {reason}"
    error.args = (f"{error}. {hint}", *error.args[1:])


def _is_of_member(data_dir: str) -> bool:
    try:
        return recorded(data_dir) is not None
    except (RaftError, OSError):
        return True  # the start reports it


def _try(method: weakref.WeakMethod[Callable[[], None]], last_failure: LastFailure) -> bool:
    try:
        if (start := method()) is not None:
            start()
    except NodeClosedError:
        pass
    except FatalError:  # the worker has logged why its node has failed
        return False
    except RaftError as error:
        if last_failure.record(str(error)):
            _log.error("the node has not started, and will retry: %s", error)
        return False
    return True
