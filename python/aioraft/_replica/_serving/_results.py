"""`Results`: runs the queries that are watched on a node again when what they read changes."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from ..._runtime import runtime
from ..._transactions._scopes import ready_made_methods, scope_of
from ..._wire._outcomes import digest_of
from ..._wire._transactions import KEY
from ...objects._collections._ready_made import Map
from ...objects._declarations import ready_made_base
from ...objects._watching._waiting import Waiters

if TYPE_CHECKING:
    from ..._wire._questions import RunQuery
    from ...objects._classes._replicated import Replicated
    from .._contents._lookup import Lookup

__all__ = ["OWN", "Results"]

OWN: Final = -1
"""The generation of this build, which changes when an object enters the catalog."""

_SLICE_S: Final = 0.001
_PAUSE_FACTOR: Final = 3
"""Watched queries run in slices, each followed by a pause this many times as long. So they take a bounded share of the
event loop, however many there are, and however often their objects change."""


_Key: TypeAlias = str | int | None
"""The only key of its object's tables that a query reads. None if it may read anything."""


def _key_of(target: Any, query: str, arguments: Sequence[Any]) -> _Key:
    if scope_of(target, query) != KEY or query not in ready_made_methods(target.__class__):
        return None
    key = target._encode_key(arguments[0]) if ready_made_base(target.__class__) is Map else arguments[0]
    return key if type(key) in (str, int) else None


class _Result:
    """The result of one query with its arguments, which all its watchers share."""

    def __init__(self, watched: _Watched, asked: RunQuery, waiters: Waiters) -> None:
        self._watched, self._asked, self.waiters = watched, asked, waiters
        self.watchers = 0
        self.key: _Key = None
        self.version: int | None = None
        """That of its object when the query has last run. None if it must run again."""
        self.data = self.digest = b""
        self.is_true = False

    def refresh(self, lookup: Lookup) -> None:
        """Run the query, unless what it reads is unchanged. Raises what the query raises."""
        if self.version is None or (self.key is None and self.version != self._watched.version):
            name, query, encoded, generation = self._asked
            if generation == OWN:
                generation = lookup.generation(lookup.target(name))
            target, signature = lookup.query(name, query, generation)
            arguments = signature.read_arguments(encoded)
            value = signature.function(target, *arguments)
            data = signature.write(value)
            # An object may have further names, but its tables report under one.
            self._watched.file(self, target, _key_of(target, query, arguments) if name == target._name else None)
            if data != self.data:
                self.is_true, self.data, self.digest = signature.is_true(value), data, digest_of(data)
                self.waiters.wake()
            self.version = self._watched.version


class _Watched:
    """The results of one object."""

    def __init__(self, outdate: Callable[[Iterable[_Result]], None]) -> None:
        self._outdate = outdate
        self.results: dict[RunQuery, _Result] = {}
        self.by_key: dict[_Key, dict[_Result, None]] = {}
        self.version = 0
        """Counts the changes of the object."""
        self._reporting: Replicated | None = None

    def file(self, result: _Result, target: Replicated, key: _Key) -> None:
        self._unfile(result)
        result.key = key
        self.by_key.setdefault(key, {})[result] = None
        if key is not None and target is not self._reporting:
            self._listen_to(target)

    def remove(self, asked: RunQuery) -> None:
        self._unfile(self.results.pop(asked))
        if not self.results:
            self._listen_to(None)

    def note_key(self, key: _Key) -> None:
        """This key has changed; with None, any."""
        if results := self.results.values() if key is None else self.by_key.get(key):
            self._outdate(results)

    def _unfile(self, result: _Result) -> None:
        if result in (alike := self.by_key.get(result.key, {})):
            del alike[result]
            if not alike:
                del self.by_key[result.key]

    def _listen_to(self, target: Replicated | None) -> None:
        for owner, hook in ((self._reporting, None), (target, self.note_key)):
            for table in () if owner is None else owner._schema().tables:
                if (found := vars(owner).get(table)) is not None:  # a copy that has moved away has none
                    found._on_change = hook
        self._reporting = target


class Results:
    """The queries for whose results tasks and clients wait at this node."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup
        self.watched: dict[str, _Watched] = {}
        """By the names of their objects."""
        self._changed: dict[_Watched, None] = {}
        self._due: dict[_Result, None] = {}
        """The next round of slices refreshes these, and the results of `_changed` that have no key."""
        self._is_scheduled = False

    async def next(self, asked: RunQuery, seen: bytes | None) -> bytes:
        """Return the encoded result of a query once its digest differs from `seen`; with None, once it is true."""
        name, target = asked.target, self._lookup.target(asked.target)
        if self._lookup.is_own(name, asked.generation):
            asked = asked._replace(generation=OWN)
        watched = self.watched[name] = self.watched.get(name) or _Watched(self._outdate)
        result = watched.results[asked] = watched.results.get(asked) or _Result(watched, asked, Waiters(target))
        result.watchers += 1
        try:
            while True:
                result.refresh(self._lookup)
                if result.is_true if seen is None else result.digest != seen:
                    return result.data
                await result.waiters.wait()
        finally:
            result.watchers -= 1
            if not result.watchers:
                watched.remove(asked)
                if not watched.results:
                    del self.watched[name]

    def note_changed(self, names: Iterable[str]) -> None:
        """These objects may have changed. Their tables report the keys."""
        for name in sorted(self.watched.keys() & names):
            watched = self.watched[name]
            watched.version += 1
            if None in watched.by_key:
                self._changed[watched] = None
                self._schedule()

    def note_replaced(self, names: Iterable[str]) -> None:
        """Any key of these objects may have another value, or be read in another way."""
        for name in sorted(self.watched.keys() & names):
            self.watched[name].note_key(None)

    def _outdate(self, results: Iterable[_Result]) -> None:
        for result in results:
            result.version = self._due[result] = None
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._refresh, deque[_Result]())

    def _refresh(self, outdated: deque[_Result]) -> None:
        began = runtime.monotonic()
        if not outdated:
            outdated.extend(self._due)
            outdated.extend(result for watched in self._changed for result in watched.by_key.get(None, ()))
            self._due.clear()
            self._changed.clear()
        if not outdated:
            self._is_scheduled = False
            return
        while outdated:
            result = outdated.popleft()
            try:
                if result.watchers:
                    result.refresh(self._lookup)
            except Exception:
                result.waiters.wake()  # each runs the query itself, and gets an exception of its own
            if runtime.monotonic() - began > _SLICE_S:
                break
        asyncio.get_running_loop().call_later(_PAUSE_FACTOR * (runtime.monotonic() - began), self._refresh, outdated)
