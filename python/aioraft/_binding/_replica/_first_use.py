"""`FirstUse`: keeps a newly added state machine out of the data directory until its first command (rule D8).

Until then, the node's snapshots are those of a node without a state machine, and its `MachineRecord` is `ADDED`. So the
previous build can start in that directory again, and the members that still run it can restore those snapshots.

The driver (the Rust side of the replica) holds back the first command. It also knows whether the cluster began with the
state machine, or whether a peer has used it. Either counts as a use here.
"""

from __future__ import annotations

import asyncio
import contextlib

from ..._core import DriverHandle
from .._errors import FatalError, NodeClosedError
from .._runtime._futures import has_succeeded
from ._machine_record import MachineKind, MachineRecord


class FirstUse:
    """Follows the state machine of one node's main log until it is in use, and then records that."""

    def __init__(self, data_dir: str | None, kind: MachineKind, *, has_durable_state: bool) -> None:
        """`has_durable_state`: the state machine has stored the effect of an entry by itself."""
        self._data_dir = data_dir
        self._kind = kind
        self.has_initial_state = not has_durable_state
        """Whether the state machine has received no command, upgrade or state from a snapshot."""
        is_required = data_dir is not None and MachineRecord.read(data_dir) is MachineRecord.REQUIRED
        self._is_in_use = has_durable_state or is_required
        self._is_accepted = False
        self._driver: DriverHandle | None = None

    def connect(self, driver: DriverHandle) -> None:
        """Receive the driver, before it starts."""
        self._driver = driver

    def is_unused(self) -> bool:
        """Return whether the state machine can still be rolled back. Once this is False, it stays so."""
        self._follow_driver()
        return not self._is_in_use

    def was_rejected(self, index: int) -> bool:
        """Return whether the cluster has rejected the command at `index`, before it had a state machine (rule D9).

        Only objects need to ask. The driver does not pass such a command to a state machine that runs alone.
        """
        return self.has_initial_state and self._driver is not None and index <= self._driver.rejected_through

    def note_change(self) -> None:
        """Call this before the state machine receives a command, an upgrade or a state, and so before any snapshot."""
        if not self.has_initial_state:
            return
        self.has_initial_state = False
        self._mark_in_use()
        if self._driver is not None:
            with contextlib.suppress(NodeClosedError, FatalError):
                self._driver.set_machine_used()

    def record_start(self) -> None:
        """Store the directory's record after a successful start, and keep it up to date. Raises OSError.

        Call this only once the node has restored its state: a rejected build must not lock out the previous one.
        """
        self._follow_driver()
        self._is_accepted = True
        self._store()
        self._review_when_led()

    def _review_when_led(self, wait: asyncio.Future[None] | None = None) -> None:
        """Ask the driver again once there is a leader. By then it knows whether the cluster began with this node."""
        if self._driver is None or not (wait is None or has_succeeded(wait)):
            return
        leadership_version, _, leader, _ = self._driver.leadership
        if self.is_unused() and leader is None:
            with contextlib.suppress(NodeClosedError, FatalError):
                self._driver.wait_leadership(leadership_version).add_done_callback(self._review_when_led)

    def _follow_driver(self) -> None:
        """Count the state machine as in use if the driver knows that the cluster began with it, or has used it."""
        if not self._is_in_use and self._driver is not None and self._driver.is_machine_in_use:
            self._mark_in_use()

    def _mark_in_use(self) -> None:
        self._is_in_use = True
        if self._is_accepted:
            # If this fails, the log and the snapshot still show the state machine to a node that lacks it.
            with contextlib.suppress(OSError):
                self._store()

    def _store(self) -> None:
        """Write the directory's record. A peer's use says nothing about the kind: this build may be the wrong one."""
        if self._data_dir is None:
            return
        if not self.has_initial_state:
            self._kind.write(self._data_dir)
        elif self._is_in_use:
            MachineRecord.REQUIRED.write(self._data_dir)
        else:
            MachineRecord.ADDED.write(self._data_dir)
