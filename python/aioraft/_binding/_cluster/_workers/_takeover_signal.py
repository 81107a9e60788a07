"""`TakeoverSignal` wakes the waiting workers when the holder of the `HostLock` leaves it, or is killed.

A thread that waited for the seat's lock could not be cancelled. So the holder listens on a Unix socket, and accepts
nothing: the system resets the waiting connections when that socket closes. Where there is none, as on Windows or beside
a former release, the workers poll.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from typing import Final

from ..._runtime import runtime
from ..._system.serving import BELL_SUFFIX
from ._lock_file import remove

_RELEASE_S: Final = 0.01
"""How long a holder has after its bell to release the lock and, if it was killed, its port and its log."""


class TakeoverSignal:
    def __init__(self, client_socket: str) -> None:
        self._path = client_socket.removesuffix(".sock") + BELL_SUFFIX
        self._listener: int | None = None
        self._connection: socket.socket | None = None

    def hold(self) -> None:
        """Call this after taking the seat, and `close` before leaving it."""
        self.close()
        with contextlib.suppress(OSError), _unix_socket() as listener:
            remove(self._path)
            listener.bind(self._path)
            listener.listen(socket.SOMAXCONN)
            self._listener = runtime.own_file(listener.detach())

    async def wait(self, seconds: float) -> bool:
        """Wait at most so long for the holder to leave. Return False at once if it has no bell."""
        try:
            if self._connection is None:
                self._connection = _unix_socket()
                self._connection.connect(self._path)
        except OSError:
            self.close()
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                with contextlib.suppress(OSError):
                    await asyncio.get_running_loop().sock_recv(self._connection, 1)
            self.close()
            await asyncio.sleep(_RELEASE_S)
        return True

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        if self._listener is not None:
            remove(self._path)
            runtime.close_file(self._listener)
        self._connection = self._listener = None


def _unix_socket() -> socket.socket:
    if sys.platform == "win32" or not runtime.has_sockets:
        raise OSError("there are no Unix sockets here")
    made = socket.socket(socket.AF_UNIX)
    made.setblocking(False)
    return made
