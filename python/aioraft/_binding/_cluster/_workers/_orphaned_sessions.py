"""Frees the locks of a worker that was killed while no node could see it, as when it ran the node itself (rule L4).

Before a worker works under a lock, it writes its session into a `LockFile`. The node ends a session only if that file
has lost its lock, and so the process has exited. Without a mark, locks wait for their `ttl`.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from typing import Any, Final

from .... import _core
from ..._errors import RaftError
from ..._log._claims import Claims
from .._endpoint_file import EndpointFile
from .._node import Node
from ._lock_file import LockFile, file_id, read_all, remove

_SUFFIX: Final = ".sessions"
_MARK: Final = re.compile(rb"<(\w+) (\d{1,19}) (\d{1,20})>")
"""The identity of the data directory, the group, and the session. Another log would give the ids to other clients."""
_SPARE_MARKS: Final = 256
_CHECK_S: Final = 1.0
_CLOSE_S: Final = 10.0


class OrphanedSessions:
    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir
        self._file: LockFile | None = None
        self._marks: dict[Claims, tuple[int, bytes]] = {}
        self._room = 0
        """How many marks are appended until the file is written anew, without the sessions that have no claims."""

    def add(self, group: int, claims: Claims) -> None:
        """Called for each claim that the cluster has accepted."""
        session: int = claims.driver.status()["id"]
        if self._marks.get(claims, (0,))[0] == session or (notice := EndpointFile.read(self._data_dir)) is None:
            return
        mark = f"<{notice.identity} {group} {session}>".encode()
        with contextlib.suppress(OSError):
            if self._file is None or not self._room:
                self._marks = {it: found for it, found in self._marks.items() if it.has_claims}
                former, self._file = self._file, LockFile(self._data_dir, _SUFFIX)
                self._room = len(self._marks) + _SPARE_MARKS
                if former is not None:
                    former.close()
                self._file.append(self._file.id + b"".join(it for _, it in self._marks.values()))
            self._file.append(mark)
            self._marks[claims] = session, mark
            self._room -= 1

    def close(self) -> None:
        """If work under a lock goes on, the file stays locked until the process ends."""
        if self._file is not None and not any(it.has_claims for it in self._marks):
            self._file.close()
            self._file = None


async def end_sessions_of_killed(node: Node[Any], data_dir: str) -> None:
    """Run until cancelled."""
    while True:
        for path, content, lives in list(read_all(data_dir, _SUFFIX)):
            if not lives:
                with contextlib.suppress(RaftError, OSError):
                    if content.startswith(file_id(path)):
                        await _end_sessions(node, content)
                    remove(path)
        await asyncio.sleep(_CHECK_S)


async def _end_sessions(node: Node[Any], marks: bytes) -> None:
    await node.read_barrier(timeout=None)
    own = node.status().identity.encode()
    closing: list[asyncio.Future[int]] = []
    for identity, group, session in _MARK.findall(marks):
        copy = node._groups.copy_of(int(group)) if int(group) else node._groups.first
        if identity == own and copy is not None and int(session) < 2**64:
            with contextlib.suppress(RaftError):  # this copy has stopped
                closing.append(_core.Claims(copy.running_driver()).close_session(int(session)))
    with contextlib.suppress(TimeoutError):  # a group has no majority; the node keeps trying
        await asyncio.wait_for(asyncio.gather(*closing, return_exceptions=True), _CLOSE_S)
