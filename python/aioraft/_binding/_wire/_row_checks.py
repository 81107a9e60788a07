"""The messages with which replicas compare the rows of their databases (rule E24)."""

from __future__ import annotations

from typing import Final, NamedTuple

from .._embedded_database import Position, RangeDigests

REQUEST_PART: Final = "rows 1: request"
REPORT_PART: Final = "rows 1: report"
"""Their names in an announcement. A release that selects or hashes rows differently must use other names."""


class RangeRequest(NamedTuple):
    """Asks all replicas to hash the rows from `start` on, as of this entry."""

    start: Position
    budget_bytes: int
    """Determines where the range ends. Replicas with equal rows derive the same end."""
    seen_through: int
    """The sender's applied index. The request is outdated if another one follows that index."""


class RangeReport(NamedTuple):
    """A replica's answer to the request whose plain index is `at`."""

    at: int
    digests: RangeDigests | None
    """None if the range was too large for this replica, so that a smaller one should be tried."""
    pause_ms: int
    """How long the next request must wait, to keep this replica's load low."""
