"""Decodes the values of a registered object with this build's types, for the code of a subclass."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable
from typing import Any

from ...._binding._codec._schemas import schema_of
from ...._binding._codec._values import decoder, encoder
from ...._binding._errors import ConfigError, UnreadableValueError
from ..._classes._replicated import Replicated
from ..._classes._signature import Signature
from ..._ready_made_bases import key_hint, value_hint
from .._convert._opaque_values import value_in, with_value
from .._convert._schema_history import SchemaHistory
from .._convert._schema_prefix import split_prefix
from .._describe._error_hints import WHOLE_VALUE
from ._declarations import declaration_of
from ._registered_object import RegisteredObject


def revision_for(registered: RegisteredObject, local: Replicated) -> tuple[SchemaHistory, int]:
    """Return an object's history with the schema of this build's object `local`, and that schema's number in it."""
    declarations = [*filter(None, [declaration_of(local._schema())])]
    history = registered.history_with(declarations)
    return history, history.numbers[declarations[0].fingerprint]


def value_reader(registered: RegisteredObject, local: Replicated) -> Callable[[Any], Any]:
    """Return what decodes a stored value as the type of this build's object `local`. It raises ValueError."""
    history, number = revision_for(registered, local)
    hint = value_hint(local._schema())
    local_schema, read = schema_of(hint), decoder(hint)

    def read_value(stored: Any) -> Any:
        writers, data = split_prefix(bytes(stored))
        return read(history.migrating(writers, number, local_schema).of(data))

    return read_value


def on_decoded_values(registered: RegisteredObject, query: Signature) -> Signature:
    """Return a copy of a subclass's query, during which the object's tables decode their values."""
    read_value = value_reader(registered, registered.target)
    read_key = decoder(key_hint(registered.target._schema()))

    def read_row(read_encoded: Callable[[bytes], Any], data: bytes) -> Any:
        row = read_encoded(data)
        try:
            value = read_value(value_in(row))
            if registered.kind == "Map":  # its row also has the key, as builtin types
                return read_key(encoder()(row[0])), value
            return with_value(row, value)
        except ValueError as problem:
            message = f"{query.what} has met a value that its node's build cannot read: {problem}"
            raise UnreadableValueError(message, None, getattr(problem, "field", WHOLE_VALUE)) from None

    def run(target: Replicated, *args: Any) -> Any:
        with contextlib.ExitStack() as undo:
            for name, values in registered.value_tables.items():
                table = getattr(target, name)
                table._read = functools.partial(read_row, values.read)
                undo.callback(table._set_encoded, values)
            return query.function(target, *args)

    decoding = copy.copy(query)
    decoding.function = run
    return decoding


def check_caller(registered: RegisteredObject, query: Signature, history: SchemaHistory, number: int) -> None:
    """Raise `ConfigError` if a caller with the revision `number` would misread what a subclass's query returns.

    Such a query takes and returns its node's types, which a caller reads by the names of their fields.
    """
    has_classes = any(part.name for hint in (query.arguments, query.hint) for part in schema_of(hint).walk())
    if not has_classes:
        return
    if _migrations_and_renames(history, number) != _migrations_and_renames(
        *revision_for(registered, registered.target)
    ):
        raise ConfigError(
            f"the types of {query.what} have other migrations or renames on the node than in this client: run the same "
            "build in both"
        )


def _migrations_and_renames(history: SchemaHistory, number: int) -> tuple[int, set[tuple[str, str]]]:
    """Return all that changes the meaning of a field's name in a revision: migrations, and first and last keys."""
    renames = {
        (origin.first_key, key)
        for part in history.schemas[number].walk()
        for key, origin in part.origins.items()
        if origin.first_key != key
    }
    return history.revisions[number].migration_count, renames
