"""`Attempt`: one run of a transaction's function. It answers the function's calls, and collects its reads and steps.

The common path is short. A query goes from `_run_call` to `_result_of`, which calls a replica. A command goes to
`_add_step`, which only encodes it. The other methods are for the rare cases that their names say.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Coroutine
from typing import Any, Final

from ..._binding._codec._composite_decoding import without_value
from ..._binding._errors import ConfigError, ProposalTimeoutError, UnreadableValueError
from ..._binding._memory import UNCHECKED_BYTES, check_read
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._tracing import tracing
from ..._binding._runtime._transaction_context import TRANSACTIONS
from ..._binding._wire._declared_errors import revive
from ..._binding._wire._outcomes import SHORT_ANSWER_BYTES, error_of
from .._classes._bound_command import Method
from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._classes._traced_commands import as_submit
from .._log._backend import Call, copy_arguments
from .._log._object_log import ObjectLog
from .._queues._queue import Queue
from .._queues._state import new_lease
from .._ready_made_bases import ready_made_base, ready_made_methods
from .._wire._transactions import (
    NEW_DRAFT_BYTES,
    RANGE_SCOPES,
    STEPS_MAX,
    Answer,
    Ask,
    Read,
    custom_command_error,
    has_draft,
)
from .._wire._type_ids import ByFingerprint, parse_type_number
from ._errors import TransactionErrors
from ._prefetch import AnswerKey, EncodedCall, Prefetch, encode_queries, subject_of
from ._reads import Conflict, ReadSet
from ._steps import Steps

_NO_RESULT: Final = type(None)
"""The declared result of a command that returns nothing."""


class Attempt:
    """One execution of a transaction's function.

    `Transaction` passes it the function's calls, `DirectCalls` those without `t.on`, and `Run` commits it.
    """

    def __init__(
        self, log: ObjectLog, deadline: Deadline, errors: TransactionErrors, expected: list[EncodedCall]
    ) -> None:
        """The `expected` calls are fetched together with the first read, and so from the same state."""
        self.log = log
        self.errors = errors
        self.reads = ReadSet(log, deadline, errors)
        self.reads.backend.check_transactions()
        self.steps = Steps()
        self.prefetch = Prefetch(self.steps, expected)
        self.outer = TRANSACTIONS.get()
        """Set if this transaction was begun inside of another one's function."""
        self.has_ended = False
        """Whether the function has returned. Its `Transaction` then takes no more calls."""
        self.unfinished_count = 0
        """How many calls the function has made that have not ended."""
        self.prefetchable_calls: list[EncodedCall] = []
        """The calls whose results did not depend on the steps. The next attempt can prefetch them."""
        self.unanswered: EncodedCall | None = None
        """The call whose request to a replica is in flight. After a `Conflict`, that is the call which has met it."""
        self.newest_read: tuple[EncodedCall, Read] | None = None
        """The last call that has read the state, and on what its result depends."""
        self.results = _ResultMemory()
        self._deadline = deadline
        self._task_id = id(asyncio.current_task(deadline.loop))
        self._call_order: list[asyncio.Future[None] | None] = []
        """One for each call in flight. They take effect one after the other: the first runs, and the others await their
        futures. A call that has not had to wait has None."""

    # The calls of the function

    def call(self, call: Call, *, wants_result: bool) -> Coroutine[Any, Any, Any]:
        """Begin a call. It counts as unfinished from now on, so that the commit notices if it is never awaited."""
        target, method, args, kwargs = call
        class_schema = target._schema()
        if method in class_schema.round_trip_warnings.arguments:
            class_schema.round_trip_warnings.check(method, args, kwargs)
        is_query = method in class_schema.queries
        signature = class_schema.queries[method] if is_query else next(iter(class_schema.commands[method].values()))
        if wants_result:
            if not self.unfinished_count:
                self.prefetch.begin_concurrent()
            self.prefetch.concurrent.append(call)
        self.unfinished_count += 1
        running = self._run_call(call, signature, is_query=is_query, wants_result=wants_result or is_query)
        # Python's warning shows this name if the call is never awaited.
        running.__qualname__ = signature.what  # type: ignore[attr-defined]
        return running

    async def _run_call(self, call: Call, signature: Signature, *, is_query: bool, wants_result: bool) -> Any:
        """Wait until the calls before this one have ended, and then run it."""
        turn = self._deadline.loop.create_future() if self._call_order else None
        self._call_order.append(turn)
        try:
            if turn is not None or signature.steps is not None:
                call = copy_arguments(call)
            if turn is not None:
                await turn
            if self.reads.has_conflict:
                raise Conflict
            if self.has_ended:
                raise ConfigError("this transaction has ended: use it only inside its function")
            target, method, args, kwargs = call
            if not is_query:
                if signature.steps is not None:
                    # The caller makes this command out of several calls, such as a read, a comparison of models and a
                    # write. These "steps" of a signature are calls. Only its commands become steps of the attempt.
                    caller = _Caller(self, target, method, signature)
                    result = await signature.steps(caller, signature, signature.bind(args, kwargs))
                    return result if wants_result else None
                return await self._add_step(call, wants_result=wants_result)
            if method == "get_many" and method in ready_made_methods(target.__class__):
                return await self._get_many(call, signature)
            subject = subject_of(signature, args, kwargs)
            query = EncodedCall(target, method, subject, signature.encode(args, kwargs), is_query=True)
            return await self._result_of(query, signature)
        finally:
            self.unfinished_count -= 1
            self._call_order.remove(turn)
            next_turn = self._call_order[0] if self._call_order else None
            if next_turn is not None and not next_turn.done():
                next_turn.set_result(None)

    async def _get_many(self, call: Call, signature: Signature) -> dict[Any, Any]:
        """Read each key by itself, so that only its own changes conflict. All of them go into one request."""
        queries = encode_queries(call)
        self.prefetch.expected += queries
        found: dict[Any, Any] = {}
        for query in queries:
            found |= await self._result_of(query, signature)
        return found

    # Commands

    async def _add_step(self, call: Call, *, wants_result: bool) -> Any:
        """Keep a command for the commit. If its result is wanted, return what it would be."""
        target, command, args, kwargs = call
        if command not in ready_made_methods(target.__class__):
            raise custom_command_error(f"{type(target).__name__}.{command}")
        if self.outer is not None:
            self.outer.before_command(call, joins=None)
        if command == "take" and ready_made_base(target.__class__) is Queue:
            # A plain `take` derives its lease from the index of its entry, which is not known yet.
            command, args = "_take_as", (new_lease(), *args)
            call = target, command, args, kwargs
        if (method := self.reads.backend.agreed(target, command)) is None:
            call = copy_arguments(call)
            _, _, args, kwargs = call
            method = await self._negotiate_version(call)
        # The job must carry the trace's context.
        if tracing.is_on and (submit := as_submit(call, self.log)) is not None:
            return await self._add_step(submit, wants_result=False)
        signature = method.signature
        data = method.head + signature.encode(args, kwargs)
        if len(self.steps.encoded) == STEPS_MAX:
            raise self.errors.too_large(f"more than {STEPS_MAX} commands", "use update() or extend()")
        if self.steps.size_bytes + len(data) > (limit := self.log.config.max_entry_bytes):
            raise self.errors.too_large(f"more bytes than Config.max_entry_bytes = {limit}", "raise that on every node")
        subject = subject_of(signature, args, kwargs)
        result = None
        if wants_result and signature.result_at is not None:  # it returns one of its own arguments
            result = signature.decode(data[len(method.head) :])[signature.result_at]
        elif wants_result and signature.hint is not _NO_RESULT:
            result = await self._dry_run(EncodedCall(target, command, subject, data, is_query=False), method)
        self.steps.add(target, method, subject, data)
        return result

    async def _negotiate_version(self, call: Call) -> Method:
        """Return the newest version of a command that all voters can apply.

        A client checks with its host at the first use of each command. This may also wait for a deployment.
        """
        left_s = self._deadline.seconds()
        try:
            return await self.log.on_backend(lambda backend: backend.agree(call, self._deadline))
        except ProposalTimeoutError:
            self.errors.raise_if_begun_too_late(left_s)
            raise

    async def _dry_run(self, command: EncodedCall, method: Method) -> Any:
        """Return what a command would return after the earlier steps. That reads whatever the result depends on."""
        signature = command.target._schema().commands[command.method][method.declared_version]
        try:
            return await self._result_of(command, signature)
        except BaseException:
            self.steps.forget_drafts()  # the replica's draft may include this command, which becomes no step
            raise

    # Reads

    async def _result_of(self, call: EncodedCall, signature: Signature) -> Any:
        """Return the result of a call as the transaction sees it, and record what that has read."""
        step_count = 0
        if call.target._name in self.steps.by_object:
            steps = self.steps.by_object[call.target._name]
            if (reason := steps.why_unreadable(call.method)) is not None:
                raise ConfigError(f"{signature.what} {reason}")
            step_count = steps.count_for(call.method, call.subject)
        if not step_count and call.method != "_scan_page":  # all pages of a scan need not fit into memory together
            self.prefetchable_calls.append(call)
        prefetched = self.prefetch.answers.get(self.prefetch.key_of(call)) if self.prefetch.answers else None
        answer = prefetched or await self._fetch(call, step_count)
        if answer.read is not None:  # None: the result follows from the attempt's own steps
            self.reads.add(answer.read, call.subject)
            self.newest_read = call, answer.read
            if answer.read.scope in RANGE_SCOPES:
                self.reads.ranges_digest += hash(answer.result)
        if answer.error is not None:
            error = error_of(answer.error) if type(answer.error) is bytes else answer.error
            is_from_query = call.is_query and not step_count  # otherwise a command may have raised it
            raise revive(error, signature.raises) if is_from_query else self.errors.failed_step(error)
        self.results.count(answer.result, signature)
        try:
            return signature.read(answer.result)
        except UnreadableValueError as unreadable:
            unreadable.outcome = None  # its command does not become a step
            raise
        except ValueError as wrong:
            problem = without_value(wrong)
            raise TypeError(f"{signature.what} returned a type that this class does not declare: {problem}") from None

    async def _fetch(self, call: EncodedCall, step_count: int) -> Answer:
        """Fetch the answer to a call that depends on `step_count` steps, together with the expected calls."""
        self.unanswered = call
        if self.reads.backend.route.is_remote and id(asyncio.current_task(self._deadline.loop)) != self._task_id:
            await asyncio.sleep(0)  # the tasks that were gathered with this one make their calls, and share the trip
        others = self._take_expected(call) if self.prefetch.expected or self.unfinished_count > 1 else {}
        index_before = self.reads.index
        while True:
            asks = [self._ask_for(call, step_count)]
            targets = [call.target]
            if others:
                asks += [self._ask_for(other, key.step_count) for key, other in others.items()]
                targets += [other.target for other in others.values()]
            try:
                answers = await self.reads.request(asks, targets)
                break
            except (ConfigError, TypeError) as refusal:
                await self._prepare_retry(call, asks[0], others, refusal)
                others = {}
        if self.reads.index != index_before:  # all that was kept of the earlier state is outdated
            self.prefetch.answers = {}
            if index_before is not None:
                self.steps.forget_drafts()
        if others:
            self.prefetch.answers.update(zip(others, answers[1:], strict=True))
        self.unanswered = None
        return answers[0]

    def _take_expected(self, call: EncodedCall) -> dict[AnswerKey, EncodedCall]:
        """Return the calls that go into one request with `call`."""
        if not call.is_query and call.target._name in self.steps.by_object:
            return {}  # their answers might be from a draft that has this command, before it has become a step
        if self.unfinished_count > 1:
            self.prefetch.expect_concurrent()
        return self.prefetch.take_beside(call, self.log.config.max_entry_bytes)

    def _ask_for(self, call: EncodedCall, step_count: int) -> Ask:
        """Return a call as an `Ask`, with the `step_count` steps on which its result may depend."""
        earlier: tuple[bytes, ...] = ()
        if step_count:
            steps = self.steps.by_object[call.target._name]
            own_step = None if call.is_query else call.data
            earlier = steps.steps_to_send(step_count, call.subject, own_step, may_keep_draft=self.steps.may_keep_drafts)
        type_number = self.reads.backend.type_id(call.target).number
        return Ask(call.target._name, type_number, call.method if call.is_query else None, call.data, earlier)

    async def _prepare_retry(
        self, call: EncodedCall, ask: Ask, others: dict[AnswerKey, EncodedCall], refusal: ConfigError | TypeError
    ) -> None:
        """A replica has refused the request for `call` and `others`. Remove one possible cause, or raise `refusal`."""
        self.steps.forget_drafts()
        if others:
            # The fault may be theirs. `call` goes alone, and each of them gets its own error in its turn.
            self.prefetch.expected += others.values()
        elif has_draft(ask):
            # The replica has lost the draft, so a new one begins. If it has refused even a new one, it keeps none.
            draft_name = ask.earlier[0]
            was_new_draft = len(draft_name) == NEW_DRAFT_BYTES  # the name of a continued one is longer
            self.steps.may_keep_drafts = not was_new_draft
        elif isinstance(refusal, ConfigError):
            # The replica may know the object's types by another id now. This raises the refusal if not.
            sent_type_id = parse_type_number(ask.type_number)
            await self.reads.backend.follow_type_id(call.target, sent_type_id, refusal, self._deadline)
        else:
            raise refusal


