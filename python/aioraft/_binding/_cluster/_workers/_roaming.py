"""Gives a worker's client the members that it may use in place of its own node (src/core/client/failover.rs).

They come from the node's last `EndpointFile`, so a worker that starts while its node is down has them too. It gets
them only while the node's `Admission` is valid.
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
from ..._wire._queries import HasCode, encode_query
from .._endpoint_file import EndpointFile
from ._admission_record import Admission
from ._declaration import Build

_REFRESH_S: Final = 1.0
_POLL_S: Final = 0.05

_log: Final = logging.getLogger("aioraft.node")


class AwayError(ReadTimeoutError):
    """The worker is served, but not by its own node."""


class Roaming:
    def __init__(self, session: Session, build: Build, settings: Mapping[str, Any]) -> None:
        """Begin in the loop of the started `session`. This ends with it. `settings` are those of the machine's node."""
        self._session, self._build, self._data_dir = session, build, settings["data_dir"]
        self._admission = Admission(settings)
        self._loop = asyncio.get_running_loop()
        self._terms: tuple[int, list[str], int, bytes] | None = None
        self._node_run = ""
        """Tells one run of the node from the next. A worker that nothing serves turns to a new one at once."""
        self._was_admitted = self._has_warned = False
        self.refresh()
        self._loop.call_later(_REFRESH_S, self._repeat)

    def refresh(self) -> None:
        """Any thread may call this."""
        if asyncio._get_running_loop() is not self._loop:
            post_soon(self._loop, self.refresh)
        elif self._session.is_open and (notice := EndpointFile.read(self._data_dir)) is not None and notice.lineage:
            self._build.refresh()
            terms = *self._members_to_use(notice), notice.id, encode_query(HasCode(self._build.code))
            if (terms, notice.secret) != (self._terms, self._node_run):
                self._terms, self._node_run = terms, notice.secret
                self._session.started_driver().enable_failover(*terms)

    def _members_to_use(self, notice: EndpointFile) -> tuple[int, list[str]]:
        """Return their lineage and addresses. A lineage of 0 makes the worker leave those that it uses already."""
        if self._admission.is_valid():
            self._was_admitted = True
            return notice.lineage, notice.peers
        return 0 if self._was_admitted else notice.lineage, []

    def _repeat(self) -> None:
        if self._session.is_open:
            self._loop.call_later(_REFRESH_S, self._repeat)
            self.refresh()
            self._warn_if_waiting()

    def _warn_if_waiting(self) -> None:
        """Only once the cluster has formed, which is when there are terms."""
        if self._terms is None or self._was_admitted or self._has_warned or not self._session.started_driver().obstacle:
            return
        self._has_warned = True
        _log.warning(
            "this worker waits for its local node instead of failing over: no other member has admitted that node "
            "with this directory (%s), machine and address",
            self._data_dir,
        )


async def wait_for_own_node(session: Session, deadline: Deadline) -> None:
    """Call this after a read barrier. A worker returns only to a node that has caught up with it (rule W3)."""
    while not session.running_driver().has_local_host:
        if deadline.seconds() == 0:
            raise AwayError(
                "this machine's node is unavailable, so this worker uses another member: see the node's log"
            )
        await asyncio.sleep(_POLL_S)
