"""`Upgrades`: a copy's part in the upgrades of its state machine's version.

It says whether the members allow an upgrade (rule E18), and calls `upgrade` when the core has reached one
(src/python/bridge/machine/upgrades.rs). `VersionGate` proposes the upgrades.
"""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Iterable
from typing import Any, Final

from ..._core import Core, Entry
from .._background._loops import retry_delay_s
from .._errors import name_nodes
from .._runtime import runtime
from .._runtime._code_digest import digest_of_method
from .._state_machine import StateMachine, call_upgrade
from .._wire._versions import VersionReport

_PAUSE_MAX_S: Final = 4.0
"""Between two tries of an upgrade that keeps failing. Each try costs every node a snapshot."""

_log: Final = logging.getLogger("aioraft.apply")


class Upgrades:
    __slots__ = ("_failed_at", "_failure", "_failures", "_kind", "_machine", "_name", "_node_id", "_retry_at_s")

    def __init__(self, machine: StateMachine[Any], name: str, node_id: int, kind: str | None) -> None:
        """`name` is that of the copy in errors. `kind` is None for the cluster's own log."""
        self._machine, self._name, self._node_id, self._kind = machine, name, node_id, kind
        self._failure: Exception | None = None
        self._failed_at = 0
        self._failures = 0
        self._retry_at_s = 0.0

    def apply(self, upgrade: Entry) -> None:
        """Called by the core, which decides as for `apply` whether an exception stops the node."""
        try:
            if inspect.isawaitable(returned := call_upgrade(self._machine, upgrade)):
                if inspect.iscoroutine(returned):
                    returned.close()
                raise TypeError("upgrade returned an awaitable, which no replica awaits: use a plain def")
        except Exception as error:
            self._failure, self._failed_at = error, upgrade.index
            self._failures += 1
            self._retry_at_s = runtime.monotonic() + retry_delay_s(self._failures, max_s=_PAUSE_MAX_S)
            message = "upgrade(%d) raised for the entry at index %d, so %s stays at version %d"
            arguments = upgrade.version, upgrade.index, self._name, upgrade.version - 1
            _log.error(message, *arguments, exc_info=error, extra={"aioraft": {"index": upgrade.index}})
            raise
        self._failure, self._failed_at, self._failures = None, 0, 0

    def report(self, needed: int, core: Core, node_core: Core) -> VersionReport:
        """`node_core` has all members of the cluster. They count for a group too: any of them may get a copy."""
        if core.version >= needed:
            return VersionReport(core.applied, core.version)
        own = self._node_id, True, self._machine.__known_version__
        obstacle = describe_obstacle(needed, [own, *node_core.peers_versions(self._kind)])
        if obstacle is None and core.has_failed_upgrade:
            obstacle = self._describe_other_upgrades(node_core)
        pause_s = max(0.0, self._retry_at_s - runtime.monotonic())
        return VersionReport(core.applied, core.version, obstacle, pause_s, self._failed_at, self._failure)

    def _describe_other_upgrades(self, node_core: Core) -> str | None:
        """A mended `upgrade` is deployed under the same version. Half-way, it would succeed on some nodes only."""
        own = upgrade_digest(type(self._machine))
        if not (others := [peer for peer, digest in node_core.peers_upgrade_digests(self._kind) if digest != own]):
            return None
        return (
            f"upgrade() has raised before, and now its code on node {self._node_id} is not that on "
            f"{name_nodes(others)}: finish the deployment"
        )


@functools.cache
def upgrade_digest(kind: type) -> int:
    """Kept from the first call, at the start: a running program changes the global variables that its code names."""
    return int(digest_of_method(kind, "upgrade"), 16)


def describe_obstacle(needed: int, members: Iterable[tuple[int, bool, int | None]]) -> str | None:
    """Name the members that keep the version from rising. Each has its id, its vote, and its version if connected.

    A learner that is away does not count, or any forgotten one would stop all deployments. It cannot return with an
    older build, and the cluster does not depend on it.
    """
    absent: list[int] = []
    by_version: dict[int, list[int]] = {}
    for member, votes, known in sorted(members):
        if known is None and votes:
            absent.append(member)
        elif known is not None and known < needed:
            by_version.setdefault(known, []).append(member)
    parts = [f"the build on {name_nodes(ids)} knows only version {known}" for known, ids in by_version.items()]
    if absent:
        parts.append(f"{name_nodes(absent)} must be connected, and could return with an older build")
    return f"{'; '.join(parts)}: finish the deployment, or remove a member that is gone for good" if parts else None
