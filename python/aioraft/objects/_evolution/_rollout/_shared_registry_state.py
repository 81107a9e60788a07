"""`NodeRegistries`: the state that the registries of all logs on one node share."""

from __future__ import annotations

import enum
import logging
from collections.abc import Callable
from typing import Final

from ...._core import DriverHandle
from ..._replica_context import ObjectContext
from .._convert._schema_history import SchemaHistory
from .._describe._migrations import SkippedMigration
from ._dry_run import DryRuns

_log: Final = logging.getLogger("aioraft.objects")


class Permission(enum.Enum):
    """Whether a node may propose the first entry of a registry by itself. A release before format 6 stops at it."""

    GRANTED = enum.auto()
    NEEDS_SWITCH = enum.auto()
    """Such a release has run in this cluster, so only an operator may rule out a downgrade to it."""
    UNKNOWN = enum.auto()
    """The main log has not caught up: an entry that it has yet to apply may be of such a release."""


class UnswitchedLogs:
    """Counts the logs of a node that wait for `aioraft switch`, for its status.

    A node may have thousands of logs, so each reports only itself, and the total is kept up to date.
    """

    def __init__(self, shared_condition: Callable[[], object]) -> None:
        """`shared_condition` says whether the node may use the registry by itself, which depends on all its logs.

        Whether one log needs the switch depends on that, so all are asked again when it changes.
        """
        self._shared_condition = shared_condition
        self._last_condition: object = None
        self._needs: dict[Callable[[], bool], bool] = {}
        """For each log that has objects outside of the registry: the function that asks it, and its last answer."""
        self._count = 0

    def report(self, node_driver: DriverHandle, needs_switch: Callable[[], bool], *, has_objects_outside: bool) -> None:
        """Count one log again. It is identified by its function `needs_switch`."""
        count_before = self._count
        self._count -= self._needs.pop(needs_switch, False)
        if has_objects_outside:
            self._needs[needs_switch] = needs_switch()
            self._count += self._needs[needs_switch]
        if self._needs and self._last_condition != self._shared_condition():
            self._last_condition = self._shared_condition()
            self._needs = {ask: ask() for ask in self._needs}
            self._count = sum(self._needs.values())
        if self._count != count_before:
            node_driver.set_unswitched(self._count)


class NodeRegistries:
    """Exists once for each node, and is shared by its main log and its groups."""

    def __init__(self) -> None:
        self.is_any_in_use = False
        """Whether the registry of any log is in use. A downgrade is ruled out then, so all logs may use theirs."""
        self.permission_by_origin: Callable[[], Permission] = lambda: Permission.GRANTED
        """What the main log says about the releases that have written it. That log's `Rollout` sets this.
        A log with only a state machine has no `Rollout`, and no objects that such a release could have written."""
        self.group_histories: dict[SchemaHistory, None] = {}
        """The histories of the objects in all groups, as an ordered set."""
        self.name_orders: dict[str, set[tuple[str, ...]]] = {}
        """For each kind of groups: the orders in which its logs have first seen the names of their objects."""
        self.refused_skips: set[SkippedMigration] = set()
        """The skipped migrations for which any log has refused this build."""
        self.dry_runs = DryRuns()
        self.unswitched = UnswitchedLogs(self.permission)
        self._warnings: set[str] = set()
        self._refusing_groups: set[int] = set()
        """The replicas of groups in which this build is refused, by the `id` of their `ObjectContext`."""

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
