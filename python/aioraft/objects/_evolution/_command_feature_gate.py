"""`CommandGate`: whether a log has applied the entry `OPEN_COMMAND_GATE`, and the random salt from that entry.

A *gate* is a feature gate: an entry that switches on behavior which an earlier release would not reproduce.
"""

from __future__ import annotations

import hashlib

from ..._binding._codec._values import encoder
from ..._core import Entry


class CommandGate:
    """The replicated state of the command gate. While it is closed, commands do what they did in format 6 (rule R2)."""

    def __init__(self) -> None:
        self.is_open = False
        self.salt = b""
        self._last_draw = 0, 0
        """The index of the last entry that has drawn a salt, and how many it has drawn."""

    def open(self, salt: bytes) -> None:
        self.is_open, self.salt = True, salt

    def restore(self, *, is_open: bool, salt: bytes) -> None:
        self.is_open, self.salt, self._last_draw = is_open, salt, (0, 0)

    def draw_salt(self, entry: Entry) -> str:
        """Return the same text on all replicas, and never again in any log. Queues add it to the ids of their jobs.

        Commands call this inside `apply`, and only while the gate is open.
        """
        index, count = self._last_draw
        self._last_draw = entry.index, count + 1 if index == entry.index else 1
        # Two restores of one backup differ only in their times.
        source = encoder()((self.salt, *self._last_draw, entry.timestamp_ns, entry.wall_time))
        return hashlib.blake2b(source, digest_size=8).hexdigest()
