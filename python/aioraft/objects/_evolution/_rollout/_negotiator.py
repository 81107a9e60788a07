"""`Negotiator`: in which version this node may propose a command, and when.

During a deployment the nodes run different builds. A node proposes a command in the newest version that every serving
member has announced, and only with values that each can hold (rule E5). Until then, the call waits.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from ...._binding._log._route import before_sending
from ...._binding._runtime import runtime
from ...._binding._wire._status import Status, why_no_leader
from ..._classes._bound_command import Method
from ..._classes._replicated import Replicated
from ..._log._backend import CHECK_AGAIN_S
from ..._log._shared_polling import SharedPolling, Turn
from ..._replica_context import ObjectContext
from ..._wire._feature_levels import level_of
from .._announcements import Announcements
from .._custom_classes._argument_losses import describe_unknown_version
from .._custom_classes._types_by_node import Builds
from .._registry._lookup import Lookup
from .._registry._object_states import ObjectState
from ._announcer import Announcer
from ._compatibility import CompatibilityCheck
from ._member_builds import Members
from ._registrar import Registrar

_SILENCE_S: Final = 4 * CHECK_AGAIN_S
"""A waiting call is checked again and again. So it has ended after this time without a check, even if its client has
died."""


class _Wait(NamedTuple):
    first_check_at: float
    last_check_at: float
    explain: Callable[[], str]


class WaitingCommands:
    """Lists for operators the calls that wait for a member's build."""

    def __init__(self) -> None:
        self._waits: dict[str, _Wait] = {}

    def record(self, method: Method, explain: Callable[[], str]) -> None:
        """Record that a check has found that a call must wait. `explain` is called only if an operator asks."""
        command, now = f"{method.target._name}.{method.command}", runtime.monotonic()
        wait = self._waits.get(command)
        is_same_wait = wait is not None and now - wait.last_check_at < _SILENCE_S
        self._waits[command] = _Wait(wait.first_check_at if wait and is_same_wait else now, now, explain)

    def __iter__(self) -> Iterator[tuple[str, float, str]]:
        """Yield each command with its seconds and its reason. Most first calls wait a moment: those are left out."""
        now = runtime.monotonic()
        self._waits = {command: wait for command, wait in self._waits.items() if now - wait.last_check_at < _SILENCE_S}
        for command, wait in self._waits.items():
            if wait.last_check_at - wait.first_check_at >= CHECK_AGAIN_S:
                yield command, now - wait.first_check_at, wait.explain()


