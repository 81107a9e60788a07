"""`Attempt`: collects the reads and the steps of one run of a transaction's function."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
from collections.abc import Awaitable, Collection, Coroutine, Iterator, Sequence
from typing import Any, Final, cast

from ..._binding._codec._values import decoder_of
from ..._binding._errors import (
    ConfigError,
    NotCommittedError,
    ProposalTimeoutError,
    ProposalTooLargeError,
    ReadTimeoutError,
    UnreadableValueError,
)
from ..._binding._log._route import not_sent_error
from ..._binding._memory import UNCHECKED_BYTES, check_read
from ..._binding._runtime._pacing import Deadline
from ..._binding._runtime._tracing import tracing
from ..._binding._wire._declared_errors import revive
from ..._binding._wire._outcomes import SHORT_ANSWER_BYTES, error_of
from .._classes._methods import Method
from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._classes._traced import as_submit
from .._log._backend import Backend, Call
from .._log._inside import DIRECT_CALLS
from .._log._object_log import ObjectLog
from .._queues._queue import Queue
from .._queues._state import new_lease
from .._ready_made_bases import ready_made_base, ready_made_methods
from .._wire._ranges import Ranges
from .._wire._transactions import (
    AS_PARCEL,
    KEY,
    KEYS,
    NEW_DRAFT_BYTES,
    PREFIX,
    RANGE,
    READS_MAX,
    RECEIPTS,
    STEPS_MAX,
    WHOLE,
    Answer,
    Ask,
    Read,
    Reading,
    Receipt,
    has_draft,
    own_command_error,
    reads_objects,
)
from .._wire._type_ids import ByFingerprint, parse_type_number
from ._marks import STRANGER, Marks
from ._own_steps import OwnSteps
from ._scopes import scope_of

_ASK_BYTES: Final = 300
"""What an `Ask` takes in a question besides its data, at most."""

_FIRST_READ_PAUSES_S: Final = 0.05, 0.1, 0.2, 0.4
"""After an election, a node shows no state with overdue keys."""

_FEW_READS: Final = 16
"""So many reads are sent with each further one, which may save a round trip."""


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class Wanted:
    """A call whose result a transaction reads."""

    target: Replicated
    method: str
    subject: Any
    """Its first argument."""
    data: bytes
    is_query: bool


class Conflict(BaseException):
    """Ends an attempt whose next read would not fit its earlier ones. `except Exception` lets it pass."""


class Attempt:
    """`Transaction` adds the calls of the function, `DirectCalls` the reads beside them, and `Run` commits it."""

    def __init__(self, log: ObjectLog, deadline: Deadline, expected: list[Wanted]) -> None:
        """`expected` is read together with the first read, and so from the same state."""
        self.log = log
        self.backend = log.current()
        """That of its reads. Another copy may lag behind them, so a change is a conflict."""
        self.backend.check_transactions()
        self._deadline = deadline
        self._task_id = id(asyncio.current_task(deadline.loop))
        self._expected = [*expected]
        """Calls that will probably follow. The next question asks for them too."""
        self._fetched: dict[tuple[Any, ...], Answer] = {}
        self.asked: list[Wanted] = []
        self._is_behind = False
        """Whether something that it has read is known to have changed."""
        self._may_draft = True
        self.unanswered: Wanted | None = None
        self.index: int | None = None
        """All reads show the state after this entry."""
        self.ranges_digest = 0
        """Of the results of all reads of a range."""
        self.reads: dict[Read, Any] = {}
        """Each read, and the first argument of its call."""
        self.steps: list[bytes] = []
        self.methods: list[Method] = []
        self.steps_of: dict[str, OwnSteps] = {}
        self.step_bytes = 0
        self.result_bytes = 0
        """The sum of the results of its reads, encoded."""
        self._checked_bytes = 0
        """The part of that sum for which the memory was checked."""
        self.calls = 0
        """How many calls were made, and have not ended."""
        self._line: list[asyncio.Future[None] | None] = []
        """Concurrent calls, as from `gather`, take effect one after the other. None is one that has not had to wait."""
        self.has_conflict = False
        self.has_ended = False
        self.outer = DIRECT_CALLS.get()
        """Set if this transaction was begun inside of another one's function."""
        self._unfinished: list[tuple[Replicated, str, tuple[Any, ...], dict[str, Any]]] = []
        """The calls through `on` since the last moment at which none was under way."""
        self._gathered = 0
        """How many of these are expected already."""
        self.direct_writes = 0
        """How many writes the function has made without `t.on`, also in the earlier attempts."""

    def call(
        self, target: Replicated, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], *, wants_result: bool
    ) -> Coroutine[Any, Any, Any]:
        """The call counts from now on, also if it is never awaited."""
        if method in (first_puts := target._schema().first_puts).arguments:
            first_puts.check(method, args, kwargs)
        if wants_result:
            if not self.calls:
                self._unfinished, self._gathered = [], 0
            self._unfinished.append((target, method, args, kwargs))
        self.calls += 1
        return self._call(target, method, wants_result, args, kwargs)

    def forget_fetched(self) -> None:
        self._expected, self._fetched = list[Wanted](), {}

    def reads_so_far(self) -> Iterator[tuple[Read, Any]]:
        """Also those that are under way."""
        yield from self.reads.items()
        for target, method, args, kwargs in self._unfinished if self.calls else ():
            schema = target._schema()
            signature = schema.queries.get(method) or next(iter(schema.commands[method].values()))
            if signature.hint is not type(None) and signature.result_at is None:
                yield (target._name, scope_of(target, method), None), subject_of(signature, args, kwargs)

    async def _call(
        self, target: Replicated, method: str, wants_result: bool, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        line = self._line
        line.append(turn := self._deadline.loop.create_future() if line else None)
        try:
            if turn is not None:
                await turn
            if self.has_conflict:
                raise Conflict
            if self.has_ended:
                raise ConfigError("this transaction has ended: use it only inside of its function")
            schema = target._schema()
            if (signature := schema.queries.get(method)) is not None:
                if _is_get_many(target, method):
                    return await self._get_many(target, signature, args, kwargs)
                subject = subject_of(signature, args, kwargs)
                return await self._result(
                    Wanted(target, method, subject, signature.encode(args, kwargs), True), signature
                )
            signature = next(iter(schema.commands[method].values()))
            if signature.steps is None:
                return await self._command(target, method, wants_result, args, kwargs)
            caller = _Caller(self, target, method, signature)
            result = await signature.steps(caller, signature, signature.bind(args, kwargs))
            return result if wants_result else None
        finally:
            self.calls -= 1
            line.remove(turn)
            if line and line[0] is not None and not line[0].done():
                line[0].set_result(None)

    async def _get_many(self, target: Replicated, signature: Signature, args: Any, kwargs: Any) -> dict[Any, Any]:
        found, calls = dict[Any, Any](), _as_wanted(target, "get_many", args, kwargs)
        self._expected += calls
        for call in calls:
            found |= await self._result(call, signature)
        return found

    async def _command(
        self, target: Replicated, command: str, wants_result: bool, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        if command not in ready_made_methods(target.__class__):
            raise own_command_error(f"{type(target).__name__}.{command}")
        if self.outer is not None:
            self.outer.before_command((target, command, args, kwargs), is_nested=True)
        if command == "take" and ready_made_base(target.__class__) is Queue:
            command, args = "_take_as", (new_lease(), *args)  # the index of the entry is not known yet
        method = self.backend.agreed(target, command) or await self._agree((target, command, args, kwargs))
        if tracing.is_on and (submit := as_submit((target, command, args, kwargs), self.log)) is not None:
            return await self._command(target, submit[1], False, *submit[2:])
        data = method.head + method.signature.encode(args, kwargs)
        if len(self.steps) == STEPS_MAX:
            raise self._too_large_error(f"more than {STEPS_MAX} commands", "use update() or extend()")
        if self.step_bytes + len(data) > (limit := self.log.config.max_entry_bytes):
            raise self._too_large_error(f"more bytes than Config.max_entry_bytes = {limit}", "raise that on every node")
        result, subject = None, subject_of(method.signature, args, kwargs)
        if wants_result and (at := method.signature.result_at) is not None:
            result = method.signature.decode(data[len(method.head) :])[at]
        elif wants_result and method.signature.hint is not type(None):
            signature = target._schema().commands[command][method.declared_version]
            try:
                result = await self._result(Wanted(target, command, subject, data, False), signature)
            except BaseException:
                self._forget_drafts()
                raise
        self.steps.append(data)
        self.methods.append(method)
        if (steps := self.steps_of.get(target._name)) is None:
            steps = self.steps_of[target._name] = OwnSteps(target)
        steps.add(command, subject, data)
        self.step_bytes += len(data)
        return result

    async def _agree(self, call: Call) -> Method:
        left_s = self._deadline.seconds()
        try:
            return await self.log.on_backend(lambda backend: backend.agree(call, self._deadline))
        except ProposalTimeoutError:
            self._raise_if_late(left_s)
            raise

    async def _result(self, call: Wanted, signature: Signature) -> Any:
        step_count = 0
        if (steps := self.steps_of.get(call.target._name)) is not None:
            if (reason := steps.why_unreadable(call.method)) is not None:
                raise ConfigError(f"{signature.what} {reason}")
            step_count = steps.count_for(call.method, call.subject)
        if not step_count and call.method != "_scan_page":  # its pages need not fit into memory
            self.asked.append(call)
        fetched = self._fetched.get(self._key_of(call)) if self._fetched else None
        read, result, error = fetched or await self._fetch(call, step_count)
        self._note_read(read, call.subject)
        if read is not None and read[1] in (PREFIX, RANGE, KEYS):
            self.ranges_digest += hash(result)
        if error is not None:
            error = error_of(error) if type(error) is bytes else error
            raise revive(error, signature.raises) if call.is_query and not step_count else self.failed_step_error(error)
        self.result_bytes += len(result)
        if len(result) > SHORT_ANSWER_BYTES:
            signature.check_answer(result)
            self._checked_bytes += len(result)
        elif self.result_bytes > self._checked_bytes + UNCHECKED_BYTES:
            # The function may keep all its results, so many short ones count as a long one (rule B2).
            check_read(self.result_bytes - self._checked_bytes)
            self._checked_bytes = self.result_bytes
        try:
            return signature.read(result)
        except UnreadableValueError as unreadable:
            unreadable.outcome = None  # its command does not become a step
            raise
        except ValueError as wrong:
            raise TypeError(f"{signature.what} returned a type that this class does not declare: {wrong}") from None

    def _key_of(self, call: Wanted) -> tuple[Any, ...]:
        """Equal keys have equal answers. The last part counts the steps on which the answer depends."""
        steps = self.steps_of.get(call.target._name)
        return id(call.target), call.method, call.data, steps.count_for(call.method, call.subject) if steps else 0

    def _note_read(self, read: Read | None, subject: Any) -> None:
        if read is not None:
            if len(self.reads) == READS_MAX and read not in self.reads:
                raise self._too_large_error(f"more than {READS_MAX} reads", "read many keys at once, by their prefix")
            self.reads[read] = subject

    async def _fetch(self, call: Wanted, step_count: int) -> Answer:
        """Ask for a call, and in the same question for those that are expected."""
        self.unanswered = call
        if self.backend.route.is_remote and id(asyncio.current_task(self._deadline.loop)) != self._task_id:
            await asyncio.sleep(0)  # tasks that were gathered with this one make their calls
        may_share = (self._expected or self.calls > 1) and (call.is_query or call.target._name not in self.steps_of)
        others = self._take_expected(call) if may_share else {}
        while True:
            asks, targets = [self._ask_for(call, step_count)], [call.target]
            for key, other in others.items():
                asks.append(self._ask_for(other, key[-1]))
                targets.append(other.target)
            try:
                answers = await self.read(asks, targets)
            except (ConfigError, TypeError) as refusal:
                self._forget_drafts()
                if others:  # the fault may be theirs
                    self._expected += others.values()
                    others.clear()
                elif has_draft(asks[0]):
                    self._may_draft = len(asks[0].earlier[0]) != NEW_DRAFT_BYTES
                elif isinstance(refusal, ConfigError):
                    await self.backend.follow_type_id(
                        call.target, parse_type_number(asks[0].type_number), refusal, self._deadline
                    )
                else:
                    raise
            else:
                self.unanswered = None
                if others:
                    self._fetched.update(zip(others, answers[1:], strict=True))
                return answers[0]

    def _take_expected(self, first: Wanted) -> dict[tuple[Any, ...], Wanted]:
        """Return as many as fit into a question beside `first`."""
        if self.calls > 1:
            for target, method, args, kwargs in self._unfinished[self._gathered :]:
                with contextlib.suppress(TypeError):  # its own call says so
                    self._expected += _as_wanted(target, method, args, kwargs)
            self._gathered = len(self._unfinished)
        found: dict[tuple[Any, ...], Wanted] = {}
        room_bytes, count = self.log.config.max_entry_bytes, 0
        for call in self._expected:
            if (room_bytes := room_bytes - _ASK_BYTES - len(call.data)) <= 0:
                break
            key, count = self._key_of(call), count + 1
            is_cheap = not key[-1] or (call.is_query and self._may_draft)
            is_refused = (steps := self.steps_of.get(call.target._name)) and steps.why_unreadable(call.method)
            if is_cheap and not is_refused and key not in self._fetched and key != self._key_of(first):
                found[key] = call
        del self._expected[:count]
        return found

    def _ask_for(self, call: Wanted, step_count: int) -> Ask:
        name, query = call.target._name, call.method if call.is_query else None
        earlier: tuple[bytes, ...] = ()
        if step_count:
            step = None if call.is_query else call.data
            earlier = self.steps_of[name].earlier(step_count, call.subject, step, may_draft=self._may_draft)
        return Ask(name, self.backend.type_id(call.target).number, query, call.data, earlier)

    def _forget_drafts(self) -> None:
        for steps in self.steps_of.values():
            steps.forget_draft()

    async def read(self, asks: list[Ask], targets: Sequence[Replicated] = ()) -> list[Answer]:
        """Without `asks`, this only advances the index to the present. Raises `Conflict`."""
        if asks and self._is_behind:  # with these as its reads, the node cannot advance the index
            reading = await self._send({(ask.name, WHOLE, None): None for ask in asks}, asks, targets)
            reading = reading if reading is not None and reading[0] == self.index else None
        elif not asks or len(self.reads) <= _FEW_READS:
            reading = await self._send(self.reads, asks, targets)
            for pause_s in _FIRST_READ_PAUSES_S:
                if reading is not None or reads_objects(self.reads):
                    break
                await asyncio.sleep(pause_s)
                reading = await self._send(self.reads, asks, targets)
        elif (reading := await self._send(None, asks, targets)) is None and not any(map(has_draft, asks)):
            reading = await self._send(self.reads, asks, targets)
            self._is_behind = reading is not None and reading[0] == self.index
        if reading is None:
            self.has_conflict = True
            raise Conflict
        if reading[0] != self.index:
            if self.index is not None:
                self._forget_drafts()
            self.index = reading[0]
            self._fetched.clear()
        return reading[1]

    async def _send(
        self, reads: Collection[Read] | None, asks: list[Ask], targets: Sequence[Replicated] = ()
    ) -> Reading:
        left_s = self._deadline.seconds()
        try:
            return await self.log.on_backend(functools.partial(self._read_from, reads, asks, targets))
        except ReadTimeoutError as error:
            self._raise_if_late(left_s)
            raise not_sent_error("the transaction", str(error)) from error

    def _read_from(
        self, reads: Collection[Read] | None, asks: list[Ask], targets: Sequence[Replicated], backend: Backend
    ) -> Awaitable[Reading]:
        if backend is not self.backend and self.index is not None:
            self.has_conflict = True
            raise Conflict
        self.backend = backend
        return backend.read(self.index, reads, asks, self._deadline, targets)

    async def add_reads(self, others: list[tuple[Read, int, object]]) -> None:
        """Add reads of other states, each with its index and subject. Raises `Conflict`.

        A commit has one index for all reads. Any index is safe up to which the earlier reads are unchanged.
        """
        by_index = {} if self.index is None else {self.index: [*self.reads]}
        for read, since, subject in others:
            by_index.setdefault(since, []).append(read)
            self._note_read(read, subject)
        newest = max(by_index, default=0)
        for index in sorted(by_index):
            self.index = index
            if index < newest:
                reading = await self._send(dict.fromkeys(by_index[index]), [])
                if reading is None or reading[0] < newest:
                    break  # the replicas find the conflict, and favour the next attempt (rule X4)

    async def find_receipt(self, digest: str, marks: Marks) -> Receipt | None:
        """This is a read like any other, so the function never sees the effects of its own first call."""
        decode = decoder_of(Receipt | None)
        [(read, found, _)] = await self.read([Ask(RECEIPTS, AS_PARCEL, digest, marks.asked, ())])
        receipt: Receipt | None = decode(found)
        if receipt is None:
            self._note_read(read, None)
        elif receipt.error is not None and marks.by_calls:
            asks = [Ask(RECEIPTS, AS_PARCEL, digest, it, ()) for it in (STRANGER, *marks.by_calls)]
            answers = await Attempt(self.log, self._deadline, []).read(asks)
            for_stranger, by_first, by_second = (decode(it) or receipt for _, it, _ in answers)
            return by_second if for_stranger.error is not None and by_second.error is None else by_first
        return receipt

    def denial(self, verb: str = "written") -> str:
        """For an error. It must not deny the writes that the function has made beside the transaction."""
        return f"the transaction was not {verb}" if self.direct_writes else f"nothing was {verb}"

    def failed_step_error(self, cause: BaseException) -> NotCommittedError | UnreadableValueError:
        if isinstance(cause, NotCommittedError | UnreadableValueError):
            return cause
        error = NotCommittedError(f"a command of the transaction raised {cause!r}; {self.denial()}")
        error.__cause__ = cause
        return error

    def _too_large_error(self, what: str, remedy: str) -> ProposalTooLargeError:
        return ProposalTooLargeError(f"the transaction has {what}: split it, or {remedy}; {self.denial('sent')}")

    def _raise_if_late(self, left_s: float | None) -> None:
        """The error of a call that had no time left would name a timeout of 0, which the user has not given."""
        if left_s == 0 and self._deadline.timeout:
            raise ProposalTimeoutError(
                f"the transaction has not ended within {self._deadline.timeout:g} s; {self.denial()}: let its "
                "function end sooner, or raise the timeout"
            ) from None

    def read_with(self, part: Read, *, has_moved: bool) -> Read:
        """Return the read that covers the part which a verdict names. If the result of a range `has_moved` between
        attempts, it has probably led to that key, and counts instead.
        """
        if (part in self.reads and not has_moved) or part[1] != KEY:
            return part
        wide = [it for it in self.reads if it[0] == part[0] and it[1] in (PREFIX, RANGE, KEYS)]
        return Ranges(wide).covering(part[2]) or part

    def may_change(self, read: Read) -> bool:
        """Guess whether this transaction changes what it has read."""
        (name, scope, _), key = read, self.reads.get(read)
        subjects: list[Any] = [*self.steps_of[name].subjects] if name in self.steps_of else []
        subjects += [it for bulk in subjects if type(bulk) is list for it in cast("list[object]", bulk)]
        if scope in (PREFIX, RANGE, KEYS):
            return any(type(it) is str and it.startswith(key or "") for it in subjects)
        return key in subjects if scope == KEY else bool(subjects)


@dataclasses.dataclass
class _Caller:
    """See `Caller`."""

    attempt: Attempt
    target: Replicated
    name: str
    signature: Signature

    def is_registered(self) -> bool:
        return isinstance(self.attempt.backend.type_id(self.target), ByFingerprint)

    def query(self, name: str, *args: Any) -> Awaitable[Any]:
        [call] = _as_wanted(self.target, name, args, {})
        return self.attempt._result(call, self.target._schema().queries[name])

    def command(self, name: str, *args: Any) -> Awaitable[Any]:
        return self.attempt._command(self.target, name, False, args, {})

    def send(self, args: tuple[Any, ...]) -> Awaitable[Any]:
        named = dict(zip(self.signature.hints, args, strict=True))
        return self.attempt._command(self.target, self.name, True, (), named)


def subject_of(signature: Signature, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    return args[0] if args else kwargs.get(next(iter(signature.hints), ""))


def _is_get_many(target: Replicated, method: str) -> bool:
    return method == "get_many" and method in ready_made_methods(target.__class__)


def _as_wanted(target: Replicated, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[Wanted]:
    """Return the reads that a query makes; none for a command. Raises TypeError."""
    if (signature := target._schema().queries.get(method)) is None:
        return []
    data = signature.encode(args, kwargs)
    if not _is_get_many(target, method):
        return [Wanted(target, method, subject_of(signature, args, kwargs), data, True)]
    return [Wanted(target, method, key, signature.encode(([key],), {}), True) for key in signature.decode(data)[0]]
