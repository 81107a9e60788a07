"""`RemoteRoute`: how calls use the copy of another node, the *host*.

A command takes one request: the host checks its arguments and version, and proposes it. If the host declines it, this
route asks until the host admits it in some version, or says why not.

If the host runs in this process, a read sends only its barrier, and takes the answer from the host's copy directly.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from typing import Any, Final, Literal, Never

from .._codec._values import encoder
from .._config import Config
from .._core import Core
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    ConfigError,
    MemoryLimitError,
    NotCommittedError,
    ProposalTooLargeError,
    RemoteError,
    UnreadableValueError,
)
from .._former.errors import from_node
from .._log._log import Log
from .._log._remote_wait import RemoteWait
from .._log._route import (
    Answering,
    Call,
    Compound,
    Outgoing,
    Request,
    Route,
    before_sending,
    pause_for_admission,
)
from .._runtime._pacing import Deadline
from .._wire._catalog import Plan
from .._wire._contents import Page
from .._wire._declared_errors import revive
from .._wire._entries import APPLICATION, OBJECT
from .._wire._headers import split_header
from .._wire._outcomes import await_query, encode_result
from .._wire._questions import (
    AdmitRecord,
    Browse,
    Convert,
    Converted,
    Exported,
    Introduce,
    NodeQuestion,
    ObjectQuestion,
    ReadTogether,
    Wait,
    WasApplied,
    encode_query,
    encode_question,
    encode_reads,
)
from .._wire._transactions import (
    Ask,
    Commit,
    Decision,
    Read,
    Reading,
    Receipt,
    decoder_of,
    entry_of,
    steps_of,
)
from ..objects._classes._methods import Method
from ..objects._classes._replicated import Replicated
from ..objects._tables._listing import Listing
from ._generations import Generations
from ._key_lifetime import KeyLifetime
from ._negotiation import Negotiation

_DECISION: Final[Any] = Decision | bool
_RECEIPT: Final[Any] = Receipt | str

# `decoder_of` would hash these long types at each call.
_decision_decoder: Final = functools.cache(lambda: decoder_of(_DECISION))
_reading_decoder: Final[Callable[[], Callable[[bytes], Reading]]] = functools.cache(lambda: decoder_of(Reading))


class RemoteRoute(Route):
    def __init__(self, name: str, config: Config, beside: Route | None, group: int) -> None:
        super().__init__(name, config, beside, group)
        self.is_remote = True
        self.objects: dict[str, Replicated] = {}
        self.log_here: Log | None = None
        """That of the node behind this client's socket, while it runs on this event loop."""
        self._seen_here = 0
        """The index of the last read that went straight to that node's copy."""
        self._methods: dict[tuple[int, str], tuple[Method, list[Method]]] = {}
        """The results of `_look_up`, by `id(object)` and the name of the command."""
        self._generations = Generations(self._introduce, self._forget_methods)
        self._agreed: dict[tuple[int, str], Method] = {}
        """The commands whose newest version was admitted before, by `id(object)` and their names."""

    def _use(self, core: Core) -> None:
        self.core = core
        self.clock = self._time = asyncio.get_running_loop().time
        self._negotiation, self._lifetime = Negotiation(core), KeyLifetime(core, self.config.key_lifetime)

    async def ask(
        self,
        question: ObjectQuestion | NodeQuestion,
        hint: Any,
        seconds: float | None,
        *,
        stale: bool,
        local: bool = False,
    ) -> Any:
        """Return the host's answer, which has the type `hint`. With `local`, only this machine's node is asked."""
        core, data = self.started_core(), encode_question(question)
        try:
            _, answer = await (
                core.query_local(data, stale, seconds) if local else core.query_in_task(data, OBJECT, stale, seconds)
            )
        except ApplyError as error:
            raise _refusal_in(error) from None
        return decoder_of(hint)(answer)

    # The steps of `Log.send`

    def prepare(self, request: Call | Compound) -> Outgoing | None:
        if isinstance(request, tuple):
            target, name, args, kwargs = request
            method, _ = self._methods.get((id(target), name)) or self._look_up(self.own(target), name)
            arguments = method.signature.encode(args, kwargs)
            if len(arguments) > self.config.max_entry_bytes:
                self._check_size(self._in_all_versions((method.target, name, args, kwargs), arguments))
            if self._generations.must_wait(method.target):
                return None
            return method.head + arguments, method, 0, True
        return entry_of(request.content), None, 0, True

    async def negotiate(self, request: Call | Compound, declined: bytes | None, deadline: Deadline) -> Outgoing:
        if isinstance(request, Compound):
            return await self._admit_record(request, deadline), None, 0, False
        arguments = None if declined is None else split_header(declined)[1]
        call = self.own(request[0]), *request[1:]
        if declined is None and self._generations.queued.is_holding:
            signature = self._look_up(*call[:2])[0].signature
            arguments = signature.encode(*call[2:])  # now, since the caller's values may change meanwhile
            await self._wait_for_introductions(signature.what, deadline)
            method, _ = self._look_up(*call[:2])  # the introduction may have changed its generation
            return method.head + arguments, method, 0, True
        method, arguments = await self._choose(call, arguments, deadline, is_trial=False)
        return method.head + arguments, method, 0, False

    async def _wait_for_introductions(self, what: str, deadline: Deadline) -> None:
        with before_sending(what, lambda: "no node has answered in time"):
            async with asyncio.timeout(deadline.seconds()):
                await self._generations.queued.wait()

    async def _choose(
        self, call: Call, arguments: bytes | None, deadline: Deadline, *, is_trial: bool
    ) -> tuple[Method, bytes]:
        while True:
            calls = self._in_all_versions(call, arguments)
            self._check_size({it: it.head + data for it, data in calls.items()})
            newest, arguments = next(iter(calls)), None
            with before_sending(newest.signature.what):
                try:
                    method = await self._negotiation.choose(calls, deadline, is_trial=is_trial)
                    return method, calls[method]
                except ConfigError as error:
                    await self.follow_generation(call[0], newest.generation, error, deadline)

    def _in_all_versions(self, call: Call, arguments: bytes | None) -> dict[Method, bytes]:
        """Return the arguments for each version, newest first. Those of the newest may be encoded already."""
        target, name, args, kwargs = call
        method, earlier = self._look_up(target, name)
        calls = {method: arguments or method.signature.encode(args, kwargs)}
        for other in earlier:
            with contextlib.suppress(TypeError):  # this version takes other arguments
                calls[other] = other.signature.encode(args, kwargs)
        return calls

    def _look_up(self, target: Replicated, name: str) -> tuple[Method, list[Method]]:
        """Return the newest version of a command, and the earlier ones."""
        if (known := self._methods.get((id(target), name))) is not None:
            return known
        versions = target._schema().commands[name].items()
        generation = self.generation(target)
        newest, *earlier = (Method(target, name, version, signature, generation) for version, signature in versions)
        return self._methods.setdefault((id(target), name), (newest, earlier))

    def _check_size(self, calls: dict[Method, bytes]) -> None:
        """Raise `ProposalTooLargeError` if the arguments are too long in every version of the command."""
        smallest, limit = min(map(len, calls.values())), self.config.max_entry_bytes
        if smallest > limit:
            raise ProposalTooLargeError(
                f"the arguments of {next(iter(calls)).signature.what} take {smallest} bytes, more than "
                f"Config.max_entry_bytes = {limit}: split them, or raise the limit on every node and here"
            )

    async def _admit_record(self, record: Compound, deadline: Deadline) -> bytes:
        self._agreed.clear()
        arguments = [split_header(step)[1] for step in steps_of(record.content)]
        await self._negotiation.wait_until_held(zip(record.methods, arguments, strict=True), deadline)
        question, pause_s = AdmitRecord(entry_of(record.content)), 0.0
        with before_sending(record.what):
            while (reason := await self.ask(question, str | None, deadline.seconds(), stale=False)) is not None:
                pause_s = await pause_for_admission(record.what, reason, pause_s, deadline)
        return question.entry

    def decode(self, request: Request, version: Method | None, result: Any) -> Any:
        if version is not None:
            try:
                return version.signature.read(result[1])
            except ValueError as error:
                message = f"{version.signature.what} returned a type that this client's class does not declare"
                raise ApplyError(f"{message}, and was applied", result[0]) from error
        if isinstance(request, Compound):
            return (_decision_decoder() if isinstance(request.content, Commit) else decoder_of(_RECEIPT))(result[1])
        return result

    def cause_of(self, error: ApplyError, version: Method | None) -> BaseException | None:
        return error.__cause__ and revive(error.__cause__, () if version is None else version.signature.raises)

    async def key_lifetime(self, deadline: Deadline) -> float:
        return await self._lifetime.seconds(deadline)

    # Objects and queries

    def own(self, target: Replicated) -> Replicated:
        return target if target._home.route is self else self.objects[target._name]

    async def query(self, call: Call, stale: bool, seconds: float | None) -> Any:
        target, name, args, kwargs = call
        signature = target._schema().queries[name]
        core, arguments, began, left = self.started_core(), signature.encode(args, kwargs), self._time(), seconds
        if self.log_here is not None and not stale:
            answers = self._answers_here(core, await core.read_barrier_in_task(seconds))
            try:
                if answers is not None:
                    result = answers.run_query(target._name, name, arguments, self._generations.of(target))
                    if type(result) is Listing:
                        return result.decoded(signature.read_answer)
                    return signature.read(encode_result(result))
            except Exception:  # noqa: S110 - asked again below, so that all workers get the same error
                pass
            left = Deadline(seconds, began).seconds()
        while True:
            generation = self._generations.of(target)
            if self._generations.unjudged:
                await self._generations.show_defaults(target, left)
                generation, left = self._generations.of(target), Deadline(seconds, began).seconds()
            question = encode_query(target._name, name, arguments, generation)
            try:
                _, encoded = await core.query_in_task(question, OBJECT, stale, left)
            except ApplyError as error:
                if not isinstance(cause := error.__cause__ or error, ConfigError):
                    raise revive(cause, signature.raises) from None
                await self.follow_generation(target, generation, cause, Deadline(seconds, began))
                left = Deadline(seconds, began).seconds()
            else:
                break
        try:
            return signature.read_answer(encoded)
        except MemoryLimitError as error:
            del encoded  # the caller may keep the error, and with it these frames
            raise error.with_traceback(None) from None

    def _answers_here(self, core: Core, index: int) -> Answering | None:
        """Only the host's copy will do: after a read of another one, a stale read at the host could go back."""
        log = self.log_here
        if log is None or not core.has_local_host or (answers := log.route.answers_at(index)) is None:
            return None
        self._seen_here = log.route.started_core().applied
        return answers

    def forget_log_here(self) -> None:
        """The node has ended. The next one answers stale reads only once it has got as far as the direct reads here."""
        self.log_here = None
        if self.core is not None and self._seen_here:
            self.core.note_seen(self._seen_here)

    async def run_query(
        self, target: Replicated, name: str, arguments: bytes, send: Callable[[bytes], Awaitable[tuple[int, bytes]]]
    ) -> tuple[int, Any]:
        """As `query`, for a wait, which has no deadline. Also return the index that the node had applied."""
        signature = target._schema().queries[name]
        while True:
            generation = self.generation(target)
            await self._generations.show_defaults(target, None)
            try:
                index, encoded = await send(encode_query(target._name, name, arguments, generation))
            except RemoteError as error:
                raise revive(error, signature.raises) from None
            except NotCommittedError as error:
                raise from_node(error) from None
            except ConfigError as error:
                await self.follow_generation(target, generation, error, Deadline(None))
            else:
                return index, signature.read_answer(encoded)

    async def browse(self, asked: Browse) -> Page:
        page: Page = await self.ask(asked, Any, self.config.read_timeout, stale=True)
        return page

    async def query_machine(self, question: bytes, stale: bool, seconds: float | None) -> Any:
        return await await_query(self.running_core().query_in_task(question, APPLICATION, stale, seconds))

    def wait(self, target: Replicated) -> RemoteWait:
        return RemoteWait(self.started_core, functools.partial(self.run_query, target))

    async def next_result(self, target: Replicated, query: str, arguments: bytes, seen: bytes | None) -> bytes:
        wait = self.wait(target)
        with contextlib.suppress(UnreadableValueError):  # the caller decodes it again
            await wait.ask("result", seen, query, arguments)
        return wait.answer

    async def order(self, kind: Literal["drop", "switch"], name: str) -> list[str]:
        core = self.running_core()
        number, answer = core.wait(encoder()(Wait(kind, None, encoder()((name,)))))
        try:
            plan: Plan = decoder_of(Plan)((await await_query(answer))[1])
        except asyncio.CancelledError:
            core.cancel_wait(number)
            raise
        for entry in plan.entries:
            with contextlib.suppress(AppliedWithoutResultError):
                await core.propose(entry, self.config.propose_timeout, OBJECT)
        return plan.names

    def future(self) -> Never:
        """Raise `ConfigError`, since nothing wakes `Waiters` on a client."""
        raise ConfigError("Waiters work only on nodes: on a client, use wait_until or watch_query")

    # What a `Compound` is made from

    def check_transactions(self) -> None:
        self.started_core()

    def generation(self, target: Replicated) -> int:
        return self._generations.of(target)

    async def follow_generation(self, target: Replicated, sent: int, error: ConfigError, deadline: Deadline) -> None:
        await self._generations.follow(target, sent, error, deadline)

    def _introduce(self, question: Introduce, seconds: float | None) -> Coroutine[Any, Any, int]:
        return self.ask(question, int, seconds, stale=True)

    def _forget_methods(self) -> None:
        self._methods.clear()
        self._agreed.clear()

    def agreed(self, target: Replicated, command: str) -> Method | None:
        return self._agreed.get((id(self.own(target)), command))

    async def agree(self, call: Call, deadline: Deadline) -> Method:
        target, command = self.own(call[0]), call[1]
        newest, _ = self._look_up(target, command)
        if self._generations.must_wait(target):
            await self._wait_for_introductions(newest.signature.what, deadline)
        method, _ = await self._choose((target, *call[1:]), None, deadline, is_trial=True)
        if method.declared_version == max(target._schema().commands[command]):
            self._agreed[id(target), command] = method
        return method

    async def read(
        self,
        index: int | None,
        reads: Collection[Read] | None,
        asks: Sequence[Ask],
        deadline: Deadline,
        targets: Sequence[Replicated] = (),
    ) -> Reading:
        core, listed = self.started_core(), None if reads is None else [*reads]
        if self.log_here is not None:
            self.running_core()
            least = await core.read_barrier_in_task(deadline.seconds()) if index is None else index
            if (answers := self._answers_here(core, least)) is not None:
                return answers.read_together(ReadTogether(index, listed, [*asks]))
        for target in targets if self._generations.unjudged else ():
            await self._generations.show_defaults(target, deadline.seconds())
        question = encode_reads(index, listed, asks)
        try:
            _, answer = await core.query_in_task(question, OBJECT, index is not None, deadline.seconds())
        except ApplyError as error:
            raise _refusal_in(error) from None
        return _reading_decoder()(answer)

    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        verdict: bool | None = await self.ask(WasApplied(number, after), bool | None, deadline.seconds(), stale=False)
        return verdict

    # For `aioraft import`

    async def check_command(self, target: Replicated, name: str, kwargs: dict[str, Any]) -> None:
        """Raise what a command would raise before it is proposed, and propose nothing."""
        await self.agree((target, name, (), kwargs), Deadline(self.config.propose_timeout))

    async def convert_exported(self, target: Replicated, exported: Exported) -> Converted:
        """Have the node convert values to its types."""
        converted: Converted = await self.ask(
            Convert(target._name, exported), Converted, self.config.read_timeout, stale=True
        )
        return converted


def _refusal_in(error: ApplyError) -> BaseException:
    """Return what the host has raised for a question."""
    cause = error.__cause__ or error
    return from_node(cause) if isinstance(cause, NotCommittedError) else cause
