"""`DirectCalls`: the calls that a transaction's function and its tasks make without `t.on` (rules X6 and X7).

What becomes of such a call depends on the moment at which it is awaited:

| the attempt | a query | a command |
|---|---|---|
| runs its function | joins it | joins it |
| is being committed | runs outside | waits for the outcome |
| has committed | runs outside | runs outside |
| has failed, or is retried | runs outside | raises |
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, NamedTuple, TypeAlias

from ..._binding._errors import ConfigError, ReentrantCallError
from ..._binding._log._fences import Holding, is_automatic
from ..._binding._runtime import runtime
from ..._binding._runtime._failure_backoff import back_off_after_failures
from ..._binding._runtime._transaction_context import cannot_join_error
from .._classes._keyed_and_fenced_commands import Guards
from .._classes._replicated import GUARDS, Replicated
from .._log._backend import Call
from .._ready_made_bases import ready_made_base
from .._wire._transactions import Read
from ._attempt import Attempt
from ._prefetch import EncodedCall, subject_of
from ._read_scopes import may_change

Send: TypeAlias = Callable[[], Coroutine[Any, Any, Any]]
"""Makes a call again, once the attempt no longer takes it."""

_POLL_READS: Final = 3
_POLL_S: Final = 1.0
"""A function that makes the same query so many times, over so many seconds, is probably waiting for it to change."""


class _Write(NamedTuple):
    target: Replicated
    command: str
    subject: Any
    """The command's first argument."""