class _ResultMemory:
    """Checks that the results of an attempt fit into memory (rule B2).

    The function may keep all results that it has read, so many short ones count as a long one.
    """

    size_bytes = 0
    """The sum of the results, encoded."""
    _checked_bytes = 0
    """The part of that sum for which the free memory was checked."""

    def count(self, result: bytes, signature: Signature) -> None:
        """Raise `MemoryLimitError` unless there is memory to decode a result."""
        result_bytes = len(result)
        self.size_bytes += result_bytes
        if result_bytes > SHORT_ANSWER_BYTES:
            signature.check_answer(result)
            self._checked_bytes += result_bytes
        elif self.size_bytes > self._checked_bytes + UNCHECKED_BYTES:
            check_read(self.size_bytes - self._checked_bytes)
            self._checked_bytes = self.size_bytes


@dataclasses.dataclass
class _Caller:
    """Makes the calls of a command that runs in parts, inside a transaction. It implements `Caller`."""

    attempt: Attempt
    target: Replicated
    name: str
    signature: Signature

    def is_registered(self) -> bool:
        return isinstance(self.attempt.reads.backend.type_id(self.target), ByFingerprint)

    def query(self, name: str, *args: Any) -> Awaitable[Any]:
        [query] = encode_queries((self.target, name, args, {}))
        return self.attempt._result_of(query, self.target._schema().queries[name])

    def command(self, name: str, *args: Any) -> Awaitable[Any]:
        return self.attempt._add_step((self.target, name, args, {}), wants_result=False)

    def send(self, args: tuple[Any, ...]) -> Awaitable[Any]:
        named = dict(zip(self.signature.hints, args, strict=True))
        return self.attempt._add_step((self.target, self.name, (), named), wants_result=True)
