"""`Subscription`: the iterator that `Topic.subscribe` returns."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import weakref
from collections.abc import AsyncIterator
from typing import Self, cast

from ..._binding._errors import NodeClosedError, ReentrantCallError, UnreadableValueError
from .._classes._replicated import Replicated
from .._collections._value_signature import V
from .._watching._waiting import check_wait
from ._feed import EncodedValue, Feed, Inbox
from ._messages import Message


class Subscription(AsyncIterator[Message[V]]):
    """The messages of one subscriber, for one task at a time. If a wait is cancelled, no message is lost.

    `Topic.subscribe` determines where the subscription starts. It ends with its `async with` block, with `aclose`, when
    it is garbage-collected, and when its node or client is closed.
    """

    def __init__(self, topic: Replicated, feed: Feed[V], inbox: Inbox[V]) -> None:
        self._topic = topic
        self._feed = feed
        self._inbox = inbox
        self._taken: list[Message[V]] = []
        """The messages taken from the inbox, in reverse order: the next one is the last."""
        self._has_begun = self._is_closed = False

    async def __aenter__(self) -> Self:
        """Wait until the subscription is active: it receives everything that any process publishes from then on."""
        while not (self._inbox.is_live or self._inbox.messages or self._taken or self._is_closed):
            await self._change()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """End the iteration, including for a task that is waiting on it."""
        self._is_closed, self._taken = True, []
        self._feed.leave(self._inbox)
        self._inbox.wake()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message[V]:
        """Return the next message, waiting for it. `Topic.subscribe` lists the errors."""
        while not self._taken:
            check_wait(self._topic, "Topic.subscribe")
            if self._is_closed:
                raise StopAsyncIteration
            if (inbox := self._inbox).messages:
                self._taken, inbox.messages, inbox.size_bytes = inbox.messages[::-1], [], 0
                break
            try:
                await self._change()
            except NodeClosedError:
                if self._topic._home._aioraft_open_log is None:
                    raise
                await self.aclose()
        message = self._taken.pop()
        value: object = message[0]
        if type(value) is UnreadableValueError:
            raise copy.copy(value)
        if type(value) is EncodedValue:
            return Message(cast("V", value.read(value.data)), message.subject, message.position, message.context)
        return message

    def _change(self) -> asyncio.Future[None]:
        """Return a future for the next change of the empty inbox, or raise its error."""
        inbox, loop = self._inbox, asyncio.get_running_loop()
        if (error := inbox.error) is not None:
            inbox.error = None
            raise error
        if inbox.waiter is not None and not inbox.waiter.done():
            raise ReentrantCallError(
                "another task is waiting on this subscription: use a separate subscription per task"
            )
        inbox.waiter = waiter = loop.create_future()
        if not inbox.is_live:
            if not self._has_begun:
                self._has_begun = True
                weakref.finalize(self, _leave_soon, loop, weakref.ref(self._feed), weakref.ref(inbox)).atexit = False
            self._feed.serve(inbox)
        return waiter


def _leave_soon(
    loop: asyncio.AbstractEventLoop, find_feed: weakref.ref[Feed[V]], find_inbox: weakref.ref[Inbox[V]]
) -> None:
    """Remove an inbox from its feed, on the event loop. Any thread may call this, as the garbage collector does."""
    if (feed := find_feed()) is not None and (inbox := find_inbox()) is not None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(feed.leave, inbox)
