"""`DatabaseApplier`: applies entries to a state machine with an `EmbeddedDatabase`, without blocking the event loop.

Entries are applied in short steps on the loop. A *checkpoint*, which copies the write-ahead log (WAL) into the database
file, and a *slow write*, an entry that takes too long for a step, run in a thread. Meanwhile the driver (the Rust side
of the replica) holds back later entries (rules C10, C12). The *row checks* compare the database's rows with the other
replicas in the background.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from ..._core import DriverHandle, Entry, OutcomeRecorder, TrackedEntries, record_outcomes
from .._embedded_database import SlowWrite
from .._errors import FailedAfterCommit
from .._log._route import Route
from .._runtime import runtime
from .._runtime._sqlite_fork_gate import fork_gate
from .._shortages import RETRY_S, DescriptorShortage, ShortageWarning, ThreadShortage, is_out_of_descriptors
from .._wire._entries import APPLICATION
from ._checks._apply_failures import ApplyFailures
from ._checks._restart_replay_check import ReplayCheck
from ._checks._row_checks import RowChecks
from ._compared_machine import ComparedMachine, _entry_kind
from ._query_clock import QueryClock
from ._replica_context import ReplicaContext
from ._writer_thread import WriterThread

_FIRST_WAIT_S: Final = 0.01
"""Many writes that begin in a thread are quick. The loop waits this long for them, which saves them a turn."""

_log: Final = logging.getLogger("aioraft.sqlite")


class DatabaseApplier(ComparedMachine):
    """Applies entries in short steps, and runs slow writes and checkpoints between them in a thread."""

    checkpoint: asyncio.Future[object] | None = None
    """Exists while a checkpoint runs."""
    clock: QueryClock

    _has_slow_write = False
    """Whether the next entry was given to a thread, and the driver has yet to take its outcome."""
    _is_paused_for_write = False
    """Whether the driver holds back entries until the thread of a slow write has ended."""
    _is_committing = False
    """Whether a slow write may have committed, although its entry does not count as applied yet."""

    @property
    def is_partly_applied(self) -> bool:
        """Whether reads must wait, because a slow write is committing or a snapshot is being restored."""
        return self._is_committing or self.restored is not None

    def open(self, route: Route, replay: ReplayCheck | None, raised: ApplyFailures | None) -> ComparedMachine:
        """Get the state machine's database, set up the row checks if they are on, and return this wrapper for the
        driver.
        """
        self._database = self._machine._aioraft_database()
        self.clock = QueryClock()
        self._checkpoint_warning = ShortageWarning("a checkpoint of the database")
        self.make_durable = self._make_durable
        if raised is not None and route.config.consistency_checks:
            scanner = self._database.scanner
            self.row_checks = RowChecks(self.copies, raised, scanner, route.config.max_entry_bytes, self._is_unused)
            self.copies.rows = self.row_checks
        return super().open(route, replay, raised)

    def step_method(self) -> Callable[[Sequence[Entry]], Sequence[object]]:
        return self._apply_step

    def connect(self, driver: DriverHandle, recorder: OutcomeRecorder) -> None:
        """Receive the driver before it starts, and the recorder of the outcomes of commands with an idempotency key.

        Register this event loop as a user of SQLite, so that it pauses for a fork.
        """
        self._driver = driver
        # A committed entry is never applied again, so its outcome must be written first (rule S6).
        self._database.call_before_commits(functools.partial(record_outcomes, recorder))
        if runtime.has_threads:
            fork_gate.add_running_loop()

    def attach(self, context: ReplicaContext) -> None:
        """Start the row checks, now that the driver runs."""
        if self.row_checks is not None:
            self.row_checks.attach(context.driver)

    def pause_checks(self) -> None:
        """Stop the row checks, because the database is about to be replaced or closed."""
        if self.row_checks is not None:
            self.row_checks.pause()

    def _make_durable(self) -> Callable[[], object] | None:
        """Report the database's size to the driver, and call the state machine's `make_durable`."""
        # The snapshot of a durable state holds only a log position, so its file does not show how large the state is.
        self._driver.report_durable_size(self._database.size_bytes())
        return self._machine.make_durable()

    def _restore_in_steps(self, data: bytes | Iterator[bytes]) -> Iterator[asyncio.Future[object]]:
        """Restore a snapshot as the base class does, after stopping the row checks, which read the old database."""
        self.pause_checks()
        self.clock.applied_s = None
        return super()._restore_in_steps(data)

    def _apply_step(self, entries: Sequence[Entry]) -> list[object]:
        """Apply as many of the first entries as fit into one step, and return their results or exceptions.

        The driver calls this, and passes the remaining entries again. An empty list means that the first entry waits,
        for its thread or for file descriptors.
        """
        if entries[0].kind != APPLICATION:
            self._handle_other_entry(entries[0])
            self.clock.applied_s = entries[0].timestamp
            return [None]
        self.note_machine_change()
        try:
            if self._has_slow_write:
                outcomes = self._finish_slow_write(entries[0])
            else:
                commands = self._commands_through_comparison(entries)
                # The database returns no outcome if the first command is too slow for the event loop.
                outcomes = self._database.apply_step(commands) or self._begin_slow_write(entries[0])
        except DescriptorShortage as shortage:
            self.wait_for_descriptors(shortage)
            return []
        if not outcomes:
            return []
        last = entries[len(outcomes) - 1]
        self.clock.applied_s = last.timestamp
        try:
            self._record_failures(entries, outcomes)
            if last.timestamp_ns >= self.copies.due_ns:
                self._compare(last, outcomes[-1])
            self._after_write()
        except Exception as error:
            # The entries are committed to the database, so this must stop the node, and not become their outcome.
            raise FailedAfterCommit("a comparison or a checkpoint could not begin", error) from error
        return outcomes

    def wait_for_descriptors(self, shortage: DescriptorShortage) -> None:
        """Pause the entries until file descriptors are free.

        The event loop keeps running, because it has to close the sockets.
        """
        loop = asyncio.get_running_loop()

        def poll() -> None:
            """Resume the entries once descriptors are free or the node is closing; otherwise check again later."""
            if self._driver.is_applying and is_out_of_descriptors():
                loop.call_later(RETRY_S, poll)
            else:
                self._driver.resume_entries()

        ShortageWarning("a write to the database").log(shortage)
        self._driver.pause_entries()
        loop.call_later(RETRY_S, poll)

    def after_upgrade(self) -> None:
        """Begin a checkpoint if one is due, because each of several migrations in a row may rewrite the
        whole database.
        """
        try:
            self._after_write()
        except Exception as error:  # it must stop the node, and not count as the upgrade's failure
            raise FailedAfterCommit("a checkpoint could not begin", error) from error

    def _after_write(self) -> None:
        """Schedule a pass of the row checks over the changed database, and begin a checkpoint if one is due.

        A running scan keeps the WAL from being reset, so it is abandoned if the checkpoint is urgent.
        """
        checks = self.row_checks
        if checks is not None and not checks.schedule.needs_pass:
            checks.require_pass()
        if self._database.needs_checkpoint():
            if checks is not None and checks.scan.can_be_given_up and self._database.is_checkpoint_urgent():
                checks.scan.give_up()
            if self._database.prepare_checkpoint():
                self._begin_checkpoint()

    def _commands_through_comparison(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the leading commands, through the first one after which the replicas compare their states."""
        due_ns = self.copies.due_ns
        if entries[-1].timestamp_ns < due_ns and set(map(_entry_kind, entries)) == {APPLICATION}:
            return entries
        for position, entry in enumerate(entries):
            if entry.kind != APPLICATION:
                return entries[:position]
            if entry.timestamp_ns >= due_ns:
                return entries[: position + 1]
        return entries

    # Checkpoints

    def _begin_checkpoint(self) -> None:
        """Start a checkpoint in a thread, and pause the entries until it has ended."""
        ended: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        thread = WriterThread(on_end=functools.partial(self._end_checkpoint, ended))
        try:
            thread.start("aioraft-checkpoint", self._checkpoint)
        except ThreadShortage as shortage:  # the WAL grows, and the next write tries again
            self._checkpoint_warning.log(shortage)
            return
        self._checkpoint_warning.reset()
        self.checkpoint = ended
        self.pause_grace.begin_pause()
        self._driver.pause_entries()

    def _checkpoint(self) -> None:
        """In a thread: sync the outcomes of the WAL's entries, and then copy the WAL into the database file."""
        self._driver.sync_outcomes()
        self._database.checkpoint()

    def _end_checkpoint(self, ended: asyncio.Future[object]) -> None:
        """Wake the reads that wait for the checkpoint, and resume the entries.

        If the checkpoint has not run, it is still due, and the next write begins another.
        """
        self.checkpoint = None
        ended.set_result(None)
        self.pause_grace.end_pause()
        self._driver.resume_entries()

    # Slow writes

    def _begin_slow_write(self, entry: Entry) -> list[object]:
        """Apply an entry in a thread. Return a list with its outcome if it ends soon.

        Otherwise return an empty list: the driver passes the entry again once the thread has ended.
        """
        write = self._database.begin_slow_write(entry)
        self._has_slow_write = True
        thread = WriterThread(
            on_end=self._resume_after_slow_write, on_tick=functools.partial(self._interrupt_if_closing, write)
        )
        # The thread calls this before its commit, and then waits until the loop has paused the queries.
        request_commit = functools.partial(thread.call_on_loop, functools.partial(self._allow_commit, write))
        try:
            thread.start("aioraft-write", functools.partial(write.run, request_commit))
        except RuntimeError as error:  # a `ThreadShortage`, or the interpreter is exiting
            _log.warning("entry %d may be slow, but runs on the event loop: %s", entry.index, error)
            _mark_as_running(entry)
            write.run(write.allow_commit)
            return self._finish_slow_write(entry)
        thread.wait(_FIRST_WAIT_S)
        if thread.has_ended:
            return self._finish_slow_write(entry)
        self._is_paused_for_write = True
        self.pause_grace.begin_pause()
        self._driver.pause_entries(entry)
        return []

    def _interrupt_if_closing(self, write: SlowWrite) -> None:
        """Abort a slow write if the driver no longer applies entries, so that a closing node need not wait for it."""
        if not self._driver.is_applying:
            write.interrupt()

    def _allow_commit(self, write: SlowWrite) -> None:
        """Pause the queries, and let the thread of a slow write commit.

        Reads wait from now until the entry counts as applied. Otherwise the statements of one read could see different
        states, and an answer could be newer than its index.
        """
        self._is_committing = True
        try:
            self._driver.pause_queries()
            write.allow_commit()
        except BaseException:
            write.interrupt()  # its thread would otherwise wait for ever
            raise

    def _resume_after_slow_write(self) -> None:
        """Let the driver apply entries again, because the thread of a slow write has ended."""
        self._driver.resume_entries()
        if self._is_paused_for_write:
            self._is_paused_for_write = False
            self.pause_grace.end_pause()
            # `_dispatch` makes the driver pass the entry again now, so that it counts as applied.
            self._driver._dispatch()  # reads are waiting, and the next turn of a busy loop may be far away

    def _finish_slow_write(self, entry: Entry) -> list[object]:
        """Return a list with the outcome of the slow write for `entry`, whose thread has ended."""
        self._has_slow_write = False
        self._is_committing = False
        _mark_as_running(entry)
        return [self._database.finish_slow_write()]


def _mark_as_running(entry: Entry) -> None:
    """Have the driver attribute an exception or a stall to this entry, and not to its whole batch."""
    # This iterator reports each entry that it yields to the driver as the one that is running.
    next(TrackedEntries([entry]))
