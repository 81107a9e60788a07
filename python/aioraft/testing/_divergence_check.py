"""Compares the `state_digest` of a test cluster's replicas. The nodes' own comparison is too rare for a short test."""

from __future__ import annotations

import asyncio
import contextlib
import reprlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from .._binding._cluster._node import Node
from .._binding._errors import DivergenceWarning, RaftError
from .._binding._replica._checks._digests import value_digest
from .._binding._replica._replica import Replica
from .._binding._state_machine import _overrides
from .._binding._usage_warnings import warn_of_usage

_CATCH_UP_S: Final = 1.0


def replicas_by_log(nodes: Iterable[Node[Any]]) -> dict[str, list[Replica]]:
    """Return the replicas on these nodes, by the name of their log: the main log, and each group that runs."""
    logs: dict[str, list[Replica]] = {}
    for node in nodes:
        logs.setdefault("the cluster's log", []).append(node._copy("a comparison"))
        for group in node._groups:
            if isinstance(group, Replica) and group.started_driver().stopped is None:
                logs.setdefault(group.name, []).append(group)
    return logs


async def wait_for_followers(nodes: Sequence[Node[Any]], are_connected: Callable[[int, int], bool]) -> None:
    """Briefly wait for lagging replicas, so that they can be compared.

    A test often ends with a proposal, and only replicas that have applied the same entries can be compared.
    """
    with contextlib.suppress(TimeoutError, RaftError):
        async with asyncio.timeout(_CATCH_UP_S):
            for replicas in replicas_by_log(nodes).values():
                if any(_has(replica, "state_digest") or _has(replica, "comparable_state") for replica in replicas):
                    await _catch_up(replicas, are_connected)


def warn_of_divergence(nodes: Sequence[Node[Any]]) -> None:
    """Warn if replicas at the same index have different digests. Raises the warning if a filter makes it an error."""
    for log, all_replicas in replicas_by_log(nodes).items():
        replicas = [replica for replica in all_replicas if _has(replica, "state_digest")]
        if len(replicas) < 2:
            continue
        for index, digests in _digests_by_index(replicas).items():
            if len(set(map(_comparable, digests.values()))) > 1:
                listed = ", ".join(f"{reprlib.repr(digest)} on node {node}" for node, digest in digests.items())
                warn_of_usage(
                    f"the replicas of {log} have diverged: after entry {index}, state_digest() is {listed}. Does apply "
                    "depend only on the state and the entry, and does each call of a new command have needs=?",
                    DivergenceWarning,
                )


def _has(replica: Replica, method: str) -> bool:
    return replica.applier.own is not None and _overrides(replica.applier.own, method)


async def _catch_up(replicas: Sequence[Replica], are_connected: Callable[[int, int], bool]) -> None:
    while True:
        ahead = max(replicas, key=lambda replica: replica.started_driver().applied)
        reachable = [replica.started_driver() for replica in replicas if are_connected(ahead.node.id, replica.node.id)]
        behind = [driver for driver in reachable if driver.applied < ahead.started_driver().applied]
        if not behind:
            return
        await behind[0].wait_applied(behind[0].applied)


def _digests_by_index(replicas: Sequence[Replica]) -> dict[int, dict[int, object]]:
    """Return the digests by the applied index and the node ID."""
    found: dict[int, dict[int, object]] = {}
    for replica in replicas:
        if replica.is_partly_applied:
            continue
        with contextlib.suppress(Exception):  # as on a running node, that does not fail the program
            if _comparable(digest := replica.state_machine.state_digest()) is not None:
                found.setdefault(replica.started_driver().applied, {})[replica.node.id] = digest
    return found


def _comparable(digest: object) -> object:
    """Return None if equal states could have unequal digests of this type."""
    return digest if isinstance(digest, bytes | str | None) else value_digest(digest)
