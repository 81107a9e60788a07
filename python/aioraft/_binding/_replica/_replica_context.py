"""`ReplicaContext`: what a running replica knows about its node and the other members."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

from ..._core import DriverHandle
from .._config import Config
from .._memory import Budget
from .._wire._members import MemberInfo, members_from_status
from .._wire._status import Status, from_driver
from ._exception_log import ClientExceptionLog


@dataclasses.dataclass(slots=True)
class ReplicaContext:
    """Gives a replica's applier access to the node, without a reference to the `Node` itself."""

    id: int
    """The ID of this node."""
    config: Config
    driver: DriverHandle
    """The Rust side of this replica, which runs Raft for its log."""
    node_driver: DriverHandle
    """The driver of the main log, which has the members of the cluster."""
    budget: Budget
    """The node's memory budget."""
    is_common: bool
    """Whether every node has a replica of this log."""
    check_running: Callable[[], object]
    """Raises if the replica has stopped or is closing."""
    path: str | None
    """"kind/name" of the group; None for the main log."""
    shared: dict[type, Any]
    """Objects that the appliers of all replicas on this node share, each under its class."""
    client_exceptions: ClientExceptionLog

    @property
    def is_group(self) -> bool:
        """Whether this is the replica of a group, rather than of the main log."""
        return self.driver is not self.node_driver

    def status(self) -> Status:
        """Return the status of this replica's log."""
        return from_driver(self.driver.status())

    def node_status(self) -> Status:
        """Return the status of the node's main log, even if this is the replica of a group."""
        return from_driver(self.node_driver.status())

    def members(self) -> dict[int, MemberInfo]:
        """Return the members of this log by ID.

        In a group, the vote is the group's, and all else is from the main log.
        """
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
