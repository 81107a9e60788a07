"""A version of `operated.py` with a bug: a huge number, such as 1000000000000000, stops every node with a MemoryError.

docs/operations/recovery.md gets the cluster running again.
"""

from __future__ import annotations

import aioraft
import operated


class Counter(operated.Counter):
    """Needs a byte of memory for each unit that it adds."""

    def apply(self, entry: aioraft.Entry) -> int:
        self.sum += len(bytearray(int(entry.data)))
        return self.sum


if __name__ == "__main__":
    operated.main(Counter())
