"""`DatabaseMachine`: the `Applier` of a state machine with an `EmbeddedDatabase` (rule C10)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any

from ..._core import Core, Entry
from .._errors import FailedAfterCommit
from .._log._route import Route
from .._runtime._threads import run_in_thread
from .._shortages import RETRY_S, DescriptorShortage, ShortageWarning, ThreadShortage, is_out_of_descriptors
from .._wire._entries import APPLICATION
from ._checks._raised import RaisedEntries
from ._checks._replay import ReplayCheck
from ._checks._row_checks import RowChecks
from ._compared_machine import ComparedMachine, _entry_kind
from ._site import CopySite


class DatabaseMachine(ComparedMachine):
    """Applies entries in short steps, and runs the checkpoints between them in a thread."""

    # The core looks for this, and for `_restore_in_steps`, only in an object's own class.
    _APPLIES_IN_STEPS = True

    checkpoint: asyncio.Future[object] | None = None
    """Exists while a checkpoint runs."""

    _row_checks: RowChecks | None = None
    """Also used by the core."""

    def open(self, route: Route, replay: ReplayCheck | None, raised: RaisedEntries | None) -> ComparedMachine:
        self._database = self._machine.__embedded_database__()
        self._checkpoint_warning = ShortageWarning("a checkpoint of the database")
        self.make_durable = self._make_durable
        if raised is not None and route.config.consistency_checks:
            self._row_checks = RowChecks(self.copies, raised, self._database.scanner, route.config.max_entry_bytes)
            self.copies.rows = self._row_checks
        return super().open(route, replay, raised)

    def connect(self, core: Core) -> None:
        """Call this before the core starts."""
        self._core = core

    def attach(self, site: CopySite) -> None:
        if self._row_checks is not None:
            self._row_checks.attach(site.core)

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
            outcomes = self._database.apply_step(self._commands_through_comparison(entries))
        except DescriptorShortage as shortage:
            self.wait_for_descriptors(shortage)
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
                self._core.set_checkpointing(False)

        ShortageWarning("a write to the database").log(shortage)
        self._core.set_checkpointing(True)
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

    def _begin_checkpoint(self) -> None:
        try:
            self.checkpoint = run_in_thread("aioraft-checkpoint", self._database.checkpoint)
        except ThreadShortage as shortage:  # the WAL grows, and the next write tries again
            self._checkpoint_warning.log(shortage)
            return
        self._checkpoint_warning.reset()
        self.checkpoint.add_done_callback(self._end_checkpoint)
        self._core.set_checkpointing(True)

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

    def _end_checkpoint(self, _: object) -> None:
        self.checkpoint = None
        self._core.set_checkpointing(False)
