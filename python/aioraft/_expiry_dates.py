"""`ExpiryDates`: the `ttl` for a plug-in whose library promises an expiry at a date.

A `ttl` in seconds does not pass while the cluster is down, so each outage would extend it.
"""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Generator
from typing import Final

from ._binding._errors import RaftError
from ._binding._runtime import runtime
from .objects._wire._registry import NEEDS_REGISTRY

_SECONDS_MAX: Final = 10**10
"""Three centuries: a `datetime` cannot hold every duration."""


class ExpiryDates:
    """Converts durations to dates for one `Dict`, until that refuses a date.

    A subclass with commands does so, and so does a cluster that needs `aioraft switch`.
    """

    def __init__(self) -> None:
        self._has_dates = True

    def ttl(self, seconds: float) -> datetime.datetime | float:
        """Return the `ttl` for a key that expires in `seconds`."""
        if not self._has_dates:
            return seconds
        return datetime.datetime.fromtimestamp(runtime.wall_ns() / 1e9 + min(seconds, _SECONDS_MAX), datetime.UTC)

    @contextlib.contextmanager
    def suppress_refusal(self) -> Generator[None]:
        """Suppress the error of a write that has failed for its date. Repeat the write: `ttl` returns seconds now."""
        try:
            yield
        except RaftError as error:
            if NEEDS_REGISTRY not in str(error.__cause__):
                raise
            self._has_dates = False
