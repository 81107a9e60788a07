"""`Run`: repeats the attempts at one transaction until it has an outcome."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import logging
import re
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from .._codec._hints import hints_of
from .._codec._results import Stamped, result_decoder, stamped_shape
from .._codec._values import writer
from .._errors import (
    AppliedWithoutResultError,
    ConfigError,
    FatalError,
    NodeClosedError,
    Outcome,
    OutcomeUnknownError,
    ProposalTimeoutError,
    RaftError,
    describe_type,
    safe_repr,
)
from .._log._fences import Holding, claim_of
from .._log._log import Log
from .._log._route import Compound
from .._runtime import runtime
from .._runtime._pacing import Deadline
from .._runtime._tracing import tracing
from .._wire._outcomes import error_of
from .._wire._transactions import (
    AS_PARCEL,
    KEY,
    RECEIPTS,
    RESULT_BYTES_MAX,
    WHOLE,
    Ask,
    Commit,
    Decision,
    Read,
    Receipt,
    RequestKey,
    Verdict,
    decoder_of,
    digest_key,
    reads_objects,
)
from ..objects._classes._guarded import result_of
from ._direct import DirectCalls
from ._marks import STRANGER, Marks, as_read, digest_fingerprint, marks_of_function
from ._transaction import Conflict, Transaction, Wanted, failed_step_error

if TYPE_CHECKING:
    from .._log._lines import Lines, Turn
    from .._wire._metrics import TransactionCounts

__all__ = ["Keyed", "Run", "is_conflict", "transact"]

_log: Final = logging.getLogger("aioraft.objects")

_WHAT: Final = "the transaction"
_NESTED: Final = (
    "transact is called inside a transaction. The inner one takes effect in each run of the outer function, also if "
    "that fails: pass `t` to the inner function, and use t.on there"
)

_CONFLICTS_UNTIL_FAVOUR: Final = 2
_SLOW_S: Final = 0.25
"""A function that takes longer asks for favour at its first conflict: it has time for few runs."""
_FAVOUR_MIN_S: Final = 0.02
_FAVOUR_SPARE_S: Final = 1.5
_FAVOUR_MAX_S: Final = 10.0
_GIVE_WAY_S: Final = 0.002


async def transact(run: Run, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...]) -> Any:
    """`aioraft.sync` has the same loop, on the caller's thread."""
    try:
        with tracing.tracer.transaction(run.function):
            while (transaction := await run.begin()) is not None:
                try:
                    with run.direct:
                        running = function(transaction, *args)
                        if not inspect.isawaitable(running):
                            raise ConfigError(
                                f"the function returned {describe_type(running)}: define it with `async def`"
                            )
                        result = await running
                except BaseException as error:
                    if not is_conflict(transaction, error):
                        raise
                else:
                    if await run.commit(transaction, result):
                        return result
            return run.first_result
    except RaftError as error:
        run.name_direct_writes(error)
        raise
    finally:
        run.close()


class Keyed(NamedTuple):
    """The idempotency key of a transaction."""

    digest: str
    marks: Marks

    @classmethod
    def of(cls, key: str, function: Callable[..., Any], name: str | None, fingerprint: str | bytes | None) -> Keyed:
        return cls(digest_key(key, ""), marks_of_function(function, name, digest_fingerprint(fingerprint)))


def is_conflict(transaction: Transaction, error: BaseException) -> bool:
    """Whether the function has raised because of a conflict, which it may have wrapped in another exception."""
    return transaction._has_conflict and isinstance(error, Conflict | Exception | BaseExceptionGroup)


