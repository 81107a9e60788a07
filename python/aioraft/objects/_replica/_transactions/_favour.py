"""`Favours`: the right of way of transactions that keep conflicting (rule X4). It is replicated state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

from ..._wire._ranges import Ranges
from ..._wire._transactions import KEY, KEYS, PREFIX, RANGE, SIZE, WHOLE, Commit, Read

_FAVOURED_MAX: Final = 16

Written: TypeAlias = dict[Any, bool] | None
"""The keys that steps change in one object, and whether each comes or goes. None if that may be any."""


class Favoured:
    def __init__(self, age: tuple[int, int], until: float, reads: Iterable[Read]) -> None:
        self.age, self.until = age, until
        self.reads = dict.fromkeys(reads)
        self.objects: dict[str, list[Read]] = {name: [] for name, _, _ in self.reads}
        """The objects that it reads, each with the reads of more than one key."""
        for read in self.reads:
            if read[1] != KEY:
                self.objects[read[0]].append(read)
        self._ranges = {
            name: (Ranges(it for it in wide if it[1] in (PREFIX, RANGE)), Ranges(it for it in wide if it[1] == KEYS))
            for name, wide in self.objects.items()
        }

    def spoiled_by(self, name: str, written: Written) -> Read | None:
        """Return what these changes of an object would change of its reads."""
        if name not in self.objects:
            return None
        if written is None or (name, WHOLE, None) in self.reads:
            return name, WHOLE, None
        values, keys = self._ranges[name]
        for key, resizes in written.items():
            is_counted = resizes and ((name, SIZE, None) in self.reads or keys.covering(key))
            if is_counted or (name, KEY, key) in self.reads or values.covering(key):
                return name, KEY, key
        return None

    def overlaps(self, read: Read) -> bool:
        """The rule of format 5, which holds until the log has a registry."""
        name, scope, _ = read
        return name in self.objects and (scope != KEY or bool(self.objects[name]) or read in self.reads)


class Favours:
    def __init__(self) -> None:
        self.all: list[Favoured] = []
        """The oldest first."""

    def older_than(self, commit: Commit, now: float) -> list[Favoured]:
        self.all = [it for it in self.all if it.until > now]
        return [it for it in self.all if it.age < commit.age]

    def note_conflict(self, commit: Commit, changed: Read, now: float, *, is_former: bool) -> None:
        older = self.older_than(commit, now)
        if is_former:
            if commit.favour_s and not older:
                self.all = [Favoured(commit.age, now + commit.favour_s, commit.reads)]
            return
        # If its favour has not helped, plain commands may be the cause. Then it must not hold up others for ever.
        is_useless = any(changed in it.reads for it in self.all if it.age <= commit.age)
        self.end(commit)
        if commit.favour_s and not is_useless:
            self.all.insert(len(older), Favoured(commit.age, now + commit.favour_s, commit.reads))
            del self.all[_FAVOURED_MAX:]

    def end(self, commit: Commit) -> None:
        self.all = [it for it in self.all if it.age != commit.age]

    def save(self) -> Iterator[tuple[Any, ...]]:
        return (("favoured", it.age, it.until, list(it.reads)) for it in self.all)

    def restore(self, age: Any, until: float, reads: list[Any]) -> None:
        self.all.append(Favoured(tuple(age), until, [tuple(read) for read in reads]))
