"""`Receipts`: the idempotency keys of transactions and of objects' commands, with their results.

The engine's keys, which `propose` uses, would not do: they have no results, and an attempt that conflicts would use
its key up.
"""

from __future__ import annotations

from typing import Final

from ..._core import Rows
from ..._errors import NotCommittedError
from ..._memory import Size
from .._values import encoder
from ._records import Key, Receipt, decoder_of

__all__ = ["Receipts"]

_KEYS_MAX: Final = 1 << 20
"""All replicas must use the same limit."""


class Receipts:
    """Times are replicated time. An expired key counts as unused, whenever a replica removes it."""

    def __init__(self) -> None:
        self._ends, self._receipts = Rows(), Rows()
        self._ends.index_times()
        self.tables = self._ends, self._receipts

    def size(self) -> Size:
        return Size(*map(sum, zip(self._ends.size(), self._receipts.size(), strict=True)))

    def find(self, digest: object, now: float) -> Receipt | None:
        end, data = self._ends.get(digest), self._receipts.get(digest)
        if end is None or data is None or decoder_of(float)(end) <= now:
            return None
        receipt: Receipt = decoder_of(Receipt)(data)
        return receipt

    def make_room(self, now: float) -> None:
        """Call this before `add`. Raises `NotCommittedError`."""
        self.expire(now, 4)
        if len(self._ends) >= _KEYS_MAX:
            raise NotCommittedError(
                f"the objects remember {_KEYS_MAX} keys already, and refuse calls with a new one: call without a key, "
                "or lower Config.key_lifetime"
            )

    def add(self, key: Key, now: float, receipt: Receipt) -> None:
        self._ends.put(key.digest, encoder()(now + key.lifetime_s))
        self._receipts.put(key.digest, encoder()(receipt))

    def expire(self, now: float, most: int = 2000) -> None:
        for _ in range(most):
            if (digest := self._ends.first_due(now)) is None:
                return
            self._ends.remove(digest)
            self._receipts.remove(digest)
