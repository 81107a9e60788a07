"""`Transaction`: collects the reads and the steps of one attempt."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple, ParamSpec, TypeVar, cast

from .._errors import (
    ConfigError,
    NotCommittedError,
    ProposalTimeoutError,
    ProposalTooLargeError,
    ReadTimeoutError,
    UnreadableValueError,
    describe_type,
)
from .._log._log import Log
from .._log._route import Route, not_sent_error
from .._runtime._inside import DIRECT_CALLS
from .._runtime._tracing import tracing
from .._wire._catalog import STAMP_MIN
from .._wire._ranges import Ranges
from .._wire._transactions import (
    KEY,
    KEYS,
    NEW_DRAFT_BYTES,
    PREFIX,
    RANGE,
    READS_MAX,
    STEPS_MAX,
    WHOLE,
    Answer,
    Ask,
    Read,
    Reading,
    has_draft,
    own_command_error,
    reads_objects,
)
from ..objects._classes._commands import Command, CommandCall
from ..objects._classes._methods import Method
from ..objects._classes._raised import revive
from ..objects._classes._replicated import Replicated, members_of
from ..objects._classes._signature import Signature
from ..objects._classes._traced import as_submit
from ..objects._declarations import ready_made_base
from ..objects._queues._queue import Queue
from ..objects._queues._state import new_lease
from ._own_steps import OwnSteps
from ._scopes import ready_made_methods, scope_of

if TYPE_CHECKING:
    from .._runtime._pacing import Deadline

__all__ = ["Conflict", "Transaction", "Wanted", "failed_step_error", "split_command", "subject_of"]

P = ParamSpec("P")
T = TypeVar("T", bound=Replicated)

_ASK_BYTES: Final = 300
"""What an `Ask` takes in a question besides its data, at most."""

_FIRST_READ_PAUSES_S: Final = 0.05, 0.1, 0.2, 0.4
"""After an election, a node shows no state with overdue keys."""

_FEW_READS: Final = 16
"""So many reads are sent with each further one, which may save a round trip."""


class Wanted(NamedTuple):
    """A call whose result a transaction reads."""

    target: Replicated
    method: str
    subject: Any
    """Its first argument."""
    data: bytes
    is_query: bool


class Conflict(BaseException):
    """Ends an attempt whose next read would not fit its earlier ones. `except Exception` lets it pass."""


class Transaction:
    """The first argument of a transaction's function: see `Node.transact`. It can be used until the function ends."""

    def __init__(self, log: Log, deadline: Deadline, expected: list[Wanted]) -> None:
        """`expected` is read together with the first read, and so from the same state."""
        self._log = log
        self._route = log.current()
        """That of its reads. Another copy may lag behind them, so a change is a conflict."""
        self._route.check_transactions()
        self._deadline = deadline
        self._task_id = id(asyncio.current_task(deadline.loop))
        self._expected = deque(expected)
        """Calls that will probably follow. The next question asks for them too."""
        self._fetched: dict[tuple[Any, ...], Answer] = {}
        self._asked: list[Wanted] = []
        self._is_behind = False
        """Whether something that it has read is known to have changed."""
        self._may_draft = True
        self._unanswered: Wanted | None = None
        self._index: int | None = None
        """All reads show the state after this entry."""
        self._reads: dict[Read, Any] = {}
        """Each read, and the first argument of its call."""
        self._steps: list[bytes] = []
        self._methods: list[Method] = []
        self._steps_of: dict[str, OwnSteps] = {}
        self._step_bytes = 0
        self._calls = 0
        """How many calls were made, and have not ended."""
        self._order = asyncio.Lock()
        self._has_conflict = False
        self._has_ended = False
        self._outer = DIRECT_CALLS.get()
        """Set if this transaction was begun inside of another one's function."""
        self._unfinished: list[tuple[Replicated, str, tuple[Any, ...], dict[str, Any]]] = []
        """The calls through `on` since the last moment at which none was under way."""
        self._gathered = 0
        """How many of these are expected already."""

    def on(self, target: T) -> T:
        """Return an object as this transaction sees it, with the transaction's own writes.

        Its commands take effect when the transaction commits. One that returns a result reads what that result depends
        on: see `write`. One that fails raises `NotCommittedError`, here or at the commit, with the reason as its cause.
        Methods that wait, such as `watch` and `Queue.get`, raise `ConfigError`. So do commands of your own classes, and
        objects of another group, node or client. So do the queries that could not see the transaction's writes: your
        own after a write to their object, and those of a `Topic` after `publish`.
        """
        self._check_target(target)
        view: T = _view_class(type(target))(self, target)
        return view

    def write(self, command: CommandCall[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, None]:
        """Add a command without asking for its result: `await t.write(hits.add, 1)`.

        `t.on(hits).add(1)` returns the total, so it conflicts with every other change of the counter. This reads
        nothing, and never conflicts. Commands that return None, such as `put`, always work that way.
        """
        target, name = split_command(command)
        self._check_target(target)
        target._schema().first_puts.check(name, args, kwargs)
        self._calls += 1
        return self._call(target, name, False, args, kwargs)

    def __repr__(self) -> str:
        return f"<aioraft.Transaction: {len(self._reads)} reads, {len(self._steps)} commands>"

    def _check_target(self, target: object) -> None:
        if not isinstance(target, Replicated):
            raise ConfigError(f"on({describe_type(target)}): it takes a replicated object, such as a Dict")
        if not self._is_in_log(target):
            raise ConfigError(
                f"the {type(target).__name__} {target._name!r} is not an object of the group, node or client that runs "
                "this transaction: a transaction stays within one group, so put objects that change together into one"
            )

    def _is_in_log(self, target: Replicated) -> bool:
        return (log := target._home.log) is self._log or (log is not None and log.id == self._log.id)

    def _forget_fetched(self) -> None:
        self._expected, self._fetched = deque[Wanted](), {}

    def _reads_under_way(self) -> Iterator[tuple[Read, Any]]:
        for target, method, args, kwargs in self._unfinished if self._calls else ():
            schema = target._schema()
            signature = schema.queries.get(method) or next(iter(schema.commands[method].values()))
            if signature.hint is not type(None) and signature.result_at is None:
                yield (target._name, scope_of(target, method), None), subject_of(signature, args, kwargs)

    async def _call(
        self, target: Replicated, method: str, wants_result: bool, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        try:
            await self._order.acquire()  # concurrent calls, as from `gather`, take effect one after the other
            try:
                if self._has_conflict:
                    raise Conflict
                if self._has_ended:
                    raise ConfigError("this transaction has ended: use it only inside of its function")
                signature = target._schema().queries.get(method)
                if signature is None:
                    signature = next(iter(target._schema().commands[method].values()))
                    if signature.steps is None:
                        return await self._command(target, method, wants_result, args, kwargs)
                    caller = _Caller(self, target, method, signature)
                    result = await signature.steps(caller, signature, signature.bind(args, kwargs))
                    return result if wants_result else None
                if _is_get_many(target, method):
                    return await self._get_many(target, signature, args, kwargs)
                return await self._query(target, method, args, kwargs)
            finally:
                self._order.release()
        finally:
            self._calls -= 1

    def _query(self, target: Replicated, query: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        signature = target._schema().queries[query]
        subject = subject_of(signature, args, kwargs)
        return self._result(Wanted(target, query, subject, signature.encode(args, kwargs), True), signature)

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
        if self._outer is not None:
            self._outer.before_command((target, command, args, kwargs), is_nested=True)
        if command == "take" and ready_made_base(target.__class__) is Queue:
            command, args = "_take_as", (new_lease(), *args)  # the index of the entry is not known yet
        if (method := self._route.agreed(target, command)) is None:
            left_s = self._deadline.seconds()
            try:
                method = await self._log.agree((target, command, args, kwargs), self._deadline)
            except ProposalTimeoutError:
                self._raise_if_late(left_s)
                raise
        if tracing.is_on and (submit := as_submit((target, command, args, kwargs), self._log)) is not None:
            return await self._command(target, submit[1], False, *submit[2:])
        data = method.head + method.signature.encode(args, kwargs)
        if len(self._steps) == STEPS_MAX:
            raise _too_large_error(f"more than {STEPS_MAX} commands", "use update() or extend()")
        if self._step_bytes + len(data) > (limit := self._log.config.max_entry_bytes):
            raise _too_large_error(f"more bytes than Config.max_entry_bytes = {limit}", "raise that on every node")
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
        self._steps.append(data)
        self._methods.append(method)
        if target._name not in self._steps_of:
            self._steps_of[target._name] = OwnSteps(target)
        self._steps_of[target._name].add(command, subject, data)
        self._step_bytes += len(data)
        return result

    async def _result(self, call: Wanted, signature: Signature) -> Any:
        if (reason := self._why_unreadable(call)) is not None:
            raise ConfigError(f"{signature.what} {reason}")
        if not (key := self._key_of(call))[-1] and call.method != "_scan_page":  # its pages need not fit into memory
            self._asked.append(call)
        read, result, error = self._fetched.get(key) or await self._fetch(call)
        self._note_read(read, call.subject)
        if error is not None:
            raise revive(error, signature.raises) if call.is_query and not key[-1] else failed_step_error(error)
        try:
            return signature.read(result)
        except UnreadableValueError as unreadable:
            unreadable.outcome = None  # its command does not become a step
            raise
        except ValueError as wrong:
            raise TypeError(f"{signature.what} returned a type that this class does not declare: {wrong}") from None

    def _why_unreadable(self, call: Wanted) -> str | None:
        """A call sees the transaction's own writes, or is refused."""
        if (steps := self._steps_of.get(call.target._name)) is None:
            return None
        if call.method not in ready_made_methods(call.target.__class__):
            return (
                "is a query of your own, which cannot see this transaction's writes to its object: call it before them"
            )
        if steps.has_published:
            return (
                "cannot see this transaction's messages, which get their positions at the commit: call it, and read "
                "the state that belongs to it, before the writes"
            )
        return None

    def _key_of(self, call: Wanted) -> tuple[Any, ...]:
        """Equal keys have equal answers. The last part counts the steps on which the answer depends."""
        steps = self._steps_of.get(call.target._name)
        return id(call.target), call.method, call.data, steps.count_for(call.method, call.subject) if steps else 0

    def _note_read(self, read: Read | None, subject: Any) -> None:
        if read is not None:
            if len(self._reads) == READS_MAX and read not in self._reads:
                raise _too_large_error(f"more than {READS_MAX} reads", "read many keys at once, by their prefix")
            self._reads[read] = subject

    async def _fetch(self, call: Wanted) -> Answer:
        """Ask for a call, and in the same question for those that are expected."""
        self._unanswered = call
        if self._route.is_remote and id(asyncio.current_task(self._deadline.loop)) != self._task_id:
            await asyncio.sleep(0)  # tasks that were gathered with this one make their calls
        others = self._take_expected(call) if call.is_query or call.target._name not in self._steps_of else {}
        while True:
            asks = [*map(self._ask_for, (call, *others.values()))]
            try:
                answer, *more = await self._read(asks)
            except (ConfigError, TypeError) as refusal:
                self._forget_drafts()
                if others:  # the fault may be theirs
                    self._expected += others.values()
                    others.clear()
                elif has_draft(asks[0]):
                    self._may_draft = len(asks[0].earlier[0]) != NEW_DRAFT_BYTES
                elif isinstance(refusal, ConfigError):
                    await self._route.follow_generation(call.target, asks[0].generation, refusal, self._deadline)
                else:
                    raise
            else:
                self._unanswered = None
                if others:
                    self._fetched.update(zip(others, more, strict=True))
                return answer

    def _take_expected(self, first: Wanted) -> dict[tuple[Any, ...], Wanted]:
        """Return as many as fit into a question beside `first`."""
        if self._calls > 1:
            for target, method, args, kwargs in self._unfinished[self._gathered :]:
                with contextlib.suppress(TypeError):  # its own call says so
                    self._expected += _as_wanted(target, method, args, kwargs)
            self._gathered = len(self._unfinished)
        found: dict[tuple[Any, ...], Wanted] = {}
        room_bytes = self._log.config.max_entry_bytes
        while self._expected and (room_bytes := room_bytes - _ASK_BYTES - len(self._expected[0].data)) > 0:
            key = self._key_of(call := self._expected.popleft())
            is_cheap = not key[-1] or (call.is_query and self._may_draft)
            if is_cheap and not self._why_unreadable(call) and key not in self._fetched and key != self._key_of(first):
                found[key] = call
        return found

    def _ask_for(self, call: Wanted) -> Ask:
        target, method, subject, data, is_query = call
        earlier: tuple[bytes, ...] = ()
        if (steps := self._steps_of.get(target._name)) is not None:
            earlier = steps.earlier(method, subject, None if is_query else data, may_draft=self._may_draft)
        return Ask(target._name, self._route.generation(target), method if is_query else None, data, earlier)

    def _forget_drafts(self) -> None:
        for steps in self._steps_of.values():
            steps.forget_draft()

    async def _read(self, asks: list[Ask]) -> list[Answer]:
        """Without `asks`, this only advances the index to the present. Raises `Conflict`."""
        if asks and self._is_behind:  # with these as its reads, the node cannot advance the index
            reading = await self._send({(ask.name, WHOLE, None): None for ask in asks}, asks)
            reading = reading if reading is not None and reading[0] == self._index else None
        elif not asks or len(self._reads) <= _FEW_READS:
            reading = await self._send(self._reads, asks)
            for pause_s in _FIRST_READ_PAUSES_S:
                if reading is not None or reads_objects(self._reads):
                    break
                await asyncio.sleep(pause_s)
                reading = await self._send(self._reads, asks)
        elif (reading := await self._send(None, asks)) is None and not any(map(has_draft, asks)):
            reading = await self._send(self._reads, asks)
            self._is_behind = reading is not None and reading[0] == self._index
        if reading is None:
            self._has_conflict = True
            raise Conflict
        if reading[0] != self._index:
            if self._index is not None:
                self._forget_drafts()
            self._index = reading[0]
            self._fetched.clear()
        return reading[1]

    async def _send(self, reads: Collection[Read] | None, asks: list[Ask]) -> Reading:
        left_s = self._deadline.seconds()
        try:
            return await self._log.on_route(lambda route: self._read_from(route, reads, asks))
        except ReadTimeoutError as error:
            self._raise_if_late(left_s)
            raise not_sent_error("the transaction", str(error)) from error

    def _read_from(self, route: Route, reads: Collection[Read] | None, asks: list[Ask]) -> Awaitable[Reading]:
        if route is not self._route and self._index is not None:
            self._has_conflict = True
            raise Conflict
        self._route = route
        return route.read(self._index, reads, asks, self._deadline)

    def _raise_if_late(self, left_s: float | None) -> None:
        """The error of a call that had no time left would name a timeout of 0, which the user has not given."""
        if left_s == 0 and self._deadline.timeout:
            raise ProposalTimeoutError(
                f"the transaction has not ended within {self._deadline.timeout:g} s; nothing was written: let its "
                "function end sooner, or raise the timeout"
            ) from None

    def _read_with(self, part: Read) -> Read:
        """Return the read that covers the part which a verdict names."""
        if part in self._reads or part[1] != KEY:
            return part
        wide = [it for it in self._reads if it[0] == part[0] and it[1] in (PREFIX, RANGE, KEYS)]
        return Ranges(wide).covering(part[2]) or part

    def _may_change(self, read: Read) -> bool:
        """Guess whether this transaction changes what it has read."""
        (name, scope, _), key = read, self._reads.get(read)
        subjects: list[Any] = [*self._steps_of[name].subjects] if name in self._steps_of else []
        subjects += [it for bulk in subjects if type(bulk) is list for it in cast("list[object]", bulk)]
        if scope in (PREFIX, RANGE, KEYS):
            return any(type(it) is str and it.startswith(key or "") for it in subjects)
        return key in subjects if scope == KEY else bool(subjects)


@dataclasses.dataclass
class _Caller:
    """See `Caller`."""

    transaction: Transaction
    target: Replicated
    name: str
    signature: Signature

    def is_kept(self) -> bool:
        return self.transaction._route.generation(self.target) >= STAMP_MIN

    def query(self, name: str, *args: Any) -> Awaitable[Any]:
        return self.transaction._query(self.target, name, args, {})

    def command(self, name: str, *args: Any) -> Awaitable[Any]:
        return self.transaction._command(self.target, name, False, args, {})

    def send(self, args: tuple[Any, ...]) -> Awaitable[Any]:
        named = dict(zip(self.signature.hints, args, strict=True))
        return self.transaction._command(self.target, self.name, True, (), named)


class _View:
    """An object within a transaction."""

    __slots__ = ("_bound_to",)

    def __init__(self, transaction: Transaction, target: Replicated) -> None:
        self._bound_to = transaction, target

    def __getattr__(self, name: str) -> Any:
        _, target = self._bound_to
        if not callable(getattr(type(target), name, None)):
            raise AttributeError(f"{type(target).__name__} has no command or query {name!r}")
        raise ConfigError(
            f"{type(target).__name__}.{name} is neither a command nor a query, and a transaction cannot wait: call it "
            "before the transaction, and pass its result"
        )


def _make_view_class(kind: Any) -> type:
    def method(name: str) -> Callable[..., Any]:
        def call(view: _View, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
            transaction, target = view._bound_to
            target._schema().first_puts.check(name, args, kwargs)
            if not transaction._calls:
                transaction._unfinished.clear()
                transaction._gathered = 0
            transaction._unfinished.append((target, name, args, kwargs))
            transaction._calls += 1
            return transaction._call(target, name, True, args, kwargs)

        return call

    names = [name for name, it in members_of(kind).items() if hasattr(it, "made_by")]
    scan = getattr(ready_made_base(kind), "scan", None)  # it only calls a query
    others = {"scan": scan} if scan is not None and kind.scan is scan else {}
    return type(kind.__name__, (_View,), {"__slots__": (), **others, **{name: method(name) for name in names}})


_view_class: Callable[[Any], Any] = functools.cache(_make_view_class)


def split_command(command: object) -> tuple[Any, str]:
    """Return the object and the name of a bound command."""
    made_by, target = getattr(command, "made_by", None), getattr(command, "__self__", None)
    if not isinstance(made_by, Command) or target is None:
        raise ConfigError(f"write({describe_type(command)}): it takes a command, as in t.write(hits.add, 1)")
    return target, made_by.name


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


def _too_large_error(what: str, remedy: str) -> ProposalTooLargeError:
    return ProposalTooLargeError(f"the transaction has {what}: split it, or {remedy}; nothing was sent")


def failed_step_error(cause: BaseException) -> NotCommittedError | UnreadableValueError:
    if isinstance(cause, NotCommittedError | UnreadableValueError):
        return cause
    error = NotCommittedError(f"a command of the transaction raised {cause!r}; nothing was written")
    error.__cause__ = cause
    return error
