"""`DatabaseMachine`: the `Applier` of a state machine with an `EmbeddedDatabase` (rules C10, C12)."""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Iterator, Sequence
from typing import Any, Final

from ..._core import DriverHandle, Entry, TrackedEntries
from .._database import SlowWrite
from .._errors import FailedAfterCommit
from .._log._route import Route
from .._runtime import runtime
from .._runtime._fork_gate import fork_gate
from .._shortages import RETRY_S, DescriptorShortage, ShortageWarning, ThreadShortage, is_out_of_descriptors
from .._wire._entries import APPLICATION
from ._checks._apply_failures import ApplyFailures
from ._checks._replay_check import ReplayCheck
from ._checks._row_checks import RowChecks
from ._compared_machine import ComparedMachine, _entry_kind
from ._replica_context import ReplicaContext
from ._writer_thread import WriterThread

_FIRST_WAIT_S: Final = 0.01
"""Many writes that begin in a thread are quick. The loop waits this long for them, which saves them a turn."""

_log: Final = logging.getLogger("aioraft.sqlite")


class DatabaseMachine(ComparedMachine):
    """Applies entries in short steps, and runs slow writes and checkpoints between them in a thread."""

    # The core looks for this, and for `_restore_in_steps`, only in an object's own class.
    _APPLIES_IN_STEPS = True

    checkpoint: asyncio.Future[object] | None = None
    """Exists while a checkpoint runs."""

    _row_checks: RowChecks | None = None
    """Also used by the core."""

    _has_slow_write = False
    """Whether the next entry was given to a thread, and the core has yet to take its outcome."""
    _is_paused_for_write = False
    _is_committing = False

    @property
    def is_midway(self) -> bool:
        return self._is_committing or self.restored is not None

    def open(self, route: Route, replay: ReplayCheck | None, raised: ApplyFailures | None) -> ComparedMachine:
        self._database = self._machine._aioraft_database()
        self._checkpoint_warning = ShortageWarning("a checkpoint of the database")
        self.make_durable = self._make_durable
        if raised is not None and route.config.consistency_checks:
            self._row_checks = RowChecks(self.copies, raised, self._database.scanner, route.config.max_entry_bytes)
            self.copies.rows = self._row_checks
        return super().open(route, replay, raised)

    def connect(self, driver: DriverHandle) -> None:
        """Call this before the core starts."""
        self._core = driver
        if runtime.has_threads:
            fork_gate.add_running_loop()

    def attach(self, context: ReplicaContext) -> None:
        if self._row_checks is not None:
            self._row_checks.attach(context.driver)

    def pause_checks(self) -> None:
        """The database is about to be replaced or closed."""
        if self._row_checks is not None:
            self._row_checks.pause()

    def _make_durable(self) -> Any:
        self._core.report_durable_size(self._database.size_bytes())
        return self._machine.make_durable()

    def _restore_in_steps(self, data: Any) -> Iterator[asyncio.Future[object]]:
        self.pause_checks()
        return super()._restore_in_steps(data)

    def _apply_step(self, entries: Sequence[Entry]) -> list[Any]:
        """Called by the core. Return the outcomes of the first entries."""
        if entries[0].kind != APPLICATION:
            self._receive(entries[0])
            return [None]
        try:
            if self._has_slow_write:
                outcomes = self._finish_slow_write(entries[0])
            else:
                commands = self._commands_through_comparison(entries)
                outcomes = self._database.apply_step(commands) or self._begin_slow_write(entries[0])
        except DescriptorShortage as shortage:
            self.wait_for_descriptors(shortage)
            return []
        if not outcomes:
            return []
        try:
            self._note_raised(entries, outcomes)
            if (last := entries[len(outcomes) - 1]).timestamp_ns >= self.copies.due_ns:
                self._compare(last, outcomes[-1])
            self._after_write()
        except Exception as error:
            raise FailedAfterCommit("a comparison or a checkpoint could not begin", error) from error
        return outcomes

    def wait_for_descriptors(self, shortage: DescriptorShortage) -> None:
        """Entries wait as for a checkpoint. The event loop keeps running, because it has to close the sockets."""
        loop = asyncio.get_running_loop()

        def poll() -> None:
            if self._core.is_applying and is_out_of_descriptors():
                loop.call_later(RETRY_S, poll)
            else:
                self._core.resume_entries()

        ShortageWarning("a write to the database").log(shortage)
        self._core.pause_entries()
        loop.call_later(RETRY_S, poll)

    def after_upgrade(self) -> None:
        """Each of several migrations in a row may rewrite the whole database."""
        try:
            self._after_write()
        except Exception as error:  # it must stop the node, and not count as the upgrade's failure
            raise FailedAfterCommit("a checkpoint could not begin", error) from error

    def _after_write(self) -> None:
        checks = self._row_checks
        if checks is not None and not checks.schedule.needs_pass:
            checks.require_pass()
        if self._database.needs_checkpoint():
            if checks is not None and checks.scan.can_be_given_up and self._database.is_checkpoint_urgent():
                checks.scan.give_up()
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
        ended: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        thread = WriterThread(on_end=functools.partial(self._end_checkpoint, ended))
        try:
            thread.start("aioraft-checkpoint", self._database.checkpoint)
        except ThreadShortage as shortage:  # the WAL grows, and the next write tries again
            self._checkpoint_warning.log(shortage)
            return
        self._checkpoint_warning.reset()
        self.checkpoint = ended
        self._core.pause_entries()

    def _end_checkpoint(self, ended: asyncio.Future[object]) -> None:
        self.checkpoint = None
        ended.set_result(None)
        self._core.resume_entries()

    # Slow writes

    def _begin_slow_write(self, entry: Entry) -> list[object]:
        """Return its outcome if it ends soon. Otherwise the core passes the entry again once the thread has ended."""
        write = self._database.begin_slow_write(entry)
        self._has_slow_write = True
        thread = WriterThread(on_end=self._resume, on_tick=functools.partial(self._interrupt_if_closing, write))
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
        self._core.pause_entries(entry)
        return []

    def _interrupt_if_closing(self, write: SlowWrite) -> None:
        if not self._core.is_applying:
            write.interrupt()

    def _allow_commit(self, write: SlowWrite) -> None:
        """Reads wait from now until the entry counts as applied. Otherwise the statements of one read could see
        different states, and an answer could be newer than its index.
        """
        self._is_committing = True
        self._core.pause_queries()
        write.allow_commit()

    def _resume(self) -> None:
        self._core.resume_entries()
        if self._is_paused_for_write:
            self._is_paused_for_write = False
            self._core._dispatch()  # reads are waiting, and the next turn of a busy loop may be far away

    def _finish_slow_write(self, entry: Entry) -> list[object]:
        self._has_slow_write = False
        self._is_committing = False
        _mark_as_running(entry)
        return [self._database.finish_slow_write()]


def _mark_as_running(entry: Entry) -> None:
    """Have the core attribute an exception or a stall to this entry, and not to its whole batch."""
    next(TrackedEntries([entry]))
