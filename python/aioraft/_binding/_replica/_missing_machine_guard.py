"""`MissingMachineGuard` keeps a running node without a state machine from discarding another member's commands (rule D7).

In a cluster without any state machine, a command of `Node.propose` is rejected, and the nodes continue. But a script
that starts before its service, in an empty directory, cannot tell such a cluster from one whose other members apply
that command. So the node decides by its peers. They state what they have in the handshake, which precedes all entries
that they send.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
from typing import Final

from ..._core import DriverHandle, Entry
from .._errors import RaftError
from .._runtime._futures import ignore_failure
from .._wire._digest_reports import DigestReport, encode_report
from .._wire._entries import NOTE, plain_index
from ._checks._digests import RAISED_PART
from ._machine_record import MANUAL_PAGE, MachineMissing, MachineRecord

_REPORT_REQUEST: Final = encode_report(0, json.dumps(DigestReport(0, {})).encode())
"""Nodes without objects understand only this form. It names no sender, which would count as such a node."""

_REQUEST_TIMEOUT_S: Final = 5.0


class MachinePresence(enum.IntEnum):
    """What a node states in its handshake. The same as `MachinePresence` in src/core/messages/handshake.rs."""

    UNSTATED = 0
    ABSENT = 1
    ALONE = 2
    WITH_OBJECTS = 3


class MissingMachineGuard:
    def __init__(self, node_id: int, data_dir: str | None, *, may_be_script: bool) -> None:
        """`may_be_script`: the node runs under `from_env`, so another program may share its directory."""
        self._node_id = node_id
        self._data_dir = data_dir
        self._may_be_script = may_be_script
        self._is_confirmed = data_dir is not None and MachineRecord.read(data_dir) is MachineRecord.NONE
        """Whether the cluster is known to have no state machine."""
        self._first_rejected: int | None = None
        """The index of the first command that this run has rejected without that knowledge."""
        self._reported: dict[int, bool] = {}
        """Whether each node's last digest report came from a state machine. Needed for releases before 0.5.0."""

    def connect(self, driver: DriverHandle) -> None:
        """Call this before the core starts."""
        self._core = driver

    def check_command(self, entry: Entry) -> None:
        """Call this before rejecting a command. Raises `MachineMissing` if another member can apply it."""
        self._stop_if_peer_has_machine(entry.index)
        if self._is_confirmed or self._first_rejected is not None:
            return
        self._first_rejected = entry.index
        doubtful = self._try_to_confirm()
        if doubtful:
            asyncio.get_running_loop().call_soon(self._request_reports)

    def receive_note(self, node: int, report: bytes | None) -> None:
        """Handle a node's digest report, or without one, the announcement of its new run. Raises `MachineMissing`."""
        if self._is_confirmed or node == self._node_id:
            return
        if report is None:
            self._reported.pop(node, None)
        elif (decoded := DigestReport(*json.loads(report))).at > 0:
            self._reported[node] = RAISED_PART in decoded.digests
        if self._first_rejected is not None:
            self._stop_if_peer_has_machine(self._first_rejected)

    def check_snapshot(self) -> None:
        """Raise `RaftError` if a snapshot would discard a command that an unreachable voter may have applied."""
        if self._is_confirmed or self._first_rejected is None:
            return
        doubtful = self._try_to_confirm()
        if doubtful and self._may_be_script:
            asyncio.get_running_loop().call_soon(self._request_reports)
            raise RaftError(
                f"entry {plain_index(self._first_rejected)} is a command for a state machine, which this node lacks, "
                f"and node {doubtful[0]} may have: the entry is kept until that node connects or is removed"
            )

    def peers_without_objects(self) -> list[int]:
        """Return the nodes that would stop at a command of a replicated object."""
        return [peer for peer, stated in self._core.stated_machines() if stated == MachinePresence.ALONE]

    def _known_peers(self) -> dict[int, bool]:
        """Return whether each node has a state machine, as far as this run knows."""
        known = {} if self._is_confirmed else dict(self._reported)
        for peer, stated in self._core.stated_machines():
            if stated != MachinePresence.UNSTATED:
                known[peer] = stated != MachinePresence.ABSENT
        return known

    def _stop_if_peer_has_machine(self, index: int) -> None:
        for peer, has_machine in self._known_peers().items():
            if has_machine:
                self._store(MachineRecord.REQUIRED)  # the next run may replay the command before that peer connects
                raise MachineMissing(
                    f"entry {plain_index(index)} is a command for the state machine of node {peer}, and this node was "
                    f"started without one: start it with the same state_machine= ({MANUAL_PAGE})"
                )

    def _try_to_confirm(self) -> list[int]:
        """Record that the cluster has no state machine, or else return the nodes that may have one."""
        known = self._known_peers()
        doubtful = {peer for peer, _ in self._core.stated_machines() if known.get(peer, True)}
        for peer in self._core.status()["peers"]:
            # A voter that is not connected may have restarted with a state machine.
            if peer["votes"] and not peer["connected"]:
                doubtful.add(peer["id"])
        if not doubtful:
            self._is_confirmed = True
            self._store(MachineRecord.NONE)
        return sorted(doubtful)

    def _request_reports(self) -> None:
        """Ask the peers of earlier releases. If this fails, the next snapshot asks again."""
        with contextlib.suppress(RaftError):
            if any(stated == MachinePresence.UNSTATED for _, stated in self._core.stated_machines()):
                ignore_failure(self._core.propose(_REPORT_REQUEST, _REQUEST_TIMEOUT_S, NOTE))

    def _store(self, record: MachineRecord) -> None:
        if self._data_dir is not None:
            with contextlib.suppress(OSError):  # without the record, the next run decides by its peers again
                record.write(self._data_dir)
