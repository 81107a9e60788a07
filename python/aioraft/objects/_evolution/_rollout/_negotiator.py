"""`Agreement`: in which version a node may propose a command.

During a rolling upgrade the nodes run different builds of the application. So each node writes a *note* into the log: a
list of the commands and versions that its build knows (`KnownCommands`). A node proposes a command in the newest
version that every serving member knows, and only with values that each can hold (rule E5).
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Callable, Container
from typing import Any, Final

from ...._binding._errors import AppliedWithoutResultError, FatalError, NodeClosedError, ProposalTooLargeError
from ...._binding._log._route import before_sending
from ...._binding._memory import Size
from ...._binding._runtime import runtime
from ...._binding._runtime._chores import Chores
from ...._binding._runtime._pacing import UNREACHABLE_INDEX, failure_of, has_succeeded
from ...._binding._wire._entries import NOTE
from ...._binding._wire._status import why_no_leader
from .._own_classes._argument_losses import describe_unknown_version
from ..._classes._methods import Method
from ..._classes._replicated import Replicated
from ..._log._backend import CHECK_AGAIN_S
from ..._wire._levels import level_of
from .._registry._lookup import Lookup
from ..._replica._gate import Gate
from ..._replica._shared_watches import WatchAnnouncer
from ..._site import ObjectSite
from .._announcements import KnownCommands
from .._own_classes._member_types import Builds
from ._registrar import Registrar
from ._waiting_commands import WaitingCommands

_ELECTIONS_UNTIL_LEADER: Final = 5
"""A copy that knows no leader this many election timeouts after its start may never get one."""


class Agreement:
    """Writes the notes of a running copy, and judges commands by those of all members."""

    def __init__(
        self,
        site: ObjectSite,
        lookup: Lookup,
        known_commands: KnownCommands,
        chores: Chores,
        receipts: Callable[[], Size],
    ) -> None:
        """Write the note of this node into the log."""
        self.site = site
        self._core = core = site.core
        self._lookup = lookup
        self._known_commands = known_commands
        self.agreed = known_commands.agreed
        known_commands.types.node = site.id
        self.on_end: list[Callable[[], None]] = []
        self.gate = Gate(site, known_commands.catalog.targets, receipts)
        self.registrar = Registrar(site, known_commands, lookup, lambda: self._serving(None)[0])
        self.registrar.on_late_refusal = self._propose_note_after_election  # a node stops only at an entry
        self.watches = WatchAnnouncer(site, lambda it: known_commands.note(site.id, asks=False, more={"watches": it}))
        self.waiting = WaitingCommands()
        self.run = runtime.random.getrandbits(63)
        """Marks the notes of this run."""
        self._loop = asyncio.get_running_loop()
        self._connected_by = self._loop.time() + site.config.election_timeout
        """Until then, a learner without a connection may be serving: this node has only just started."""
        self._leader_by = self._loop.time() + _ELECTIONS_UNTIL_LEADER * site.config.election_timeout
        self._waiting: set[asyncio.Future[None]] = set()
        self._pending_note: asyncio.Future[Any] | None = None
        self._chores = chores
        self._has_requested_notes = False
        self._note_error: str | None = None
        """Why this node's note cannot be written."""
        core.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._fail_waiters)
        self._propose_note_after_election()

    def members(self) -> Container[int]:
        return self.site.members()

    @property
    def awaits_verdict(self) -> bool:
        """Whether this build may still be refused. It is judged at its note, so never if that cannot be written."""
        if self.registrar.has_caught_up:
            return self.registrar.may_refuse
        if self._note_error is not None or self._core.stopped is not None:
            return False
        if not self.site.is_group:
            return True
        # Thousands of groups take long to catch up, so only those with a new type are awaited, and none that has lost
        # its majority. If one refuses the build later, it reports that.
        may_get_leader = self._core.leadership[2] is not None or self._loop.time() < self._leader_by
        return may_get_leader and bool(self.registrar.new_shapes())

    def future(self) -> asyncio.Future[None]:
        """Return a future that fails when the node ends."""
        future: asyncio.Future[None] = self._loop.create_future()
        if self._core.stopped is not None:
            future.set_exception(copy.copy(self._core.stopped))
            return future
        self._waiting.add(future)
        future.add_done_callback(self._waiting.discard)
        return future

    def _fail_waiters(self, applied: asyncio.Future[None]) -> None:
        self.gate.end()
        self.registrar.outdate_trials()
        self.registrar.report()
        while self.on_end:
            self.on_end.pop()()
        error = failure_of(applied)
        for future in list(self._waiting):
            if error is not None and not future.done():
                future.set_exception(copy.copy(error))

    # Versions

    async def negotiate_version(
        self, target: Replicated, name: str, args: tuple[Any, ...], kwargs: dict[str, Any], seconds: float | None
    ) -> tuple[Method, bytes]:
        """Wait until every serving member knows some version of a command, and can hold its arguments. Return the
        newest such version, and a call in it.
        """
        newest, *earlier = self._lookup.newest_first(target, name)
        arguments = newest.signature.encode(args, kwargs)
        lacking: list[int] = []
        loss: tuple[list[int], str] | None = None
        with before_sending(newest.signature.what, lambda: loss[1] if loss else self._explain_wait(newest, lacking)):
            async with asyncio.timeout(seconds):
                while True:
                    newest, *earlier = self._lookup.newest_first(target, name)  # it may have entered the catalog
                    lacking, loss, data = self.lacking(newest), None, newest.head + arguments
                    if not lacking and (loss := self.loss(newest, data)) is None:
                        return newest, data
                    for method in earlier if lacking else ():
                        if not self.lacking(method):
                            with contextlib.suppress(TypeError):  # this version takes other arguments
                                call = method.encode(args, kwargs)
                                if (loss := self.loss(method, call)) is None:
                                    return method, call
                    self.note_wait(newest, lacking, loss and loss[1])
                    with contextlib.suppress(TimeoutError):
                        # Wait for the next entry, which may be a note. The wait is limited, because `_serving` can
                        # also change without an entry, when a connection is lost.
                        async with asyncio.timeout(CHECK_AGAIN_S):
                            await self._core.wait_applied(self._core.applied)

    def delay(self, method: Method, data: bytes) -> tuple[list[int], str] | None:
        """Return for which members an encoded command has to wait, and why. Operators see that too."""
        lacking = self.lacking(method)
        if delay := (lacking, self._explain_wait(method, lacking)) if lacking else self.loss(method, data):
            self.note_wait(method, *delay)
        return delay

    def note_wait(self, method: Method, lacking: list[int], reason: str | None = None) -> None:
        """Show to operators that a call has to wait. Without a `reason`, it is that of `_explain_wait`."""
        self.waiting.note(method, lambda: reason or self._explain_wait(method, lacking))

    def build_of(self, node: int) -> dict[str, str] | None:
        """Return a digest for each object in a member's note. A group keeps the outdated notes of its former hosts."""
        known = self._known_commands
        return known.digests(node) if node in known.nodes and node in self.members() else None

    def _explain_wait(self, method: Method, lacking: list[int]) -> str:
        """Return why a command waits for the members in `lacking`. A problem of the whole cluster takes precedence."""
        status = self.site.status()
        if status.leader is None:
            return f"there was no leader: {why_no_leader(status)}"
        if self.site.id in lacking and self._known_commands.types.lacks_own_note(method.target._name):
            return self._note_error or "a majority did not answer in time"
        if (reason := self.registrar.why_shape_waits(method)) is not None:
            return reason
        if lacking == [self.site.id] and (
            method.in_catalog or method.is_mended or self.registrar.is_awaited(method.target._name)
        ):
            return self._note_error or "a majority did not answer in time"
        if not method.in_catalog and (conflict := self._known_commands.types.conflict(method)) is not None:
            return conflict
        connection_errors = {peer.id: peer.trouble for peer in status.peers if peer.trouble is not None}
        unreported = [
            node_id for node_id in lacking if node_id in connection_errors and node_id not in self._known_commands.nodes
        ]
        reasons = [
            f"node {node_id} has not reported its commands yet, and is not connected: {connection_errors[node_id]}; "
            "start it, or remove it if it is gone for good"
            for node_id in unreported
        ]
        if self.site.is_group:
            stateless = [node_id for node_id in lacking if node_id not in (*unreported, *self._known_commands.nodes)]
            advice = self.site.failed_states() or "call groups() there with the same kind"
            reasons += [f"node {node_id} has no state for it: {advice}" for node_id in stateless]
            unreported += stateless
        if outdated := [node_id for node_id in lacking if node_id not in unreported]:
            reasons.append(describe_unknown_version(method.version, outdated))
        return "; ".join(reasons)

    def lacking(self, method: Method) -> list[int]:
        """Return the serving members that do not know this version of a command. May be called inside `apply`."""
        if self.agreed.get(key := (method.target._name, method.command)) is method:
            return []
        return self._lacking_version(key, method) or ([self.site.id] if self.registrar.request_mends(method) else [])

    def _lacking_version(self, key: tuple[str, str], method: Method) -> list[int]:
        known = self._known_commands
        if (awaited := self.registrar.lacking(method)) is not None:
            if awaited:
                self._loop.call_soon(self._request_notes, self._serving(method)[0])
            elif method.generation == self._lookup.generation(method.target) and self._is_newest(method):
                self._agree(key, method, is_lasting=self.registrar.is_lasting(method))
            return awaited
        serving, absent = self._serving(method)
        if lacking := known.lacking(serving, method):
            self._loop.call_soon(self._request_notes, serving)
        elif self._is_newest(method) and (not known.types.takes_other_values(method, serving)):
            is_lasting = not (known.lacking(absent, method) or known.types.takes_other_values(method, absent))
            self._agree(key, method, is_lasting=is_lasting)
        return lacking

    def _is_newest(self, method: Method) -> bool:
        """Whether this node's own calls would use this method."""
        is_declared = self._known_commands.catalog.declared.get(method.target._name) is method.target
        return is_declared and method is self._lookup.newest_first(method.target, method.command)[0]

    def loss(self, method: Method, data: bytes) -> tuple[list[int], str] | None:
        """Return some serving members that cannot hold the arguments in this entry, and why; None if all can."""
        if method.in_catalog or self.agreed.get((method.target._name, method.command)) is method:
            return None
        return self._known_commands.types.loss(method, data[len(method.head) :], self._serving(method)[0])

    def holders(self, method: Method) -> Builds:
        """Return the builds that must hold the arguments of a call, eldest first."""
        return (
            {}
            if method.in_catalog
            else self._known_commands.types.holders(method.target._name, self._serving(method)[0])
        )

    def lacking_object(self, target: Replicated) -> list[int]:
        """Return the serving members that have not reported this object."""
        name, known = target._name, self._known_commands.nodes
        if (name, "") in self.agreed or (command := next(iter(target._schema().listed), None)) is None:
            return []
        if name in self._known_commands.catalog.held:
            return []
        method = self._lookup.newest_first(target, command)[0]
        if (awaited := self.registrar.lacking_object(target)) is not None:
            self._loop.call_soon(self._request_notes, self._serving(method)[0])
            return awaited
        serving, absent = self._serving(method)
        if lacking := [node for node in serving if name not in known.get(node, ())]:
            self._loop.call_soon(self._request_notes, serving)
        else:
            self._agree((name, ""), method, is_lasting=all(name in known[node] for node in absent))
        return lacking

    def _agree(self, key: tuple[str, str], method: Method, *, is_lasting: bool) -> None:
        if self.registrar.lacks_mends(method):  # the very next call may have to begin them
            return
        self.agreed[key] = method
        if not is_lasting:  # an absent learner with another build may return without a note
            self._loop.call_later(CHECK_AGAIN_S, self.agreed.pop, key, None)

    def _serving(self, method: Method | None) -> tuple[list[int], list[int]]:
        """Return the members that must know a command before it is sent, and the learners that will when they return.

        Voters count, and so does any member whose release of aioraft is too old for the command (rule R1). A learner
        counts while it is connected, once it has written a note: before that it serves nothing.

        Further Raft groups (`Node.groups`) are created at any time, also while a node is down. So a group's commands do
        not wait for a node that is not connected or hangs, and has written no note into the group's log. If that node
        returns with an older build of the program that does not know a command, its replica of the group stops, until
        the node runs the newer build.
        """
        members, unreachable = self.site.members(), self.site.unreachable_nodes()
        level, noted = method and level_of(method.signature.function), self._known_commands.nodes
        too_old = self.site.nodes_below(level) if level else []
        is_starting = self._loop.time() < self._connected_by
        serving = [
            node_id
            for node_id, member in members.items()
            if node_id in too_old
            or (member.votes and node_id not in unreachable)
            or (node_id in noted and (member.votes or member.connected or is_starting))
        ]
        return serving, [node_id for node_id in members if node_id in noted and node_id not in serving]

    def _request_notes(self, serving: list[int]) -> None:
        """Ask the other nodes to repeat their notes, if this node's note is applied and a voter's note is missing.

        This node may have started from a snapshot that lacks the voter's note. It asks only once.
        """
        known = self._known_commands.nodes
        if not self._has_requested_notes and self.site.id in known and not known.keys() >= set(serving):
            self._has_requested_notes = True
            self._propose_note(asks=True)
        elif self._core.leadership[2] is not None and (
            not self.registrar.has_caught_up or self._known_commands.types.needs_note(self.site.members)
        ):
            self._propose_note()

    def answer(self, node: int) -> None:
        """Repeat the note of this node, because `node` has asked for it. Called inside `apply`."""
        if node != self.site.id:
            self._loop.call_soon(self._propose_note)

    def _propose_note_after_election(self, change: asyncio.Future[None] | None = None) -> None:
        """Write the note once there is a leader. A note that waits for a leader would delay the closing of the node."""
        if change is not None and not has_succeeded(change):
            return  # the node has ended
        self._chores.add(self._propose_note_if_led)

    def _propose_note_if_led(self) -> asyncio.Future[Any] | None:
        version, _, leader, _ = self._core.leadership
        if leader is not None:
            self._propose_note()
            return self._pending_note
        with contextlib.suppress(NodeClosedError, FatalError):  # the node ends
            self._core.wait_leadership(version).add_done_callback(self._propose_note_after_election)
        return None

    def _propose_note(self, *, asks: bool = False) -> None:
        if asks or self._pending_note is None or self._pending_note.done():
            with contextlib.suppress(NodeClosedError, FatalError):
                gone = self._known_commands.types.gone(self.site.members)
                note = self._known_commands.note(self.site.id, asks=asks, gone=gone, more={"run": self.run})
                try:
                    self._pending_note = self._core.propose(note, None, NOTE)
                except ProposalTooLargeError as error:
                    if self._known_commands.types.leave_out():
                        self._propose_note(asks=asks)
                        return
                    self._note_error = f"the initial values of this node's objects are too large together: {error}"
                    return
                self._pending_note.add_done_callback(self._after_note)

    def _after_note(self, note: asyncio.Future[Any]) -> None:
        is_in_snapshot = isinstance(failure_of(note), AppliedWithoutResultError)
        if is_in_snapshot and not self.registrar.has_caught_up:
            self._propose_note_after_election()
