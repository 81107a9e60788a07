"""Keeps a node without a state machine from starting in a data directory that belongs to one (rule D7).

Such a node would discard the state machine's commands. The directory's `MachineRecord` says whether it has a state
machine. Where that is not conclusive, the log and the snapshot are searched for traces of one.
"""

from __future__ import annotations

import os

from ..._core import machine_traces
from .._errors import FatalError
from .._replica._machine_record import FILE_NAME, MANUAL_PAGE, MachineMissing, MachineRecord
from .._runtime import runtime
from ._state_machine_folder import FOLDER_NAME


class StateMachineCheck:
    """The check for one start of a node. Create it before the driver opens the directory, and so creates a
    log there.
    """

    def __init__(self, data_dir: str, *, has_machine: bool) -> None:
        self._data_dir = data_dir
        self._has_machine = has_machine
        self._has_log = os.path.isdir(os.path.join(data_dir, "log"))
        self._has_folder = os.path.isdir(os.path.join(data_dir, FOLDER_NAME))
        """A failed start also leaves a state machine's folder, so it proves nothing without commands."""

    async def refuse_if_missing(self) -> None:
        """Raise `FatalError` if the directory needs a state machine, and the node has none. Changes no file."""
        if not self._has_machine and await self._needs_machine():
            reason = (
                f"the data directory {self._data_dir} belongs to a state machine, and this node was started without "
                f"one: pass the same state_machine= as before. To remove it and discard its commands, the file "
                f"{FILE_NAME} must contain only the word 'none' ({MANUAL_PAGE})"
            )
            raise FatalError(reason, False) from MachineMissing(reason)

    def record_start(self) -> None:
        """Update the directory's `MachineRecord` after a successful start. Raises `FatalError` if that fails.

        Call this only once the node has restored its state: a rejected build must not lock out the previous one.
        """
        try:
            self._next_record().write(self._data_dir)
        except OSError as error:
            raise FatalError(f"cannot write {FILE_NAME} in {self._data_dir}: {error}", False) from error

    def _next_record(self) -> MachineRecord:
        """Return the record to store after this start.

        A state machine is `REQUIRED` if the directory began with it. On an existing log it is only `ADDED`, so that its
        deployment can still be rolled back.
        """
        record = MachineRecord.read(self._data_dir)
        if record is MachineRecord.REQUIRED:
            return record
        if self._has_machine:
            is_new_directory = record is None and not self._has_log
            return MachineRecord.REQUIRED if is_new_directory else MachineRecord.ADDED
        # Without a state machine, a confirmed `NONE` is kept. Otherwise a later start may still bring one.
        return record if record is MachineRecord.NONE else MachineRecord.UNDECIDED

    async def _needs_machine(self) -> bool:
        """Return whether the directory's record, log or snapshot shows that it belongs to a state machine.

        A snapshot that contains a state machine's data needs no check here, because restoring it fails.
        """
        record = MachineRecord.read(self._data_dir)
        if record is MachineRecord.REQUIRED:
            return True
        # `NONE` confirms that the cluster has no state machine. `UNDECIDED` means that only nodes without one have run
        # here, which the folder of a failed start puts in doubt.
        if record is MachineRecord.NONE or (record is MachineRecord.UNDECIDED and not self._has_folder):
            return False

        traces = await runtime.to_thread(machine_traces, self._data_dir) if self._has_log else None
        if traces is None:
            return record is MachineRecord.ADDED
        # Only a state machine leaves a snapshot that refers to its own durable state (a bookmark), or an upgrade.
        if traces["has_bookmark"] or traces["has_upgrade"]:
            return True
        if not traces["has_commands"]:
            # A refused start also stores its schema, but the objects that refuse it are in a snapshot.
            return record is None and traces["has_schema"] and not traces["has_snapshot"]
        # Commands for a state machine follow the snapshot. They are its data if one has ever started here.
        if record is MachineRecord.ADDED or self._has_folder:
            return True
        # This directory is from an earlier release. A node without a state machine would have taken a snapshot within
        # seconds of rejecting its first command.
        return not traces["has_earlier_commands"]
