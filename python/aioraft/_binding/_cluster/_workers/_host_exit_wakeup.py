"""Wakes the waiting workers when the holder of the `HostLock`, which runs the node, releases it or is killed.

A thread that waited for the lock itself could not be cancelled. So the holder listens on a Unix socket, and accepts
nothing: the system resets the waiting connections when that socket closes. Where there is no such socket, as on
Windows, the workers poll.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from typing import Final

from ..._runtime import runtime
from ..._system.server_detection import TAKEOVER_SIGNAL_SUFFIX
from ._lock_file import remove

_RELEASE_S: Final = 0.01
"""How long a holder has after the signal to release the lock and, if it was killed, its port and its log."""


class TakeoverSignal:
    """One worker's end of the signal: a listening socket while it holds the host lock, otherwise a connection to it."""

    def __init__(self, client_socket: str) -> None:
        self._path = client_socket.removesuffix(".sock") + TAKEOVER_SIGNAL_SUFFIX
        self._listener: int | None = None
        self._connection: socket.socket | None = None

    def hold(self) -> None:
        """Listen, so that other workers can wait. Call this after taking the host lock, and `close` before releasing
        it.
        """
        self.close()
        with contextlib.suppress(OSError), _unix_socket() as listener:
            remove(self._path)
            listener.bind(self._path)
            listener.listen(socket.SOMAXCONN)
            # Forked children close a registered descriptor. Otherwise they would keep the socket open after this
            # process has died.
            self._listener = runtime.own_file(listener.detach())

    async def wait(self, seconds: float) -> bool:
        """Wait at most `seconds` for the holder to release the host lock, and return True, even after a timeout.

        Return False at once if the holder does not listen. The caller must then poll.
        """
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
        """Close this worker's socket. If it is the listener, this wakes all waiting workers."""
        if self._connection is not None:
            self._connection.close()
        if self._listener is not None:
            remove(self._path)
            runtime.close_file(self._listener)
        self._connection = self._listener = None


def _unix_socket() -> socket.socket:
    """Return a new non-blocking Unix socket. Raises OSError on Windows and in simulations, which have none."""
    if sys.platform == "win32" or not runtime.has_sockets:
        raise OSError("there are no Unix sockets here")
    made = socket.socket(socket.AF_UNIX)
    made.setblocking(False)
    return made
