"""`WatchedObjectQueries`: runs the queries that are watched on a node again when what they read changes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from ...._binding._replica._watch_refresh import RefreshRounds
from ...._binding._replica._watch_result_cache import AnswerCache
from ...._binding._wire._outcomes import digest_of
from ..._apply_progress import Progress
from ..._classes._replicated import Replicated
from ..._collections._ready_made import Map
from ..._evolution._registry._lookup import Lookup
from ..._ready_made_bases import ready_made_base, ready_made_methods
from ..._tables._large_results import Listing
from ..._transactions._read_scopes import scope_of
from ..._watching._waiting import Waiters
from ..._wire._queries import RunQuery
from ..._wire._transactions import KEY
from ..._wire._type_ids import parse_type_number
from .._change_journal import Journal

LOCAL_TYPES: Final = -1
"""Stands for the type number of this build, which changes when an object enters the registry."""

_Key: TypeAlias = str | int | None
"""The only key of its object's tables that a query reads. None if it may read anything."""


def _key_of(target: Any, query: str, arguments: Sequence[Any]) -> _Key:
    """Return the only key that a call of a query reads, or None if it may read anything."""
    if scope_of(target, query) != KEY or query not in ready_made_methods(target.__class__):
        return None
    key = target._aioraft_sole_row_key(arguments[0]) if ready_made_base(target.__class__) is Map else arguments[0]
    return key if type(key) in (str, int) else None


class _WatchedResult:
    """The result of one query with its arguments, which all its watchers share."""

    def __init__(self, watched: _WatchedObject, asked: RunQuery, waiters: Waiters) -> None:
        self._watched = watched
        self._asked = asked
        self.waiters = waiters
        self.watchers = 0
        self.key: _Key = None
        self.changed_at: int | None = None
        """The object's `Trail.changed_at` when the query last ran. None if it must run again."""
        self.digest = b""
        self.cache = AnswerCache[bytes]()
        self.is_true = False

    def refresh(self, lookup: Lookup, *, is_wanted: bool = False) -> None:
        """Run the query if what it reads has changed, or if its result `is_wanted` back in the cache.

        Raises what the query raises.
        """
        has_changed = self.key is None and self.changed_at != self._watched.trail.changed_at
        if is_wanted or has_changed or self.changed_at is None:
            name, query, encoded, type_number = self._asked
            is_local = type_number == LOCAL_TYPES
            type_id = lookup.local_type_id(lookup.target(name)) if is_local else parse_type_number(type_number)
            target, signature = lookup.query(name, query, type_id)
            arguments = signature.read_arguments(encoded)
            value = signature.function(target, *arguments)
            is_long = type(value) is Listing
            data = value.written_by(signature.write).encoded(copies=3) if is_long else signature.write(value)
            self._watched.file(self, target, _key_of(target, query, arguments))
            digest = self.digest if data == self.cache.answer else digest_of(data)
            if digest != self.digest:
                self.is_true, self.digest = is_long or signature.is_true(value), digest
                self.cache.put(data, len(data))
                self.waiters.wake()
            elif is_wanted:
                self.cache.put(data, len(data))
            self.changed_at = self._watched.trail.changed_at


class _WatchedObject:
    """The watched results of one object, indexed by the key that each reads."""

    def __init__(self, journal: Journal, name: str) -> None:
        self._journal, self.trail = journal, journal.trails[name]
        self.trail.is_read = True
        self.results: dict[RunQuery, _WatchedResult] = {}
        self.by_key: dict[object, dict[_WatchedResult, None]] = {}
        self.changed_at = self.trail.changed_at
        """The object's `Trail.changed_at` at the last refresh round."""
        self._connected: Replicated | None = None

    def file(self, result: _WatchedResult, target: Replicated, key: _Key) -> None:
        """Index a result under the key that it reads, and have the journal report the changes of that key."""
        self._unfile(result)
        result.key = key
        self.by_key.setdefault(key, {})[result] = None
        if key is not None and target is not self._connected:
            self._connected, self.trail.awaited = target, self.by_key
            self._journal.connect(target)

    def remove(self, asked: RunQuery) -> None:
        self._unfile(self.results.pop(asked))
        if not self.results and self._connected is not None:
            self._journal.connect(self._connected)

    def _unfile(self, result: _WatchedResult) -> None:
        if result in (alike := self.by_key.get(result.key, {})):
            del alike[result]
            if not alike:
                del self.by_key[result.key]


class WatchedObjectQueries:
    """The queries for whose results tasks and clients wait at this node."""

    def __init__(self, progress: Progress, lookup: Lookup, journal: Journal) -> None:
        self._lookup = lookup
        self._journal = journal
        self.watched: dict[str, _WatchedObject] = {}
        """The watched objects, by their names."""
        self._due: dict[_WatchedResult, None] = {}
        """The next refresh round runs these queries, and those of changed objects that read no single key."""
        self._rounds = RefreshRounds(progress, self._take_outdated, self._refresh)

    async def next(self, asked: RunQuery, seen: bytes | None) -> bytes:
        """Return the encoded result of a query once its digest differs from `seen`; with None, once it is true."""
        name = (target := self._lookup.target(asked.target))._name  # it may have several
        if self._lookup.has_local_types(asked.target, parse_type_number(asked.type_number)):
            asked = asked._replace(type_number=LOCAL_TYPES)
        watched = self.watched[name] = self.watched.get(name) or _WatchedObject(self._journal, name)
        result = watched.results[asked] = watched.results.get(asked) or _WatchedResult(watched, asked, Waiters(target))
        result.watchers += 1
        try:
            while True:
                result.refresh(self._lookup)
                has_news = result.is_true if seen is None else result.digest != seen
                if not has_news:
                    await result.waiters.wait()
                elif result.cache.answer is None:
                    result.refresh(self._lookup, is_wanted=True)
                else:
                    return result.cache.answer
        finally:
            result.watchers -= 1
            if not result.watchers:
                result.cache.clear()
                watched.remove(asked)
                if not watched.results:
                    del self.watched[name]

    def read_journal(self) -> None:
        """Schedule a refresh of the results whose data has changed. Call this after entries were applied."""
        for watched in self.watched.values():
            if touched := watched.trail.touched:
                self._outdate(result for key in touched for result in watched.by_key.get(key, ()))
                touched.clear()
            if watched.changed_at != watched.trail.changed_at and None in watched.by_key:
                self._rounds.schedule()

    def invalidate_field_queries(self) -> None:
        """Refresh the results that may read fields, because those of any object may have changed without a command."""
        for watched in self.watched.values():
            self._outdate(watched.by_key.get(None, ()))

    def invalidate_objects(self, names: Iterable[str]) -> None:
        """Refresh all results of these objects, because any key may have another value, or be read in another way."""
        for name in sorted(self.watched.keys() & names):
            self._outdate(self.watched[name].results.values())

    def _outdate(self, results: Iterable[_WatchedResult]) -> None:
        for result in results:
            result.changed_at = self._due[result] = None
        self._rounds.schedule()

    def _take_outdated(self) -> list[_WatchedResult]:
        outdated = list(self._due)
        self._due.clear()
        for watched in self.watched.values():
            if watched.changed_at != watched.trail.changed_at:
                watched.changed_at = watched.trail.changed_at
                outdated.extend(watched.by_key.get(None, ()))
        return outdated

    def _refresh(self, result: _WatchedResult) -> None:
        try:
            if result.watchers:
                result.refresh(self._lookup)
        except Exception:
            result.waiters.wake()  # each runs the query itself, and gets an exception of its own
