"""Client managers for python-socketio, backed by a `Topic`. Requires `pip install 'aioraft[socketio]'`.

```python
emitted = Topic[str]()  # one of the node's objects
server = socketio.AsyncServer(client_manager=aioraft.socketio.AsyncManager(emitted))
```

A server receives the other servers' events once and in order, even across a failover. In an outage `emit` logs an error
and returns, as with Redis. A server that falls behind the topic's retention logs an error, and continues with new
messages. The topic retains at most 16 MiB of events, unless it declares `max_bytes`.
"""

# The library has no types.
# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false, reportUnknownArgumentType=false
# pyright: reportUnknownVariableType=false, reportIncompatibleMethodOverride=false

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import AsyncIterator, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

from socketio.async_pubsub_manager import AsyncPubSubManager
from socketio.pubsub_manager import PubSubManager

from ._binding._errors import AppliedWithoutResultError, MissedMessagesError, NodeClosedError, RaftError
from ._binding._runtime._transaction_context import independent_calls
from .objects._topics._messages import BOUNDED

if TYPE_CHECKING:
    from . import objects, sync

__all__ = ["AsyncManager", "Manager"]

_log: Final = logging.getLogger("aioraft.objects")

_RETRY_S: Final = 1.0
_FIRST_WAIT_S: Final = 3.0
"""How long the first client waits for the subscription.

This is longer than an election. After it there is an outage, in which clients still get their own server's events.
"""


@contextlib.contextmanager
def _publishing() -> Generator[None]:
    """Log the errors of a publish, and do not raise them.

    python-socketio expects no error: one would end the task that emits, or keep a client that has left in its rooms.
    """
    try:
        with contextlib.suppress(AppliedWithoutResultError), independent_calls():
            yield
    except RaftError as error:
        _log.error("the other Socket.IO servers may not receive an event: %s", error)


class _Cursor:
    """A server's position in the topic, from which it subscribes again after an error."""

    position: str | None = None

    @contextlib.contextmanager
    def despite_errors(self) -> Generator[None]:
        """Log and suppress the errors of a subscription. python-socketio would listen again without a backoff."""
        try:
            yield
        except NodeClosedError:  # it may be started again
            pass
        except RaftError as error:
            _log.error("this Socket.IO server is not receiving events from the other servers: %s", error)
            if isinstance(error, MissedMessagesError):
                self.position = None


class AsyncManager(AsyncPubSubManager):  # type: ignore[misc]
    """A manager for `socketio.AsyncServer`. Also takes `channel` (the subject), `write_only`, `logger` and `json`."""

    name = "aioraft"
    """The name shown in python-socketio's log."""

    def __init__(self, topic: objects.Topic[str], **options: Any) -> None:
        super().__init__(**options)
        self._topic, self._cursor, self._admits = topic, _Cursor(), asyncio.Event()

    async def pre_connect(self, eio_sid: str, namespace: str) -> Any:
        """Delay the first client for up to three seconds until the server is subscribed, so that it misses nothing."""
        if not self.write_only:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_FIRST_WAIT_S):
                    await self._admits.wait()
            self._admits.set()
        return await super().pre_connect(eio_sid, namespace)

    async def _publish(self, data: object) -> None:
        with _publishing():
            await self._topic.publish(self.json.dumps(data), self.channel, BOUNDED)

    async def _listen(self) -> AsyncIterator[str]:
        while True:
            with self._cursor.despite_errors(), independent_calls():
                self._cursor.position = self._cursor.position or await self._topic.position()
                self._admits.set()
                async for message in self._topic.subscribe(self.channel, after=self._cursor.position):
                    self._cursor.position = message.position
                    yield message.value
            await asyncio.sleep(_RETRY_S)


class Manager(PubSubManager):  # type: ignore[misc]
    """Like `AsyncManager`, with an `aioraft.sync` topic: for `socketio.Server` with threads, and for scripts."""

    name = "aioraft"
    """The name shown in python-socketio's log."""

    def __init__(self, topic: sync.Topic[str], **options: Any) -> None:
        super().__init__(**options)
        self._topic, self._cursor, self._admits = topic, _Cursor(), threading.Event()

    def pre_connect(self, eio_sid: str, namespace: str) -> Any:
        """See `AsyncManager.pre_connect`."""
        if not self.write_only:
            self._admits.wait(_FIRST_WAIT_S)
            self._admits.set()
        return super().pre_connect(eio_sid, namespace)

    def _publish(self, data: object) -> None:
        with _publishing():
            self._topic.publish(self.json.dumps(data), self.channel, BOUNDED)

    def _listen(self) -> Iterator[str]:
        while True:
            with self._cursor.despite_errors(), independent_calls():
                self._cursor.position = self._cursor.position or self._topic.position()
                self._admits.set()
                for message in self._topic.subscribe(self.channel, after=self._cursor.position):
                    self._cursor.position = message.position
                    yield message.value
            time.sleep(_RETRY_S)
