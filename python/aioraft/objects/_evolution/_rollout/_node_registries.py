"""`NodeRegistries`: what the registries of all logs on one node learn from each other."""

from __future__ import annotations

import enum
import logging
from collections.abc import Callable
from typing import Final

from ..._replica_context import ObjectContext
from .._convert._history import SchemaHistory
from .._describe._migrations import SkippedMigration
from .._handover._unswitched import UnswitchedLogs
from ._dry_run import Trials

_log: Final = logging.getLogger("aioraft.objects")


class Permission(enum.Enum):
    """Whether a node may propose the first entry of a registry by itself. A release before format 6 stops at it."""

    GRANTED = enum.auto()
    NEEDS_SWITCH = enum.auto()
    """Such a release has run in this cluster, so only an operator may end the way back to it."""
    UNKNOWN = enum.auto()
    """The first group has not caught up: an entry that it has yet to apply may be of such a release."""


class NodeRegistries:
    def __init__(self) -> None:
        self.is_any_in_use = False
        """Whether the registry of any log is in use. The way back has ended then, so all logs may use theirs."""
        self.permission_by_origin: Callable[[], Permission] = lambda: Permission.GRANTED
        """What the first group's log says about the releases that have written it. That log's `Rollout` sets this.
        A log with only a state machine has no `Rollout`, and no objects that such a release could have written."""
        self.group_histories: dict[SchemaHistory, None] = {}
        """The histories of the objects in all groups, as an ordered set."""
        self.refused_skips: set[SkippedMigration] = set()
        """The skipped migrations for which any log has refused this build."""
        self.trials = Trials()
        self.unswitched = UnswitchedLogs(self.permission)
        self._warnings: set[str] = set()
        self._refusing_groups: set[int] = set()
        """The copies of groups in which this build is refused, by the `id` of their `ObjectContext`."""

    @classmethod
    def of(cls, context: ObjectContext) -> NodeRegistries:
        if cls not in context.shared:
            context.shared[cls] = cls()
        shared: NodeRegistries = context.shared[cls]
        return shared

    def permission(self) -> Permission:
        return Permission.GRANTED if self.is_any_in_use else self.permission_by_origin()

    def warn_once(self, message: str) -> None:
        """Log a warning, unless another log has: a node may have thousands of groups of one kind."""
        if message not in self._warnings:
            self._warnings.add(message)
            _log.warning("%s", message)

    def is_refused_in(self, group: ObjectContext) -> bool:
        """Whether the last verdict on this build in a group was a refusal."""
        return id(group) in self._refusing_groups

    def set_refused(self, group: ObjectContext, *, is_refused: bool) -> None:
        """Record whether a group refuses the build.

        While any does, this node does not count towards the failures that the cluster tolerates (rule H3).
        """
        if is_refused == self.is_refused_in(group):
            return
        if is_refused:
            self._refusing_groups.add(id(group))
        else:
            self._refusing_groups.discard(id(group))
        group.node_driver.set_refused(bool(self._refusing_groups))
