"""The error of a full queue, which released nodes send without a code. So its sentence is part of the protocol."""

from __future__ import annotations

from typing import Final

QUEUE_FULL: Final = "the queue is full, with"


def says_another_queue_full(error: BaseException, own_name: str | None) -> bool:
    """Programs expect a plain OverflowError. Before format 7, it does not name its queue."""
    text = str(error) if type(error) is OverflowError else ""
    return text.startswith(QUEUE_FULL) and not text.endswith(f" of {own_name!r}")
