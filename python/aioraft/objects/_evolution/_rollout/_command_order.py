"""`CommandOrder`: holds a session's commands back while a question is open, and lets them go on in their order."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any

from ...._binding._runtime._futures import ignore_failure
from ...._binding._runtime._tasks import start_task


class CommandOrder:
    def __init__(self) -> None:
        self.is_holding = False
        """Whether a new command would overtake others, unless it calls `wait`."""
        self._questions: dict[Hashable, asyncio.Task[None]] = {}
        self._waiting: list[asyncio.Future[None]] = []

    def hold_for(self, key: Hashable, ask: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Begin a question, unless one with this key is open. Its error is dropped: the commands get their own."""

        def end(_: object) -> None:
            del self._questions[key]
            self._release()

        if key not in self._questions:
            self._questions[key] = start_task(ask())
            self._questions[key].add_done_callback(end)
            ignore_failure(self._questions[key])
            self.is_holding = True

    async def wait(self) -> None:
        if self.is_holding:
            self._waiting.append(asyncio.get_running_loop().create_future())
            await self._waiting[-1]

    def _release(self) -> None:
        if self._questions:
            return
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():
                future.set_result(None)
        if waiting:  # tasks that are ready now run before these do
            asyncio.get_running_loop().call_soon(self._release)
        else:
            self.is_holding = False
