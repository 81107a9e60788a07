"""The next version of `operated.py`, which multiplies as well: type `*3`.

docs/advanced/changing-code.md upgrades a running cluster to it.
"""

from __future__ import annotations

import aioraft
import operated


class Counter(operated.Counter, version=2):
    """Old commands do the same as before, and `*3` is new. Snapshots have the same format as before."""

    def command(self, line: bytes) -> bytes:
        return b"*%d" % int(line[1:]) if line.startswith(b"*") else super().command(line)

    def version_for(self, command: bytes) -> int:
        return 2 if command.startswith(b"*") else 1

    def apply(self, entry: aioraft.Entry) -> int:
        if not entry.data.startswith(b"*"):
            return super().apply(entry)
        self.sum *= int(entry.data[1:])
        return self.sum


if __name__ == "__main__":
    operated.main(Counter())
