"""`LocalRoute`: how the calls of a node use its own copy."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal, TypeVar, cast

from .._config import Config
from .._errors import ConfigError, ReadTimeoutError
from .._log._route import Call, Compound, Outgoing, Route, pause_for_admission
from .._runtime._pacing import Deadline
from .._state_machine import StateMachine
from .._wire._contents import Page
from .._wire._moved import CopyMovedError
from .._wire._questions import Browse, RunQuery
from .._wire._transactions import Ask, Read, Reading, entry_of
from ..objects._classes._methods import Method
from ..objects._classes._replicated import Replicated
from ..objects._classes._signature import Signature
from ..objects._tables._listing import Listing
from ..objects._watching._waiting import entry_ended
from ._builds._agreement import Agreement
from ._checks._replay import ReplayCheck
from ._objects import Objects
from ._serving._answers import Answers
from ._serving._browsing import browse
from ._serving._results import OWN
from ._views import ViewSignature

T = TypeVar("T")


class LocalRoute(Route):
    _answers: Answers
    """Set once its objects take calls."""

    def __init__(self, machine: StateMachine[Any], name: str, config: Config, beside: Route | None, group: int) -> None:
        super().__init__(name, config, beside, group)
        self.machine = machine
        self.replay: ReplayCheck | None = None
        """Set if the state is checked after a restart. It must not be shown before."""
        self.objects: dict[str, Replicated] = machine.declared if isinstance(machine, Objects) else {}
        self._agreed: Mapping[tuple[str, str], Method] = {}
        self._is_outdated = False
        if isinstance(machine, Objects):
            self._lookup = machine.lookup

    @property
    def _objects(self) -> Objects:
        if not isinstance(self.machine, Objects):
            raise ConfigError(f"{self.name} has no replicated objects, which transactions need: see objects=")
        return self.machine

    @property
    def _agreement(self) -> Agreement:
        if (agreement := self._objects.agreement) is None:
            raise self._objects.refusal("a call")
        return agreement

    # The steps of `Log.send`

    def prepare(self, request: Call | Compound) -> Outgoing | None:
        if not isinstance(request, tuple):
            verdict = self._answers.admission.check_record(request.content)
            return entry_of(request.content), None, None if isinstance(verdict, str) else verdict, False
        target, name, args, kwargs = request
        method, budget = self._agreed.get((target._name, name)), self.budget
        if method is None or budget is None:
            return None
        data, size_bytes = method.head + method.signature.encode(args, kwargs), method.short_growth_bytes
        # The usual case of `Gate.check`, inlined.
        if len(data) <= method.short_bytes and budget.taken_bytes + size_bytes <= budget.allowance_bytes:
            return data, method, size_bytes, False
        return data, method, None if self.started_core().full else self._agreement.gate.admit_now(method, data), False

    async def negotiate(self, request: Call | Compound, declined: bytes | None, deadline: Deadline) -> Outgoing:
        method, data = await self._agreement.negotiate_version(*cast(Call, request), deadline.seconds())
        return data, method, None, False

    async def reserve(self, request: Call | Compound, data: bytes, version: Method | None, deadline: Deadline) -> int:
        if isinstance(request, tuple):
            return await self._agreement.gate.admit(cast(Method, version), data, deadline.seconds())
        pause_s = 0.0  # it may wait for a member's build too, so it must not hold up others in the line of the gate
        while isinstance(verdict := self._answers.admission.check_record(request.content), str):
            self.running_core()
            pause_s = await pause_for_admission(request.what, verdict, pause_s, deadline)
        return verdict

    # Objects and queries

    @property
    def state_machine(self) -> StateMachine[Any]:
        """That of the application, if it has one."""
        machine = self.machine
        return machine.own if isinstance(machine, Objects) and machine.own is not None else machine

    def own(self, target: Replicated) -> Replicated:
        return self.objects[target._name]

    async def query(self, call: Call, stale: bool, seconds: float | None) -> Any:
        given, name, args, kwargs = call
        target, lookup = self.objects[given._name], self._lookup
        arguments = target._schema().queries[name].encode(args, kwargs)
        if not stale or target._home._is_midway or (self.replay is not None and not self.replay.is_passed):
            await self._wait_until_readable(stale, seconds)
        if (signature := lookup.own_query(target, name)) is None:
            signature = await self._wait_for_state(target, name, seconds)
        result = signature.function(target, *signature.decode(arguments))
        if type(result) is Listing:
            return result.written_by(signature.write).decoded(signature.read_answer)
        return result if type(result) in signature.plain else signature.copy(result)

    def answers_at(self, index: int) -> Answers | None:
        core, machine = self.core, self.machine
        if core is None or core.stopped is not None or self.budget is None or not isinstance(machine, Objects):
            return None
        is_checked = self.replay is None or self.replay.is_passed
        return machine.answers if is_checked and core.applied >= index and not machine._is_midway else None

    async def _wait_for_state(self, target: Replicated, query: str, seconds: float | None) -> Signature:
        """See `Catalog.is_cut_off`."""
        core = self.started_core()
        try:
            async with asyncio.timeout(seconds):
                while (signature := self._lookup.own_query(target, query)) is None:
                    self._agreement.registrar.lacking_object(target)
                    await core.wait_applied(core.applied)
                    await entry_ended(self._objects)
        except TimeoutError as error:
            raise ReadTimeoutError(
                f"{target._name!r} has other keys or names in this build: finish the deployment"
            ) from error
        return signature

    def as_read(self, target: Replicated, query: str, result: T) -> T:
        signature = self._lookup.own_query(target, query)
        return cast("T", signature.copy(result)) if isinstance(signature, ViewSignature) else result

    async def order(self, kind: Literal["drop", "switch"], name: str) -> list[str]:
        if (orders := self._objects.orders) is None:
            raise self._objects.refusal(kind)
        return await orders.run(kind, name)

    async def browse(self, asked: Browse) -> Page:
        self.running_core()
        await self._wait_until_readable(True, None)
        lookup = self._objects.lookup
        return browse(lookup.target(asked.target), lookup.held(asked.target), asked)

    async def query_machine(self, question: bytes, stale: bool, seconds: float | None) -> Any:
        self.running_core()
        await self._wait_until_readable(stale, seconds)
        return self.state_machine.query(question)

    async def _wait_until_readable(self, stale: bool, seconds: float | None) -> None:
        if not stale:
            await self.started_core().read_barrier_in_task(seconds)
        elif self.replay is not None:
            await self.replay.wait()
        if type(machine := self.machine) is Objects and machine._is_midway:
            await entry_ended(machine)
        if self._is_outdated:  # the wait has ended just before the copy
            raise CopyMovedError(f"this node's copy of {self.name} was replaced", False)

    async def next_result(self, target: Replicated, query: str, arguments: bytes, seen: bytes | None) -> bytes:
        await self._wait_until_readable(True, None)
        await self._wait_for_state(target, query, None)
        return await self._objects.results.next(RunQuery(target._name, query, arguments, OWN), seen)

    def announce_watch(self, target: Replicated) -> asyncio.Future[Any] | None:
        return self._agreement.watches.announce(target._name)

    def future(self) -> asyncio.Future[None]:
        return self._agreement.future()

    # What a `Compound` is made from

    def check_transactions(self) -> None:
        if (objects := self._objects).open_log is None:
            raise objects.refusal("a transaction")

    def generation(self, target: Replicated) -> int:
        return self._lookup.generation(self.objects[target._name])

    async def follow_generation(self, target: Replicated, sent: int, error: ConfigError, deadline: Deadline) -> None:
        if self.generation(target) == sent:
            raise error

    def agreed(self, target: Replicated, command: str) -> Method | None:
        return self._agreed.get((target._name, command))

    async def agree(self, call: Call, deadline: Deadline) -> Method:
        return (await self._agreement.negotiate_version(*call, deadline.seconds()))[0]

    async def read(
        self,
        index: int | None,
        reads: Collection[Read] | None,
        asks: Sequence[Ask],
        deadline: Deadline,
        targets: Sequence[Replicated] = (),
    ) -> Reading:
        core = self.started_core()
        if index is None:
            await core.read_barrier_in_task(deadline.seconds())
        await entry_ended(self._objects)
        if core.stopped is not None:
            self.running_core()
        return self._answers.reader.read(index, reads, asks)

    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        await self.started_core().read_barrier(deadline.seconds())
        return self._answers.reader.was_applied(number, after)
