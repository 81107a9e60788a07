"""`RecentFailures`: tells a worker whose call has timed out why its machine's node has stopped.

The node may have run in any process of the machine, so the reasons come from the workers' profiles.
"""

from __future__ import annotations

import math
from typing import Final

from ..._runtime import runtime
from .._inherited_databases import INHERITED_DATABASE
from .._public_errors import NODE_FAILURE_INTRODUCTION
from .._state_machine_folder import is_folder_inherited
from ._host_lock import live_worker_names, read_profiles

_RECENT_NS: Final = 60 * 10**9
"""Several times the longest pause between two starts, so a node that keeps failing always has a recent failure."""

_CACHE_S: Final = 0.1
"""Thousands of calls may time out together, and should not each read the profiles."""


class RecentFailures:
    """Finds the last failure of the node of one data directory."""

    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir
        self._read_at = -math.inf
        self._clause = ""

    def describe(self) -> str:
        """Return the end of an error message that says why the node is down; empty if no reason is known."""
        if (now := runtime.monotonic()) >= self._read_at + _CACHE_S:
            self._read_at = now
            last = max(read_profiles(self._data_dir), key=lambda profile: profile.failed_at_ns, default=None)
            if last is not None and last.failure and abs(runtime.wall_ns() - last.failed_at_ns) < _RECENT_NS:
                self._clause = NODE_FAILURE_INTRODUCTION + last.failure
            elif is_folder_inherited(self._data_dir) and not live_worker_names(self._data_dir):
                self._clause = f". No process runs this machine's node, and {INHERITED_DATABASE}"
            else:
                self._clause = ""
        return self._clause
