"""`CommandOrder`: holds a session's commands back until its host has answered, and releases them in their order."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any

from ...._binding._runtime._futures import ignore_failure
from ...._binding._runtime._tasks import start_task


class CommandOrder:
    """Keeps a later command from overtaking one that waits for the introduction of its object."""

    def __init__(self) -> None:
        self.is_holding = False
        """Whether a new command would overtake others, unless it calls `wait`."""
        self._requests: dict[Hashable, asyncio.Task[None]] = {}
        self._waiting: list[asyncio.Future[None]] = []

    def hold_for(self, key: Hashable, send: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Hold commands until `send()` has ended, unless a request with this key is in flight already.

        The request's error is dropped: the commands get their own.
        """

        def end(_: object) -> None:
            del self._requests[key]
            self._release()

        if key not in self._requests:
            self._requests[key] = start_task(send())
            self._requests[key].add_done_callback(end)
            ignore_failure(self._requests[key])
            self.is_holding = True

    async def wait(self) -> None:
        """Wait until no request is in flight, and the commands that began to wait earlier have been released."""
        if self.is_holding:
            self._waiting.append(asyncio.get_running_loop().create_future())
            await self._waiting[-1]

    def _release(self) -> None:
        if self._requests:
            return
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():
                future.set_result(None)
        if waiting:  # tasks that are ready now run before these do
            asyncio.get_running_loop().call_soon(self._release)
        else:
            self.is_holding = False
