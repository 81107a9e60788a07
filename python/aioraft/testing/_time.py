"""`advance` moves the time of a cluster under test.

The leader of each log proposes one entry that moves replicated time and renews the claims and sessions of the live
processes. No clock of the machine changes, so deadlines of calls and Raft's timeouts are not affected. `cron` follows
the wall clock, and adds the skipped time to it (`aioraft._binding._background._test_clock`). The dates of keys are
brought forward instead, so that one which the test computes afterwards still lies ahead.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import os
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from .. import _core
from .._binding._background._handler_loops import Loops
from .._binding._background._test_clock import calendars
from .._binding._cluster._calls import Calls
from .._binding._cluster._node import Node
from .._binding._config import Duration, as_seconds
from .._binding._errors import ConfigError, NotCommittedError, ReentrantCallError, describe_type
from .._binding._log._claims import check_seconds
from .._binding._replica._replica import Replica
from .._binding._runtime import runtime
from .._binding._runtime._accept_sync_nodes import unwrapped
from .._binding._runtime._cross_loop_calls import on_loop
from ..objects._replica._objects import Objects
from ._time_listeners import POLL_S, TimeListeners

if TYPE_CHECKING:
    from .. import sync

__all__ = ["advance", "advance_sync"]


async def advance(node: Calls[Any] | sync.Calls[Any], seconds: Duration, *, timeout: Duration = 10.0) -> None:
    """Advance cluster time on a node that is the only member of its cluster: see `Cluster.advance`.

    The node may come from `Node.from_env`, and run on another thread. Raises `ConfigError` if it has other members.
    """
    target, loop = _running(node)
    await on_loop(loop, _advance_there(target, seconds, timeout))


def advance_sync(node: Calls[Any] | sync.Calls[Any], seconds: Duration, *, timeout: Duration = 10.0) -> None:
    """Like `advance`, for a test that is a plain function: with Starlette's `TestClient`, or with `aioraft.sync`."""
    target, loop = _running(node)
    if loop is asyncio._get_running_loop():
        raise ReentrantCallError("this call would block the node's event loop: use `await advance(node, seconds)`")
    if loop.is_running():
        asyncio.run_coroutine_threadsafe(_advance_there(target, seconds, timeout), loop).result()
    else:
        loop.run_until_complete(_advance_there(target, seconds, timeout))


def _running(given: Any) -> tuple[Node[Any], asyncio.AbstractEventLoop]:
    calls: Calls[Any] = unwrapped(given)
    node = calls._node_or_self() if isinstance(calls, Calls) else None
    if not isinstance(node, Node):
        raise ConfigError(f"advance({describe_type(given)}): it takes a node that runs in this process")
    if node._closing or calls._event_loop is None:
        raise node._log.route.not_running_error()
    return node, calls._event_loop


async def _advance_there(node: Node[Any], seconds: Duration, timeout: Duration) -> None:
    """Advance time on the node's own loop. A worker's loop must run meanwhile too: it has the timers and consumers."""
    await node._on_own_loop(lambda: _advance(node, seconds, timeout))


async def _advance(node: Node[Any], seconds: Duration, timeout: Duration) -> None:
    loops = node._loops
    if node._faults is None:  # it does not belong to a `Cluster`, so other members may be those of a real one
        if len(node.members()) == 1:
            await node.ready(timeout=timeout)  # its log may add some
        if len(node.members()) > 1:
            raise ConfigError(f"node {node.id} has other members: use aioraft.testing.Cluster, and its advance()")
    if loops.test_time is None:
        loops.test_time = ClusterTime(lambda: [node] if node._loops is loops else [], lambda _, __: True)
    await loops.test_time.advance(seconds, timeout)