class Run:
    """Call `begin`, the function and `commit` until that returns True, and always `close`."""

    direct: DirectCalls
    """Those of the newest attempt."""

    def __init__(
        self,
        log: Log,
        function: Callable[..., Any],
        key: Keyed | None,
        holding: Holding | None,
        seconds: float | None,
        counts: TransactionCounts,
    ) -> None:
        self._log, self._counts = log, counts
        self.function = function
        self._key = key
        self._holding = holding
        self._deadline = Deadline(seconds)
        self._attempt: Transaction | None = None
        self._began = self._longest_s = 0.0
        self._age: tuple[int, int] | None = None
        self._conflicts = self._reruns = self._direct_writes = 0
        self._prefetches = False
        self._causes: list[str] = []
        self._turn: tuple[Lines, Read, Turn] | None = None
        self.first_result: Any = None

    async def begin(self) -> Transaction | None:
        """Return the next attempt. None if an earlier call with the same key was applied, with `first_result`."""
        while True:
            expected = [] if self._attempt is None else await self._wait_after(self._attempt)
            self._began = runtime.monotonic()
            attempt = Transaction(self._log, self._deadline, expected)
            self.direct = DirectCalls(attempt, None if self._attempt is None else self._end_direct_calls())
            self._attempt = attempt
            if self.direct.outer is not None:
                self.direct.outer.warn(self._log, _NESTED)
            if self._key is not None and (receipt := await _find_receipt(attempt, self._key)) is not None:
                self.first_result = result_of(receipt, _WHAT, _codec_of(self.function)[1])
                return None
            if self._holding is not None:
                claim_of(self._holding, self._log.id)
            return attempt

    def _end_direct_calls(self) -> DirectCalls:
        """Before a rerun. A `UsageWarning` has named the line; the log says that it has now done harm."""
        for target, command, _ in self.direct.writes:
            if target._home.log is self._log and (what := (target._name, command)) not in self._log.repeated_writes:
                self._log.repeated_writes.add(what)
                _log.warning("a transaction runs again, and its write without t.on stays: %s.%s", *what)
        self._direct_writes += len(self.direct.writes)
        return self.direct

    async def _wait_after(self, attempt: Transaction) -> list[Wanted]:
        """Wait until the next attempt may begin, and return what that should fetch at once."""
        attempt._has_ended = True
        self._longest_s = max(self._longest_s, runtime.monotonic() - self._began)
        self._conflicts += 1
        # If its keys change between its reads, a transaction could fail for ever.
        self._prefetches |= attempt._has_conflict
        if attempt._has_conflict and attempt._unanswered is not None:
            await self._after_failed_read(attempt, attempt._unanswered)
        if self._turn is not None and not self._turn[2].done():
            await asyncio.wait([self._turn[2]], timeout=self._deadline.seconds())
        self._check_deadline()
        self._counts.reruns += 1
        self._reruns += 1
        tracing.tracer.note_rerun(self._reruns)
        return attempt._asked if self._prefetches else []

    async def _after_failed_read(self, attempt: Transaction, call: Wanted) -> None:
        """A writer that never reaches its commit asks for favour by an entry without steps."""
        read = call.target._name, WHOLE, None
        self._note_conflict(attempt, read, "kept changing")
        if (attempt._steps or not call.is_query) and (favour_s := self._favour_s()) and attempt._index is not None:
            self._age = self._age or (attempt._index, next(self._log.numbers))
            reads = [read, *attempt._reads]
            commit = Commit(next(self._log.numbers), attempt._index, reads, [], self._age, favour_s, None, None)
            with contextlib.suppress(RaftError):  # the next attempt meets the same trouble, and reports it
                await self._log.send(Compound(_WHAT, commit, []), self._deadline.seconds())

    def _note_conflict(self, attempt: Transaction, about: Read, how: str) -> None:
        name, scope, key = about
        self._counts.conflicts += 1
        part = f"the key {safe_repr(attempt._reads.get(about, key))} of " if scope == KEY else ""
        self._causes.append(f"{part}{name!r} {how}")

    def _favour_s(self) -> float:
        run_s = max(self._longest_s, runtime.monotonic() - self._began)
        if self._conflicts < _CONFLICTS_UNTIL_FAVOUR and run_s < _SLOW_S:
            return 0.0
        left_s = self._deadline.seconds()
        wanted_s = _FAVOUR_MIN_S + run_s + min(2 * run_s, _FAVOUR_SPARE_S)
        return min(wanted_s, _FAVOUR_MAX_S, _FAVOUR_MAX_S if left_s is None else left_s)

    def _check_deadline(self) -> None:
        if self._deadline.seconds() == 0:
            cause = "".join(f": {it}" for it, _ in Counter(self._causes).most_common(1))
            raise ProposalTimeoutError(
                f"the transaction has not committed within {self._deadline.timeout:g} s, after {self._conflicts} "
                f"conflicts{cause}; nothing was written: let its function read less or end sooner, or raise the timeout"
            )

    async def commit(self, attempt: Transaction, result: object) -> bool:
        """Return whether the attempt has succeeded."""
        attempt._has_ended = True
        if attempt._has_conflict:
            return False
        if attempt._calls:
            raise ConfigError("the transaction's function has not awaited all its calls; nothing was written")
        if not attempt._steps:
            if self._holding is not None:
                claim_of(self._holding, self._log.id)
            if self.direct.outer is not None:
                self.direct.outer.note_nested(attempt)
            return True
        self._check_deadline()
        if self.direct.reads:
            try:
                await self.direct.protect_reads()
            except Conflict:
                return False
        self._age = age = self._age or (
            attempt._index or attempt._route.started_core().applied,
            next(self._log.numbers),
        )
        if self._turn is None and (lines := self._log.lines.by_read):
            for read in attempt._reads:
                if read in lines and attempt._may_change(read):
                    self._join_line(self._log.lines, read, age)
                    self._note_conflict(attempt, read, "kept changing")
                    return False
        try:
            verdict, about, error = await self._propose(attempt, age, result)
            if verdict is Verdict.UNTRACKED:
                await attempt._read([])
                verdict, about, error = await self._propose(attempt, age, result)
            while verdict is Verdict.GIVES_WAY and about and not reads_objects(attempt._reads):
                self._conflicts += 1  # the function has read nothing, so it need not run again
                await self._give_way(attempt, about)
                self._check_deadline()
                verdict, about, error = await self._propose(attempt, age, result)
        except Conflict:
            self._counts.conflicts += 1
            return False
        if error is not None:
            failure = failed_step_error(error_of(error))
            failure._group = self._log.id.group
            raise failure
        if about is not None:
            if verdict is Verdict.GIVES_WAY:
                await self._give_way(attempt, about)
            else:
                self._note_conflict(attempt, about, "kept changing")
            if attempt._may_change(read := attempt._read_with(about)):
                self._join_line(self._log.lines, read, age)
        if verdict is Verdict.APPLIED and self.direct.outer is not None:
            self.direct.outer.note_nested(attempt)
        return verdict is Verdict.APPLIED

    async def _give_way(self, attempt: Transaction, about: Read) -> None:
        self._note_conflict(attempt, about, "was needed by an older transaction")
        await asyncio.sleep(_GIVE_WAY_S * self._conflicts)
        self._began += _GIVE_WAY_S * self._conflicts

    async def _propose(self, attempt: Transaction, age: tuple[int, int], result: object) -> Decision:
        route, index = self._log.current(), attempt._index or 0
        reads, key, kept = [*attempt._reads], None, None
        if self._key is not None:
            key = RequestKey(self._key.digest, await route.key_lifetime(self._deadline))
            kept, shape = _encode_result(
                self.function, result, (self._log.config.max_entry_bytes - attempt._step_bytes) // 2
            )
            reads.append(as_read(self._key.marks.stored, self._key.digest, shape))
        commit = Commit(next(self._log.numbers), index, reads, attempt._steps, age, self._favour_s(), key, kept)
        after = index or route.started_core().applied
        record = Compound(_WHAT, commit, attempt._methods)
        try:
            decision: Decision | Literal[True] = await self._log.send(record, self._deadline.seconds(), self._holding)
        except AppliedWithoutResultError:
            return await self._find_verdict(commit.number, after), None, None
        return (Verdict.APPLIED, None, None) if decision is True else decision

    async def _find_verdict(self, number: int, after: int) -> Verdict:
        """The entry is in the log, and its result was lost. That result may have been a conflict (rule X5)."""
        message = (
            "the transaction may or may not be applied, because its outcome was lost: only one with a `key` can be "
            "repeated, with the same key, and is applied once in any case"
        )
        try:
            was_applied = await self._log.on_route(lambda route: route.was_applied(number, after, self._deadline))
        except RaftError as error:
            if isinstance(error, FatalError | NodeClosedError):
                error.outcome = Outcome.UNKNOWN
                raise
            raise OutcomeUnknownError(message) from error
        if was_applied is None:
            raise OutcomeUnknownError(message)
        return Verdict.APPLIED if was_applied else Verdict.CONFLICT

    def _join_line(self, lines: Lines, read: Read, age: tuple[int, int]) -> None:
        """A transaction is in one line at a time, so two never wait for each other."""
        turn = lines.join(read, age)
        self._leave_line()
        self._turn = lines, read, turn

    def _leave_line(self) -> None:
        if self._turn is not None:
            lines, read, turn = self._turn
            lines.leave(read, turn)

    def name_direct_writes(self, error: RaftError) -> None:
        """The error must not deny the writes that the function has made beside the transaction."""
        count = self._direct_writes + (0 if self._attempt is None else len(self.direct.writes))
        if count and error.args:
            message = re.sub(r"nothing was (written|sent)", r"the transaction was not \1", str(error))
            error.args = f"{message}. Its function has made {count} writes without t.on, which stay", *error.args[1:]

    def close(self) -> None:
        self._leave_line()
        if self._attempt is not None:
            self._attempt._has_ended = True


