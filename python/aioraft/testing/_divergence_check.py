"""Finds proven divergence when a test cluster closes: in `state_digest`, or in the fields of a replicated object.

The nodes compare the same things, but too rarely for a short test.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import reprlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, cast

from .._binding._cluster._node import Node
from .._binding._errors import RaftError
from .._binding._replica._checks._digests import Digests, differs, value_digest
from .._binding._replica._replica import Replica
from .._binding._state_machine import _overrides
from ..objects._replica._checks._digests import ObjectDigests
from ..objects._replica._objects import Objects
from ._cluster_checks._replica_comparison import ReplicaView, describe_attributes
from ._experiments._states import classes_of, custom_objects, object_label

_CATCH_UP_S: Final = 1.0
_SHORT_CATCH_UP_S: Final = 0.2
"""For states that do not ask for a comparison by defining a method for it."""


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
    with contextlib.suppress(TimeoutError, RaftError):
        async with asyncio.timeout(_SHORT_CATCH_UP_S):
            for replicas in replicas_by_log(nodes).values():
                if any(classes_of(replica.machine) for replica in replicas):
                    await _catch_up(replicas, are_connected)


def find_divergence(nodes: Sequence[Node[Any]], view: Callable[[Replica], ReplicaView]) -> dict[str, str]:
    """Return a message for each log whose replicas differ at the same index, by the log's name."""
    found: dict[str, str] = {}
    for log, replicas in replicas_by_log(nodes).items():
        if text := _describe_digests(replicas, view) or _describe_objects(replicas, view):
            found[log] = f"the replicas of {log} have diverged: {text}"
    return found


def _describe_digests(all_replicas: Sequence[Replica], view: Callable[[Replica], ReplicaView]) -> str | None:
    replicas = {replica.node.id: replica for replica in all_replicas if _has(replica, "state_digest")}
    if len(replicas) < 2:
        return None
    for index, digests in _digests_by_index(list(replicas.values())).items():
        first, *others = digests
        for other in others:
            if _comparable(digests[other]) != _comparable(digests[first]):
                listed = ", ".join(f"{reprlib.repr(digest)} on node {node}" for node, digest in digests.items())
                summary = (
                    f"after entry {index}, state_digest() is {listed}. Does apply depend only on the state and the "
                    "entry, and does each call of a new command have needs=?"
                )
                return "\n".join([summary, *describe_attributes(view(replicas[first]), view(replicas[other]))])
    return None


def _describe_objects(replicas: Sequence[Replica], view: Callable[[Replica], ReplicaView]) -> str | None:
    """Compare the declared state of the application's replicated objects, by the digests that the nodes use."""
    whole = [replica for replica in replicas if custom_objects(replica.machine) and not replica.is_partly_applied]
    digests = {replica: _object_digests(replica) for replica in whole} if len(whole) > 1 else {}
    for one, other in itertools.combinations(digests, 2):
        if _comparison_key(one) != _comparison_key(other):
            continue
        labels = [label for label, digest in digests[one].items() if differs(digest, digests[other].get(label))]
        if not labels:
            continue
        views = view(one), view(other)
        if views[0].state is None or views[1].state is None:  # they are too large to show
            lines = [f"  {labels[0]} differs between node {one.node.id} and node {other.node.id}."]
        else:
            lines = describe_attributes(*views, labels)
        if lines:  # equal values can have different encodings
            summary = (
                f"after entry {views[0].applied}, their objects differ. Does each command depend only on the state and "
                "its arguments, and do only commands change the state?"
            )
            return "\n".join([summary, *lines])
    return None


def _comparison_key(replica: Replica) -> object:
    """Return what must be equal for replicas of objects to be comparable: their index, build and migrations."""
    return replica.started_driver().applied, classes_of(replica.machine), replica.copies.migrated


def _object_digests(replica: Replica) -> Digests:
    """Return the digests of the fields and tables of the application's objects, by their labels."""
    objects = cast(Objects, replica.machine)
    logged = objects._announcements.initial_fields.logged_values
    found: dict[str, tuple[int, ...]] = {}
    with contextlib.suppress(Exception):  # as on a running node, that does not fail the program
        for part, digest in ObjectDigests(custom_objects(objects), None).for_comparison(logged).items():
            name, _, field = part.rpartition(".")
            found[f"{object_label(name)}.{field}"] = digest
    return found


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
