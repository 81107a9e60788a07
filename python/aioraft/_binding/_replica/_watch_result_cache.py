"""`AnswerCache`: keeps a watched query's large answer only briefly. An idle watch needs only the answer's digest."""

from __future__ import annotations

import asyncio
from typing import Final, Generic, TypeVar

T = TypeVar("T")

_SMALL_BYTES: Final = 4 << 10
"""An answer up to this size is kept as long as it is watched. The watch itself takes about as much memory."""

_KEEP_S: Final = 1.0
"""How long a larger answer is kept, so that its watchers can fetch it. A later watcher runs the query again."""


class AnswerCache(Generic[T]):
    """The last answer of one watched query, if it is small or recent."""

    __slots__ = ("_expiry", "answer")

    def __init__(self) -> None:
        self.answer: T | None = None
        self._expiry: asyncio.TimerHandle | None = None

    def put(self, answer: T, size_bytes: int) -> None:
        """Replace the cached answer. If it is large, drop it again after `_KEEP_S`."""
        self.clear()
        self.answer = answer
        if size_bytes > _SMALL_BYTES:
            self._expiry = asyncio.get_running_loop().call_later(_KEEP_S, self.clear)

    def clear(self) -> None:
        """Drop the cached answer, and cancel its expiry timer."""
        if self._expiry is not None:
            self._expiry.cancel()
        self.answer = self._expiry = None