class Negotiator:
    """Chooses the version of each command that this node proposes, and says which members it waits for."""

    def __init__(
        self,
        context: ObjectContext,
        announcements: Announcements,
        lookup: Lookup,
        members: Members,
        announcer: Announcer,
        compatibility: CompatibilityCheck,
        registrar: Registrar,
    ) -> None:
        self._context = context
        self._announcements = announcements
        self._lookup = lookup
        self._members = members
        self._announcer = announcer
        self._compatibility = compatibility
        self._registrar = registrar
        self._loop = asyncio.get_running_loop()
        self.agreed = announcements.agreed
        """The commands that need no negotiation. An empty name stands for the object as a whole."""
        self.waiting = WaitingCommands()
        self._turns_for_values = SharedPolling()
        self._lacking_now: dict[tuple[bytes, bool, int], list[int]] = {}
        """The reasons to wait that `lacking` has found in this iteration of the event loop."""

    async def negotiate_version(
        self, target: Replicated, name: str, args: tuple[Any, ...], kwargs: dict[str, Any], seconds: float | None
    ) -> tuple[Method, bytes]:
        """Wait until every serving member knows some version of a command, and can hold its arguments. Return the
        newest such version, and a call in it.

        Earlier versions are for members that lack the newest. Once all know that, the call waits until they can hold
        it.
        """
        newest, *earlier = self._lookup.newest_first(target, name)
        arguments = newest.signature.encode(args, kwargs)
        lacking: list[int] = []
        loss: tuple[list[int], str] | None = None
        with (
            before_sending(newest.signature.what, lambda: loss[1] if loss else self._explain_wait(newest, lacking)),
            Turn() as turn,
        ):
            async with asyncio.timeout(seconds):
                while True:
                    newest, *earlier = self._lookup.newest_first(target, name)  # it may have entered the registry
                    lacking, loss = self.lacking(newest), None
                    if not lacking:
                        data = newest.head + arguments
                        loss = self.loss(newest, data)
                        if loss is None:
                            return newest, data
                    else:
                        for method in earlier:
                            if self.lacking(method):
                                continue
                            with contextlib.suppress(TypeError):  # this version takes other arguments
                                data = method.encode(args, kwargs)
                                loss = self.loss(method, data)
                                if loss is None:
                                    return method, data
                    self.record_wait(newest, lacking, None if loss is None else loss[1])
                    checked_at = self._context.driver.applied
                    if loss is None:
                        turn.give_back()  # `lacking` is shared, so it needs no turn
                    else:
                        builds = [(types, *nodes) for types, nodes in self.receivers(newest).items()]
                        await turn.take(self._turns_for_values, seen=(newest.head, *builds))
                    # The next entry may be an announcement. The wait is limited, because the serving members can also
                    # change without an entry, when a connection is lost.
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(CHECK_AGAIN_S):
                            await self._context.driver.wait_applied(checked_at)

    def delay(self, method: Method, data: bytes) -> tuple[list[int], str] | None:
        """Return for which members an encoded command has to wait, and why. Operators see that too."""
        lacking = self.lacking(method)
        delay = (lacking, self._explain_wait(method, lacking)) if lacking else self.loss(method, data)
        if delay is not None:
            self.record_wait(method, *delay)
        return delay

    # The members that a command waits for

    def lacking(self, method: Method) -> list[int]:
        """Return the serving members that do not know this version of a command. May be called inside `apply`.

        This node's own id stands for an entry that the log still lacks.

        Every waiting call asks again after each entry. If each of a few thousand took the millisecond that an answer
        costs, the node would have no time to apply the entries that they wait for. So calls that ask together share
        the answer that they must wait. The permission to go on is never shared that way.
        """
        if self.agreed.get((method.target._name, method.command)) is method:
            return []
        # With the index in the key, a call cannot miss the entry that ends its wait.
        key = method.head, method.is_registered, self._context.driver.applied
        if key in self._lacking_now:
            return self._lacking_now[key]
        lacking = self._members.without_objects() or self._lacking_version(method)
        if not lacking and self._registrar.open_gates_for(method):
            lacking = [self._context.id]
        if lacking:
            self._lacking_now[key] = lacking
            self._loop.call_soon(self._lacking_now.pop, key)
        return lacking

    def _lacking_version(self, method: Method) -> list[int]:
        """Return the members whose builds a command waits for. Unlike `lacking`, it ignores the gates.

        If no member lacks this node's newest version, that is cached in `agreed`.
        """
        key, announcements = (method.target._name, method.command), self._announcements
        waits_for = self._registrar.waits_for(method)
        if waits_for:
            self._request_announcements(method)
            return waits_for
        if waits_for is not None:  # every replica knows the commands of a registered object
            # A client's schema is not cached: the cache has one method for each command, for this node's own calls.
            if method.type_id == self._lookup.local_type_id(method.target) and self._is_newest(method):
                self._agree(key, method, is_lasting=self._registrar.is_clearance_lasting(method))
            return []

        # The object is outside of the registry, so each member must have announced this very version.
        serving, absent = self._members.serving_and_absent(level_of(method.signature.function))
        lacking = announcements.lacking(serving, method)
        if lacking:
            self._loop.call_soon(self._announcer.complete_log, serving)
        elif self._is_newest(method) and not announcements.types.takes_other_values(method, serving):
            # With other types on a member, each call would need its values checked, and could not use the cache.
            is_absent_behind = announcements.lacking(absent, method) or announcements.types.takes_other_values(
                method, absent
            )
            self._agree(key, method, is_lasting=not is_absent_behind)
        return lacking

    def lacking_object(self, target: Replicated) -> list[int]:
        """Return the serving members that lack this object, and so could not check a transaction's read of it."""
        name, announcements = target._name, self._announcements
        if (name, "") in self.agreed or name in announcements.registry.objects:
            return []
        any_command = next(iter(target._schema().listed), None)
        if any_command is None:  # an object without commands is never announced, and never changes
            return []
        method = self._lookup.newest_first(target, any_command)[0]
        waits_for = self._registrar.object_waits_for(target)
        if waits_for is not None:
            self._request_announcements(method)
            return waits_for
        serving, absent = self._members.serving_and_absent(level_of(method.signature.function))
        lacking = [node for node in serving if not announcements.declares(node, name)]
        if lacking:
            self._loop.call_soon(self._announcer.complete_log, serving)
        else:
            self._agree((name, ""), method, is_lasting=all(announcements.declares(node, name) for node in absent))
        return lacking

    def loss(self, method: Method, data: bytes) -> tuple[list[int], str] | None:
        """Return some serving members that cannot hold the arguments in this entry, and why. None if all can."""
        if method.is_registered or self.agreed.get((method.target._name, method.command)) is method:
            return None
        return self._announcements.types.loss(method, data[len(method.head) :], self._serving(method))

    def receivers(self, method: Method) -> Builds:
        """Return the builds that must be able to hold the arguments of a call, in the order of their deployment.

        A client asks its host for these, and checks its arguments against each.
        """
        if method.is_registered:  # replicas do not decode them
            return {}
        return self._announcements.types.receivers(method.target._name, self._serving(method))

    def _serving(self, method: Method) -> list[int]:
        """Return the members that count for a command: the serving ones, and any whose aioraft is too old for it."""
        return self._members.serving(level_of(method.signature.function))

    def _request_announcements(self, method: Method) -> None:
        """Have the announcements proposed that a command may be waiting for, after the `apply` that may be running."""
        self._loop.call_soon(self._announcer.complete_log, self._serving(method))

    def _is_newest(self, method: Method) -> bool:
        """Whether this node's own calls would choose this method: the newest version, on this build's instance."""
        is_local_instance = self._announcements.registry.declared.get(method.target._name) is method.target
        return is_local_instance and method is self._lookup.newest_first(method.target, method.command)[0]

    def _agree(self, key: tuple[str, str], method: Method, *, is_lasting: bool) -> None:
        """Cache a method in `agreed`, so that further calls skip the negotiation.

        Announcements and changes of the registry empty the cache. Unless `is_lasting`, the answer can also change
        without one, as when a learner with another build connects again. It is then cached only briefly.
        """
        if self._registrar.needs_gate(method):  # a cached call would skip the check that opens the gate
            return
        self.agreed[key] = method
        if not is_lasting:
            self._loop.call_later(CHECK_AGAIN_S, self.agreed.pop, key, None)

    # Explaining a wait

    def record_wait(self, method: Method, lacking: list[int], reason: str | None = None) -> None:
        """Show to operators that a call has to wait. Without a `reason`, it is that of `_explain_wait`."""
        self.waiting.record(method, lambda: reason or self._explain_wait(method, lacking))

    def _explain_wait(self, method: Method, lacking: list[int]) -> str:
        """Return why a command waits for the members in `lacking`. The causes are tested from the most basic one on."""
        name, types, status = method.target._name, self._announcements.types, self._context.status()
        if status.leader is None:
            return f"there was no leader: {why_no_leader(status)}"
        if nodes := self._members.without_objects():
            return f"node {nodes[0]} runs a state machine without objects=, and would stop at this command"
        # This node's id in `lacking` means that one of its own entries is not committed yet.
        entry_not_committed = self._announcer.error or "a quorum did not respond in time"
        if self._context.id in lacking and types.is_unannounced(name):  # the log lacks this node's types for the object
            return entry_not_committed
        if self._compatibility.is_validating_object(name):
            return "this node is still validating its new type against the stored values: wait for ready()"
        needs_schema_or_gate = (
            method.is_registered or method.is_gated or self._lookup.state_of(name) is ObjectState.AWAITED
        )
        if lacking == [self._context.id] and needs_schema_or_gate:
            return entry_not_committed
        # An entry does not name its sender, so every node decodes it by the oldest build's types. A member that knows
        # the command still holds it up if this build cannot read those.
        conflict = None if method.is_registered else types.conflict(method)
        return conflict or self._describe_lacking(method, lacking, status)

    def _describe_lacking(self, method: Method, lacking: list[int], status: Status) -> str:
        """Say for each member in `lacking` what an operator has to do: start it, open its group, or upgrade it."""
        unannounced = [node for node in lacking if node not in self._announcements.commands]
        connection_errors = {peer.id: peer.trouble for peer in status.peers if peer.trouble is not None}
        disconnected = [node for node in unannounced if node in connection_errors]
        reasons = [
            f"node {node} has not reported its commands yet, and is not connected: {connection_errors[node]}; start "
            "it, or remove it if it is permanently lost"
            for node in disconnected
        ]
        # A connected node announces its build in a group only once its program has given that group a state.
        without_state = [node for node in unannounced if node not in disconnected] if self._context.is_group else []
        if without_state:
            advice = self._context.failed_states() or "call groups() there with the same kind"
            reasons += [f"node {node} has no state for it: {advice}" for node in without_state]
        with_other_build = [node for node in lacking if node not in (*disconnected, *without_state)]
        if with_other_build:
            reasons.append(describe_unknown_version(method.version, with_other_build))
        return "; ".join(reasons)
