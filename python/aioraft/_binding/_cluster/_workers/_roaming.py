"""Worker failover: lists the members that a worker may use while its own node is unavailable.

The worker's client driver does the failover itself (src/core/client/failover.rs). The members come from the node's last
`EndpointFile`, so a worker that starts while its node is down knows them too. It gets them only while the node's
`AdmissionRecord` is valid, so that workers on a copied directory cannot write to the live cluster.

This module keeps its older name because it defines an exception, whose path is part of pickles.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Any, Final

from ..._errors import ReadTimeoutError
from ..._runtime._cross_loop_calls import post_soon
from ..._runtime._deadline import Deadline
from ..._session._session import Session
from ..._wire._host_info_queries import HasCode, encode_query
from .._endpoint_file import EndpointFile
from ._admission_record import AdmissionRecord
from ._declared_state import Build

_REFRESH_S: Final = 1.0
_POLL_S: Final = 0.05

_log: Final = logging.getLogger("aioraft.node")


class AwayError(ReadTimeoutError):
    """The worker is served, but not by its own node."""


class FailoverTargets:
    """Keeps the failover targets of one worker's session up to date."""

    def __init__(self, session: Session, build: Build, settings: Mapping[str, Any]) -> None:
        """Begin in the loop of the started `session`. This ends with it. `settings` are those of the machine's node."""
        self._session = session
        self._build = build
        self._data_dir = settings["data_dir"]
        self._admission = AdmissionRecord(settings)
        self._loop = asyncio.get_running_loop()
        self._failover_arguments: tuple[int, list[str], int, bytes] | None = None
        """The last arguments of `enable_failover`: the cluster's ID, the peers' addresses, the member ID of the
        machine's node, and the query with which a peer confirms that it runs this worker's code.
        """
        self._node_run = ""
        """The secret of the node's last run. When it changes, a disconnected worker tries the restarted
        node at once.
        """
        self._was_admitted = self._has_warned = False
        self.refresh()
        self._loop.call_later(_REFRESH_S, self._refresh_periodically)

    def refresh(self) -> None:
        """Read the `EndpointFile`, and pass the failover targets to the driver if they have changed, or the node has
        restarted. Any thread may call this.
        """
        # The driver belongs to the session's loop. The cluster's ID (`lineage`) is 0 until the cluster has formed.
        if asyncio._get_running_loop() is not self._loop:
            post_soon(self._loop, self.refresh)
        elif self._session.is_open and (endpoint := EndpointFile.read(self._data_dir)) is not None and endpoint.lineage:
            # Later calls of `from_env` may have added code, which a peer must run too before the worker uses it.
            self._build.refresh()
            arguments = *self._members_to_use(endpoint), endpoint.id, encode_query(HasCode(self._build.code))
            if (arguments, endpoint.secret) != (self._failover_arguments, self._node_run):
                self._failover_arguments = arguments
                self._node_run = endpoint.secret
                self._session.started_driver().enable_failover(*arguments)

    def _members_to_use(self, endpoint: EndpointFile) -> tuple[int, list[str]]:
        """Return the cluster's ID (its lineage), and the addresses to which the worker may fail over.

        Without a valid admission record there are no addresses. If the record was valid before, the ID is 0, which
        makes the worker leave any other member that it already uses.
        """
        if self._admission.is_valid():
            self._was_admitted = True
            return endpoint.lineage, endpoint.peers
        return 0 if self._was_admitted else endpoint.lineage, []

    def _refresh_periodically(self) -> None:
        """Refresh the failover targets every `_REFRESH_S`, until the session closes."""
        if self._session.is_open:
            self._loop.call_later(_REFRESH_S, self._refresh_periodically)
            self.refresh()
            self._warn_if_waiting()

    def _warn_if_waiting(self) -> None:
        """Warn once if the worker is disconnected, and cannot fail over because its node was never admitted.

        There is no warning before the cluster has formed, which is when `_failover_arguments` is first set.
        """
        if (
            self._failover_arguments is None
            or self._was_admitted
            or self._has_warned
            or not self._session.started_driver().obstacle
        ):
            return
        self._has_warned = True
        _log.warning(
            "this worker waits for its local node instead of failing over: no other member has admitted that node "
            "with this directory (%s), machine and address",
            self._data_dir,
        )


async def wait_for_own_node(session: Session, deadline: Deadline) -> None:
    """Wait until the worker is connected to its machine's node. Raises `AwayError` at the deadline.

    Call this after a read barrier. A worker returns only to a node that has caught up with it, so that node is then
    ready too (rule W3).
    """
    while not session.running_driver().has_local_host:
        if deadline.seconds() == 0:
            raise AwayError(
                "this machine's node is unavailable, so this worker uses another member: see the node's log"
            )
        await asyncio.sleep(_POLL_S)
