"""Helpers for tests of locks and elections: background tasks, and a check of mutual exclusion."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any

from aioraft.coordination import Grant


@contextlib.asynccontextmanager
async def beside(*work: Coroutine[Any, Any, Any]) -> AsyncIterator[list[asyncio.Task[Any]]]:
    """Run `work` as tasks until the body ends. An exception in one of them cancels the body."""
    async with asyncio.TaskGroup() as tasks:
        begun = [tasks.create_task(one) for one in work]
        yield begun
        for task in begun:
            task.cancel()


async def for_ever() -> None:
    await asyncio.get_running_loop().create_future()


class Place:
    """A critical section that admits at most `room` holders. All nodes that use it must run in this process."""

    def __init__(self, room: int = 1) -> None:
        self.room = room
        self.present = 0
        self.most = 0
        self.tokens: list[int] = []
        self.arrivals: asyncio.Queue[Grant] = asyncio.Queue()

    @contextlib.contextmanager
    def taken(self, grant: Grant) -> Iterator[None]:
        """Occupy the critical section under `grant`. With room for one, also check that tokens grow."""
        self.present += 1
        self.most = max(self.most, self.present)
        assert self.present <= self.room, f"{self.present} at once"
        if self.room == 1 and self.tokens:
            assert grant.token > self.tokens[-1], "a token that is not greater than the one before"
        self.tokens.append(grant.token)
        self.arrivals.put_nowait(grant)
        try:
            yield
        finally:
            self.present -= 1


class Gate:
    """A handler that waits until the test opens it."""

    def __init__(self) -> None:
        self.begun = asyncio.Queue[Any]()
        self.ended = asyncio.Queue[str]()
        self.open = asyncio.Event()

    async def __call__(self, argument: object) -> None:
        self.begun.put_nowait(argument)
        how = "cancelled"
        try:
            await self.open.wait()
            how = "lost" if getattr(argument, "lost", False) else "finished"
        finally:
            self.ended.put_nowait(how)
