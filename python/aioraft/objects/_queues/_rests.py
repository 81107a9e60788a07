"""`Rests`: how long a consumer rests after a failure (rule J3).

A broken handler fails at once, so without rests it would get nearly all jobs, and use up their attempts. A run of bad
jobs looks the same, and good ones wait behind it. So a rest is brief, and is left out once it helps no one.
"""

from __future__ import annotations

import contextlib
from typing import Any, Final

from ..._errors import ConfigError
from ..._runtime import runtime

__all__ = ["Rests"]

_RUN_JOBS: Final = 5
"""The rests begin once this many different jobs have failed in a row."""

_REST_S: Final = 0.25
_LEAST_REST_S: Final = 0.01

_STANDSTILL_S: Final = 2.0
"""They end when the queue has finished no job for this long."""


class Rests:
    def __init__(self, queue: Any) -> None:
        self._queue = queue  # a `Queue`, whose module imports this one
        self._failed: set[object] = set()
        self._done: int | None = None
        self._until = 0.0

    def note_success(self) -> None:
        self._failed.clear()
        self._done = None

    async def after_failure(self, job: object) -> float:
        """Return the seconds to rest."""
        if len(self._failed) < _RUN_JOBS:
            self._failed.add(job)
            return 0.0
        with contextlib.suppress(ConfigError):  # the host runs a former release
            if (done := await self._queue._count_done(stale=True, timeout=None)) != self._done:
                self._done, self._until = done, runtime.monotonic() + _STANDSTILL_S
            if runtime.monotonic() > self._until:
                return _LEAST_REST_S
        return _REST_S
