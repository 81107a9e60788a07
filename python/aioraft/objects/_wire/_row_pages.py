"""The rows of an object, as a node shows them to the dashboard and the command line."""

from __future__ import annotations

from typing import Any, Final, NotRequired, TypedDict

FAILED: Final = "failed"
"""The part of a queue with the jobs that were dead-lettered."""


class Row(TypedDict):
    """An entry of an object. Its key and value are JSON, without secrets."""

    start: str
    """Asks for a page that begins with this row."""
    key: Any
    size_bytes: int
    value: NotRequired[Any]
    """Missing if it is too large."""
    error: NotRequired[str | None]
    """Only a failed job has this, and the next two."""
    attempts: NotRequired[int]
    failed_at: NotRequired[float | None]


class Page(TypedDict):
    """Some rows of one *part* of an object: a table, its plain fields, or its failed jobs."""

    part: str
    parts: list[str]
    is_sorted: bool
    """Whether its keys are sorted text, so that a prefix selects some."""
    rows: list[Row]
    next: str | None
    """The `start` of the next page."""
