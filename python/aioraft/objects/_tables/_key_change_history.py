"""`History` records at which entries an object's keys have recently changed, so that transactions detect conflicts.

It is a part of the `Journal`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, takewhile
from typing import Any, Final

from ..._core import Entry
from .._wire._transactions import KEY_CHARS_MAX

# Verdicts depend on these numbers, so all replicas and all later releases must use the same.
_KEYS_MAX: Final = 1 << 15
_KEYS_MIN: Final = 256
_SPAN_NS: Final = 60 * 10**9


def shortened(key: Any) -> Any:
    """Return the part of a key or prefix that counts. Long keys that begin alike conflict with each other."""
    return key[:KEY_CHARS_MAX] if type(key) is str else key


class Recent:
    """The last entry that has changed each key, for the entries after `horizon`.

    The keys are in two halves. The older one is dropped when the newer one is full, or a minute old.
    """

    __slots__ = ("_began", "_began_ns", "_newer", "_older", "horizon")

    def __init__(self, index: int, timestamp_ns: int) -> None:
        self.horizon = self._began = index
        self._began_ns = timestamp_ns
        self._older: dict[Any, int] = {}
        self._newer: dict[Any, int] = {}

    def note(self, key: str | int, entry: Entry) -> None:
        count = len(self._newer)
        if count >= _KEYS_MIN and (count >= _KEYS_MAX or entry.timestamp_ns >= self._began_ns + _SPAN_NS):
            self.rotate(entry)
        self._newer.pop(key, None)  # so that the dict is in the order of the indexes
        self._newer[key] = entry.index

    def rotate(self, entry: Entry) -> None:
        self.horizon, self._older, self._newer = self._began, self._newer, {}
        self._began, self._began_ns = entry.index, entry.timestamp_ns

    def index_of(self, key: object) -> int:
        """Return the index of the key's last change; 0 if none was recorded, or if it is forgotten."""
        return self._newer.get(key) or self._older.get(key, 0)

    def after(self, index: int) -> Iterator[Any]:
        """Iterate over the keys that have changed after this entry."""
        notes = chain(reversed(self._newer.items()), reversed(self._older.items()))
        return (key for key, _ in takewhile(lambda note: note[1] > index, notes))

    def save(self) -> tuple[Any, ...]:
        return self.horizon, self._began, self._began_ns, self._older, self._newer.copy()

    def restore(self, saved: list[Any]) -> None:
        self.horizon, self._began, self._began_ns, self._older, self._newer = saved

    def convert(self, convert: Callable[[Any], Any]) -> None:
        self._older, self._newer = (
            {convert(key): index for key, index in half.items()} for half in (self._older, self._newer)
        )


class History:
    """The changes of one object. A node begins to keep it when a transaction first reads the object there.

    It becomes replicated state with the first entry that has such a read (rule X2). So objects that no transaction
    reads have none.
    """

    __slots__ = ("_convert", "keys", "replicated_at", "resized", "resized_at")

    def __init__(self, entry: Entry, convert: Callable[[Any], Any] | None) -> None:
        """`convert` maps another build's plain key to this build's key: see `converter_of`."""
        self._convert = convert
        self.restore(None, entry)

    def restore(self, saved: list[Any] | None, entry: Entry) -> int:
        """Continue from a snapshot that was taken after `entry`. Return the object's `changed_at`."""
        self.replicated_at: int | None = None
        """After this entry, all replicas have the same history."""
        self.note_all(entry)
        changed_at = entry.index
        if saved is not None:
            self.replicated_at, changed_at, self.resized_at, keys, has_plain_keys, *resized = saved
            self.keys.restore(keys)
            if resized:
                self.resized.restore(*resized)
            if has_plain_keys and self._convert is not None:
                self.keys.convert(self._convert)
        return changed_at

    def save(self, changed_at: int, *, is_former: bool) -> tuple[Any, ...]:
        """Return the history for a snapshot.

        With `is_former` it has the layout of earlier releases, without `resized`.
        """
        saved = self.replicated_at, changed_at, self.resized_at, self.keys.save(), self._convert is None
        return saved if is_former else (*saved, self.resized.save())

    def replicate(self, entry: Entry) -> None:
        """Make the history replicated state, from `entry` on."""
        self.replicated_at = entry.index
        self.keys.rotate(entry)
        self.resized.rotate(entry)

    def note_all(self, entry: Entry) -> None:
        """Record that `entry` may have changed every key."""
        self.keys = Recent(entry.index, entry.timestamp_ns)
        self.resized_at = entry.index
        self.forget_resized(entry)

    def forget_resized(self, entry: Entry) -> None:
        self.resized = Recent(entry.index, entry.timestamp_ns)
        """The keys that were added or removed. Snapshots have them once the log has a registry."""

    def has_changed(self, key: object, index: int) -> bool:
        """Whether the key may have changed after the entry `index`."""
        if self._convert is not None:
            key = self._convert(key)
        return index < self.keys.horizon or index < self.keys.index_of(key)
