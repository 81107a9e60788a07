"""`ObjectSite`: what the objects of a running copy know of their node, and of the other members."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Callable, Container
from typing import Any

from .._binding._errors import RaftError
from .._binding._replica._site import CopySite
from .._binding._runtime._pacing import ignore_failure
from ._evolution._convert._history import Lineage
from ._evolution._rollout._trials import Trials
from ._evolution._handover._unswitched import UnswitchedLogs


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
        """The copies of groups in which this build is refused, by the `id` of their `ObjectSite`."""
        self.unswitched = UnswitchedLogs(lambda: (self.is_in_use, self.is_new()))


@dataclasses.dataclass(slots=True)
class ObjectSite(CopySite):
    catalogs: NodeCatalogs

    @classmethod
    def of(cls, site: CopySite) -> ObjectSite:
        if NodeCatalogs not in site.shared:
            site.shared[NodeCatalogs] = NodeCatalogs()
        fields = {field.name: getattr(site, field.name) for field in dataclasses.fields(CopySite)}
        return cls(**fields, catalogs=site.shared[NodeCatalogs])

    def unawaited(self, begin: Callable[[], asyncio.Future[Any]]) -> None:
        """Begin a call of the core after `apply` has returned, and ignore its outcome."""

        def run() -> None:
            with contextlib.suppress(RaftError):
                ignore_failure(begin())

        asyncio.get_running_loop().call_soon(run)

    def unreachable_nodes(self) -> Container[int]:
        """Return the nodes that are not connected or whose event loop or disk hangs; none unless this is a group.

        A replicated object sends a command only when the voters have confirmed that their code has that command. In a
        group, it need not wait for these nodes: see `Agreement._serving`.
        """
        if not self.is_group:
            return ()
        peers = self.node_status().peers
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
        health = self.node_status().group_health
        return health.trouble if health is not None and health.failed else None

    def nodes_below(self, level: int) -> list[int]:
        """Return the other members of the cluster that are not known to run a release of this level (rule R1)."""
        return self.node_core.peers_below(level)
