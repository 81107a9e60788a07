"""`ReplicaContext`: what a running copy knows of its node, and of the other members."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

from ..._core import DriverHandle
from .._config import Config
from .._memory import Budget
from .._wire._members import MemberInfo, members_from_status
from .._wire._status import Status, from_driver


@dataclasses.dataclass(slots=True)
class ReplicaContext:
    id: int
    config: Config
    driver: DriverHandle
    node_driver: DriverHandle
    """That of the first group, which has the members of the cluster."""
    budget: Budget
    is_common: bool
    """Whether every node has a copy of this log."""
    check_running: Callable[[], object]
    path: str | None
    """KIND/NAME of a group."""
    shared: dict[type, Any]
    """One for all copies of a node: what their appliers share, by its class."""

    @property
    def is_group(self) -> bool:
        return self.driver is not self.node_driver

    def status(self) -> Status:
        return from_driver(self.driver.status())

    def node_status(self) -> Status:
        return from_driver(self.node_driver.status())

    def members(self) -> dict[int, MemberInfo]:
        cluster = members_from_status(self.node_status())
        if not self.is_group:
            return cluster
        group = members_from_status(self.status())
        if not any(member.votes for member in group.values()):
            return cluster  # the group was just created, and its status has no voters yet
        return {
            node_id: dataclasses.replace(member, votes=group[node_id].votes)
            for node_id, member in cluster.items()
            if node_id in group
        }
