"""`Priorities`: the right of way of transactions that keep conflicting (rule X4). It is replicated state.

A commit that conflicts may ask for priority. For the time that it names, the replicas then reject each younger
transaction that would change what it has read, so that its next attempt can succeed. Single commands are never
rejected.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias

from ..._wire._key_ranges import Ranges
from ..._wire._transactions import KEY, KEYS, PREFIX, RANGE, SIZE, WHOLE, Age, Commit, Read

_PRIORITIES_MAX: Final = 16
"""So many transactions have priority at most: the oldest. Each commit is compared with all of them."""

WrittenKeys: TypeAlias = dict[Any, bool]
"""The keys that steps change in one object. The value is True if the key is added or removed, and not only
overwritten."""


class _ReadRanges(NamedTuple):
    """The ranges that a transaction has read in one object."""

    with_values: Ranges
    """Any write to a key in these changes the result."""
    keys_only: Ranges
    """Only a key that comes or goes does."""


class Priority:
    """The priority of one transaction."""

    def __init__(self, age: Age, until: float, reads: Iterable[Read]) -> None:
        self.age = age
        self.until = until
        """When it ends, in replicated time."""
        self.reads = dict.fromkeys(reads)
        self.wide_reads: dict[str, list[Read]] = {read.name: [] for read in self.reads}
        """For each object that the transaction has read: the reads that are about more than one key."""
        for read in self.reads:
            if read.scope != KEY:
                self.wide_reads[read.name].append(read)
        self._ranges = {
            name: _ReadRanges(
                with_values=Ranges(read for read in wide if read.scope in (PREFIX, RANGE)),
                keys_only=Ranges(read for read in wide if read.scope == KEYS),
            )
            for name, wide in self.wide_reads.items()
        }

    def has_read_whole(self, name: str) -> bool:
        return Read(name, WHOLE, None) in self.reads

    def changed_by(self, name: str, written: WrittenKeys | None) -> Read | None:
        """Return a part of the reads that writes to the object `name` would change; None if they change none.

        `written` is None if the writes may change any key.
        """
        if name not in self.wide_reads:
            return None
        if written is None or self.has_read_whole(name):
            return Read(name, WHOLE, None)
        ranges, has_read_size = self._ranges[name], Read(name, SIZE, None) in self.reads
        for key, comes_or_goes in written.items():
            read = Read(name, KEY, key)
            if read in self.reads or ranges.with_values.covering(key):
                return read
            if comes_or_goes and (has_read_size or ranges.keys_only.covering(key)):
                return read
        return None

    def overlaps(self, read: Read) -> bool:
        """Whether another transaction's read may be about the same keys. Only the rule without a registry asks this."""
        if read.name not in self.wide_reads:
            return False
        return read.scope != KEY or bool(self.wide_reads[read.name]) or read in self.reads


class Priorities:
    """The transactions that have priority now."""

    def __init__(self) -> None:
        self.all: list[Priority] = []
        """The oldest transaction first."""

    def older_than(self, commit: Commit, now: float) -> list[Priority]:
        """Return the priorities to which a commit must give way, and drop those that have ended."""
        self.all = [priority for priority in self.all if priority.until > now]
        return [priority for priority in self.all if priority.age < commit.age]

    def grant(self, commit: Commit, changed: Read, now: float) -> None:
        """A commit has conflicted over the read `changed`. Give it the priority that it asks for, if any."""
        older = self.older_than(commit, now)
        # If that read has changed although it had priority, single commands are the cause. More priority would not
        # help, and would hold up other transactions for ever.
        is_useless = any(changed in priority.reads for priority in self.all if priority.age <= commit.age)
        self.end(commit)
        if commit.priority_s and not is_useless:
            self.all.insert(len(older), Priority(commit.age, now + commit.priority_s, commit.reads))
            del self.all[_PRIORITIES_MAX:]

    def grant_without_registry(self, commit: Commit, now: float) -> None:
        """Give a conflicting commit priority in a log that format 5 may still apply: only the oldest gets it."""
        older = self.older_than(commit, now)
        if commit.priority_s and not older:
            self.all = [Priority(commit.age, now + commit.priority_s, commit.reads)]

    def end(self, commit: Commit) -> None:
        """End the priority of this commit's transaction, if it has one."""
        self.all = [priority for priority in self.all if priority.age != commit.age]

    def save(self) -> Iterator[tuple[Any, ...]]:
        """Yield a part of a snapshot for each priority. Its tag is a part of the stored format."""
        return (("favoured", priority.age, priority.until, list(priority.reads)) for priority in self.all)

    def restore(self, age: Any, until: float, reads: list[Any]) -> None:
        self.all.append(Priority(tuple(age), until, [Read(*read) for read in reads]))
