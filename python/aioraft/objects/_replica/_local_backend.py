"""`LocalBackend`: carries out the calls that a node's own process makes to its objects, on the local replica."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Literal, TypeVar, cast

from ..._binding._errors import ConfigError, ReadTimeoutError
from ..._binding._log._log import Log
from ..._binding._replica._replica import Replica
from ..._binding._runtime._deadline import Deadline
from .._classes._bound_command import Method
from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._log._backend import (
    CHECKED_COMMAND,
    CHECKED_COMPOUND,
    Backend,
    Call,
    Compound,
    ObjectProposal,
    ObjectRequest,
    back_off_for_admission,
)
from .._log._object_log import ObjectLog
from .._tables._large_results import Listing
from .._wire._queries import Browse, RunQuery
from .._wire._row_pages import Page
from .._wire._transactions import Reading, ReadRequest, entry_of
from .._wire._type_ids import TypeId
from ._objects import Objects
from ._running_replica import RunningReplica
from ._serving._client_queries import ClientQueries
from ._serving._row_browsing import browse
from ._serving._watched_queries import LOCAL_TYPES

T = TypeVar("T")


class LocalBackend(Backend):
    """The `Backend` of a node. A client's session has a `RemoteBackend` instead."""

    _client_queries: ClientQueries
    """Set once its objects take calls."""

    def __init__(self, replica: Replica, objects: Objects) -> None:
        super().__init__(replica)
        self._replica = replica
        self._objects = objects
        self.objects = objects._aioraft_declared
        self._lookup = objects._aioraft_lookup
        self._progress = objects._progress
        self._agreed: Mapping[tuple[str, str], Method] = {}

    def serve(self, log: Log) -> None:
        objects = self._objects
        objects._aioraft_log = ObjectLog.of(log)
        if objects._aioraft_open_log is not None:
            objects._aioraft_open_log = objects._aioraft_log

    def attach(self) -> None:
        """Call this after `Objects._aioraft_attach`."""
        self._agreed, self._client_queries = self._running.rollout.negotiator.agreed, self._objects._aioraft_answers

    @property
    def _running(self) -> RunningReplica:
        if (running := self._objects._running) is None:
            raise self._objects._aioraft_refusal("a call")
        return running

    # The steps of `Log.send`

    def encode(self, request: ObjectRequest) -> ObjectProposal | None:
        if type(request) is Compound:
            return self._encode_compound(request)
        target, name, args, kwargs = request
        method = self._agreed.get((target._name, name))
        budget = self.route.budget
        if method is None or budget is None:
            return None
        data = method.head + method.signature.encode(args, kwargs)
        if method.may_lose_fields:
            self._client_queries.admission.check_overwrite(method, data)
        # The usual case of `MemoryGate.check`, inlined.
        size_bytes = method.short_growth_bytes
        if len(data) <= method.short_bytes and budget.taken_bytes + size_bytes <= budget.allowance_bytes:
            return ObjectProposal(request, data, CHECKED_COMMAND, method, size_bytes)
        admitted_bytes = None if self.route.started_driver().full else self._running.memory_gate.admit_now(method, data)
        return ObjectProposal(request, data, CHECKED_COMMAND, method, admitted_bytes)

    def _encode_compound(self, compound: Compound) -> ObjectProposal:
        """Encode a transaction, or a command with a key. Its steps have their versions already."""
        admitted = self._client_queries.admission.check_record(compound.content)
        memory_bytes = None if isinstance(admitted, str) else admitted  # a text says why it must wait
        return ObjectProposal(compound, entry_of(compound.content), CHECKED_COMPOUND, memory_bytes=memory_bytes)

    async def negotiate(self, request: ObjectRequest, declined: bytes | None, deadline: Deadline) -> ObjectProposal:
        call = cast(Call, request)  # `encode` takes every `Compound`, and a node declines nothing
        method, data = await self._running.rollout.negotiator.negotiate_version(*call, deadline.seconds())
        self._client_queries.admission.check_overwrite(method, data)
        return ObjectProposal(request, data, CHECKED_COMMAND, method, memory_bytes=None)

    async def reserve_memory(self, proposal: ObjectProposal, deadline: Deadline) -> int:
        if proposal.method is not None:
            return await self._running.memory_gate.admit(proposal.method, bytes(proposal.data), deadline.seconds())
        # A compound may wait for a member's build too, so it polls instead of blocking the gate's queue.
        compound = cast(Compound, proposal.request)
        backoff_s = 0.0
        while isinstance(admitted := self._client_queries.admission.check_record(compound.content), str):
            self.route.running_driver()
            backoff_s = await back_off_for_admission(compound.what, admitted, backoff_s, deadline)
        return admitted

    # Objects and queries

    def own(self, target: Replicated) -> Replicated:
        return self.objects[target._name]

    async def query(self, call: Call, stale: bool, seconds: float | None) -> Any:
        given, name, args, kwargs = call
        target, lookup = self.objects[given._name], self._lookup
        arguments = target._schema().queries[name].encode(args, kwargs)
        replica = self._replica
        if stale and not replica.is_serving:
            await replica.wait_until_serving(seconds)
        replay = replica.replay
        if not stale or self._progress.is_partly_applied or (replay is not None and not replay.is_passed):
            await replica.wait_until_readable(stale, seconds)
        if (signature := lookup.local_query(target, name)) is None:
            signature = await self._wait_for_state(target, name, seconds)
        result = signature.function(target, *signature.decode(arguments))
        if type(result) is Listing:
            return result.written_by(signature.write).decoded(signature.read_answer)
        return result if type(result) in signature.plain else signature.copy(result)

    def answers_at(self, index: int) -> ClientQueries | None:
        driver, replay = self.route.driver, self._replica.replay
        if driver is None or driver.stopped is not None or self.route.budget is None:
            return None
        is_checked = replay is None or replay.is_passed
        return (
            self._client_queries
            if is_checked and driver.applied >= index and not self._progress.is_partly_applied
            else None
        )

    async def _wait_for_state(self, target: Replicated, query: str, seconds: float | None) -> Signature:
        """Wait until this build's instance has the object's state, and return the query.

        Until the object is released, the registry keeps its state in another instance (`Registry.is_state_elsewhere`).
        """
        driver = self.route.started_driver()
        try:
            async with asyncio.timeout(seconds):
                while (signature := self._lookup.local_query(target, query)) is None:
                    self._running.rollout.registrar.object_waits_for(target)  # requests the entry, or raises
                    await driver.wait_applied(driver.applied)
                    await self._progress.wait_until_fully_applied()
        except TimeoutError as error:
            raise ReadTimeoutError(
                f"{target._name!r} has other keys or names in this build: finish the deployment"
            ) from error
        return signature

    def signature_for_replica(self, target: Replicated, query: str) -> Signature:
        return self._lookup.local_query(target, query) or super().signature_for_replica(target, query)

    async def order(self, kind: Literal["drop", "switch"], name: str) -> list[str]:
        if (running := self._objects._running) is None:
            raise self._objects._aioraft_refusal(kind)
        return await running.rollout.operator_changes.run(kind, name)

    async def browse(self, asked: Browse) -> Page:
        self.route.running_driver()
        await self._replica.wait_until_readable(True, None)
        lookup = self._objects._aioraft_lookup
        return browse(lookup.target(asked.target), lookup.registered(asked.target), asked)

    async def next_result(self, target: Replicated, query: str, arguments: bytes, seen: bytes | None) -> bytes:
        await self._replica.wait_until_readable(True, None)
        await self._wait_for_state(target, query, None)
        return await self._objects._aioraft_results.next(RunQuery(target._name, query, arguments, LOCAL_TYPES), seen)

    def announce_watch(self, target: Replicated) -> asyncio.Future[Any] | None:
        return self._running.watches.announce(target._name)

    def future(self) -> asyncio.Future[None]:
        return self._running.future()

    # Transactions, and commands with an idempotency key

    def check_transactions(self) -> None:
        if (objects := self._objects)._aioraft_open_log is None:
            raise objects._aioraft_refusal("a transaction")

    def type_id(self, target: Replicated) -> TypeId:
        return self._lookup.local_type_id(self.objects[target._name])

    async def follow_type_id(self, target: Replicated, sent: TypeId, error: ConfigError, deadline: Deadline) -> None:
        if self.type_id(target) == sent:
            raise error

    def agreed(self, target: Replicated, command: str) -> Method | None:
        return self._agreed.get((target._name, command))

    async def agree(self, call: Call, deadline: Deadline) -> Method:
        return (await self._running.rollout.negotiator.negotiate_version(*call, deadline.seconds()))[0]

    async def read(
        self, request: ReadRequest, deadline: Deadline, targets: Sequence[Replicated] = ()
    ) -> Reading | None:
        driver = self.route.started_driver()
        if self.route.is_quarantined:
            await self.route.wait_until_serving(deadline.seconds())
        if request.read_index is None:
            await driver.read_barrier_in_task(deadline.seconds())
        await self._progress.wait_until_fully_applied()  # a long entry may have paused half-way (rule C8)
        if driver.stopped is not None:
            self.route.running_driver()  # raises why: the replica of a stopped node may lack a part of an entry
        return self._client_queries.reader.read(request)

    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        await self.route.started_driver().read_barrier(deadline.seconds())
        return self._client_queries.reader.was_applied(number, after)