async def _find_receipt(attempt: Transaction, key: Keyed) -> Receipt | None:
    """This is a read like any other, so the function never sees the effects of its own first call."""
    marks, decode = key.marks, decoder_of(Receipt | None)
    [(read, found, _)] = await attempt._read([Ask(RECEIPTS, AS_PARCEL, key.digest, marks.asked, ())])
    receipt: Receipt | None = decode(found)
    if receipt is None:
        attempt._note_read(read, None)
    elif receipt.error is not None and marks.by_calls:
        asks = [Ask(RECEIPTS, AS_PARCEL, key.digest, it, ()) for it in (STRANGER, *marks.by_calls)]
        answers = await Transaction(attempt._log, attempt._deadline, [])._read(asks)
        for_stranger, by_first, by_second = (decode(it) or receipt for _, it, _ in answers)
        return by_second if for_stranger.error is not None and by_second.error is None else by_first
    return receipt


def _encode_result(function: Callable[..., Any], result: object, room_bytes: int) -> tuple[bytes | None, Stamped]:
    """Return the result for later calls with the same key; None unless they would get an equal one."""
    write, read, shape = _codec_of(function)
    with contextlib.suppress(Exception):  # a result may be any object
        if len(data := write(result)) <= min(RESULT_BYTES_MAX, room_bytes) and read(data) == result:
            return data, shape if 2 * len(shape) <= room_bytes else b""
    return None, b""


def _codec_of(function: Any) -> tuple[Callable[[object], bytes], Callable[[bytes], Any], Stamped]:
    """Return the codec for the declared type of a function's result, or else for builtin types."""
    function = getattr(function, "func", function)  # of a `functools.partial`
    try:
        hint = function.__annotations__["return"]
        # The other annotations may name what is imported only for type checkers.
        if isinstance(hint, str):
            module = inspect.unwrap(function).__module__
            hint = _resolved(hint, module, sys.modules.get(module))
        return _codec(hint)
    except (AttributeError, KeyError, NameError, TypeError, ConfigError):
        return _codec(Any)


@functools.lru_cache(1024)
def _resolved(annotation: str, module: str, _loaded: object) -> Any:
    """`_loaded` is for the cache: a module that is imported anew has new classes."""
    holder = type("Result", (), {"__annotations__": {"result": annotation}, "__module__": module})
    return hints_of(holder, _WHAT)["result"]


@functools.lru_cache(1024)
def _codec(hint: Any) -> tuple[Callable[[object], bytes], Callable[[bytes], Any], Stamped]:
    return writer(hint), result_decoder(hint), stamped_shape(hint)
