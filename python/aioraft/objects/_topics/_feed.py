"""`Feed`: brings a topic's messages to all its subscribers in this process, by one wait at a time.

A subscriber's `Inbox` is *live* while the feed fills it. One that is new or full, or whose feed has changed its node,
reads pages of the topic until it has caught up. Either way it takes only what directly follows its position (rule U1).
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import functools
from collections.abc import Awaitable, Callable
from typing import Final, Generic, NamedTuple, cast

from ..._binding._codec._values import decoder, decoder_of, writer
from ..._binding._errors import MissedMessagesError, RaftError, UnreadableValueError
from ..._binding._log._log import Log
from ..._binding._log._subscription_start import SubscriptionStart
from ..._binding._runtime import runtime
from ..._binding._runtime._tasks import start_task
from .._classes._replicated import Replicated
from .._codec._immutable import are_immutable
from .._collections._value_signature import V, ValueSignature
from .._log._backend import Call
from .._log._object_log import ObjectLog
from .._watching._prefix_index import Prefixes
from .._watching._waiting import Limit
from ._messages import END, Heads, Message, Page
from ._replica_listeners import Listening

_INBOX_BYTES: Final = 256 << 10
"""An inbox with more than this gets no further page."""

_MESSAGE_BYTES: Final = 100
"""What a message counts for beside its stored size."""


class EncodedValue(NamedTuple):
    """A mutable value for several subscribers, each of which decodes its own copy."""

    read: Callable[[bytes], object]
    data: bytes


class Inbox(Generic[V]):
    """The messages that one subscriber has yet to take.

    In the place of a value they may have an `EncodedValue`, or the error for an unreadable one.
    """

    def __init__(self, pattern: str, after: str | None) -> None:
        self.pattern = pattern
        self.through = after
        """The inbox has received all its messages up to this position; while it is live, also up to that of the feed.
        """
        self.start: SubscriptionStart[str] | None = None
        """Set while it waits for its first position."""
        self.messages: list[Message[V]] = []
        self.size_bytes = 0
        self.is_live = self.is_reading = False
        self.error: Exception | None = None
        self.waiter: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)

    def fail(self, error: Exception) -> None:
        self.error = copy.copy(error)
        self.error.__cause__ = error.__cause__
        self.wake()


class _Channel(Generic[V]):
    """The inboxes with one pattern."""

    __slots__ = ("inboxes", "since")

    def __init__(self) -> None:
        self.inboxes: dict[Inbox[V], None] = {}
        self.since: str | None = None
        """The feed has yet to bring all messages after this position. None until the node knows the pattern."""


class Feed(Generic[V]):
    """The subscriptions to one topic in this process. It is one listener at the node, and fills their inboxes."""

    def __init__(
        self,
        topic: Replicated,
        read_page: Callable[[str, str], Awaitable[Page[V] | None]],
        read_news: Callable[[Listening], Awaitable[Page[V] | None]],
    ) -> None:
        self._topic = topic
        self._read_page = read_page
        self._read_news = read_news
        self._channels: Prefixes[_Channel[V]] = Prefixes(END)
        self._changed: dict[str, None] = {}
        """The patterns that have come or gone since the last request."""
        self._position = ""
        self._listening: asyncio.Task[None] | None = None
        self._quiet_wait = Limit(None)
        """Ends a request that changes no patterns, as soon as a pattern changes."""
        self._wanted: dict[tuple[str, str], list[Inbox[V]]] = {}
        """The pages that are about to be read, by their patterns and positions."""
        self._reads = set[asyncio.Task[None]]()

    def begin(self, inbox: Inbox[V]) -> None:
        """Let an inbox without a position begin now. It is woken when it has one, or an error."""
        home = self._topic._home
        if (log := home._aioraft_open_log) is None:
            raise home._aioraft_refusal("Topic.subscribe")
        _ = log.base.driver().stopped, asyncio.get_running_loop()  # these raise outside of the node's event loop
        inbox.start = start = SubscriptionStart[str].now(log.base, self._topic._name, self._topic, _read_position)

        def end(read: asyncio.Task[None]) -> None:
            inbox.start, inbox.through = None, start.position
            if not read.cancelled() and isinstance(error := read.exception(), Exception):
                inbox.fail(error)
            inbox.wake()

        start.own_read.add_done_callback(end)

    def serve(self, inbox: Inbox[V]) -> None:
        """Take the next step for an empty inbox that is not live. It is woken after that step."""
        if inbox.through is None and inbox.start is None:
            try:
                self.begin(inbox)
            except RaftError as error:
                asyncio.get_running_loop().call_soon(inbox.fail, error)  # later, so that a loop of retries yields
                return
        if (channel := self._channels.values.get(inbox.pattern)) is None:
            channel = self._channels.setdefault(inbox.pattern, _Channel())
            self._change(inbox.pattern)
        channel.inboxes[inbox] = None
        if self._listening is None or self._listening.done():
            self._listening = start_task(self._listen(), context=contextvars.Context())
        if channel.since is None or inbox.through is None or inbox.is_reading:
            return
        if inbox.through == max(channel.since, self._position):  # any other position needs the topic's check
            inbox.is_live = True
            inbox.wake()
            return
        inbox.is_reading, key = True, (inbox.pattern, inbox.through)
        self._wanted.setdefault(key, []).append(inbox)
        if len(self._wanted[key]) == 1:
            self._reads.add(read := start_task(self._read(*key), context=contextvars.Context()))
            read.add_done_callback(self._reads.discard)

    def leave(self, inbox: Inbox[V]) -> None:
        if (channel := self._channels.values.get(inbox.pattern)) is not None:
            channel.inboxes.pop(inbox, None)
            if not channel.inboxes:
                self._channels.remove(inbox.pattern)
                self._change(inbox.pattern)

    def _change(self, pattern: str) -> None:
        self._changed[pattern] = None
        self._quiet_wait.end()

    # Catching up

    async def _read(self, pattern: str, after: str) -> None:
        await asyncio.sleep(0)  # also in an eager task, the subscribers that were woken together share this read
        inboxes = self._wanted.pop((pattern, after))
        try:
            page, found = await _unpack_page(self._read_page(pattern, after))
        except Exception as error:
            for inbox in inboxes:
                inbox.fail(error)
            return
        finally:
            for inbox in inboxes:
                inbox.is_reading = False
                inbox.wake()
        channel = self._channels.values.get(pattern)
        messages = [self._to_share(it) if len(inboxes) > 1 else it for it, _ in found]
        since = None if channel is None else channel.since
        for inbox in inboxes:
            if page is None:
                inbox.fail(_missed_error(self._topic._name))
            else:
                inbox.messages += messages
                inbox.through, inbox.is_live = page.through, since is not None and since <= page.through

    # Live messages

    async def _listen(self) -> None:
        while self._channels.values:
            self._changed, self._position = dict.fromkeys(self._channels.values), ""
            try:
                await self._follow(runtime.random.getrandbits(63))
            except Exception as error:
                # After an answer, the cause may be one message. Each subscriber's own read then shows whose it is.
                if not self._position:
                    for channel in self._channels.values.values():
                        for inbox in channel.inboxes:
                            inbox.fail(error)
                    return
            finally:
                for channel in self._channels.values.values():
                    channel.since = None
                    for inbox in channel.inboxes:
                        self._detach(inbox)

    async def _follow(self, listener: int) -> None:
        """Fetch and deliver messages, until the node does not know this listener, or there is no subscriber."""
        version = 0
        while self._channels.values or self._changed:
            added, removed = self._take_changes()
            request = Listening(listener, version, self._position, [*added], removed)
            async with Limit(None) if added or removed else self._quiet_wait:
                page, found = await _unpack_page(self._read_news(request))
                if page is None:
                    return
                version += bool(added or removed)
                self._deliver(found)
                self._position = page.through
                for channel in added.values():
                    channel.since = page.newest
                    for inbox in channel.inboxes:
                        inbox.wake()

    def _take_changes(self) -> tuple[dict[str, _Channel[V]], list[str]]:
        """Return the added and the removed patterns, as many as fit into a request."""
        added: dict[str, _Channel[V]] = {}
        removed = list[str]()
        log = self._topic._home._aioraft_log
        budget_bytes = 1 if log is None else min(log.config.max_entry_bytes // 4, _INBOX_BYTES)
        while self._changed and budget_bytes > 0:
            pattern, _ = self._changed.popitem()
            budget_bytes -= _MESSAGE_BYTES + len(pattern.encode())
            if pattern in self._channels.values:
                added[pattern] = self._channels.values[pattern]
            else:
                removed.append(pattern)
        return added, removed

    def _deliver(self, found: list[tuple[Message[V], int]]) -> None:
        """Add messages to the live inboxes whose patterns match, and detach those that are full."""
        shares: dict[_Channel[V], list[tuple[Message[V], int]]] = {}
        for item in found:
            channels = self._channels.matching(item[0].subject + END)
            if len(channels) > 1 or (channels and len(channels[0].inboxes) > 1):
                item = self._to_share(item[0]), item[1]
            for channel in channels:
                shares.setdefault(channel, []).append(item)
        for channel, share in shares.items():
            if channel.since is None:
                continue
            messages = [item for item, _ in share]
            size_bytes = sum([size for _, size in share])
            first, channel.since = messages[0].position, max(channel.since, messages[-1].position)
            for inbox in channel.inboxes:
                if inbox.size_bytes > _INBOX_BYTES:
                    self._detach(inbox)
                elif inbox.is_live:
                    through = inbox.through or ""  # its last page may be ahead of the feed
                    inbox.messages += (
                        messages if through < first else [item for item in messages if item.position > through]
                    )
                    inbox.size_bytes += size_bytes
                    inbox.wake()

    def _to_share(self, message: Message[V]) -> Message[V]:
        """Return a message for several inboxes. A value that a subscriber could change is encoded again."""
        value: object = message.value
        if type(value) is UnreadableValueError or are_immutable((value,)):
            return message
        write, read = self._codec
        return message._replace(value=cast("V", EncodedValue(read, write(value))))

    @functools.cached_property
    def _codec(self) -> tuple[Callable[[object], bytes], Callable[[bytes], object]]:
        hint = cast("ValueSignature", self._topic._schema().queries["_page"]).value
        return writer(hint, keeps_unset=True), decoder(hint)

    def _detach(self, inbox: Inbox[V]) -> None:
        """Take a live inbox off the feed. It then catches up by reading pages."""
        if inbox.is_live:
            inbox.is_live, inbox.through = False, max(inbox.through or "", self._position)
        inbox.wake()


async def _read_position(log: Log, topic: object) -> str:
    call: Call = cast("Replicated", topic), "_page", ("", None), {}
    page: Page[object] = await log.wait(lambda: ObjectLog.of(log).query(call, None, False))
    return page.through


async def _unpack_page(answer: Awaitable[Page[V] | None]) -> tuple[Page[V] | None, list[tuple[Message[V], int]]]:
    """Return a page, and its messages with their sizes."""
    try:
        if (page := await answer) is None:
            return None, []
    except UnreadableValueError as error:
        rest: Page[V] = error.rest
        page = rest._replace(values=rest.values | {at: cast("V", _unreadable_error(error, at)) for at in error.values})
    heads: Heads = decoder_of(Heads)(page.heads)
    return page, [
        (Message(page.values[at], subject, at, context), size_bytes + _MESSAGE_BYTES)
        for at, subject, context, size_bytes in heads
    ]


def _unreadable_error(of_page: UnreadableValueError, position: str) -> UnreadableValueError:
    """Return the error for one message. That of its page describes only the first unreadable value."""
    error = UnreadableValueError(
        *of_page.args
        if position == of_page.key
        else (f"this build cannot read the value of {position!r}: run the build that published it", position)
    )
    error.values = {position: of_page.values[position]}
    return error


def _missed_error(name: str) -> MissedMessagesError:
    return MissedMessagesError(
        f"{name!r} no longer has all messages after this subscriber's position, or the position is from a history "
        "that was lost or replaced: read the current state, and subscribe again"
    )