class DirectCalls:
    """The direct calls of one attempt. Implements `DirectCallTarget`."""

    def __init__(self, attempt: Attempt, holding: Holding | None, earlier: DirectCalls | None) -> None:
        """`holding` is the transaction's fence, and `earlier` belongs to its previous attempt."""
        self._attempt = attempt
        self._holding = holding
        self.log_id: object = attempt.log.id
        self.is_function_running = True
        self.has_committed = False
        self._has_outcome = False
        self.joined_count = 0
        """How many calls have joined the attempt, and are in flight."""
        self._progress: asyncio.Event | None = None
        """Set when the last joined call ends, and at the outcome. It exists only while a task waits for that."""
        self._repeats: dict[tuple[str, str, bytes], tuple[int, float]] = {}
        """For each direct query, by its object, name and arguments: how often it was made, and since when."""
        self._outside_writes: list[_Write] = []
        """The writes outside the transaction that may have changed what it had read."""
        self._invalidated: list[tuple[Read, Any]] = [] if earlier is None else earlier._invalidated_reads()
        """The reads that outside writes of earlier attempts may have changed, with their subjects."""

    # Calls that join the attempt

    def is_for(self, call: Call) -> bool:
        """Whether the application has made this call. If a ready-made object has, its public method was checked."""
        target, method, _, _ = call
        return method[0] != "_" or method == "_scan_page" or not hasattr(ready_made_base(target.__class__), method)

    async def command(self, call: Call, send: Send) -> Any:
        """Add a command to the attempt. If the function has ended, send it once the attempt has committed."""
        if self.is_function_running:
            return await self._join(call, is_query=False)
        target, command, _, _ = call
        await self.wait_for_commit(f"{type(target).__name__}.{command}")
        return await send()

    async def query(self, call: Call, send: Send) -> Any:
        """Answer a query from the attempt's snapshot, unless the function has ended."""
        return await (self._join(call, is_query=True) if self.is_function_running else send())

    async def _join(self, call: Call, *, is_query: bool) -> Any:
        self.joined_count += 1
        earlier_read = self._attempt.newest_read
        try:
            result = await self._attempt.call(call if is_query else self._without_guards(call), wants_result=True)
            if is_query and (newest := self._attempt.newest_read) is not earlier_read and newest is not None:
                await self._notice_polling(*newest)
        except Exception:
            await back_off_after_failures()
            raise
        finally:
            self.joined_count -= 1
            if not self.joined_count:
                self._notify()
        return result

    def _without_guards(self, call: Call) -> Call:
        """Return a command without its options. Raises `ConfigError` if the transaction cannot honor them."""
        target, command, args, kwargs = call
        if not kwargs:
            return call
        signature = next(iter(target._schema().commands[command].values()))
        kwargs = dict(kwargs)
        idempotency, holding = kwargs.pop(GUARDS, Guards(None, None))
        if "holding" not in signature.hints:
            holding = kwargs.pop("holding", None) or holding
        if idempotency is not None:
            raise cannot_join_error(f"{signature.what} with its own idempotency key", "pass key= to transact instead")
        if holding is not None and holding is not self._holding and not is_automatic(holding, self._attempt.log.id):
            raise cannot_join_error(f"{signature.what} with its own fence", "pass that holding= to transact")
        return target, command, args, kwargs

    async def _notice_polling(self, query: EncodedCall, read: Read) -> None:
        """Keep a loop that waits for a change from reading the attempt's snapshot for ever.

        Once the data has changed, this raises `Conflict`, and the next attempt sees the change.
        """
        now = runtime.monotonic()
        key = query.target._name, query.method, query.data
        count, since = self._repeats.get(key, (0, now))
        self._repeats[key] = count + 1, since
        if count + 1 < _POLL_READS:
            return
        await asyncio.sleep(0)  # a node answers the reads of a transaction without waiting
        if now - since >= _POLL_S:
            self._repeats[key] = count + 1, now
            if self._attempt.steps.encoded:  # the loop may be waiting for the effect of these
                self._attempt.errors.raise_if_expired()
            await self._attempt.reads.confirm(read)

    # The end of the attempt

    async def wait_for_joined_calls(self) -> None:
        """Wait for the calls of tasks that the function has left running. They are part of the transaction."""
        while self.joined_count:
            await self._wait_for_progress()

    def end(self, *, has_committed: bool) -> None:
        """Record the attempt's outcome, unless it has one already."""
        self.is_function_running = False
        self._attempt.has_ended = True
        if not self._has_outcome:
            self._has_outcome = True
            self.has_committed = has_committed
            self._notify()

    async def wait_for_commit(self, what: str) -> None:
        """Hold back a task's write until the attempt has committed. Raises `ConfigError` if it does not.

        Otherwise the write would survive a failed transaction, and be repeated by the task of each further attempt.
        """
        while not self._has_outcome:
            await self._wait_for_progress()
        if not self.has_committed:
            await back_off_after_failures()
            raise ConfigError(
                f"{what} was not sent, because its task was started by a transaction's attempt that has failed or was "
                "retried: start the task after the transaction, or inside `with aioraft.outside_transaction():`"
            )

    async def _wait_for_progress(self) -> None:
        if self._progress is None:
            self._progress = asyncio.Event()
        await self._progress.wait()

    def _notify(self) -> None:
        if self._progress is not None:
            self._progress.set()
            self._progress = None

    # Writes outside the transaction: in `outside_transaction`, or through another client

    def before_outside_command(self, call: Call) -> None:
        """Refuse a write that may have made an earlier attempt conflict: each attempt would repeat it (rule X6)."""
        target, command, args, kwargs = call
        attempt = self._attempt
        if (log := target._home._aioraft_log) is None or log.id.group != attempt.log.id.group:
            return
        signature = next(iter(target._schema().commands[command].values()))
        write = _Write(target, command, subject_of(signature, args, kwargs))
        if _changed_by(write, self._invalidated):
            raise ReentrantCallError(
                f"{signature.what} was not sent again: a transaction's function calls it for {target._name!r} outside "
                "of that transaction, and it changes what the transaction has read, so every attempt would conflict. "
                f"Write t.on(...).{command}(...), or read that data outside the transaction too"
            )
        if attempt.unfinished_count or _changed_by(write, [*attempt.reads.subjects.items()]):
            self._outside_writes.append(write)
        attempt.prefetch.forget()  # its answers would lack this write

    def _invalidated_reads(self) -> list[tuple[Read, Any]]:
        """Return the reads that outside writes may have changed, in this attempt or earlier ones."""
        reads = self._attempt.reads.subjects.items()
        return self._invalidated + [read for write in self._outside_writes for read in _changed_by(write, reads)]


def _changed_by(write: _Write, reads: Iterable[tuple[Read, Any]]) -> list[tuple[Read, Any]]:
    """Return the reads that a write may change. Each read comes with its subject."""
    return [
        (read, subject)
        for read, subject in reads
        if read.name == write.target._name and may_change(*write, read.scope, subject)
    ]
