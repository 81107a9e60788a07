"""*Shortcuts* take the commonest calls straight to the rows: `Dict.put`, `Topic.publish`, and a client's `Dict.get`.

The methods of those classes say what the calls do, and a subclass may override their steps. A shortcut, in Rust, takes
only the entries for which these steps come down to storing rows, and stops before any other one. So it must not matter
which replica takes it for which entry: test_shortcuts.py and test_effects.py compare both ways.
"""

from __future__ import annotations

from typing import Any, Protocol, cast

from ..._binding._wire._outcomes import Encoded
from ..._core import Entry, PublishShortcut, PutShortcut, Rows, read_get
from .._classes._methods import Method
from .._collections._dict import Dict
from .._evolution._convert._prefix import NIL
from .._evolution._convert._translation import Misfit
from .._evolution._registry._adapters import AdaptedSignature
from .._evolution._registry._lookup import Lookup
from .._progress import Progress
from .._topics._messages import ORIGIN
from .._topics._topic import Topic
from .._wire._registry import NO_LIMITS
from .._wire._type_ids import parse_type_number


class Shortcut(Protocol):
    """That of one command of one object, for the entries with one header."""

    def apply(self, entries: list[Entry], start: int, due: float) -> int:
        """Apply entries from `start` on, before the replicated time `due`. Return how many. Each result is None."""
        ...


def shortcut_for(method: Method, progress: Progress) -> Shortcut | None:
    """Return the shortcut for the entries of a method, if it has one."""
    # Only in the registry do the values stay encoded. A subclass that overrides a step of a command is never there.
    if not isinstance(method.signature, AdaptedSignature):
        return None
    adapter = method.signature.adapter
    if not (adapter.is_typed or adapter.stores_as_sent):  # the values of a caller without types are encoded again
        return None
    if adapter.replica_schema.cls is Dict and method.command == "put":
        return Puts(cast("Dict[Any]", method.target), PutShortcut(method.head, adapter.prefix), progress)
    if adapter.replica_schema.cls is Topic and method.command == "publish":
        return Publishes(cast("Topic[Any]", method.target), PublishShortcut(method.head, adapter.prefix))
    return None


def answer_get(lookup: Lookup, question: bytes) -> Encoded | None:
    """Answer a client's question if it is a `Dict.get` that only returns a row. Raises `ConfigError`."""
    if (asked := read_get(question)) is None:
        return None
    name, key, type_number = asked
    target, signature = lookup.query(name, "get", parse_type_number(type_number))
    if type(signature) is not AdaptedSignature or signature.adapter.replica_schema.cls is not Dict:
        return None
    if signature.unfiltered is not None:  # it may have to hide a key whose date has come
        return None
    row = cast("Dict[Any]", target)._items._rows.get(key)
    try:
        return Encoded(None, NIL if row is None else signature.adapter.to_caller(row))
    except Misfit:  # the client gets the value with its history, to migrate it or to say what is wrong
        return None


class Puts:
    """The `Shortcut` of `Dict.put`."""

    def __init__(self, target: Dict[Any], native: PutShortcut, progress: Progress) -> None:
        self.target, self._native, self._progress = target, native, progress

    def apply(self, entries: list[Entry], start: int, due: float) -> int:
        target, items = self.target, self.target._items
        if target._cache_limits is not NO_LIMITS:  # a cache may have to drop keys after each entry
            return 0
        record, changes = items._record, target._changes
        size_before = len(items._rows)
        has_readers = record is not None or changes.is_watched
        count, described = self._native.apply_entries(entries, start, due, self._tables(), has_readers)
        items._keys_version += len(items._rows) - size_before
        for position, (key, value, before) in enumerate(described, start):
            self._progress.entry = entries[position]
            if record is not None:
                record("add" if before is None else "put", key, before)
            if changes.is_watched:
                changes.add(key, items._read(value))
        return count

    def row_of_step(self, step: bytes) -> tuple[str, bytes] | None:
        """Return the key and the value that a step of a transaction stores, if it does nothing else and cannot fail."""
        return self._native.row_of_step(step, self._tables())

    def _tables(self) -> tuple[Rows, Rows, Rows]:
        """Looked up each time, because `clear` and a restore replace the rows."""
        target = self.target
        return target._items._rows, target._ends._rows, target._end_dates._rows


class Publishes:
    """The `Shortcut` of `Topic.publish`."""

    def __init__(self, target: Topic[Any], native: PublishShortcut) -> None:
        self._target, self._native = target, native

    def apply(self, entries: list[Entry], start: int, due: float) -> int:
        topic, items = self._target, self._target._items
        needs_salt = topic._newest == ORIGIN
        needs_alarm = topic._cache_limits.max_age_ms and topic._alarm is None
        if needs_salt or needs_alarm or items._record is not None:  # the journal needs each dropped message
            return 0
        tables = items._rows, topic._by_subject._rows, topic._dropped._rows
        published = self._native.apply_entries(entries, start, due, tables, topic._row_limits(), topic._newest)
        if published:
            items._keys_version += 1
            _, topic._newest = published[-1]
            topic._audience.note_all(published)
        return len(published)
