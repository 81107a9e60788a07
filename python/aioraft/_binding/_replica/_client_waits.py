"""`ClientWaits`: serves the *waits* of a copy's clients, which are queries that get an answer only when there is news.

A task stands in for each, and waits exactly as a caller on this node would.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from ..._core import DriverHandle, QueryCaller
from .._compat.errors import to_client
from .._errors import FatalError, MemoryLimitError, NodeClosedError
from .._runtime._tasks import start_task
from .._wire._outcomes import Encoded, of_error, of_result


class ClientWaits:
    """The waits at one copy, by their tokens."""

    __slots__ = ("_core", "_early", "_tasks", "_wait_for_news")

    def __init__(self, wait_for_news: Callable[[bytes, QueryCaller], Awaitable[tuple[bytes, int | None]]]) -> None:
        """`wait_for_news` returns the encoded answer to a wait, with its index unless that is the applied one."""
        self._wait_for_news = wait_for_news
        self._core: DriverHandle | None = None
        self._early: dict[int, tuple[QueryCaller, bytes | None]] = {}
        """What has arrived before the node has started."""
        self._tasks: dict[int, asyncio.Task[None]] = {}

    def attach(self, driver: DriverHandle) -> None:
        self._core = driver
        while self._early:
            self.handle(*self._early.popitem()[1])

    def handle(self, caller: QueryCaller, question: bytes | None) -> None:
        """Begin a wait. Without a `question`, end it: the client has cancelled it, or is gone."""
        token = caller.token
        if self._core is None:
            self._early[token] = caller, question
        elif question is not None:
            serving = start_task(self._serve(self._core, caller, question))
            if not serving.done():  # an eager task may have ended already
                self._tasks[token] = serving
        elif task := self._tasks.pop(token, None):
            task.cancel()

    async def _serve(self, driver: DriverHandle, caller: QueryCaller, question: bytes) -> None:
        token, index = caller.token, None
        try:
            news, index = await self._wait_for_news(question, caller)
            answer = of_result(Encoded(None, news))
        except (NodeClosedError, FatalError):
            return  # the client repeats the wait at its next node
        except Exception as error:
            answer = of_error(to_client(error) if isinstance(error, MemoryLimitError) else error)
        finally:
            self._tasks.pop(token, None)
        driver.answer_wait(token, answer, index)
