"""Frees the locks of a worker that was killed while no node could see it, as when it ran the node itself (rule L4).

Before a worker works under a lock, it appends a *record* of its session to a `LockFile`. The node closes a recorded
session only if that file is no longer locked, and so the process has exited. Without a record, the session's locks stay
held until their `ttl` expires.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from typing import Any, Final

from .... import _core
from ..._background._handler_loops import LockClaims
from ..._errors import RaftError
from .._endpoint_file import EndpointFile
from .._node import Node
from ._lock_file import LockFile, file_id, read_all, remove

_SUFFIX: Final = ".sessions"
_RECORD: Final = re.compile(rb"<(\w+) (\d{1,19}) (\d{1,20})>")
"""A record: the data directory's identity, the group (0 for the main log), and the session ID. The identity is needed
because another log would give the same session IDs to other clients.
"""
_SPARE_MARKS: Final = 256
_CHECK_S: Final = 1.0
_CLOSE_S: Final = 10.0


class OrphanedSessions:
    """The worker's side: records the sessions in which it holds or awaits locks."""

    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir
        self._file: LockFile | None = None
        self._records: dict[LockClaims, tuple[int, bytes]] = {}
        """The session ID and the written record for the claims (lock requests) of each log."""
        self._appends_left = 0
        """How many more records are appended before the file is rewritten without the sessions that have no claims."""

    def add(self, group: int, claims: LockClaims) -> None:
        """Record the session of `claims` in this group, unless that was done. Called for each claim that the cluster
        accepts.
        """
        session: int = claims.driver.status()["id"]
        recorded_session, _ = self._records.get(claims, (0, b""))
        if recorded_session == session:
            return
        endpoint = EndpointFile.read(self._data_dir)
        if endpoint is None:
            return
        new_record = f"<{endpoint.identity} {group} {session}>".encode()
        with contextlib.suppress(OSError):
            if self._file is None or not self._appends_left:
                self._records = {of_log: found for of_log, found in self._records.items() if of_log.has_claims}
                previous = self._file
                self._file = LockFile(self._data_dir, _SUFFIX)
                self._appends_left = len(self._records) + _SPARE_MARKS
                if previous is not None:
                    previous.close()
                # The file begins with its own device and inode, so that the node can tell it from a copy.
                self._file.append(self._file.id + b"".join(record for _, record in self._records.values()))
            self._file.append(new_record)
            self._records[claims] = session, new_record
            self._appends_left -= 1

    def close(self) -> None:
        """Delete the file, unless work under a lock continues. In that case it stays locked until the process ends."""
        if self._file is not None and not any(claims.has_claims for claims in self._records):
            self._file.close()
            self._file = None


async def end_sessions_of_killed(node: Node[Any], data_dir: str) -> None:
    """The node's side: close the sessions in the files of dead workers, once a second until cancelled."""
    while True:
        for path, content, is_alive in list(read_all(data_dir, _SUFFIX)):
            if not is_alive:
                with contextlib.suppress(RaftError, OSError):
                    # A copied file is unlocked even while its worker is alive, so only the original counts.
                    if content.startswith(file_id(path)):
                        await _end_sessions(node, content)
                    remove(path)
        await asyncio.sleep(_CHECK_S)


async def _end_sessions(node: Node[Any], content: bytes) -> None:
    """Close the sessions that a dead worker's file lists, which frees their locks. Skip those of another directory."""
    # The node catches up first, so that it knows the groups that the records name.
    await node.read_barrier(timeout=None)
    own_identity = node.status().identity.encode()
    closing: list[asyncio.Future[int]] = []
    for identity, group, session in _RECORD.findall(content):
        replica = node._groups.replica_of_group(int(group)) if int(group) else node._groups.main_replica
        if identity == own_identity and replica is not None and int(session) < 2**64:
            with contextlib.suppress(RaftError):  # this replica has stopped
                closing.append(_core.Claims(replica.running_driver()).close_session(int(session)))
    with contextlib.suppress(TimeoutError):  # a group has no majority; the node keeps trying
        await asyncio.wait_for(asyncio.gather(*closing, return_exceptions=True), _CLOSE_S)
