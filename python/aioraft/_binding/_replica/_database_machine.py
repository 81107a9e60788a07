"""`DatabaseMachine`: the `Applier` of a state machine with an `EmbeddedDatabase` (rule C10)."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Sequence
from typing import Any

from ..._core import Core, Entry
from .._database import EmbeddedDatabase
from .._runtime._threads import run_in_thread
from .._wire._entries import APPLICATION
from ._compared_machine import ComparedMachine, _entry_kind


class DatabaseMachine(ComparedMachine):
    """Applies entries in short steps, and runs the checkpoints between them in a thread."""

    # The core looks for these two only in an object's own class.
    _APPLIES_IN_STEPS = True
    _restore_in_steps = ComparedMachine._restore_in_steps

    checkpoint: asyncio.Future[object] | None = None
    """Exists while a checkpoint runs."""

    def connect(self, database: EmbeddedDatabase, core: Core) -> None:
        """Call this before the core starts."""
        self._database, self._core = database, core

    def _apply_step(self, entries: Sequence[Entry]) -> list[Any]:
        """Called by the core. Return the outcomes of the first entries."""
        if entries[0].kind != APPLICATION:
            self._receive(entries[0])
            return [None]
        outcomes = self._database.apply_step(self._commands_through_comparison(entries))
        self._note_raised(entries, outcomes)
        if (last := entries[len(outcomes) - 1]).timestamp_ns >= self.copies.due_ns:
            self._compare(last, outcomes[-1])
        self._begin_checkpoint_if_due()
        return outcomes

    def after_upgrade(self) -> None:
        """Each of several migrations in a row may rewrite the whole database."""
        try:
            self._begin_checkpoint_if_due()
        except Exception as error:  # it must stop the node, and not count as the upgrade's failure
            raise OSError(errno.EIO, f"a checkpoint could not begin: {error}") from error

    def _begin_checkpoint_if_due(self) -> None:
        if self._database.needs_checkpoint():
            self.checkpoint = run_in_thread("aioraft-checkpoint", self._database.checkpoint)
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
