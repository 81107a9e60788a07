"""`Results`: runs the queries that are watched on a node again when their objects change."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from .._runtime import runtime
from .._wire._outcomes import digest_of
from ..objects._waiting import Waiters

if TYPE_CHECKING:
    from .._wire._questions import RunQuery
    from ._lookup import Lookup

__all__ = ["OWN", "Results"]

OWN: Final = -1
"""The generation of this build, which changes when an object enters the catalog."""

_SLICE_S: Final = 0.001
_PAUSE_FACTOR: Final = 3
"""Watched queries run in slices, each followed by a pause this many times as long. So they take a bounded share of the
event loop, however many there are, and however often their objects change."""


class _Result:
    """The result of one query with its arguments, which all its watchers share."""

    def __init__(self, lookup: Lookup, asked: RunQuery) -> None:
        self._lookup, self.asked = lookup, asked
        self.waiters = Waiters(lookup.target(asked.target))
        self.watchers = 0
        self.version = -1
        self.data = self.digest = b""
        self.is_true = False

    def refresh(self, version: int) -> None:
        """Run the query, unless it has run in this version of its object. Raises what the query raises."""
        if version != self.version:
            name, query, arguments, generation = self.asked
            if generation == OWN:
                generation = self._lookup.generation(self._lookup.target(name))
            target, signature = self._lookup.query(name, query, generation)
            value = signature.function(target, *signature.read_arguments(arguments))
            data = signature.write(value)
            if data != self.data:
                self.is_true, self.data, self.digest = signature.is_true(value), data, digest_of(data)
                self.waiters.wake()
            self.version = version


class Results:
    """The queries for whose results tasks and clients wait at this node."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup
        self.watched: dict[str, dict[RunQuery, _Result]] = {}
        """By the names of their objects."""
        self._versions: dict[str, int] = {}
        """Counts the changes of each object while it is watched."""
        self._changed: set[str] = set()
        self._outdated: deque[_Result] | None = None
        """The results that the next slices refresh. None if no slice is scheduled."""

    async def next(self, asked: RunQuery, seen: bytes | None) -> bytes:
        """Return the encoded result of a query once its digest differs from `seen`; with None, once it is true."""
        name = asked.target
        key = asked._replace(generation=OWN) if self._lookup.is_own(name, asked.generation) else asked
        results = self.watched.setdefault(name, {})
        result = results[key] = results.get(key) or _Result(self._lookup, key)
        result.watchers += 1
        try:
            while True:
                result.refresh(self._versions.setdefault(name, 0))
                if result.is_true if seen is None else result.digest != seen:
                    return result.data
                await result.waiters.wait()
        finally:
            result.watchers -= 1
            if not result.watchers:
                del results[key]
                if not results:
                    del self.watched[name]

    def note_changed(self, names: Iterable[str]) -> None:
        """These objects may have changed."""
        for name in self.watched.keys() & names:
            self._versions[name] += 1
            self._changed.add(name)
        if self._changed and self._outdated is None:
            self._outdated = deque()
            asyncio.get_running_loop().call_soon(self._refresh, self._outdated)

    def _refresh(self, outdated: deque[_Result]) -> None:
        began = runtime.monotonic()
        if not outdated:
            outdated.extend(result for name in sorted(self._changed) for result in self.watched.get(name, {}).values())
            self._changed.clear()
        if not outdated:
            self._outdated = None
            return
        while outdated:
            result = outdated.popleft()
            try:
                if result.watchers:
                    result.refresh(self._versions[result.asked.target])
            except Exception:
                result.waiters.wake()  # each runs the query itself, and gets an exception of its own
            if runtime.monotonic() - began > _SLICE_S:
                break
        asyncio.get_running_loop().call_later(_PAUSE_FACTOR * (runtime.monotonic() - began), self._refresh, outdated)
