"""Builds the messages that say how a type has changed, and what the program must declare.

None of them shows a value.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ...._binding._codec._schemas import Schema

WHOLE_VALUE: Final = "the value"
"""Stands for the name of a field, where a problem concerns the value as a whole."""


class Place(NamedTuple):
    """Where in a value a change is."""

    name: str
    """The location's name in messages, such as "Item.count"."""
    record: Schema | None = None
    """The record that has this field. Its migration could convert the field."""

    @classmethod
    def of_field(cls, record: Schema, key: str) -> Place:
        return cls(f"{record}.{key}", record)

    def type_to_migrate(self, part: Schema) -> Schema | None:
        """Return the type whose migration could convert `part`. A builtin type has no name, and so no migrations."""
        return part if part.name else self.record


def swap_message(record: Schema, gone: str, added: str) -> str:
    """Return the message for a record that has lost one field and gained another, which may be an undeclared rename."""
    return (
        f"{record}.{gone} is gone and {record}.{added} is new, so the stored {gone} would be lost if the field was "
        f'renamed: if it was not, declare aioraft.removed({record}, "{gone}"); otherwise {remedy_for(record)}'
    )


def change_message(old: Schema, new: Schema, place: Place) -> str:
    to_migrate = place.record or next((member for member in new.members if member.name), None)
    return f"{place.name} was {old} and is {new} now: {remedy_for(to_migrate)}"


def newer_version_message(name: str, stored: int, local: int) -> str:
    return f"{name} was stored in version {stored}, and this build has version {local}: run the newer build"


def missing_migration_message(name: object, stored_version: int) -> str:
    return f"{name} was stored in version {stored_version}: declare its migration to version {stored_version + 1}"


def remedy_for(to_migrate: Schema | None) -> str:
    """Return how to declare the next migration of a type. None stands for a builtin type, which needs a name first."""
    if to_migrate is None:
        return (
            'name the new type, as in Name = Annotated[..., "name"], and convert stored values by a function with '
            "@aioraft.migration(Name, version=2)"
        )
    return (
        f"convert stored values by a function with @aioraft.migration({to_migrate}, version={to_migrate.version + 1})"
    )


def remedy_for_added(record: Schema, key: str) -> str:
    return f"declare what older values read as, by aioraft.added({record}, {key}=...), or {remedy_for(record)}"
