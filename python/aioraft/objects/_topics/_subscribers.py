"""`Subscribers`: a replica's side of the subscriptions to a topic. Each `Feed` is one *listener*."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from ..._binding._runtime import runtime
from .._classes._replicated import Replicated
from .._watching._prefixes import Prefixes
from .._watching._waiting import Waiters
from ._messages import END

_REPORTED_EVERY: Final = 1000
"""After this many messages, listeners without news learn the topic's position. They need a recent one at their next
node, which remembers what it has dropped for only so many subjects."""

_IDLE_MAX_S: Final = 30.0
"""A listener that has not asked for this long is forgotten."""


class Listening(NamedTuple):
    """A listener's request. It names only the changes of its patterns, which may be thousands."""

    listener: int
    version: int
    """How many earlier requests have had changes."""
    after: str
    """It has all messages up to this position."""
    added: list[str]
    removed: list[str]


class _Listener:
    def __init__(self, owner: Replicated) -> None:
        self.version = 0
        self.patterns = set[str]()
        self.positions = deque[str]()
        """Those of its messages, until it confirms them."""
        self.waiters = Waiters(owner)
        self.seen_at = runtime.monotonic()


class Subscribers:
    """It is not replicated. A listener that it does not know begins anew, and reads from the topic what it lacks."""

    def __init__(self, owner: Replicated) -> None:
        self._owner = owner
        self._listeners: dict[int, _Listener] = {}
        self._by_pattern = Prefixes[dict[_Listener, None]](END)
        self._count = 0

    def note(self, subject: str, position: str) -> None:
        """A message was published."""
        if not self._listeners:
            return
        for listeners in self._by_pattern.matching(subject + END):
            for it in listeners:
                if not it.positions or it.positions[-1] is not position:  # several of its patterns may match
                    it.positions.append(position)
                    if it.waiters.waiting:
                        self._wake(it)
        self._count += 1
        if self._count % _REPORTED_EVERY == 0:
            self.report()

    def report(self) -> None:
        """Answer all waiting listeners."""
        self._forget_idle()
        for it in self._listeners.values():
            if it.waiters.waiting:
                self._wake(it)

    def reset(self) -> None:
        """The topic has messages that were not noted."""
        for number in list(self._listeners):
            self._forget(number)

    async def wait(self, asked: Listening) -> None:
        """Wait until a request has an answer. One with changes has it at once."""
        it = self._listeners.get(asked.listener)
        if it is not None and it.version == asked.version and not (asked.added or asked.removed):
            try:
                if not it.positions or it.positions[-1] <= asked.after:
                    await it.waiters.wait()
            finally:
                it.seen_at = runtime.monotonic()

    def news(self, asked: Listening) -> deque[str] | None:
        """Make a request's changes, and return the positions of its messages; None if it must begin anew."""
        if asked.version == 0 and asked.listener not in self._listeners:
            self._forget_idle()
            self._listeners[asked.listener] = _Listener(self._owner)
        if (it := self._listeners.get(asked.listener)) is None or it.version != asked.version:
            return None
        it.version += bool(asked.added or asked.removed)
        it.seen_at = runtime.monotonic()
        self._remove(it, it.patterns.intersection(asked.removed))
        it.patterns.update(asked.added)
        for pattern in asked.added:
            self._by_pattern.setdefault(pattern, {})[it] = None
        if not it.patterns:
            self._forget(asked.listener)
        while it.positions and it.positions[0] <= asked.after:
            it.positions.popleft()
        return it.positions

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
