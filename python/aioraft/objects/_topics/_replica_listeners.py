"""`Subscribers`: a replica's side of the subscriptions to a topic. Each `Feed` is one *listener*."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from ..._binding._runtime import runtime
from .._classes._replicated import Replicated
from .._watching._prefix_index import Prefixes
from .._watching._waiting import Waiters
from ._messages import END

_REPORTED_EVERY: Final = 1000
"""After this many messages, listeners without news learn the topic's position. They need a recent one at their next
node, which remembers what it has dropped for only so many subjects."""

_IDLE_MAX_S: Final = 30.0
"""A listener that has sent no request for this long is forgotten."""


class Listening(NamedTuple):
    """A listener's request. It names only the changes of its patterns, which may be thousands."""

    listener: int
    version: int
    """How many earlier requests have had changes."""
    after: str
    """The listener has all messages up to this position."""
    added: list[str]
    removed: list[str]


class _Listener:
    """A replica's record of one `Feed`: its patterns, and the messages that it has not confirmed."""

    def __init__(self, owner: Replicated) -> None:
        self.version = 0
        self.patterns = set[str]()
        self.positions = deque[str]()
        """The positions of its messages, until it confirms them."""
        self.waiters = Waiters(owner)
        self.seen_at = runtime.monotonic()


class Subscribers:
    """The listeners of a topic on one replica.

    They are not replicated. An unknown listener starts over, and reads from the topic what it lacks.
    """

    def __init__(self, owner: Replicated) -> None:
        self._owner = owner
        self._listeners: dict[int, _Listener] = {}
        self._by_pattern = Prefixes[dict[_Listener, None]](END)
        self._count = 0

    def note(self, subject: str, position: str) -> None:
        """Queue a published message for the listeners whose patterns match, and wake them."""
        if not self._listeners:
            return
        for listeners in self._by_pattern.matching(subject + END):
            for listener in listeners:
                if (
                    not listener.positions or listener.positions[-1] is not position
                ):  # several of its patterns may match
                    listener.positions.append(position)
                    if listener.waiters.waiting:
                        self._wake(listener)
        self._count += 1
        if self._count % _REPORTED_EVERY == 0:
            self.report()

    def report(self) -> None:
        """Answer all waiting listeners."""
        self._forget_idle()
        for listener in self._listeners.values():
            if listener.waiters.waiting:
                self._wake(listener)

    def reset(self) -> None:
        """Forget all listeners, because the topic has messages that `note` has not seen."""
        for number in list(self._listeners):
            self._forget(number)

    async def wait(self, request: Listening) -> None:
        """Wait until a request has an answer. One with changes has it at once."""
        listener = self._listeners.get(request.listener)
        if listener is not None and listener.version == request.version and not (request.added or request.removed):
            try:
                if not listener.positions or listener.positions[-1] <= request.after:
                    await listener.waiters.wait()
            finally:
                listener.seen_at = runtime.monotonic()

    def news(self, request: Listening) -> deque[str] | None:
        """Make a request's changes, and return the positions of its messages; None if it must start over."""
        if request.version == 0 and request.listener not in self._listeners:
            self._forget_idle()
            self._listeners[request.listener] = _Listener(self._owner)
        if (listener := self._listeners.get(request.listener)) is None or listener.version != request.version:
            return None
        listener.version += bool(request.added or request.removed)
        listener.seen_at = runtime.monotonic()
        self._remove(listener, listener.patterns.intersection(request.removed))
        listener.patterns.update(request.added)
        for pattern in request.added:
            self._by_pattern.setdefault(pattern, {})[listener] = None
        if not listener.patterns:
            self._forget(request.listener)
        while listener.positions and listener.positions[0] <= request.after:
            listener.positions.popleft()
        return listener.positions

    def _wake(self, listener: _Listener) -> None:
        listener.seen_at = runtime.monotonic()
        listener.waiters.wake()

    def _forget_idle(self) -> None:
        limit = runtime.monotonic() - _IDLE_MAX_S
        for number in [at for at, it in self._listeners.items() if it.seen_at < limit and not it.waiters.waiting]:
            self._forget(number)

    def _forget(self, number: int) -> None:
        listener = self._listeners.pop(number)
        self._remove(listener, [*listener.patterns])
        listener.waiters.wake()

    def _remove(self, listener: _Listener, patterns: Iterable[str]) -> None:
        for pattern in patterns:
            listener.patterns.remove(pattern)
            del self._by_pattern.values[pattern][listener]
            if not self._by_pattern.values[pattern]:
                self._by_pattern.remove(pattern)
