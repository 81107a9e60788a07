"""`RollbackSnapshots`: lets a node that has only a state machine take the snapshots of a node without one (rule D8).

Those are not empty. A node without a state machine always has the objects layer, whose state includes what the members
have announced, and the objects that they have registered but not used. A rolled-back node needs both.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..._core import Entry
from .. import _objects_layer
from .._state_machine import SnapshotData

if TYPE_CHECKING:
    from .._objects_layer import Objects


class RollbackSnapshots:
    """Collects the entries that are not for the state machine, while that is unused.

    They are applied only for a snapshot. So a cluster that begins with its state machine never loads the objects layer.
    """

    def __init__(self, restored: Objects | None = None) -> None:
        """`restored` has the state of the snapshot after which the entries begin, if there is one."""
        self._objects = restored
        self._entries: list[Entry] = []

    def add(self, entry: Entry) -> None:
        self._entries.append(entry)

    def take(self) -> SnapshotData:
        """Return the snapshot that a node without a state machine would take after the last entry."""
        if self._objects is None:
            self._objects = _objects_layer.Objects({})
        self._objects.apply_batch(self._entries)
        self._entries = []
        return self._objects.snapshot()
