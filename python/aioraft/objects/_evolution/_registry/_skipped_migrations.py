"""`SkippedMigrations`: finds a migration that a base class has newly got, and that a subclass would skip.

A subclass with migrations of its own counts its own versions. So a migration that its base gets later does not run for
it, and its stored values are read unconverted. Running it unasked would be as wrong: a program that has dealt with
this in another function would convert twice.

The subclass's schema does not change by that, so its fingerprint does not show that the build is new. Each node
therefore announces the migrations of each class's bases, and the log remembers the first such announcement. No entry's
effect depends on this record, and format 7's first release does not keep it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..._classes._replicated import Replicated
from ..._wire._announcements import Announcement, BaseMigrations
from .._custom_classes._types import local_types_of
from .._describe._migrations import SkippedMigration, skipped_migrations, versions_of_bases


class SkippedMigrations:
    """Compares the base-class migrations that this build skips with those of the first accepted build."""

    def __init__(self, declared: Mapping[str, Replicated]) -> None:
        """`declared` has the objects of this build."""
        self._classes = {name: local_types_of(target._schema()).stored_classes for name, target in declared.items()}
        """The stored classes of each object."""
        self._skipped: set[SkippedMigration] = set()
        versions = dict[str, list[int]]()
        for cls in {cls for classes in self._classes.values() for cls in classes}:
            self._skipped.update(skipped_migrations(cls))
            versions.setdefault(cls.__name__, []).extend(versions_of_bases(cls))
        skipping = {skip.subclass for skip in self._skipped}
        self.announced = {name: BaseMigrations(sorted(versions[name]), name in skipping) for name in sorted(versions)}
        """`Announcement.base_migrations` of this node. It also lists the classes whose bases have none."""
        self._accepted: dict[str, list[int]] = {}
        """The `BaseMigrations.versions` of each class, in the first accepted build that has announced it."""
        self.refused_on_node: set[SkippedMigration] = set()
        """The skipped migrations that any log of this node has found to be new.

        A running node's logs share this set.
        """

    @property
    def is_any_skipped(self) -> bool:
        """Whether a class of this build lacks a migration of its base."""
        return bool(self._skipped)

    def receive(self, announcement: Announcement, *, has_new_schemas: bool) -> None:
        """Record the classes that a node announces for the first time, unless its build is refused for them.

        What such a class skips may be old: it has run so before aioraft kept this record, or has no stored values yet.
        The build is known to be a new one only if it `has_new_schemas`, or another group has refused it.
        """
        if not announcement.base_migrations:
            # An earlier release may be running, which accepts any build. What it has run must start again afterwards.
            for name in announcement.commands:
                for cls in self._classes.get(name, ()):
                    self._accepted.pop(cls.__name__, None)
        refused_classes = {skip.subclass for skip in self.refused_on_node}
        for name, (versions, is_any_skipped) in announcement.base_migrations.items():
            if not (is_any_skipped and (has_new_schemas or name in refused_classes)):
                self._accepted.setdefault(name, versions)

    def first_new(self, *, has_new_schemas: bool) -> SkippedMigration | None:
        """Return a migration that this build skips, and that the first accepted build has not had at all."""
        for skip in sorted(self._skipped):
            accepted = self._accepted.get(skip.subclass)
            if accepted is None:
                is_new = has_new_schemas or skip in self.refused_on_node
            else:  # several bases may have a migration with that version
                is_new = self.announced[skip.subclass].versions.count(skip.version) > accepted.count(skip.version)
            if is_new:
                return skip
        return None

    def save(self) -> Any:
        return self._accepted

    def restore(self, saved: Any) -> None:
        self._accepted = saved
