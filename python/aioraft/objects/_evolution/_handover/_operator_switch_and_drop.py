"""`OperatorChanges`: `aioraft switch`, which brings objects with rows into the registry, and `aioraft drop`.

Outside of the registry, each replica has encoded the rows with its own build. A switch converts nothing: the bytes
simply become the values of revision 0. So the members first compare their replicas, and one entry then adds the
objects.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import zlib
from collections.abc import Callable, Iterable
from typing import Final

from ...._binding._codec._values import encoder
from ...._binding._errors import AppliedWithoutResultError, ConfigError, NotCommittedError, RaftError, name_nodes
from ...._binding._runtime import runtime
from ...._binding._runtime._tasks import start_task
from ...._binding._wire._entries import NOTE, OBJECT
from ..._classes._replicated import tables_of, unknown_fields_of
from ..._replica_context import ObjectContext
from ..._wire._announcements import Announcement
from ..._wire._registry import DROP, REGISTER, Plan, Registration
from .._announcements import Announcements
from .._custom_classes._initial_fields import write_fields

_log: Final = logging.getLogger("aioraft.objects")

_ANSWER_S: Final = 10.0
"""How long the members may take to answer a comparison, and the backoff before an automatic switch is retried."""


class OperatorChanges:
    """Plans and proposes the switches and drops of one log, and answers the other members' comparison requests."""

    def __init__(self, context: ObjectContext, announcements: Announcements) -> None:
        self._context = context
        self._announcements = announcements
        self._registry = announcements.registry
        self._answers: dict[int, dict[int, Announcement]] = {}
        """The members' answers by their ids, for each comparison that this node is waiting for."""
        self._automatic_switch: asyncio.Task[None] | None = None
        """The task of the last automatic switch. The event loop holds tasks only weakly, so it is kept here."""

    async def run(self, kind: str, name: str) -> list[str]:
        """Drop the object `name`, or switch all objects. Return the names of those that this has changed."""
        names, entries = await self.plan(kind, name)
        for entry in entries:
            await self._propose(entry, OBJECT)
        return names

    async def plan(self, kind: str, name: str) -> Plan:
        """Check a "drop" or a "switch", and return its entries without proposing them.

        `run` does that for this node's own calls. A client proposes them itself, so that a read-only one cannot.
        """
        await self._context.driver.read_barrier(self._context.config.read_timeout)
        return self._plan_drop(name) if kind == "drop" else await self._plan_switch()

    def _plan_drop(self, name: str) -> Plan:
        """Return the entry that deletes an object, if it is registered.

        Raises `ConfigError` while a member declares it.
        """
        declaring = {node for node in self._context.members() if self._announcements.declares(node, name)}
        if name in self._registry.declared:  # this node's own announcement may not be applied yet
            declaring.add(self._context.id)
        if declaring:
            raise ConfigError(
                f"{name!r} was not dropped: {_describe_nodes(declaring)} would add it again. First deploy a build "
                "without it, and remove members that are permanently lost"
            )
        if name not in self._registry.objects:
            return Plan([], [])
        return Plan([name], [DROP + encoder()((name,))])

    async def _plan_switch(self) -> Plan:
        """Return the entries that register all ready-made objects.

        Raises `NotCommittedError` unless all replicas agree.
        """
        # A log without objects to switch still needs the entry once, so that later ones may enter by themselves.
        if self._registry.is_in_use and not self._registry.registrable_outside:
            return Plan([], [])
        disconnected = [node for node, member in self._context.members().items() if not member.connected]
        if disconnected:  # this saves the wait for their answers
            raise _absence_error(disconnected)

        digests = {node: _digests_in(answer) for node, answer in (await self._collect_answers()).items()}
        local = digests[self._context.id]
        for name in sorted({name for objects in digests.values() for name in objects}):
            fingerprints = {node: objects[name][0] if name in objects else None for node, objects in digests.items()}
            other_types = [node for node in digests if fingerprints[node] != fingerprints[self._context.id]]
            if other_types:
                raise NotCommittedError(
                    f"nothing was switched: {name!r} has a different type on {_describe_nodes(other_types)} than on "
                    f"node {self._context.id}. Finish the deployment first"
                )
            other_rows = [node for node, objects in digests.items() if objects[name] != local[name]]
            if other_rows:
                raise NotCommittedError(
                    f"nothing was switched: the replica of {name!r} on {_describe_nodes(other_rows)} differs from the "
                    f"one on node {self._context.id}. `aioraft repair --from NODE` makes them equal"
                )
        return Plan([*local], self._entries_for(local))

    def _entries_for(self, names: Iterable[str]) -> list[bytes]:
        """Return the entry that registers these objects with their rows, or one for each if that would be too long."""
        declarations, fields = self._registry.registrable, self._announcements.initial_fields.fields
        registrations = [Registration(name, [declarations[name]], fields[name], takes_rows=True) for name in names]
        entry = REGISTER + encoder()((registrations,))
        if len(entry) <= self._context.config.max_entry_bytes:
            return [entry]
        return [REGISTER + encoder()(([registration],)) for registration in registrations]

    async def _propose(self, data: bytes, kind: int) -> None:
        """Wait until an entry is applied. It has no result, so it does not matter if a snapshot has brought it."""
        with contextlib.suppress(AppliedWithoutResultError):
            await self._context.driver.propose(data, self._context.config.propose_timeout, kind)

    # An object that was a custom class for a while returns without an operator

    def switch_automatically(self, candidates: Callable[[], list[str]]) -> asyncio.Task[None] | None:
        """Begin to switch the objects that `candidates` returns, as far as that loses nothing."""
        if self._context.driver.stopped is not None or not candidates():
            return None
        self._automatic_switch = start_task(self._switch_lossless(candidates))
        return self._automatic_switch

    async def _switch_lossless(self, candidates: Callable[[], list[str]]) -> None:
        """Switch those candidates whose replicas are equal and keep no unknown fields. Warn of the others.

        Unknown fields are those of a row that this build lacks (`UnknownFields`), and a switch would erase them.
        """
        try:
            answers = (await self._collect_answers()).values()
            names = [
                name
                for name in candidates()  # asked again, since a member may have restarted meanwhile
                if all(name in answer.without_originals for answer in answers)
                and len({_digests_in(answer)[name] for answer in answers}) == 1
            ]
            if names:
                for entry in self._entries_for(names):
                    await self._propose(entry, OBJECT)
        except RaftError:  # a member is down, partitioned or busy
            asyncio.get_running_loop().call_later(_ANSWER_S, self._retry_when_connected, candidates)
            return
        for name in {*candidates()} - {*names}:
            _log.warning(
                "%r has the limitations of a class with custom commands until `aioraft switch`: a member has an older "
                "aioraft, a diverged replica, or fields that are missing from this build, which the switch erases",
                name,
            )

    def _retry_when_connected(self, candidates: Callable[[], list[str]]) -> None:
        """Try an automatic switch again. While a member is down, only look again later: each try costs entries."""
        is_running = self._context.driver.stopped is None
        if is_running and not all(member.connected for member in self._context.members().values()):
            asyncio.get_running_loop().call_later(_ANSWER_S, self._retry_when_connected, candidates)
        else:
            self.switch_automatically(candidates)  # which does nothing once the node has stopped

    # Comparing the replicas

    async def _collect_answers(self) -> dict[int, Announcement]:
        """Ask all members for digests of their replicas, and return their answers. Raises `NotCommittedError`.

        The request is an entry, so all members compute their digests at the same index. Replicas that are equal there
        stay equal until the switch, since the members then apply the same entries with the same types.
        """
        request = runtime.random.getrandbits(63)
        answers = self._answers[request] = {}
        try:
            await self._propose(self._announcements.encode(self._context.id, comparison_request=request), NOTE)
            with contextlib.suppress(TimeoutError):  # the error below names the silent members
                async with asyncio.timeout(_ANSWER_S):
                    while self._context.members().keys() - answers.keys():
                        await self._context.next_entry()
        finally:
            del self._answers[request]
        # The caller compares with this node's answer. So that is needed even if the node has just been removed.
        silent = {self._context.id, *self._context.members()} - answers.keys()
        if silent:
            raise _absence_error(silent)
        return answers

    def receive(self, announcement: Announcement) -> None:
        """Answer a request for a comparison, or collect an answer to one. Called inside `apply`."""
        if announcement.comparison_answer is not None:
            request, _ = announcement.comparison_answer
            if request in self._answers:
                self._answers[request][announcement.node] = announcement
        if announcement.comparison_request is not None:
            self._answer(announcement.comparison_request)

    def _answer(self, request: int) -> None:
        """Compute the digests of this node's replicas now, at the request's entry, and propose them after `apply`."""
        registry, context = self._registry, self._context
        digests = {
            name: (registry.registrable[name].fingerprint, self._digest(name)) for name in registry.registrable_outside
        }
        without_originals = [name for name in digests if not unknown_fields_of(registry.targets[name])]
        answer = self._announcements.encode(
            context.id, comparison_answer=(request, digests), without_originals=without_originals
        )
        context.unawaited(lambda: context.driver.propose(answer, _ANSWER_S, NOTE))

    def _digest(self, name: str) -> int:
        """Return a digest of an object's state. Unlike the nodes' periodic comparison, it counts every byte."""
        target = self._registry.targets[name]
        table_digests = [table._rows.digest() for table in tables_of(target).values()]
        return zlib.crc32(repr((table_digests, write_fields(target))).encode())


def _digests_in(answer: Announcement) -> dict[str, tuple[int, int]]:
    """Return the fingerprint and the digest of each object in a member's answer to a comparison."""
    if answer.comparison_answer is None:  # only answers are collected, which type checkers cannot know
        return {}
    _, digests = answer.comparison_answer
    return digests


def _absence_error(nodes: Iterable[int]) -> NotCommittedError:
    """Return the error for a switch that some members have not answered, or cannot."""
    return NotCommittedError(
        f"nothing was switched: the replicas cannot be compared without {_describe_nodes(nodes)}. Start all members, "
        "and remove those that are permanently lost"
    )


def _describe_nodes(nodes: Iterable[int]) -> str:
    """Name some nodes in a message, in the order of their ids."""
    return name_nodes(sorted(nodes))
