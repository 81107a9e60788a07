"""The encoded fields of replicated objects, and their initial values (`InitialFields`)."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from .._errors import ConfigError, describe_type
from ._replicated import Replicated
from ._values import decoder, encoder, writer

if TYPE_CHECKING:
    pass

__all__ = ["Fields", "InitialFields", "check_fields", "read_fields", "write_fields"]

Fields: TypeAlias = dict[str, bytes]

_SAVED_KEY: Final = ""
"""The key in `Fields` under which the result of `Replicated.save` is stored."""


def write_fields(target: Replicated) -> Fields:
    """Return the encoded fields of an object; raises TypeError if one cannot be encoded."""
    encoded: Fields = {}
    for name, write_field in target._schema().writers.items():
        try:
            encoded[name] = write_field(getattr(target, name))
        except (TypeError, ValueError, OverflowError) as error:
            raise _unreadable_field_error(target, name, error) from None
    encoded[_SAVED_KEY] = _saved_writer()(target.save())
    return encoded


@functools.cache
def _saved_writer() -> Callable[[object], bytes]:
    return writer(Any)


def check_fields(target: Replicated, names: Iterable[str]) -> None:
    """Raise TypeError if a field can be encoded, but not decoded again as its declared type."""
    known = target._schema().fields
    for name in known.keys() & set(names):
        try:
            known[name](encoder()(getattr(target, name)))
        except ValueError as error:
            raise _unreadable_field_error(target, name, error) from None


def read_fields(target: Replicated, fields: Fields) -> Any:
    """Set the fields of an object from encoded ones; return the argument for its `load`."""
    for name, decode in target._schema().fields.items():
        try:
            setattr(target, name, decode(fields[name]))
        except ValueError as error:
            raise ConfigError(
                f"an earlier build of the program has stored {type(target).__name__}.{name} with another type "
                f"({error}): give the field a name never used before"
            ) from error
    return decoder(Any)(fields[_SAVED_KEY])


def _unreadable_field_error(target: Replicated, name: str, error: Exception) -> TypeError:
    value = describe_type(getattr(target, name))
    return TypeError(
        f"{type(target).__name__}.{name} is {value}, which cannot be decoded as its declared type: {error}"
    )


class InitialFields:
    """The initial values of the fields of new objects. Each node writes its own values into the log, and all nodes use
    the values that come first there.

    So a default, or an argument of `__init__`, may differ between nodes, or change in a later build.
    """

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self._targets = targets
        of_object = {id(target): write_fields(target) for target in targets.values()}
        self.fields = {name: of_object[id(target)] for name, target in targets.items()}
        self._adopted: set[tuple[int, str]] = set()
        """The fields whose values are from the log, as (`id(object)`, field): an object can have several names."""
        self.logged_values: dict[str, Fields] = {}
        """All initial values from the log, including those of objects and fields that this build does not have."""

    def receive(self, logged: Mapping[str, Fields]) -> None:
        """Take the initial values from a node's note, for the fields that no earlier note had.

        A note is the entry in which a node lists the commands that its build knows (see `_caller`).

        No command has used these fields yet: a command waits for the notes of the voters, and a note that lists a
        command also has the fields that the command uses.
        """
        for name, fields in logged.items():
            before = self.logged_values.setdefault(name, {})
            fresh = {field: data for field, data in fields.items() if field not in before}
            before |= fresh
            if name in self._targets:
                self._adopt(name, fresh)

    def _adopt(self, name: str, fresh: Fields) -> None:
        initial, target = self.fields[name], self._targets[name]
        changed = {field: data for field, data in self._mark_adopted(name, fresh).items() if initial[field] != data}
        if changed:
            initial |= changed
            target.load(read_fields(target, write_fields(target) | changed))

    def restore(self, logged: dict[str, Fields]) -> None:
        """Replace the values from the log by those in a snapshot."""
        self.logged_values = logged
        self._adopted.clear()
        for name, fields in logged.items():
            if name in self._targets:
                self.fields[name] |= self._mark_adopted(name, fields)

    def _mark_adopted(self, name: str, fields: Fields) -> Fields:
        """Return the object's fields in `fields` that have no value from the log yet, and add them to `_adopted`."""
        key, known = id(self._targets[name]), self.fields[name]
        found = {field: data for field, data in fields.items() if field in known and (key, field) not in self._adopted}
        self._adopted.update((key, field) for field in found)
        return found
