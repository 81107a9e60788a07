"""`DirectCalls`: the calls that a transaction's function makes without `t.on` (rules X6 and X7)."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, NamedTuple

from ..._binding._config import Timeout, resolve_timeout
from ..._binding._errors import ReadTimeoutError, ReentrantCallError
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._failure_backoff import back_off_after_failures
from ..._binding._usage_warnings import warn_of_usage
from .._classes._replicated import Replicated
from .._log._backend import Call
from .._log._object_log import ObjectLog
from .._ready_made_bases import ready_made_base, ready_made_methods
from .._wire._transactions import READS_MAX, WHOLE, Read
from ._attempt import Attempt
from ._errors import TransactionErrors
from ._prefetch import subject_of
from ._read_scopes import may_change
from ._reads import Conflict, OutsideRead

_PAIRS_MAX: Final = 20_000
"""With more pairs of a read and a written key, all reads of a written object count: comparing would block the loop."""


class _Write(NamedTuple):
    target: Replicated
    command: str
    subject: Any
    """The command's first argument."""


class DirectCalls:
    """The direct calls of one attempt. Once its function has ended, the calls of its tasks are like any others."""

    def __init__(self, attempt: Attempt, earlier: DirectCalls | None) -> None:
        self.attempt = attempt
        self.outer: DirectCalls | None = attempt.outer if isinstance(attempt.outer, DirectCalls) else None
        self.writes: list[_Write] = []
        self.reads: dict[Read, OutsideRead] = {}
        self._warned: set[str] = set() if earlier is None else earlier._warned
        self._invalidated: list[tuple[Read, Any]] = [] if earlier is None else earlier._invalidated_reads()
        """The reads that direct writes of earlier attempts may have changed."""

    def _running(self) -> list[DirectCalls]:
        """Return this instance and those of the enclosing transactions, as far as their functions still run."""
        outer = [] if self.outer is None else self.outer._running()
        return outer if self.attempt.has_ended else [self, *outer]

    def _running_in(self, log: ObjectLog | None) -> list[DirectCalls]:
        """Return those of `_running` whose transactions are in this log."""
        return [calls for calls in self._running() if log is not None and calls.attempt.log.id == log.id]

    # Warnings

    def warn(self, log: ObjectLog | None, message: str) -> None:
        """Warn once for all attempts."""
        if (running := self._running_in(log)) and message not in running[0]._warned:
            warn_of_usage(message)
            running[0]._warned.add(message)

    def warn_of_write(self, target: Replicated, command: str) -> None:
        advice = "a custom command cannot be part of a transaction, so call it before or after"
        if command in ready_made_methods(target.__class__):
            advice = f"write t.on(...).{command}(...), and pass `t` to helpers"
        self.warn(
            target._home._aioraft_log,
            f"{type(target).__name__}.{command} is called for {target._name!r} without t.on inside a transaction. It "
            f"takes effect in each run of the function, even if the transaction fails: {advice}",
        )

    # Writes

    def before_command(self, call: Call, *, is_nested: bool = False) -> None:
        """Refuse a write that would make an attempt conflict: each further attempt would repeat it (rule X6)."""
        if not (running := self._running()):
            return
        target, command, args, kwargs = call
        signature = next(iter(target._schema().commands[command].values()))
        write = _Write(target, command, subject_of(signature, args, kwargs))
        in_log = self._running_in(target._home._aioraft_log)
        reads = [read for calls in in_log for read in calls.attempt.reads_so_far()]
        if _changed_by(write, reads) or any(_changed_by(write, calls._invalidated) for calls in running):
            raise ReentrantCallError(
                f"{signature.what} was not sent: a transaction's function calls it for {target._name!r}, outside of "
                f"that transaction, and it changes what the transaction has read. Write t.on(...).{command}(...), and "
                "pass `t` to helpers instead of calling transact again"
            )
        if not is_nested and not _is_internal(target, command):
            self.warn_of_write(target, command)
        for calls in running:
            calls.writes.append(write)
            calls.attempt.errors.direct_write_count += 1
        for calls in in_log:
            calls.attempt.prefetch.forget()  # its answers would lack this write
            for read, _ in _changed_by(write, ((seen.read, seen.subject) for seen in calls.reads.values())):
                del calls.reads[read]  # each attempt would conflict with its own write

    def _invalidated_reads(self) -> list[tuple[Read, Any]]:
        """Return the reads that direct writes may have changed, in this attempt or earlier ones, with their subjects.

        `before_command` misses a write through another client, or one that overlaps with the read. Such a write may
        have caused the conflict, so the next attempt is refused when it repeats it.
        """
        group = self.attempt.log.id.group
        reads = self.attempt.reads.subjects
        in_group = [
            write for write in self.writes if (log := write.target._home._aioraft_log) and log.id.group == group
        ]
        return self._invalidated + [read for write in in_group for read in _changed_by(write, reads.items())]

    # Reads

    def before_query(
        self, log: ObjectLog, target: Replicated, query: str
    ) -> Callable[[Call, Timeout, bool], Coroutine[Any, Any, Any]]:
        """Return what to call in the place of `log.query`."""
        query = "scan" if query == "_scan_page" else query
        if not self._running_in(log) or _is_internal(target, query):
            return log.query
        self.warn(
            log,
            f"{type(target).__name__}.{query} is called for {target._name!r} without t.on inside a transaction, so it "
            f"reads a different state: write t.on(...).{query}(...), and pass `t` to helpers. If that is intended, "
            "add stale=True",
        )
        can_be_written = ready_made_base(target.__class__) is not None
        return functools.partial(self._query, log) if can_be_written else log.query

    async def _query(self, log: ObjectLog, call: Call, timeout: Timeout, stale: bool) -> Any:
        """Run a direct query, and record what it reads.

        Its answer names neither its index nor what it depends on. So an attempt that is never committed makes the read
        first.
        """
        target = call[0]
        deadline = Deadline(resolve_timeout(timeout, log.config.read_timeout))
        probe = Attempt(log, deadline, TransactionErrors(deadline), [])
        try:
            await probe.call(call, wants_result=True)
            reads: dict[Read, Any] = probe.reads.subjects
        except (Conflict, Exception) as error:  # the query raises it too, unless it concerns only transactions
            if isinstance(error.__cause__, ReadTimeoutError):
                await back_off_after_failures()
                raise error.__cause__ from None
            reads = {Read(target._name, WHOLE, None): None}
        self._record_reads(log, probe.reads.index or log.base.driver().applied, reads)
        return await log.query(call, deadline.seconds(), stale)

    def note_nested(self, inner: Attempt) -> None:
        """Record what a nested transaction has only read as direct reads of the enclosing ones."""
        written = _written_by(inner, inner.reads.subjects)
        only_read = {read: subject for read, subject in inner.reads.subjects.items() if read not in written}
        self._record_reads(inner.log, inner.reads.index or 0, only_read)

    def _record_reads(self, log: ObjectLog, index: int, reads: dict[Read, Any]) -> None:
        """Record direct reads of the state after the entry `index`, for all running transactions of this log."""
        for calls in self._running_in(log):
            for read, subject in reads.items():
                if read not in calls.reads or index < calls.reads[read].since:
                    calls.reads[read] = OutsideRead(read, index, subject)

    def forget_unwritten(self) -> None:
        """Keep only the reads that the steps so far may change."""
        if self.reads:
            written = _written_by(self.attempt, {read: seen.subject for read, seen in self.reads.items()})
            self.reads = {read: seen for read, seen in self.reads.items() if read in written}

    async def protect_reads(self) -> None:
        """Add the direct reads that the attempt overwrites to its own (rule X7). Raises `Conflict`."""
        self.forget_unwritten()
        reads = [*self.reads.values()]
        if len(self.attempt.reads.subjects) + len(reads) > READS_MAX:  # a read of each whole object covers them all
            reads = [seen._replace(read=Read(seen.read.name, WHOLE, None)) for seen in reads]
        await self.attempt.reads.merge(reads)


def _is_internal(target: Replicated, method: str) -> bool:
    """Whether a ready-made object calls this method itself, so that the user cannot add `t.on` to the call."""
    return method[0] == "_" and hasattr(ready_made_base(target.__class__), method)


def _changed_by(write: _Write, reads: Iterable[tuple[Read, Any]]) -> list[tuple[Read, Any]]:
    """Return the reads that a write may change. Each read comes with its subject."""
    return [
        (read, subject)
        for read, subject in reads
        if read.name == write.target._name and may_change(*write, read.scope, subject)
    ]


def _written_by(attempt: Attempt, reads: dict[Read, Any]) -> set[Read]:
    """Return the reads that the steps of an attempt may change."""
    written: set[Read] = set()
    for name, steps in attempt.steps.by_object.items():
        candidates = [(read, subject) for read, subject in reads.items() if read.name == name]
        writes = [_Write(steps.target, *step) for step in zip(steps.commands, steps.subjects, strict=True)]
        key_count = sum(operator.length_hint(write.subject, 1) if write.command == "update" else 1 for write in writes)
        if len(candidates) * key_count <= _PAIRS_MAX:
            candidates = [changed for write in writes for changed in _changed_by(write, candidates)]
        written.update(read for read, _ in candidates)
    return written
