"""`Run`: repeats the attempts at one transaction until it has an outcome."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import logging
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final, Literal, NamedTuple

from ..._binding._codec._hints import hints_of
from ..._binding._codec._values import writer
from ..._binding._config import Timeout, resolve_timeout
from ..._binding._errors import (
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
from ..._binding._log._fences import Holding, claim_of
from ..._binding._log._log import Log
from ..._binding._memory import UNCHECKED_BYTES
from ..._binding._runtime import runtime
from ..._binding._runtime._pacing import Deadline
from ..._binding._runtime._tracing import tracing
from ..._binding._wire._outcomes import error_of
from .._classes._guarded import result_of
from .._evolution._convert._results import PackedShape, packed_shape_of, result_decoder
from .._log._backend import Compound
from .._log._inside import DIRECT_CALLS
from .._log._lines import Line, Turn
from .._log._object_log import ObjectLog
from .._tables._history import shortened
from .._wire._ranges import Ranges
from .._wire._transactions import (
    KEY,
    KEYS,
    PREFIX,
    RANGE,
    RESULT_BYTES_MAX,
    WHOLE,
    Commit,
    Decision,
    Read,
    RequestKey,
    Verdict,
    digest_key,
    reads_objects,
)
from ._attempt import Attempt, Conflict, Wanted
from ._direct import DirectCalls
from ._marks import Marks, as_read, digest_fingerprint, marks_of_function
from ._result_size import is_longer_than
from ._transaction import Transaction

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
_DEFERRED_ROUNDS: Final = 6
"""For each transaction that waits in the same line: these have to wait for several rounds in any case."""
_DEFERRAL_MAX_S: Final = 0.5


async def transact(run: Run, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...]) -> Any:
    """`aioraft.sync` has the same loop, on the caller's thread."""
    try:
        with tracing.tracer.transaction(run.function):
            while (transaction := await run.begin()) is not None:
                result = None
                with run:
                    if not inspect.isawaitable(running := function(transaction, *args)):
                        raise ConfigError(f"the function returned {describe_type(running)}: define it with `async def`")
                    result = await running
                if await run.commit(result):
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


def new_run(
    log: Log, function: Callable[..., Any], key: Keyed | None, holding: Holding | None, timeout: Timeout
) -> Run:
    """Return the run for a call of `transact`. Raises unless the node or client runs."""
    log.running_core()
    return Run(ObjectLog.of(log), function, key, holding, resolve_timeout(timeout, log.config.propose_timeout))


