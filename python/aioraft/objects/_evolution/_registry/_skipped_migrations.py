"""`SkippedMigrations`: which classes have run without a migration of a base class, so that a new such case is refused.

A subclass with migrations of its own counts its own versions. So a migration that its base gets later does not run for
it, and its stored values are read unconverted. Running it unasked would be as wrong: a program that has dealt with
this in another function would convert twice.

The subclass's shape does not change by that, so its fingerprint does not show that the build is new. Each node
therefore announces what each of its classes skips, and the log remembers the first that it has heard. No entry's effect
depends on this record, and format 7's first release does not keep it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ..._classes._replicated import Replicated
from .._describe._migrations import SkippedMigration
from .._own_classes._types import local_types_of


class SkippedMigrations:
    def __init__(self, declared: Iterable[Replicated]) -> None:
        """`declared` has the objects of this build."""
        self._local: dict[str, set[SkippedMigration]] = {}
        for target in declared:
            for name, skipped in local_types_of(target._schema()).skipped_migrations.items():
                self._local.setdefault(name, set()).update(skipped)
        self._accepted: dict[str, list[str]] = {}
        """What each class has skipped in the first accepted build that has announced it, by the class's name."""

    @property
    def announced(self) -> dict[str, list[str]]:
        """`Announcement.skipped_migrations` of this node. It also lists the classes that skip nothing."""
        return {name: sorted(skip.label for skip in skipped) for name, skipped in sorted(self._local.items())}

    @property
    def is_any_skipped(self) -> bool:
        """Whether a class of this build lacks a migration of its base."""
        return any(self._local.values())

    def receive(self, announced: Mapping[str, Sequence[str]], *, has_new_shapes: bool) -> None:
        """Record the classes that a node announces for the first time, unless its build is refused for them.

        What such a class skips may be old: it has run so before aioraft kept this record, or has no stored values yet.
        Only if the build `has_new_shapes` is it known to be a new one.
        """
        for name, labels in announced.items():
            if not (labels and has_new_shapes):
                self._accepted.setdefault(name, [*labels])

    def first_new(self, *, has_new_shapes: bool) -> SkippedMigration | None:
        """Return a migration that this build skips, and that the builds before it have not."""
        for name, skipped in self._local.items():
            for skip in sorted(skipped):
                accepted = self._accepted.get(name)
                is_new = has_new_shapes if accepted is None else skip.label not in accepted
                if is_new:
                    return skip
        return None

    def save(self) -> Any:
        return self._accepted

    def restore(self, saved: Any) -> None:
        self._accepted = saved
