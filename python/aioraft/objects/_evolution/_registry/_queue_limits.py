"""`QueueLimits`: finds the edits of a queue's `maxsize=` and `attempts=`, and applies them (rule E11).

These limits are state, which `set_limits` changes too. So a declaration counts only when it changes: its *baseline* is
the first declaration that this release has recorded, and later the last one that has taken effect.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Any, TypeAlias

from ...._binding._codec._values import builtin
from ..._classes._replicated import Replicated
from ..._queues._state import LIMIT_FIELDS, QueueState
from ..._wire._announcements import Announcement
from ..._wire._registry import LimitsEdit

ByField: TypeAlias = dict[str, int]
"""Some limits of a queue, by the names of their fields. 0 is no limit."""


class QueueLimits:
    """The limits that the members declare for the queues of one log, and the baselines of these."""

    def __init__(self, declared: Mapping[str, Replicated]) -> None:
        """`declared` has the objects of this build."""
        self.local: dict[str, ByField] = {
            name: target._aioraft_declared_limits for name, target in declared.items() if isinstance(target, QueueState)
        }
        """`Announcement.queue_limits` of this node."""
        # The previous release keeps neither of the next two, so replicas may differ in them. No entry's effect depends
        # on them: they decide only what is proposed.
        self._by_member: dict[int, dict[str, ByField]] = {}
        self._first: dict[str, ByField] = {}
        """The first baseline of each queue."""
        self._applied: dict[str, ByField] = {}
        """The edits that have taken effect. All replicas agree on these."""

    def edits(self, name: str) -> ByField:
        """Return the limits that this build declares otherwise than their baselines."""
        baseline = self._baseline(name)
        return {
            field: limit for field, limit in self.local.get(name, {}).items() if baseline.get(field, limit) != limit
        }

    def agreed_edits(self, name: str, members: Iterable[int]) -> ByField:
        """Return those `edits` that all `members` have announced. Each of them must declare the queue."""
        baseline = self._baseline(name)

        def agrees(node: int, field: str, limit: int) -> bool:
            announced = self._by_member.get(node, {}).get(name)
            if announced is None:  # it runs the previous release
                return False
            if field in announced:
                return announced[field] == limit
            # Without an argument, it is either a mere handle, or the build from before the queue's first limit.
            return baseline[field] != 0

        edits, nodes = self.edits(name), list(members)
        return {field: limit for field, limit in edits.items() if all(agrees(node, field, limit) for node in nodes)}

    def _baseline(self, name: str) -> ByField:
        return self._first.get(name, {}) | self._applied.get(name, {})

    # Entries

    def receive(self, announcement: Announcement, initial_fields: Mapping[str, Mapping[str, bytes]]) -> None:
        """Record a member's declarations. `initial_fields` has the values with which each object was created."""
        self._by_member.pop(announcement.node, None)
        if announcement.queue_limits:
            self._by_member[announcement.node] = announcement.queue_limits
        for name in announcement.commands.keys() - announcement.queue_limits.keys():
            self._first.pop(name, None)  # the previous release is running, and an edit under it must not count later
        for name, limits in announcement.queue_limits.items():
            if name not in self._first:
                self._first[name] = {field: builtin(initial_fields[name][field]) for field in LIMIT_FIELDS} | limits

    def apply(self, edit: LimitsEdit, queue: QueueState[Any]) -> None:
        """Apply the entry `EDIT_LIMITS`. Several nodes propose it, and a duplicate must not undo a `set_limits`."""
        applied = self._applied.setdefault(edit.name, {})
        for field, limit in edit.limits.items():
            if applied.get(field) != limit:
                applied[field] = limit
                setattr(queue, field, limit)
        queue._producers.wake()

    def forget(self, name: str) -> None:
        """Forget a dropped queue. The next one of that name has its own baseline."""
        self._first.pop(name, None)
        self._applied.pop(name, None)

    # Snapshots

    def forget_removed_members(self, members: Container[int]) -> None:
        self._by_member = {node: limits for node, limits in self._by_member.items() if node in members}

    def save(self) -> dict[str, Any]:
        """Return a part of a snapshot's head."""
        return {"queue_limits": (self._by_member, self._first, self._applied)} if self._first or self._applied else {}

    def restore(self, saved: Mapping[str, Any]) -> None:
        self._by_member, self._first, self._applied = saved.get("queue_limits", ({}, {}, {}))
