"""`Members`: which members of a log a command has to wait for, and what each has announced about an object."""

from __future__ import annotations

import asyncio

from ...._binding._replica._missing_machine_guard import MissingMachineGuard
from ..._replica_context import ObjectContext
from ..._wire._registry import NO_LIMITS, Limits
from .._announcements import Announcements
from .._registry._object_states import has_data
from ._planner import Member


class Members:
    """Combines the membership of a log with the members' announcements.

    Each method reads the driver's status, which takes a while. Call them only when the answer is needed.
    """

    def __init__(
        self, context: ObjectContext, announcements: Announcements, machine_guard: MissingMachineGuard | None
    ) -> None:
        self._context = context
        self._announcements = announcements
        self._machine_guard = machine_guard
        self._time = asyncio.get_running_loop().time
        self._connected_by = self._time() + context.config.election_timeout
        """Until then, a learner without a connection may be serving: this node has only just started."""

    def serving(self, level: int = 0) -> list[int]:
        """Return the members that must know a command before it is proposed. See `serving_and_absent`."""
        return self.serving_and_absent(level)[0]

    def serving_and_absent(self, level: int = 0) -> tuple[list[int], list[int]]:
        """Return the members that must know a command before it is proposed, and the learners that will when they
        return.

        Voters count, and so does any member whose release of aioraft is below the command's `level` (rule R1). A
        learner counts while it is connected, once it has announced its build: before that it serves nothing.

        Further Raft groups (`Node.groups`) are created at any time, also while a node is down. So a group's commands do
        not wait for a node that is not connected or hangs, and has announced nothing in the group's log. If that node
        returns with an older build of the program that does not know a command, its replica of the group stops, until
        the node runs the newer build.
        """
        members = self._context.members()
        unreachable = self._context.unreachable_nodes()  # empty unless this log is a further group
        too_old = self._context.nodes_below(level) if level else []
        is_starting = self._time() < self._connected_by
        serving, absent = list[int](), list[int]()
        for node, member in members.items():
            has_announced = node in self._announcements.commands
            if has_announced:
                counts = member.votes or member.connected or is_starting
            else:
                counts = member.votes and node not in unreachable
            if counts or node in too_old:
                serving.append(node)
            elif has_announced:
                absent.append(node)
        return serving, absent

    def without_objects(self) -> list[int]:
        """Return the members that run only a state machine, and would stop at any command of an object (rule D7).

        A script may have announced objects for such a member before its service started. If an object has data already,
        that member cannot run anyway, and must not block the others.
        """
        peers = [] if self._machine_guard is None else self._machine_guard.peers_without_objects()
        if peers and any(map(has_data, self._announcements.registry.targets.values())):
            return []
        return peers

    def about(self, name: str) -> list[Member]:
        """Return what each member, serving or not, has announced about an object."""
        announcements, registry = self._announcements, self._announcements.registry
        serving = self.serving()
        return [
            Member(
                node,
                is_serving=node in serving,
                has_announced=node in announcements.commands,
                declares_object=announcements.declares(node, name),
                fingerprint=registry.fingerprint_on(node, name),
                limits=Limits(*registry.member_limits.get(node, {}).get(name, NO_LIMITS)),
            )
            for node in self._context.members()
        ]
