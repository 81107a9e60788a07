"""`CopySite`: what a running copy knows of its node, and of the other members."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Callable, Container
from typing import Any

from .._codec._lineage import Lineage
from .._config import Config
from .._core import Core
from .._errors import RaftError
from .._memory import Budget
from .._runtime._pacing import ignore_failure
from .._wire._members import MemberInfo, members_from_status
from .._wire._status import Status, from_core
from ._contents._trials import Trials
from ._former.unswitched import UnswitchedLogs


class NodeCatalogs:
    """What the catalogs of a node's groups learn from each other."""

    def __init__(self) -> None:
        self.is_in_use = False
        """Whether one of them is. The way back to a former release has ended then, so new groups use theirs too."""
        self.is_new: Callable[[], bool | None] = lambda: False
        """Whether this release has founded the cluster. None while that is not known."""
        self.lineages: dict[Lineage, None] = {}
        self.warnings: set[str] = set()
        self.trials = Trials()
        self.refusing_groups: set[int] = set()
        """The copies of groups in which this build is refused, by the `id` of their `CopySite`."""
        self.unswitched = UnswitchedLogs(lambda: (self.is_in_use, self.is_new()))


@dataclasses.dataclass(slots=True)
class CopySite:
    id: int
    config: Config
    core: Core
    node_core: Core
    """That of the first group, which has the members of the cluster."""
    budget: Budget
    is_common: bool
    """Whether every node has a copy of this log."""
    check_running: Callable[[], object]
    catalogs: NodeCatalogs
    path: str | None
    """KIND/NAME of a group."""

    @property
    def is_group(self) -> bool:
        return self.core is not self.node_core

    def unawaited(self, begin: Callable[[], asyncio.Future[Any]]) -> None:
        """Begin a call of the core after `apply` has returned, and ignore its outcome."""

        def run() -> None:
            with contextlib.suppress(RaftError):
                ignore_failure(begin())

        asyncio.get_running_loop().call_soon(run)

    def status(self) -> Status:
        return from_core(self.core.status())

    def _node_status(self) -> Status:
        return from_core(self.node_core.status())

    def members(self) -> dict[int, MemberInfo]:
        cluster = members_from_status(self._node_status())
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

    def unreachable_nodes(self) -> Container[int]:
        """Return the nodes that are not connected or whose event loop or disk hangs; none unless this is a group.

        A replicated object sends a command only when the voters have confirmed that their code has that command. In a
        group, it need not wait for these nodes: see `Agreement._serving`.
        """
        if not self.is_group:
            return ()
        peers = self._node_status().peers
        cannot_write = {peer.id for peer in peers if not peer.connected or peer.impairment == "hung disk"}
        return cannot_write.union(self.node_core.hung_peers())

    @property
    def refuses_build(self) -> bool:
        """Whether the last verdict in this group was a refusal."""
        return id(self) in self.catalogs.refusing_groups

    def report_refusal(self, *, is_refused: bool) -> None:
        """Record whether this group refuses the build. While any group does, no member counts this node (rule H3)."""
        if is_refused == self.refuses_build:
            return
        refusing = self.catalogs.refusing_groups
        if is_refused:
            refusing.add(id(self))
        else:
            refusing.discard(id(self))
        self.node_core.set_refused(bool(refusing))

    def failed_states(self) -> str | None:
        """Return a sentence that names the groups whose state has failed on any node, if there are some."""
        health = self._node_status().group_health
        return health.trouble if health is not None and health.failed else None

    def nodes_below(self, level: int) -> list[int]:
        """Return the other members of the cluster that are not known to run a release of this level (rule R1)."""
        return self.node_core.peers_below(level)
