"""`advance` moves the time of a cluster under test.

The leader of each log proposes one entry that moves replicated time and renews the claims and sessions of the live
processes. No clock of the machine changes, so deadlines of calls and Raft's timeouts are not affected. `cron` follows
the wall clock, and adds the skipped time to it (`aioraft._binding._background._skipped_time`). The dates of keys are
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
from .._binding._background._loops import Loops
from .._binding._background._skipped_time import calendars
from .._binding._cluster._calls import Calls
from .._binding._cluster._node import Node
from .._binding._config import Duration, as_seconds
from .._binding._errors import ConfigError, NotCommittedError, ReentrantCallError, describe_type
from .._binding._log._claims import check_seconds
from .._binding._replica._replica import Replica
from .._binding._runtime import runtime
from .._binding._runtime._cross_loop_calls import on_loop
from .._binding._runtime._sync_adapter import unwrapped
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
    """The loop of a worker must run meanwhile too: it has the timers and consumers."""
    await node._on_own_loop(lambda: _advance(node, seconds, timeout))


async def _advance(node: Node[Any], seconds: Duration, timeout: Duration) -> None:
    home = node._loops
    if node._faults is None:  # it does not belong to a `Cluster`, so other members may be those of a real one
        if len(node.members()) == 1:
            await node.ready(timeout=timeout)  # its log may add some
        if len(node.members()) > 1:
            raise ConfigError(f"node {node.id} has other members: use aioraft.testing.Cluster, and its advance()")
    if home.test_time is None:
        home.test_time = ClusterTime(lambda: [node] if node._loops is home else [], lambda _, __: True)
    await home.test_time.advance(seconds, timeout)


class ClusterTime:
    """The time of one cluster, whose nodes all run on one event loop."""

    def __init__(self, nodes: Callable[[], Iterable[Node[Any]]], are_in_touch: Callable[[int, int], bool]) -> None:
        self._nodes = nodes
        self._are_in_touch = are_in_touch
        self._one_at_a_time = asyncio.Lock()
        self.skipped_ns = 0
        self.dead_sessions: dict[int, list[int]] = {}
        """The sessions that crashed nodes had in groups of which they had no copy, by the ids of the groups."""

    def covers(self, home: Loops) -> bool:
        """Whether `home` is a node or a client of this cluster. May be called from any thread."""
        nodes = list(self._nodes())
        if all(node._closing for node in nodes):  # a later test may have the same ports
            return False
        own = {_endpoint(address) for node in nodes for address in (node._address or "", f"unix:{node._client_socket}")}
        return home.test_time is self or not own.isdisjoint(map(_endpoint, home.addresses))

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
        followers = TimeListeners(self.covers, self._is_absent)
        await followers.settle()  # a task that the test has just created begins at the former time
        try:
            await followers.lengthen_leases(seconds)
            await asyncio.gather(*(self._skip(group, seconds) for group in self._logs()))
            self.skipped_ns += round(seconds * 1e9)
        finally:
            followers.restore_leases()
        await followers.renew_leases()
        await followers.wake()
        await followers.settle()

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

    def _copies(self, group: int) -> list[Replica]:
        copies = (node._groups.copy_of(group) if group else node._copy("advance") for node in self._live_nodes())
        return [
            copy
            for copy in copies
            if copy is not None and copy.budget is not None and copy.context.driver.stopped is None
        ]

    def _leader(self, group: int) -> Replica | None:
        """Return the leader of a log, if it is in touch with a majority."""
        copies = self._copies(group)
        for copy in sorted(copies, key=lambda copy: -copy.context.driver.leadership[1]):
            if copy.context.driver.leadership[2] == copy.context.id:
                voters = {number for number, member in copy.context.members().items() if member.votes}
                if 2 * sum(
                    it.context.id in voters and self._are_in_touch(copy.context.id, it.context.id) for it in copies
                ) > len(voters):
                    return copy
        return None

    def _is_absent(self, home: Loops, group: int) -> bool:
        if home.test_time is not self:
            return False  # a client
        node = next((node for node in self._live_nodes() if node._loops is home), None)
        leader = self._leader(group)
        return node is None or (leader is not None and not self._are_in_touch(leader.context.id, node.id))

    async def _catch_up(self, group: int) -> Replica:
        """Wait until a log has a leader, and the copies in touch with it have applied all entries; return it."""
        while (leader := self._leader(group)) is None:
            # A resting group elects a leader only when it has a call.
            await asyncio.gather(
                *(it.context.driver.read_barrier(0.02) for it in self._copies(group)), return_exceptions=True
            )
            await asyncio.sleep(POLL_S)
        reached = [copy for copy in self._copies(group) if self._are_in_touch(leader.context.id, copy.context.id)]
        await asyncio.gather(*(copy.context.driver.read_barrier(None) for copy in reached), return_exceptions=True)
        return leader

    async def _skip(self, group: int, seconds: float) -> None:
        machine = (await self._catch_up(group)).machine
        dates = machine.upkeep.dates(machine._registry.registrable) if isinstance(machine, Objects) else []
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
        for copy in self._copies(group):
            if self._are_in_touch(leader.context.id, copy.context.id):
                live.append(copy.context.id)
            elif copy.held is not None:  # rule L1: it must give up its locks before others get them
                copy.held._leases.renewed_at -= seconds
                copy.held._check()
        await _core.Claims(leader.context.driver).skip_time(
            round(seconds * 1e9), live, self.dead_sessions.get(group, [])
        )


def _endpoint(address: str) -> str:
    """Return the port or the path: a client may know this machine under any name."""
    if address.startswith("unix:"):
        return os.path.abspath(address.removeprefix("unix:"))
    return address.rpartition(":")[2]
