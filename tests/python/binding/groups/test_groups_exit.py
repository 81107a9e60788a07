"""`Node.groups`: the state machine of a group raises `SystemExit` while its node closes."""

from __future__ import annotations

import asyncio
import contextlib
import time

import aioraft
from aioraft.testing import Cluster
from tests.support.driver_help import refusal
from tests.support.machines import Adder
from tests.support.rooms import groups_of, open_on_all
from tests.support.waiting import until


class ExitsAfterStop(Adder):
    """Applies slowly, so that entries remain when `node` has stopped. Applying one then raises `SystemExit`."""

    node: aioraft.Node[int] | None = None

    def apply(self, entry: aioraft.Entry) -> int:
        if self.node is not None:
            time.sleep(0.002)
            if self.node._core.stopped is not None:
                raise SystemExit(7)
        return super().apply(entry)


def test_the_node_closes_although_a_group_raises_system_exit() -> None:
    stack = contextlib.AsyncExitStack()

    async def begin() -> aioraft.Node[int]:
        cluster = await stack.enter_async_context(Cluster(3, Adder))
        copies = await open_on_all(groups_of(cluster.nodes, "sums", ExitsAfterStop), "one")
        await copies[0].read_barrier()
        leaders = {copies[0].status().leader, cluster.nodes[0].status().leader}
        late = next(at for at, node in enumerate(cluster.nodes) if node.id not in leaders)
        copies[late].state.node = cluster.nodes[late]
        await copies[late - 1].propose_many([b"1"] * 5000)
        await until(lambda: copies[late].state.total > 0, "it has begun to apply them")
        return cluster.nodes[late]

    async def is_closed(node: aioraft.Node[int]) -> bool:
        done, _ = await asyncio.wait([node._core.close(0)], timeout=10)
        return bool(done)

    with asyncio.Runner() as runner:
        node = runner.run(begin())
        assert isinstance(refusal(lambda: runner.run(node.aclose())), SystemExit)
        assert runner.run(is_closed(node))
        runner.run(stack.aclose())
