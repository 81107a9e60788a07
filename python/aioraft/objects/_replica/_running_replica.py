"""`RunningReplica`: the parts of `Objects` that need a node, and so exist only once that has started."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable

from ..._binding._runtime._futures import failure_of
from ..._binding._wire._entries import UNREACHABLE_INDEX
from .._evolution._rollout._rollout import Rollout
from .._replica_context import ObjectContext
from ._memory_gate import MemoryGate
from ._watch_registration import WatchAnnouncer


class RunningReplica:
    """Holds the components that need a node, and ends them when the replica stops."""

    def __init__(
        self,
        context: ObjectContext,
        memory_gate: MemoryGate,
        rollout: Rollout,
        watches: WatchAnnouncer,
        on_end: Callable[[], None],
    ) -> None:
        """`on_end` is called when the replica stops, or moves to another node."""
        self.context = context
        self.memory_gate = memory_gate
        self.rollout = rollout
        self.watches = watches
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._waiting: set[asyncio.Future[None]] = set()
        context.driver.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._end)  # so it only ever fails

    def future(self) -> asyncio.Future[None]:
        """Return a future that fails when the replica ends."""
        future: asyncio.Future[None] = self._loop.create_future()
        if self.context.driver.stopped is not None:
            future.set_exception(copy.copy(self.context.driver.stopped))
            return future
        self._waiting.add(future)
        future.add_done_callback(self._waiting.discard)
        return future

    def _end(self, applied: asyncio.Future[None]) -> None:
        self.memory_gate.end()
        self.rollout.on_end()
        self._on_end()
        error = failure_of(applied)
        for future in list(self._waiting):
            if error is not None and not future.done():
                future.set_exception(copy.copy(error))
