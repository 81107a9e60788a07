"""`ObjectContext`: what the objects of a running replica know about their node and the other members."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Callable, Container
from typing import Any, TypeVar

from .._binding._errors import RaftError
from .._binding._replica._replica_context import ReplicaContext
from .._binding._runtime._futures import ignore_failure

T = TypeVar("T")


@dataclasses.dataclass(slots=True)
class ObjectContext(ReplicaContext):
    """The binding's `ReplicaContext`, extended by helpers that only the objects layer needs."""

    @classmethod
    def of(cls, context: ReplicaContext) -> ObjectContext:
        return cls(**{field.name: getattr(context, field.name) for field in dataclasses.fields(ReplicaContext)})

    def shared_instance(self, kind: type[T], create: Callable[[], T] | None = None) -> T:
        """Return the instance of `kind` that all logs of this node share. The first call creates it."""
        if kind not in self.shared:
            self.shared[kind] = (create or kind)()
        instance: T = self.shared[kind]
        return instance

    @property
    def knows_leader(self) -> bool:
        _, _, leader, _ = self.driver.leadership
        return leader is not None

    def unawaited(self, begin: Callable[[], asyncio.Future[Any]]) -> None:
        """Start a call to the driver once the running `apply` has returned, and ignore its outcome."""

        def run() -> None:
            with contextlib.suppress(RaftError):
                ignore_failure(begin())

        asyncio.get_running_loop().call_soon(run)

    def next_entry(self) -> asyncio.Future[None]:
        """Return a future that ends once this replica has applied a further entry, and fails when the replica ends."""
        return self.driver.wait_applied(self.driver.applied)

    def unreachable_nodes(self) -> Container[int]:
        """Return the nodes that are not connected or whose event loop or disk hangs; none unless this is a group.

        A replicated object sends a command only when the voters have confirmed that their code has that command. In a
        group, it need not wait for these nodes: see `Members.serving`.
        """
        if not self.is_group:
            return ()
        peers = self.node_status().peers
        cannot_write = {peer.id for peer in peers if not peer.connected or peer.impairment == "hung disk"}
        return cannot_write.union(self.node_driver.hung_peers())

    def failed_states(self) -> str | None:
        """Return a sentence that names the groups whose state has failed on any node, if there are some."""
        health = self.node_status().group_health
        return health.trouble if health is not None and health.failed else None

    def nodes_below(self, level: int) -> list[int]:
        """Return the other members of the cluster that are not known to run a release of this level (rule R1)."""
        return self.node_driver.peers_below(level)
