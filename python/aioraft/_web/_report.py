"""What a node reports about itself: its state, whether it is ready, and the holders of locks."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
from typing import Any, Final

from .. import __version__
from .._binding._cluster._calls import Calls
from .._binding._cluster._groups._arrival import CopiesMissingError
from .._binding._cluster._node import Node
from .._binding._cluster._public_errors import public_text
from .._binding._cluster._workers._roaming import AwayError
from .._binding._errors import RaftError, ReadTimeoutError
from .._binding._log._claims import LockHolder, holder_from_driver
from .._binding._runtime._accept_sync_nodes import HasReadinessChecks
from .._binding._runtime._deadline import Deadline
from .._binding._wire._status import PeerStatus, Status, describe_disconnected_peers, impairments_of, why_no_leader

# By default load balancers and Kubernetes wait a second for a probe. `readyz` should answer within that time, even
# when it has to say why the node is not ready.
_READY_TIMEOUT_S: Final = 0.5
_PAUSE_CHECK_S: Final = 0.35
_COMPARISON_POLLS: Final = 20
_POLL_S: Final = 0.02
_HOLDERS_MAX: Final = 100
"""The maximum number of lock holders in the state that is sent to the dashboard every second."""


def report(node: Calls[Any]) -> dict[str, Any]:
    """Return the figures of `Status`, and what `aioraft status` adds to them. Never waits; raises `NodeClosedError`."""
    status = node.status()
    why_unserved = _why_unserved(node, status)
    if why_unserved is not None:  # the figures are from the node that served this client before
        peers = tuple(dataclasses.replace(peer, connected=False) for peer in status.peers)
        status = dataclasses.replace(status, leader=None, peers=peers)
    troubles = describe_disconnected_peers(status)
    # Only the most urgent trouble is reported, after that of the groups: it is often the cause of theirs.
    trouble = (
        why_unserved
        or _why_unavailable(status)
        or ("hung disk" in impairments_of(status).values() and status.voters_trouble)
        or _describe_stalls(status)
        or (status.machine and status.machine.readiness_trouble)
        or (status.difference and f"the replicas have diverged: {status.difference}")
        or (troubles and f"node {status.id} is not connected to {troubles}")
        or status.memory_trouble
        or (status.machine and status.machine.snapshot_trouble)
        or status.out_of_reach
        or status.certificates_trouble
    )
    if status.leader is not None and status.group_health is not None and status.group_health.trouble:
        trouble = "; ".join(filter(None, [status.group_health.trouble, trouble]))
    return {
        "cluster": node.cluster,
        "version": __version__,
        "trouble": trouble,
        **dataclasses.asdict(status),
        "voters": status.voters,
        "voters_connected": status.voters_connected,
        "voters_working": status.voters_working,
        "failures_tolerated": status.failures_tolerated,
    }


def _describe_stalls(status: Status) -> str:
    """Say what each stalled member is running. Unlike `Status.voters_trouble`, this includes learners."""
    members: list[Status | PeerStatus] = [status, *status.peers]
    stalled = [member for member in members if member.stall]
    return "; ".join(f"the application of node {member.id} is stalled in {member.stall}" for member in stalled)


async def lock_holders(node: Calls[Any]) -> list[dict[str, Any]]:
    """Return up to `_HOLDERS_MAX` holders of locks in the cluster, as far as the node knows."""
    try:
        async with asyncio.timeout(_READY_TIMEOUT_S):
            held, _ = await all_holders(node, _HOLDERS_MAX)
            return [holder_as_dict(*it) for it in held]
    except (RaftError, TimeoutError):  # the node is not started, or has ended; or a client is not connected
        return []


async def all_holders(node: Calls[Any], limit: int) -> tuple[list[tuple[str | None, LockHolder]], bool]:
    """Return up to `limit` holders of locks, each with its group, and whether there may be more.

    A client knows only those outside of groups.
    """
    own = await node._on_own_loop(lambda: node.locks(limit=limit))
    held: list[tuple[str | None, LockHolder]] = [(None, it) for it in own]
    lacks_reported = False
    if isinstance(node, Node):
        rows, _, lacks_reported = await node._on_own_loop(lambda: node._groups.driver.locks(limit - len(held)))
        held += [(group, holder_from_driver(row)) for group, _, row in rows]
    return held, lacks_reported or len(held) == limit


def holder_as_dict(group: str | None, holder: LockHolder) -> dict[str, Any]:
    """Return a lock holder for JSON.

    `holder_text` is for JavaScript, which rounds integers above 2^53: several clients could get the same id.
    """
    return {**dataclasses.asdict(holder), "group": group, "holder_text": str(holder.holder)}


async def why_not_serving(calls: Calls[Any], given: HasReadinessChecks) -> str | None:
    """Return why this process should get no requests, or None: all checks of its node, and the added ones.

    `given` is the node as the application has it, which is `calls` or its blocking form.
    """
    reason = calls._why_down() or await why_not_ready(calls._node_or_self())
    reason = reason or calls._loops.why_not_ready()
    for check in list(given._aioraft_readiness_checks.values()):
        reason = reason or await calls._on_own_loop(functools.partial(check, calls))
    return reason


async def why_not_ready(node: Calls[Any]) -> str | None:
    """Return why a node should get no requests; None if a leader has confirmed that the node has caught up, or that
    only a slow write or a snapshot delays it.
    """
    try:
        reason = await _why_not_caught_up(node)
        if reason is not None and not await _is_excused_by_pause(node):
            return reason
        return await node._on_own_loop(lambda: _why_diverged(node))
    except ReadTimeoutError:
        return _why_read_timed_out(node.status())
    except RaftError as error:  # not started, closed, or stopped
        return public_text(error)


async def _why_not_caught_up(node: Calls[Any]) -> str | None:
    status = node.status()
    if (reason := _why_unserved(node, status) or _why_unavailable(status)) is not None:
        return reason
    try:
        await node._on_own_loop(lambda: node.ready(timeout=_READY_TIMEOUT_S))
    except (CopiesMissingError, AwayError) as error:
        return public_text(error)
    except ReadTimeoutError:
        return _why_read_timed_out(node.status())
    return None


async def _is_excused_by_pause(node: Calls[Any]) -> bool:
    """Report a failed probe to the node, and return whether it stays ready nevertheless (rule H8)."""

    async def poll() -> bool:
        deadline = Deadline(_PAUSE_CHECK_S)
        while left_s := deadline.seconds():
            if (stays_ready := await node._aioraft_stays_ready(left_s)) is not None:
                return stays_ready
            await asyncio.sleep(_POLL_S)
        return False

    if node._is_started:
        with contextlib.suppress(RaftError):
            return await node._on_own_loop(poll)
    return False


async def _why_diverged(node: Calls[Any]) -> str | None:
    """Return why a possible divergence makes the node unready, or None (rule H7).

    A new build may have applied the commands that it had missed differently, so its first probes wait for a comparison.
    """
    for _ in range(_COMPARISON_POLLS):
        reason, is_undecided = await node._probe_readiness(_READY_TIMEOUT_S)
        if reason is not None or not is_undecided:
            return reason
        await asyncio.sleep(_POLL_S)
    return "the node is comparing its replica with the others"


def _why_unserved(node: Calls[Any], status: Status) -> str | None:
    """Return why a client or a worker has no host, such as that its own node has diverged; otherwise None."""
    obstacle = node._core.obstacle if status.role == "client" else None
    return obstacle and f"no node serves this client: {obstacle}"


def _why_unavailable(status: Status) -> str | None:
    if status.role in ("closed", "stopped"):
        return f"node {status.id} is {status.role}"
    if status.leader is None:
        who = "this client" if status.role == "client" else f"node {status.id}"
        return f"{who} knows of no leader: {why_no_leader(status)}"
    return None


def _why_read_timed_out(status: Status) -> str:
    who = "this client" if status.role == "client" else f"node {status.id}"
    behind = status.commit - status.python_applied
    if behind > 0:
        return f"{who} has not caught up: {behind} committed entries are waiting to be applied"
    return _why_unavailable(status) or (
        f"{who} received no response from the leader, node {status.leader}, within {_READY_TIMEOUT_S:g} s"
    )
