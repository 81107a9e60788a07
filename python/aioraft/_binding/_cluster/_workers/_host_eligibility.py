"""Decides whether a process may run its machine's node.

Without the directory's state machine, it could not apply the commands (rule D7). With a database that it has inherited
through a fork, it would lose rows (rule D10). Such a process stays a client, and logs that it waits for another one.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import logging
from collections.abc import Iterable
from typing import Final

from ..._replica._machine_record import MANUAL_PAGE, MachineRecord
from ..._session._session import Session
from .._inherited_databases import INHERITED_DATABASE
from .._state_machine_folder import is_folder_inherited
from ._host_selection import WorkerProfile

_POLL_S: Final = 1.0
_POLLS_PER_WARNING: Final = 30

_log: Final = logging.getLogger("aioraft.node")


class Eligibility(enum.Enum):
    """Whether a process may run its machine's node."""

    HOST = enum.auto()
    """The process competes for the node as usual."""
    LAST_RESORT = enum.auto()
    """It may be the rollback of a deployment that added the state machine. It tries to start the node only if no other
    process does, and that start fails if the state machine has any data."""
    CLIENT_ONLY = enum.auto()
    """It never runs the node."""


def eligibility_of(own: WorkerProfile, others: Iterable[WorkerProfile], data_dir: str) -> Eligibility:
    """Return whether the worker `own` may run the node, given the directory's `MachineRecord` and the other workers."""
    if own.has_machine:
        return Eligibility.CLIENT_ONLY if is_folder_inherited(data_dir) else Eligibility.HOST
    try:
        record = MachineRecord.read(data_dir)
    except OSError:  # no file descriptor is free, so the node could not start here anyway
        return Eligibility.LAST_RESORT
    if record is not MachineRecord.REQUIRED and any(other.has_machine and other.has_started for other in others):
        # A host of a release before 0.5.0 records nothing itself, not even the first command.
        record = MachineRecord.REQUIRED if record is None else MachineRecord.ADDED
        record_machine(data_dir, record)
    if record is MachineRecord.REQUIRED:
        return Eligibility.CLIENT_ONLY
    # Any process may be the rollback of a state machine that is only `ADDED`, even one that looks like a script, such
    # as a job consumer. If it is a script after all, it gives way when the service returns.
    return Eligibility.LAST_RESORT if record is MachineRecord.ADDED else Eligibility.HOST


def record_machine(data_dir: str, record: MachineRecord) -> None:
    """Record that another worker has a state machine, so that all workers without one leave the node to it."""
    with contextlib.suppress(OSError):
        if MachineRecord.read(data_dir) not in (record, MachineRecord.REQUIRED):
            record.write(data_dir)


class WaitForHost:
    """Reports why a worker that may not run the node waits while none serves it. Create it in the session's loop."""

    def __init__(self, session: Session, data_dir: str, own: WorkerProfile) -> None:
        self._session = session
        self._is_inherited = own.has_machine and is_folder_inherited(data_dir)
        # Without its parent, the machine's member stays down, although this process was meant to keep it running.
        self._needs_local_host = own.serves or self._is_inherited
        self._data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._loop.call_later(_POLL_S, self._poll, 0)

    @property
    def reason(self) -> str | None:
        """The message for health checks; None if the worker is closed, or connected to any member."""
        # The driver has an `obstacle` only while no node serves the session.
        return self._message if self._session.is_open and self._session.started_driver().obstacle else None

    @property
    def _message(self) -> str:
        if self._is_inherited:
            return f"no process runs the node in {self._data_dir}, and {INHERITED_DATABASE}"
        return (
            f"this process waits for another one to run the node in {self._data_dir}, because it lacks that node's "
            f"state machine: start the service, or pass its state_machine= to from_env ({MANUAL_PAGE})"
        )

    def _poll(self, polls_waited: int) -> None:
        """Log the reason when a wait begins, and at every `_POLLS_PER_WARNING`th poll after that, until the session
        closes.

        A script is content with another member. A server stays unready there, as after a rollback that came too late.
        """
        if not self._session.is_open:
            return
        lacks_local_host = self._needs_local_host and not self._session.started_driver().has_local_host
        is_waiting = self.reason is not None or lacks_local_host
        if is_waiting and polls_waited % _POLLS_PER_WARNING == 0:
            _log.warning("%s", self._message)
        self._loop.call_later(_POLL_S, self._poll, polls_waited + 1 if is_waiting else 0)