class Run:
    """Call `begin`, the function inside of `with`, and `commit`, until that returns True. Always call `close`."""

    _attempt: Attempt
    _direct: DirectCalls
    """The newest attempt, and the calls beside it."""

    def __init__(
        self,
        log: ObjectLog,
        function: Callable[..., Any],
        key: Keyed | None,
        holding: Holding | None,
        seconds: float | None,
    ) -> None:
        self._log, self._counts = log, log.id.home.transactions
        self.function = function
        self._key = key
        self._holding = holding
        self._deadline = Deadline(seconds)
        self._has_begun = False
        self._began = self._longest_s = 0.0
        self._age: tuple[int, int] | None = None
        self._conflicts = self._reruns = 0
        self._prefetches = False
        self._causes: list[str] = []
        self._turn: tuple[Line, Turn] | None = None
        self._lost_range: Read | None = None
        self._first_ranges: int | None = None
        """The `Attempt.ranges_digest` with which it has first joined a line."""
        self._defers_until = self._round_s = 0.0
        self.first_result: Any = None

    async def begin(self) -> Transaction | None:
        """Return the next attempt. None if an earlier call with the same key was applied, with `first_result`."""
        expected = await self._wait_for_rerun() if self._has_begun else []
        self._began = runtime.monotonic()
        attempt = Attempt(self._log, self._deadline, expected)
        self._direct = DirectCalls(attempt, self._direct if self._has_begun else None)
        self._attempt, self._has_begun = attempt, True
        if self._direct.outer is not None:
            self._direct.outer.warn(self._log, _NESTED)
        if self._key is not None and (receipt := await attempt.find_receipt(*self._key)) is not None:
            self.first_result = result_of(receipt, _WHAT, _codec_of(self.function)[1])
            return None
        if self._holding is not None:
            claim_of(self._holding, self._log.id)
        return Transaction(attempt)

    def __enter__(self) -> None:
        self._token = DIRECT_CALLS.set(self._direct)

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> bool:
        """Swallow a conflict, which the function may have wrapped in another exception. `commit` then fails."""
        if kind is not GeneratorExit:  # an abandoned coroutine is closed in another context
            DIRECT_CALLS.reset(self._token)
        return self._attempt.has_conflict and isinstance(error, Conflict | Exception | BaseExceptionGroup)

    def _log_direct_writes(self) -> None:
        """Before a rerun. A `UsageWarning` has named the line; the log says that it has now done harm."""
        for target, command, _ in self._direct.writes:
            if target._home.log is self._log and (what := (target._name, command)) not in self._log.repeated_writes:
                self._log.repeated_writes.add(what)
                _log.warning("a transaction runs again, and its write without t.on stays: %s.%s", *what)

    async def _wait_for_rerun(self) -> list[Wanted]:
        """Wait until the next attempt may begin, and return what that should fetch at once."""
        attempt = self._attempt
        self._longest_s = max(self._longest_s, runtime.monotonic() - self._began)
        self._conflicts += 1
        # If its keys change between its reads, a transaction could fail for ever.
        self._prefetches |= attempt.has_conflict
        if attempt.has_conflict and attempt.unanswered is not None:
            await self._after_failed_read(attempt.unanswered)
        if self._turn is not None and not self._turn[1].done():
            await asyncio.wait([self._turn[1]], timeout=self._deadline.seconds())
        self._check_deadline()
        self._counts.reruns += 1
        self._reruns += 1
        tracing.tracer.note_rerun(self._reruns)
        self._log_direct_writes()
        return attempt.asked if self._prefetches else []

    async def _after_failed_read(self, call: Wanted) -> None:
        """A writer that never reaches its commit needs favour too."""
        attempt, read = self._attempt, (call.target._name, WHOLE, None)
        self._note_conflict(read, "kept changing")
        if attempt.steps or not call.is_query:
            await self._ask_for_favour([read, *attempt.reads])

    async def _ask_for_favour(self, reads: list[Read]) -> None:
        """Propose an entry without steps, once this transaction deserves favour."""
        attempt = self._attempt
        if (favour_s := self._favour_s()) and attempt.index is not None:
            self._age = self._age or (attempt.index, next(self._log.numbers))
            commit = Commit(next(self._log.numbers), attempt.index, reads, [], self._age, favour_s, None, None)
            with contextlib.suppress(RaftError):  # the next attempt meets the same trouble, and reports it
                await self._log.base.send(Compound(_WHAT, commit, []), self._deadline.seconds())

    def _note_conflict(self, about: Read, how: str) -> None:
        name, scope, key = about
        self._counts.conflicts += 1
        part = f"the key {safe_repr(self._attempt.reads.get(about, key))} of " if scope == KEY else ""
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
                f"conflicts{cause}; {self._attempt.denial()}: let its function read less or end sooner, or raise the "
                "timeout"
            )

    async def commit(self, result: object) -> bool:
        """Return whether the attempt has succeeded."""
        attempt = self._attempt
        attempt.has_ended = True
        if attempt.has_conflict:
            return False
        if attempt.calls:
            raise ConfigError(f"the transaction's function has not awaited all its calls; {attempt.denial()}")
        if not attempt.steps:
            if self._holding is not None:
                claim_of(self._holding, self._log.id)
            if self._direct.outer is not None:
                self._direct.outer.note_nested(attempt)
            return True
        self._check_deadline()
        if self._direct.reads:
            try:
                await self._direct.protect_reads()
            except Conflict:
                return False
        self._age = age = self._age or (
            attempt.index or attempt.backend.route.started_core().applied,
            next(self._log.numbers),
        )
        if self._turn is None and (lines := self._log.lines).by_read:
            for read in attempt.reads:
                if lines.find(read) and attempt.may_change(read):
                    self._join_line(read, age)
                    self._note_conflict(read, "kept changing")
                    return False
        try:
            if self._began < self._defers_until:
                await self._wait_for_quiet()
            verdict, about, error = await self._propose(age, result)
            if verdict is Verdict.UNTRACKED:
                await attempt.read([])
                verdict, about, error = await self._propose(age, result)
            while verdict is Verdict.GIVES_WAY and about and not reads_objects(attempt.reads):
                self._conflicts += 1  # the function has read nothing, so it need not run again
                await self._give_way(about)
                self._check_deadline()
                verdict, about, error = await self._propose(age, result)
        except Conflict:
            self._counts.conflicts += 1
            return False
        if error is not None:
            failure = attempt.failed_step_error(error_of(error))
            failure._group = self._log.id.group
            raise failure
        if about is not None:
            if verdict is Verdict.GIVES_WAY:
                self._defer()
                await self._give_way(about)
            else:
                self._note_conflict(about, "kept changing")
            await self._line_up(verdict, about, age)
        if verdict is Verdict.APPLIED and self._direct.outer is not None:
            self._direct.outer.note_nested(attempt)
        return verdict is Verdict.APPLIED

    async def _give_way(self, about: Read) -> None:
        self._note_conflict(about, "was needed by an older transaction")
        await self._pause(_GIVE_WAY_S * self._conflicts)

    async def _pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self._began += seconds

    def _defer(self) -> None:
        """Let the other process work off its line. If all proposed in each round, all but one would lose."""
        if self._turn is not None:
            self._round_s = (now := runtime.monotonic()) - self._began
            left_s = self._deadline.seconds()
            most_s = _DEFERRAL_MAX_S if left_s is None else min(_DEFERRAL_MAX_S, left_s / 4)
            self._defers_until = now + min(_DEFERRED_ROUNDS * len(self._turn[0].waiting) * self._round_s, most_s)

    async def _wait_for_quiet(self) -> None:
        """Raise `Conflict`, which costs no entry, if the other process still changes what this attempt has read."""
        await self._pause(min(self._round_s * runtime.random.uniform(1, 3), self._defers_until - self._began))
        await self._attempt.read([])

    async def _propose(self, age: tuple[int, int], result: object) -> Decision:
        attempt, route, index = self._attempt, self._log.base.current(), self._attempt.index or 0
        reads, key, kept, shape = [*attempt.reads], None, None, b""
        if self._key is not None:
            key = RequestKey(self._key.digest, await route.key_lifetime(self._deadline))
            # A result made of long reads is not kept. Encoding it to find that out would take its size once more.
            if attempt.result_bytes <= UNCHECKED_BYTES or not is_longer_than(result, UNCHECKED_BYTES):
                room_bytes = (self._log.config.max_entry_bytes - attempt.step_bytes) // 2
                kept, shape = _encode_result(self.function, result, room_bytes)
            reads.append(as_read(self._key.marks.stored, self._key.digest, shape))
        commit = Commit(next(self._log.numbers), index, reads, attempt.steps, age, self._favour_s(), key, kept)
        after = index or route.started_core().applied
        record = Compound(_WHAT, commit, attempt.methods)
        try:
            decision: Decision | Literal[True] = await self._log.base.send(
                record, self._deadline.seconds(), self._holding
            )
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
            was_applied = await self._log.on_backend(lambda backend: backend.was_applied(number, after, self._deadline))
        except RaftError as error:
            if isinstance(error, FatalError | NodeClosedError):
                error.outcome = Outcome.UNKNOWN
                raise
            raise OutcomeUnknownError(message) from error
        if was_applied is None:
            raise OutcomeUnknownError(message)
        return Verdict.APPLIED if was_applied else Verdict.CONFLICT

    async def _line_up(self, verdict: Verdict, about: Read, age: tuple[int, int]) -> None:
        attempt = self._attempt
        has_moved = self._first_ranges not in (None, attempt.ranges_digest)
        read = attempt.read_with(about, has_moved=has_moved)
        if not attempt.may_change(read):
            return
        self._join_line(read, age)
        if verdict is Verdict.CONFLICT and read[1] in (RANGE, KEYS):
            before, self._lost_range = self._lost_range, read
            if before is not None and not Ranges([before]).covering(about[2]):  # it outruns the favour of its range
                await self._ask_for_favour([(read[0], PREFIX, shortened(attempt.reads[read] or ""))])

    def _join_line(self, read: Read, age: tuple[int, int]) -> None:
        """A transaction is in one line at a time, so two never wait for each other."""
        if self._turn is None:
            self._first_ranges = self._attempt.ranges_digest
        turn = self._log.lines.join(read, age)
        self._leave_line()
        self._turn = turn

    def _leave_line(self) -> None:
        if self._turn is not None:
            self._log.lines.leave(*self._turn)

    def name_direct_writes(self, error: RaftError) -> None:
        if self._has_begun and (count := self._attempt.direct_writes) and error.args:
            error.args = f"{error}. Its function has made {count} writes without t.on, which stay", *error.args[1:]

    def close(self) -> None:
        self._leave_line()
        if self._has_begun:
            self._attempt.has_ended = True


def _encode_result(function: Callable[..., Any], result: object, room_bytes: int) -> tuple[bytes | None, PackedShape]:
    """Return the result for later calls with the same key; None unless they would get an equal one."""
    write, read, shape = _codec_of(function)
    with contextlib.suppress(Exception):  # a result may be any object
        if len(data := write(result)) <= min(RESULT_BYTES_MAX, room_bytes) and read(data) == result:
            return data, shape if 2 * len(shape) <= room_bytes else b""
    return None, b""


def _codec_of(function: Any) -> tuple[Callable[[object], bytes], Callable[[bytes], Any], PackedShape]:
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
def _codec(hint: Any) -> tuple[Callable[[object], bytes], Callable[[bytes], Any], PackedShape]:
    return writer(hint), result_decoder(hint), packed_shape_of(hint)
