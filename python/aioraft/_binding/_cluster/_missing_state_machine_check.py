"""Keeps a node without a state machine from starting in a data directory that belongs to one (rule D7).

Such a node would discard the state machine's commands. The directory's `MachineRecord` says whether it has a state
machine. Where that is not conclusive, the log and the snapshot are searched for traces of one.
"""

from __future__ import annotations

import enum
import logging
import os
from typing import Final

from ..._core import machine_traces
from .._errors import FatalError
from .._replica._machine_record import FILE_NAME, MANUAL_PAGE, MachineMissing, MachineRecord, MachineSuspected
from .._runtime import runtime
from ._state_machine_folder import FOLDER_NAME

_log: Final = logging.getLogger("aioraft.node")


class Ownership(enum.Enum):
    """Whether a data directory holds data of a state machine."""

    NO_MACHINE = enum.auto()
    MACHINE = enum.auto()
    UNCERTAIN = enum.auto()
    """A release before 0.5.0 has left commands, and no sign of whether it has applied or rejected them."""


async def check_directory(data_dir: str, *, is_script: bool) -> Ownership:
    """Raise `FatalError` unless a node without a state machine may start in this directory. Changes no file.

    A service knows whether it has a state machine, and so may open an uncertain directory. A script may just omit it.
    """
    ownership = await _find_ownership(data_dir)
    if ownership is Ownership.NO_MACHINE:
        return ownership
    if ownership is Ownership.UNCERTAIN and not is_script:
        _log.warning(
            "the log in %s has commands for a state machine, and this node has none. They are taken for calls of "
            "propose() that the previous run has rejected, and are discarded unless the log or another member shows a "
            "state machine. If this service has one, stop it now, and pass its state_machine= (%s)",
            data_dir,
            MANUAL_PAGE,
        )
        return ownership
    reason = (
        f"the data directory {data_dir} belongs to a state machine, and this node was started without "
        f"one: pass the same state_machine= as before. To remove it and discard its commands, the file "
        f"{FILE_NAME} must contain only the word 'none' ({MANUAL_PAGE})"
    )
    cause = MachineSuspected if ownership is Ownership.UNCERTAIN else MachineMissing
    raise FatalError(reason, False) from cause(reason)


async def _find_ownership(data_dir: str) -> Ownership:
    """Return what the directory's record, log and snapshot show.

    A snapshot that contains a state machine's data needs no check here, because restoring it fails.
    """
    record = MachineRecord.read(data_dir)
    if record is MachineRecord.REQUIRED:
        return Ownership.MACHINE
    # A failed start also leaves a state machine's folder, so it proves nothing without commands.
    has_folder = _has_subfolder(data_dir, FOLDER_NAME)
    # `NONE` confirms that the cluster has no state machine. `UNDECIDED` means that only nodes without one have run
    # here, which the folder of a failed start puts in doubt.
    if record is MachineRecord.NONE or (record is MachineRecord.UNDECIDED and not has_folder):
        return Ownership.NO_MACHINE

    # A simulated log has no files. Its record is enough: a node stores that before it applies the first command.
    traces = await runtime.to_thread(machine_traces, data_dir) if _has_subfolder(data_dir, "log") else None
    if traces is None:
        return Ownership.NO_MACHINE
    # Only a state machine leaves a snapshot that refers to its own durable state (a bookmark), or an upgrade.
    if traces["has_bookmark"] or traces["has_upgrade"]:
        return Ownership.MACHINE
    if not traces["has_commands"]:
        # A refused start also stores its schema, but the objects that refuse it are in a snapshot.
        has_begun_with_schema = record is None and traces["has_schema"] and not traces["has_snapshot"]
        return Ownership.MACHINE if has_begun_with_schema else Ownership.NO_MACHINE
    # Commands for a state machine follow the snapshot. They are its data if one has ever started here.
    if record is MachineRecord.ADDED and not traces["has_unrejected_commands"]:
        return Ownership.NO_MACHINE  # it has skipped them all
    if record is MachineRecord.ADDED or has_folder:
        return Ownership.MACHINE
    # This directory is from an earlier release. A node without a state machine takes a snapshot within seconds of
    # rejecting its first command. If there is none, it was killed before that, or else it had a state machine.
    return Ownership.NO_MACHINE if traces["has_earlier_commands"] else Ownership.UNCERTAIN


def _has_subfolder(data_dir: str, name: str) -> bool:
    return os.path.isdir(os.path.join(data_dir, name))