class ClusterTime:
    """The time of one cluster, whose nodes all run on one event loop."""

    def __init__(self, nodes: Callable[[], Iterable[Node[Any]]], are_connected: Callable[[int, int], bool]) -> None:
        self._nodes = nodes
        self._are_connected = are_connected
        self._one_at_a_time = asyncio.Lock()
        self.skipped_ns = 0
        self.dead_sessions: dict[int, list[int]] = {}
        """The sessions that crashed nodes had in groups of which they had no replica, by the ids of the groups."""

    def covers(self, loops: Loops) -> bool:
        """Whether `loops` belongs to a node or a client of this cluster. May be called from any thread."""
        nodes = list(self._nodes())
        if all(node._closing for node in nodes):  # a later test may have the same ports
            return False
        own = {_endpoint(address) for node in nodes for address in (node._address or "", f"unix:{node._client_socket}")}
        return loops.test_time is self or not own.isdisjoint(map(_endpoint, loops.addresses))

    async def advance(self, seconds: Duration, timeout: Duration) -> None:
        seconds = check_seconds("seconds", seconds, least=0, most=1e9)
        calendars[self] = None
        runtime.running_loop()  # the test may have imported freezegun since the node's start
        timeout = as_seconds(timeout)
        limit = asyncio.timeout(timeout)
        try:
            async with self._one_at_a_time, limit:
                await self._advance(seconds)
        except TimeoutError:
            if not limit.expired():
                raise
            raise TimeoutError(
                f"advance({seconds:g}) did not finish within {timeout:g} s: the cluster and each group need a quorum, "
                "and all ticks, jobs and scheduled commands that become due must have run"
            ) from None

    async def _advance(self, seconds: float) -> None:
        await self._catch_up(0)
        listeners = TimeListeners(self.covers, self._is_absent)
        await listeners.settle()  # a task that the test has just created begins at the old time
        try:
            await listeners.lengthen_leases(seconds)
            await asyncio.gather(*(self._skip(group, seconds) for group in self._logs()))
            self.skipped_ns += round(seconds * 1e9)
        finally:
            listeners.restore_leases()
        await listeners.renew_leases()
        await listeners.wake()
        await listeners.settle()

    def _live_nodes(self) -> list[Node[Any]]:
        return [node for node in self._nodes() if node._running is not None and node._running.stopped is None]

    def _logs(self) -> list[int]:
        found = {0}
        for node in self._live_nodes():
            for kind, groups in node._groups.kinds.items():
                for group, name, _ in node._groups.routes.of_kind(kind):
                    groups.make_state(name)
                    found.add(group)
        return sorted(found)

    def _replicas(self, group: int) -> list[Replica]:
        replicas = (
            node._groups.replica_of_group(group) if group else node._copy("advance") for node in self._live_nodes()
        )
        return [
            replica
            for replica in replicas
            if replica is not None and replica.budget is not None and replica.context.driver.stopped is None
        ]

    def _leader(self, group: int) -> Replica | None:
        """Return the leader of a log, if it is connected to a majority."""
        replicas = self._replicas(group)
        for replica in sorted(replicas, key=lambda replica: -replica.context.driver.leadership[1]):
            if replica.context.driver.leadership[2] == replica.context.id:
                voters = {number for number, member in replica.context.members().items() if member.votes}
                connected_voters = sum(
                    other.context.id in voters and self._are_connected(replica.context.id, other.context.id)
                    for other in replicas
                )
                if 2 * connected_voters > len(voters):
                    return replica
        return None

    def _is_absent(self, loops: Loops, group: int) -> bool:
        """Whether the node of `loops` has stopped, or is not connected to this log's leader. False for a client."""
        if loops.test_time is not self:
            return False  # a client
        node = next((node for node in self._live_nodes() if node._loops is loops), None)
        leader = self._leader(group)
        return node is None or (leader is not None and not self._are_connected(leader.context.id, node.id))

    async def _catch_up(self, group: int) -> Replica:
        """Wait until a log has a leader, and the replicas connected to it have applied all entries; return it."""
        while (leader := self._leader(group)) is None:
            # A hibernating group elects a leader only when it has a call.
            await asyncio.gather(
                *(it.context.driver.read_barrier(0.02) for it in self._replicas(group)), return_exceptions=True
            )
            await asyncio.sleep(POLL_S)
        reachable = [
            replica for replica in self._replicas(group) if self._are_connected(leader.context.id, replica.context.id)
        ]
        await asyncio.gather(
            *(replica.context.driver.read_barrier(None) for replica in reachable), return_exceptions=True
        )
        return leader

    async def _skip(self, group: int, seconds: float) -> None:
        machine = (await self._catch_up(group)).machine
        dates = machine._aioraft_upkeep.dates(machine._registry.registrable) if isinstance(machine, Objects) else []
        await asyncio.gather(
            *(it.expire(key, datetime.datetime.fromtimestamp(date - seconds, datetime.UTC)) for it, key, date in dates)
        )
        # Objects learn the time from the time entry that follows the skip. It precedes the second entry after the skip.
        for by_s in (seconds, 0, 0):
            while True:
                with contextlib.suppress(NotCommittedError):  # it no longer leads
                    await self._propose_skip(self._leader(group) or await self._catch_up(group), group, by_s)
                    break
        while (schedule := (await self._catch_up(group)).schedule) is not None:
            if schedule.is_settled:
                await self._catch_up(group)  # the last scheduled command may have followed the catching up
                break
            await asyncio.sleep(POLL_S)

    async def _propose_skip(self, leader: Replica, group: int, seconds: float) -> None:
        live: list[int] = []
        for replica in self._replicas(group):
            if self._are_connected(leader.context.id, replica.context.id):
                live.append(replica.context.id)
            elif replica.held is not None:  # rule L1: it must give up its locks before others get them
                replica.held._leases.renewed_at -= seconds
                replica.held._check()
        await _core.Claims(leader.context.driver).skip_time(
            round(seconds * 1e9), live, self.dead_sessions.get(group, [])
        )


def _endpoint(address: str) -> str:
    """Return the port or the path: a client may know this machine under any name."""
    if address.startswith("unix:"):
        return os.path.abspath(address.removeprefix("unix:"))
    return address.rpartition(":")[2]
