"""`AsyncAccessProxy`: lets asynchronous code, such as a web application, use a blocking node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

from .._binding._runtime._accept_sync_nodes import SyncCalls
from ._wrapping import Proxy

T = TypeVar("T")


class AsyncAccessProxy(Proxy, SyncCalls):
    """The proxy of a node, client or group. `aioraft._binding._runtime._accept_sync_nodes` describes these methods."""

    async def _await(self, action: Callable[[Any], Awaitable[T]], *, connects: bool) -> T:
        runner = self._per_process.runner()

        async def run() -> T:
            if connects:
                await runner._open()
            return await action(self._target(runner))

        return cast("T", await runner.thread.acall(run))

    def _post(self, function: Callable[[], object]) -> None:
        self._per_process.runner().thread.post(function)

    async def _astart(self) -> None:
        runner = self._per_process.runner()
        await runner.thread.acall(runner.start)

    async def _aclose(self) -> None:
        thread = self._per_process.runner().thread
        thread.close_soon()
        await asyncio.to_thread(thread.join, None)

    def _renew(self) -> None:
        self._per_process.disconnect()
        if (target := self._unwrapped())._closing:  # a client or worker has been replaced, a node stays
            target._renew()
