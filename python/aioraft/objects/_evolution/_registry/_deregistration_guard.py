"""`UsedFeatures`: keeps a new build from taking an object out of the registry while it needs to be there (rule E15).

Some calls, such as `Queue.submit`, exist only for registered objects. If an application that uses one gave its object
a command of its own, the call would begin to fail in the middle of a deployment. So that build is refused at its start.

No entry's effect depends on this record.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, Final

from ..._classes._replicated import Replicated
from ..._compat.old_announcement_format import digest_of_commands
from ..._wire._announcements import Announcement
from ._registered_object import RegisteredObject

_FEATURES_BY_TABLE: Final = {"_job_numbers": "submit", "_end_dates": "a date as ttl", "_by_subject": "publish"}


def _features_of(registered: RegisteredObject | None) -> list[str]:
    """Return the features of the registry that entries have used on an object, by their names for users.

    Format 6 leaves the record out of its snapshots. So a feature also counts if a table that only it fills has rows.
    """
    if registered is None:
        return []
    target = registered.target
    shown_by_rows = [feature for table, feature in _FEATURES_BY_TABLE.items() if getattr(target, table, None)]
    return sorted({*target._registry_features, *shown_by_rows})


class UsedFeatures:
    """Records which custom classes have run, since only a new one may be refused.

    A class is identified by its object's name, and a digest of the names of its commands.
    """

    def __init__(self) -> None:
        self._accepted: set[tuple[str, int]] = set()
        """The custom classes that have run. They must always start again."""
        self._from_format_6: set[tuple[str, int]] = set()
        """The custom classes that have run under earlier releases, to which a subclass with a query was one too."""

    def receive(
        self,
        announcement: Announcement,
        objects: Mapping[str, RegisteredObject],
        registrable_before: Container[str] | None,
    ) -> None:
        """Record the custom classes in an announcement that must be able to start again.

        `registrable_before` is from the same node's previous announcement, if there is one.
        """
        for name, commands in announcement.commands.items():
            identity = name, digest_of_commands(commands)
            is_custom_class = name not in announcement.fingerprints
            if not announcement.protects_used_features:  # its release starts with any class
                if is_custom_class:
                    self._from_format_6.add(identity)
            elif is_custom_class:
                if identity in self._from_format_6 or not _features_of(objects.get(name)):
                    self._accepted.add(identity)
            elif registrable_before is not None and name not in registrable_before:
                # The node's class has become registrable, as by an upgrade of aioraft. Its record would now admit a
                # subclass with a new field, which has the same commands.
                self._from_format_6.discard(identity)

    def why_refused(self, name: str, registered: RegisteredObject, custom_object: Replicated) -> str | None:
        """Return why this build's custom class must not take an object."""
        identity = name, digest_of_commands(custom_object._schema().listed)
        features = _features_of(registered)
        if not features or identity in self._accepted or identity in self._from_format_6:
            return None
        return (
            f"{name!r} would lose what the application uses: {', '.join(features)}. A {registered.kind} with commands "
            "or fields of its own, or with a second name, lacks that. Keep it as it was, and write the command as a "
            "transaction; or give the new object another name. Queries of your own are no obstacle, unless another "
            "object has this one as an attribute"
        )

    def save(self, objects: Mapping[str, RegisteredObject]) -> dict[str, Any]:
        by_name = {name: _features_of(registered) for name, registered in objects.items()}
        used = {name: features for name, features in by_name.items() if features}
        return {"accepted": sorted(self._accepted), "former": sorted(self._from_format_6), "used": used}

    def restore(self, saved: Mapping[str, Any], objects: Mapping[str, RegisteredObject]) -> None:
        self._accepted = {(name, digest) for name, digest in saved["accepted"]}
        self._from_format_6 = {(name, digest) for name, digest in saved["former"]}
        for name, registered in objects.items():
            registered.target._registry_features = tuple(saved["used"].get(name, ()))
