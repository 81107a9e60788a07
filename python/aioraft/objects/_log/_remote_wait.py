"""`RemoteWait`: how an object on a client waits for a change of its state.

`_replica._serving._long_polls` is the node's side.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from ..._binding._codec._values import encoder
from ..._binding._runtime._cross_loop_calls import post_soon
from ..._binding._runtime._failure_backoff import with_failure_backoff
from ..._binding._runtime._tasks import shielded
from ..._binding._wire._outcomes import DeclinedError, await_query
from ..._core import DriverHandle
from .._wire._queries import Wait

Send: TypeAlias = Callable[[bytes], Awaitable[tuple[int, bytes]]]


class RemoteWait:
    """The waits of one reader, one after another."""

    def __init__(
        self,
        find_driver: Callable[[], DriverHandle],
        run_query: Callable[[str, bytes, Send], Awaitable[tuple[int, Any]]],
    ) -> None:
        """`run_query` is the route's `RemoteBackend.run_query`, bound to the reader's object."""
        self.find_driver = find_driver
        self._run_query = run_query
        self._sent: _PendingWait | None = None
        self.answer = b""
        """The last result, encoded."""

    @with_failure_backoff
    async def ask(
        self, kind: str, detail: bytes | float | None, query: str, arguments: bytes, *, resumes: bool = False
    ) -> Any:
        """Return the result of a query once the node has an event of this `kind`.

        With `resumes`, the node goes on waiting if the call is cancelled, and the next equal call gets that answer.
        Such a wait continues from a position in the log, so it raises `DeclinedError` if the cluster is replaced.
        """

        async def send(encoded_query: bytes) -> tuple[int, bytes]:
            request = encoder()(Wait(kind, detail, encoded_query))
            if self._sent is None or self._sent.request != request:
                self._sent = _PendingWait(self.find_driver(), request)
            sent, self._sent = self._sent, None
            try:
                index, self.answer = await await_query(shielded(sent.answer))
            except asyncio.CancelledError:
                if resumes:
                    self._sent = sent
                else:
                    sent.cancel()
                raise
            return index, self.answer

        while True:
            try:
                _, result = await self._run_query(query, arguments, send)
            except DeclinedError:
                if resumes:
                    raise
            else:
                return result


class _PendingWait:
    """A wait at the node. It ends there when this object is dropped."""

    def __init__(self, driver: DriverHandle, request: bytes) -> None:
        self.request = request
        number, self.answer = driver.wait(request)
        self.cancel = cancel = weakref.finalize(self, _cancel_soon, weakref.ref(driver), self.answer.get_loop(), number)
        cancel.atexit = False
        self.answer.add_done_callback(lambda answer: (cancel.detach(), answer.exception()))


def _cancel_soon(find_driver: Callable[[], DriverHandle | None], loop: asyncio.AbstractEventLoop, number: int) -> None:
    """Cancel a wait from its event loop. Any thread may call this, as the garbage collector does."""
    if (driver := find_driver()) is not None:
        post_soon(loop, driver.cancel_wait, number)
