"""`RemoteWait`: how an object on a client waits for news of its state.

`_replica._serving._client_waits` is the node's side.
"""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from .._codec._values import encoder
from .._core import Core
from .._runtime._other_loops import post_soon
from .._runtime._pacing import paced_call
from .._wire._outcomes import DeclinedError, await_query, digest_of
from .._wire._questions import Wait

Send: TypeAlias = Callable[[bytes], Awaitable[tuple[int, bytes]]]


class RemoteWait:
    """The waits of one reader, one after another."""

    def __init__(
        self,
        find_core: Callable[[], Core],
        run_query: Callable[[str, bytes, Send], Awaitable[tuple[int, Any]]],
        begin_poll: Callable[[], Send],
    ) -> None:
        """`run_query` is that of the route, for the reader's object. `begin_poll` returns `next` of a new `Poll`."""
        self._find_core = find_core
        self._run_query = run_query
        self._begin_poll = begin_poll
        self._poll: Send | None = None
        self._sent: _Sent | None = None
        self.answer = b""
        """The last result, encoded."""

    @paced_call
    async def ask(
        self, kind: str, detail: bytes | float | None, query: str, arguments: bytes, *, resumes: bool = False
    ) -> Any:
        """Return the result of a query once the node has news of this `kind`. Raises `DeclinedError` at a node of a
        former release: use `poll` then.

        With `resumes`, the node goes on waiting if the call is cancelled, and the next equal call gets that answer.
        """

        async def send(asked: bytes) -> Any:
            question = encoder()(Wait(kind, detail, asked))
            if self._sent is None or self._sent.question != question:
                self._sent = _Sent(self._find_core(), question)
            sent, self._sent = self._sent, None
            try:
                return await await_query(asyncio.shield(sent.answer))
            except asyncio.CancelledError:
                if resumes:
                    self._sent = sent
                else:
                    sent.cancel()
                raise

        _, result = await self._ask(query, arguments, send)
        self._poll = None
        return result

    async def until(self, kind: str, detail: bytes | float | None, query: str, arguments: bytes) -> None:
        """As `ask`, at a node of any release. News is a true result; or if `detail` is a digest, one with another."""
        while True:
            with contextlib.suppress(DeclinedError):
                await self.ask(kind, detail, query, arguments)
                return
            _, result = await self.poll(query, arguments)
            if digest_of(self.answer) != detail if isinstance(detail, bytes) else result:
                return

    async def poll(self, query: str, arguments: bytes) -> tuple[int, Any]:
        """Return the index that the node has applied, and the result of a query. Each further call first waits for
        another entry.
        """
        self._poll = self._poll or self._begin_poll()
        return await self._ask(query, arguments, self._poll)

    async def _ask(self, query: str, arguments: bytes, send: Send) -> tuple[int, Any]:
        async def send_and_keep(question: bytes) -> tuple[int, bytes]:
            index, self.answer = await send(question)
            return index, self.answer

        return await self._run_query(query, arguments, send_and_keep)


class _Sent:
    """A wait at the node. It ends there when this object is dropped."""

    def __init__(self, core: Core, question: bytes) -> None:
        self.question = question
        number, self.answer = core.wait(question)
        self.cancel = cancel = weakref.finalize(self, _cancel_soon, weakref.ref(core), self.answer.get_loop(), number)
        cancel.atexit = False
        self.answer.add_done_callback(lambda answer: (cancel.detach(), answer.exception()))


def _cancel_soon(find_core: Callable[[], Core | None], loop: asyncio.AbstractEventLoop, number: int) -> None:
    """Any thread may call this, as the garbage collector does."""
    if (core := find_core()) is not None:
        post_soon(loop, core.cancel_wait, number)
