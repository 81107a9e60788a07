"""`Keeper` runs a machine's node in this process whenever no other process does.

The processes compete for the lock of a file, which the system frees however its holder ends. The safety of the data
does not rest on it: a node also locks its data directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
import pathlib
import sys
from collections.abc import Callable, Generator
from typing import Any, Final, TypeAlias

from ..._errors import ConfigError, RemovedError
from ..._runtime import runtime
from ..._runtime._pacing import wait_uninterrupted
from ..._system import files
from .._node import Node
from ._socket import prepare_socket

__all__ = ["Beside", "Keeper"]

Beside: TypeAlias = contextlib.AbstractAsyncContextManager[object]

_FILE_NAME: Final = "WORKERS"
_POLL_S: Final = 0.05
"""The pause between two attempts to take the lock. A thread that waited for it could not be cancelled."""
_RETRY_S: Final = 1.0
_RELOADED: Final = ("WERKZEUG_RUN_MAIN", "RUN_MAIN")
"""The reloaders of Flask and Django set one of these to "true" for the child that runs the current code."""

_log: Final = logging.getLogger("aioraft.node")


class Keeper:
    def __init__(
        self, data_dir: str, client_socket: str, make: Callable[[], Node[Any]], beside: Callable[[str], Beside]
    ) -> None:
        """Begin in the running loop. `beside(client_socket)` is entered with the node. Raises `ConfigError`."""
        try:
            _create_durably(pathlib.Path(data_dir))
            prepare_socket(client_socket)
            self._file = runtime.open_file(os.path.join(data_dir, _FILE_NAME), os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            raise ConfigError(f"data_dir = {data_dir!r} cannot be used ({error}): name a writable directory") from error
        self._make = make
        self._beside = functools.partial(beside, client_socket)
        self._is_closing = False
        self._can_join_anew = False
        self.node: Node[Any] | None = None
        """The node, from before its start until its end."""
        self.has_started = False
        """Whether `node` has started."""
        self.settled: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done once the node has started here, or another process was found to have it."""
        self.task = asyncio.create_task(self._keep())
        """Fails if this process cannot run the node any more."""
        self.task.add_done_callback(self._on_end)

    async def aclose(self) -> None:
        """Close the node if it runs here, so that another process takes over."""
        if not self._is_closing:
            self._is_closing = True
            self.task.cancel()
        await asyncio.wait([self.task])

    async def _keep(self) -> None:
        while not self._is_closing:
            while not self._try_lock():
                # A reloader's parent imports the application too, and never again: it must not keep the node.
                if any(runtime.environment().get(it) == "true" for it in _RELOADED):
                    os.write(self._rewound(), b"".join(map(_request_to, _parents())))
                self._settle()
                await asyncio.sleep(_POLL_S)
            try:
                with self._holding_lock():
                    async with self._beside():
                        return await self._run_node()
            except ConfigError as error:  # for example, a killed process has lost the lock, but not yet its port
                if not self.settled.done():
                    raise
                _log.warning("process %d cannot take the node over, and tries again: %s", runtime.pid(), error)
            except RemovedError:
                if not self._can_join_anew:
                    raise
            await asyncio.sleep(_RETRY_S)

    def _rewound(self) -> int:
        os.lseek(self._file, 0, os.SEEK_SET)
        return self._file

    def _try_lock(self) -> bool:
        try:
            runtime.lock_file(self._file)
        except BlockingIOError:
            return False
        return True

    @contextlib.contextmanager
    def _holding_lock(self) -> Generator[None]:
        try:
            os.ftruncate(self._file, 0)  # an old request may name an earlier process with this id
            yield
        finally:
            runtime.unlock_file(self._file)

    async def _run_node(self) -> None:
        node = self.node = self._make()
        self._can_join_anew = node._can_join_anew
        try:
            await node.start()
            self.has_started = True
            _log.info("process %d runs node %d for the workers of this machine", runtime.pid(), node.id)
            self._settle()
            request = _request_to(runtime.pid())
            while request not in os.read(self._rewound(), 3 * len(request)):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(5 * _POLL_S):
                        return await node.wait_stopped()
        finally:
            self.node, self.has_started = None, False
            await wait_uninterrupted(asyncio.ensure_future(node.aclose()))

    def _settle(self) -> None:
        if not self.settled.done():
            self.settled.set_result(None)

    def _on_end(self, task: asyncio.Task[None]) -> None:
        runtime.close_file(self._file)
        if not task.cancelled() and task.exception() is not None:
            _log.error("process %d cannot run the node, and leaves it to others: %s", runtime.pid(), task.exception())
        self._settle()


def _request_to(pid: int) -> bytes:
    """Return the content of the file that makes this process give the node up."""
    return b"%20d" % pid


def _parents() -> list[int]:
    """Return the processes that may have started this one."""
    if sys.platform == "win32":  # launchers can stand in between: a virtual environment's, and a script's
        from ..._system.windows import parent_of

        return [parent := parent_of(runtime.pid()), second := parent_of(parent), parent_of(second)]
    return [os.getppid()]


def _create_durably(folder: pathlib.Path, mode: int = 0o700) -> None:
    if not folder.is_dir():
        if folder.parent != folder:  # on Windows, a drive can be missing
            _create_durably(folder.parent, 0o777)
        folder.mkdir(mode, exist_ok=True)
        files.sync_directory(folder.parent)
