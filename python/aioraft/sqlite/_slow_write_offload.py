"""Moves the slow writes of a `Database` from the event loop to a thread (rule C12).

A thread costs several times as much as a small write. So a write begins on the loop, and is rolled back if it is slow.
A progress handler stops it there. `Connection.interrupt` would not do: while a virtual table keeps a blob open, it also
interrupts every later statement, including the ROLLBACK.
"""

from __future__ import annotations

import contextlib
import errno
import sqlite3
import threading
from collections.abc import Callable, Sequence
from typing import Final

from .. import Entry
from .._binding._errors import FailedAfterCommit
from .._binding._runtime import runtime
from .._binding._runtime._sqlite_fork_gate import fork_gate
from ._connections import NeedsThread, Writer
from ._transactions import Transactions

LOOP_BUDGET_S: Final = 0.02

_OPCODES_PER_CLOCK_READ: Final = 2000
"""About 100 rows of an UPDATE. A write exceeds its budget by their time at most."""

_OPCODES_PER_CHECK_IN_THREAD: Final = 100_000
"""Each check waits for the GIL."""

_SIMULATED_OPCODES_MAX: Final = 600
"""A simulated write takes no time, so it is interrupted at a random point. A small one usually ends before that."""


class LoopWrites:
    """Applies entries on the event loop, as long as they are quick."""

    def __init__(self, writer: Writer, transactions: Transactions) -> None:
        self.expects_slow_write = False
        """Whether the next entry begins in a thread. In a series of slow writes, only the first one runs twice."""
        self._writer = writer
        self._transactions = transactions
        self._deadline_s = 0.0
        self._progress_handler = writer.recording(self._interrupt_if_late)

    def apply(self, entries: Sequence[Entry], step_s: float) -> list[object]:
        """Return the outcomes of the first entries. There are none if the first one needs a thread."""
        if self.expects_slow_write:
            return []
        writer = self._writer
        now_s = runtime.monotonic()
        if runtime.has_real_clock:
            self._deadline_s = now_s + LOOP_BUDGET_S
            opcodes = _OPCODES_PER_CLOCK_READ
        else:
            self._deadline_s = now_s
            opcodes = runtime.random.randint(1, _SIMULATED_OPCODES_MAX)
        writer.set_internal_progress_handler(self._progress_handler, opcodes)
        writer.must_be_quick = True
        try:
            return self._transactions.apply(entries, now_s + step_s)
        except NeedsThread as error:
            # The whole transaction was rolled back, so the entries before the slow one are applied again below.
            quick_entries = entries[: error.position]
            was_interrupted = error.was_interrupted
        finally:
            writer.must_be_quick = False
            writer.set_internal_progress_handler(None, 0)
        if was_interrupted:
            # The outcome must not depend on how well a virtual table recovers from an error half-way.
            self._transactions.forget_schema()
            writer.recover_from_interrupt()
        self.expects_slow_write = True
        return self._transactions.apply(quick_entries) if quick_entries else []

    def _interrupt_if_late(self) -> bool:
        """The progress handler: interrupt a command's statement once the loop's budget is used up."""
        if runtime.monotonic() < self._deadline_s or not self._writer.is_checking:
            return False
        # This record decides, and not the SQL error, which a virtual table may replace or swallow.
        self._writer.callback_errors.append(NeedsThread(was_interrupted=True))
        return True


class SlowWrite:
    """One entry that a thread applies. It commits only after the event loop has called `allow_commit`.

    This implements the protocol of the same name in `_embedded_database`.
    """

    def __init__(
        self,
        entry: Entry,
        writer: Writer,
        writer_lock: contextlib.AbstractContextManager[object],
        transactions: Transactions,
    ) -> None:
        self.was_slow = False
        """Whether it has taken longer than a write may take on the event loop."""
        self._entry = entry
        self._writer = writer
        self._writer_lock = writer_lock
        self._transactions = transactions
        self._is_interrupted = False
        self._decided = threading.Event()
        """Set once the write may commit, or is interrupted."""
        self._outcomes: list[object] = []
        """Has the entry's outcome once that is committed."""
        self._failure: BaseException | None = None

    def run(self, request_commit: Callable[[], None]) -> None:
        """Execute the entry, call `request_commit`, wait for the decision, and commit. `outcome` raises any error."""
        began_s = runtime.monotonic()

        def before_commit() -> None:
            """Ask the event loop for permission to commit, and wait for it. A fork may proceed during that wait."""
            self.was_slow = runtime.monotonic() - began_s > LOOP_BUDGET_S
            request_commit()
            with fork_gate.outside():
                self._decided.wait()
            self._raise_if_interrupted()

        try:
            # Inside the gate, a fork waits for this thread to pause, or the child could inherit a lock of SQLite.
            with self._writer_lock, fork_gate.inside():
                self._raise_if_interrupted()
                self._apply(before_commit)
        except BaseException as error:
            self._failure = error

    def _apply(self, before_commit: Callable[[], None]) -> None:
        """Apply the entry, with hooks on the writer that let it be interrupted and that hold back its commit."""
        writer = self._writer
        writer.set_internal_progress_handler(writer.recording(self._on_progress), _OPCODES_PER_CHECK_IN_THREAD)
        writer.before_commit = before_commit
        try:
            self._outcomes = self._transactions.apply([self._entry])
        finally:
            writer.before_commit = None
            writer.set_internal_progress_handler(None, 0)

    def _on_progress(self) -> bool:
        """The progress handler: pause while the process forks, and return whether to abort the statement."""
        fork_gate.pause_if_forking()
        return self._is_interrupted  # SQLite ignores an interrupt that arrives between two statements

    def _raise_if_interrupted(self) -> None:
        """Raise `OSError` after `interrupt`, so that the write is rolled back and has no outcome."""
        if self._is_interrupted:
            raise OSError(errno.EINTR, "the write was interrupted before its commit")

    def allow_commit(self) -> None:
        self._decided.set()

    def interrupt(self) -> None:
        """End `run` without a change, unless its commit was allowed. The database can then only be closed."""
        is_committing = self._decided.is_set() and not self._is_interrupted
        if is_committing:
            return
        self._is_interrupted = True
        self._decided.set()
        with contextlib.suppress(sqlite3.ProgrammingError):  # it is closed already
            self._writer.interrupt()  # the ROLLBACK may fail too, but closing the connection has the same effect

    def outcome(self) -> object:
        """Return the entry's result or exception. Raises what has kept it from being applied.

        An entry counts as applied only with a recorded outcome (rule C12). The absence of a failure proves nothing.
        """
        failure = self._failure
        if not self._outcomes:
            raise failure or RuntimeError("the thread of a write has ended before running it: see its error in stderr")
        if isinstance(failure, Exception):
            raise FailedAfterCommit("its thread has failed afterwards", failure) from failure
        if failure is not None:
            raise failure
        return self._outcomes[0]
