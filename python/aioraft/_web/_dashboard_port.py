"""`DashboardPort`: serves the dashboard on a loopback port of its own, to which the service's proxy does not lead.

On the service's port, no header distinguishes a local client from one behind a proxy: nginx by default sends none, and
names 127.0.0.1 as the host.

All workers of a machine ask for the same port. One listens, and passes requests on to the worker that runs the node, as
any other would. The rest wait, and one of them listens when it has ended. So the port also answers while no node runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import sys
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, Final

from .._binding._cluster._calls import Calls
from .._binding._cluster._endpoint_file import FOLDER
from .._binding._cluster._workers import Worker
from .._binding._cluster._workers._lock_file import try_lock
from .._binding._config import is_whole
from .._binding._errors import ConfigError, safe_repr
from .._binding._runtime import runtime
from .._binding._runtime._accept_sync_nodes import SyncCalls, unwrapped
from ._messages import Answer, Request
from ._minimal_server import answer_connection

_HOST: Final = "127.0.0.1"
_RETRY_S: Final = 0.5
_FAILURES_UNTIL_WARNING: Final = 3
"""How many attempts to listen fail before a warning: a killed worker loses its lock just before its port."""

_log: Final = logging.getLogger("aioraft.web")

_listeners: Final = weakref.WeakSet[socket.socket]()


class DashboardPort:
    def __init__(self, node: Calls[Any] | SyncCalls, port: int, answer: Callable[[Request], Awaitable[Answer]]) -> None:
        """Raises `ConfigError` for an invalid port. Nothing listens before `start`."""
        if not is_whole(port, 1, 65535):
            raise ConfigError(f"dashboard_port = {safe_repr(port)}: it must be a port from 1 to 65535, such as 9400")
        self.node = node
        self.port = port
        self._answer = answer
        self._failures = 0
        self._connections: set[asyncio.Task[None]] = set()

    async def start(self, stack: contextlib.AsyncExitStack) -> None:
        """Listen until `stack` closes, whenever the port is free. A port in use must not fail the service's start."""
        self._failures = 0
        if not runtime.has_sockets:  # in a simulation
            return
        stack.push_async_callback(self._end_connections)
        listening = await stack.enter_async_context(contextlib.AsyncExitStack())
        if not await self._try_to_listen(listening):
            stack.push_async_callback(_cancel, asyncio.create_task(self._wait_for_port(listening)))

    async def _wait_for_port(self, stack: contextlib.AsyncExitStack) -> None:
        while True:
            await asyncio.sleep(_RETRY_S)
            if await self._try_to_listen(stack):
                return

    async def _try_to_listen(self, stack: contextlib.AsyncExitStack) -> bool:
        """On success, `stack` ends the listening."""
        with contextlib.ExitStack() as attempt:
            if not self._take_port_lock(attempt):
                return False
            try:
                listener = attempt.enter_context(socket.create_server((_HOST, self.port)))
            except OSError as error:
                self._count_failure(error)
                return False
            _listeners.add(listener)
            server = await asyncio.start_server(self._accept, sock=listener)
            attempt.callback(server.close)
            stack.enter_context(attempt.pop_all())
        _log.info("the dashboard is at http://%s:%d/", _HOST, self.port)
        return True

    def _take_port_lock(self, attempt: contextlib.ExitStack) -> bool:
        """Return False if another worker of the same node has the port, which is no reason for a warning."""
        worker = unwrapped(self.node)
        if not isinstance(worker, Worker) or worker._environment.data_dir is None:
            return True
        path = os.path.join(worker._environment.data_dir, FOLDER, f"dashboard-{self.port}.lock")
        try:
            file = runtime.open_file(path, os.O_RDWR | os.O_CREAT, 0o600)
            attempt.callback(runtime.close_file, file)
            return try_lock(file)
        except OSError:  # the port itself admits only one listener
            return True

    def _count_failure(self, error: OSError) -> None:
        self._failures += 1
        if self._failures == _FAILURES_UNTIL_WARNING:
            _log.warning(
                "this process serves no dashboard until it can listen on %s:%d (%s). If that port belongs to another "
                "node or program, choose another dashboard_port",
                _HOST,
                self.port,
                error,
            )

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(answer_connection(reader, writer, self._answer))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)
        task.add_done_callback(lambda _: writer.transport.abort())  # `close` would wait for a client that never reads

    async def _end_connections(self) -> None:
        """Cancel all connections.

        An open dashboard has an endless stream, which must not delay the end of the process.
        """
        for task in self._connections:
            task.cancel()
        if self._connections:
            await asyncio.wait(self._connections)


async def _cancel(task: asyncio.Task[None]) -> None:
    if task.cancel():
        await asyncio.wait([task])


def _close_inherited_listeners() -> None:
    """Close the listeners in a forked child, which would keep the port after its parent has ended, and never answer."""
    for listener in list(_listeners):
        listener.close()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_close_inherited_listeners)
