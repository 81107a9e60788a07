"""Recognises the error of a full queue. Released nodes send it without a code, so its text is part of the protocol."""

from __future__ import annotations

from typing import Final

QUEUE_FULL: Final = "the queue is full, with"


def says_another_queue_full(error: BaseException, own_name: str | None) -> bool:
    """Whether `error` says that a queue is full, and does not name the queue `own_name`.

    Programs expect a plain OverflowError, so only the text identifies it. Before format 7, it names no queue.
    """
    text = str(error) if type(error) is OverflowError else ""
    return text.startswith(QUEUE_FULL) and not text.endswith(f" of {own_name!r}")
