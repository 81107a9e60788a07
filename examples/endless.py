"""A version of `operated.py` with a bug: a negative number sends every node into an endless loop.

docs/operations/recovery.md gets the cluster running again.
"""

from __future__ import annotations

import time

import aioraft
import operated


class Counter(operated.Counter):
    """Adds one unit at a time, until none is left."""

    def apply(self, entry: aioraft.Entry) -> int:
        left = int(entry.data)
        while left != 0:
            time.sleep(0.01)  # stands for real work
            self.sum += 1
            left -= 1
        return self.sum


if __name__ == "__main__":
    operated.main(Counter())
