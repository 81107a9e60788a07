"""Takes an object out of the registry, and gives its state to the application's instance, its *successor*.

A build may give an object a class with commands of its own, other keys, or a second name. Once all members run that
build, one of them proposes the entry `RELEASE`, at which each replica decodes all rows.
"""

from __future__ import annotations

import contextlib
import functools
import types
from typing import Any

from ...._binding._codec._schemas import Schema, schema_of
from ...._binding._codec._values import builtin, decoder, encoder, raw
from ..._classes._replicated import Replicated, tables_of
from ..._ready_made_bases import key_hint
from ..._tables._table import Table
from .._convert._conversion import Conversion
from .._convert._opaque_values import value_in, with_value
from .._convert._schema_prefix import Writers, prefix_of, split_prefix
from .._convert._translation import Misfit
from .._custom_classes._types import local_types_of
from .._describe._encoding import load
from .._describe._migrations import TypeChanged
from .._registry._declarations import declaration_of
from .._registry._registered_object import RegisteredObject
from .._registry._registry import Registry, set_overrides_suspended
from .._registry._subclass_queries import revision_for, value_reader

# Before the entry is proposed


def why_no_successor(name: str, registered: RegisteredObject, successor: Replicated | None) -> str | None:
    """Return why the class of this build's object cannot take the state of a registered one."""
    declaration = None if successor is None else declaration_of(successor._schema())
    if successor is None or declaration is None or declaration.kind != registered.kind:
        found = "does not declare it" if successor is None else f"declares a {type(successor).__name__}"
        return (
            f"{name!r} is a {registered.kind}, and this build {found}: use another name, or drop it first with "
            "`aioraft drop`"
        )
    return next(iter(_key_conversion(name, registered, successor).refusals), None)


def why_unreadable(name: str, registered: RegisteredObject, successor: Replicated) -> str | None:
    """Return why `release` would fail at a stored value or key, and so stop every node. This reads all rows."""
    read_value = value_reader(registered, successor)
    try:
        for _, row in registered.stored_rows():
            read_value(value_in(row))
    except ValueError as problem:
        return f"a stored value of {name!r} cannot be read: {problem}"

    convert_key, read_key = _key_conversion(name, registered, successor).convert, decoder(key_hint(successor._schema()))
    try:
        for key in registered.stored_keys():
            converted = convert_key(encoder()(key))
            if registered.kind == "Map":  # a `Set` keeps its elements as builtin types, and never decodes them
                read_key(converted)
    except (TypeChanged, ValueError) as problem:
        return f"a stored key of {name!r} cannot be read: {problem}"
    return None


# The entry


def release(registry: Registry, name: str) -> None:
    """Apply the entry `RELEASE`. Raises `TypeChanged` if this build cannot take the object, which stops the node."""
    registered = registry.objects.get(name)
    if registered is not None:
        _hand_over(name, registered, registry.declared.get(name))
    registry.apply_release(name)


def _hand_over(name: str, registered: RegisteredObject, successor: Replicated | None) -> None:
    """Convert all rows to the types of `successor`, and give it those and the fields. Raises `TypeChanged`.

    It may be the very instance that has the rows. So they are staged, as for a snapshot, and replace the old ones last.
    """
    refusal = why_no_successor(name, registered, successor)
    if refusal is not None or successor is None:
        raise TypeChanged(f"the other members have a class of their own for it now: {refusal}")
    set_overrides_suspended(successor, is_suspended=False)
    staged: dict[str, Table[Any, Any]] = {
        table: getattr(successor, table)._stage() for table in registered.class_schema.tables
    }
    _decode_rows(name, registered, successor, staged)
    for table in registered.value_tables:
        _keep_unknown_fields(registered, successor, table, staged[table])

    for _ in successor._prepare_load(tables_of(successor) | staged, has_new_types=True):
        pass  # an entry cannot pause here
    for table in staged:
        getattr(successor, table)._take_staged()
    for field in registered.class_schema.fields:
        setattr(successor, field, getattr(registered.target, field))
    successor.load(builtin(encoder()(successor.save())))  # it rebuilds its `Local` attributes, as after a restore


def _decode_rows(
    name: str, registered: RegisteredObject, successor: Replicated, staged: dict[str, Table[Any, Any]]
) -> None:
    """Fill the `staged` tables with an object's rows, in the successor's types. Raises `TypeChanged`."""
    read_value = value_reader(registered, successor)
    convert_key, read_key = _key_conversion(name, registered, successor).convert, decoder(key_hint(successor._schema()))
    for table, rows in staged.items():
        for key, row in getattr(registered.target, table)._under(""):  # all rows
            try:
                if registered.kind == "Set":  # its elements are the keys of its table
                    rows[builtin(convert_key(encoder()(key)))] = row
                elif registered.kind == "Map":
                    # A `Map` has keys of any type, so a row is a key and its value. The table's own key is derived from
                    # that key, and `_prepare_load` renews it.
                    rows[key] = read_key(convert_key(encoder()(row[0]))), read_value(row[1])
                elif table in registered.value_tables:  # as of a `Dict` or a queue, whose keys are texts or numbers
                    rows[key] = with_value(row, read_value(value_in(row)))
                else:  # a table without the application's values, such as the leases of a queue
                    rows[key] = row
            except ValueError as problem:
                raise TypeChanged(f"a stored value of {name!r} cannot be read: {problem}") from None


def _key_conversion(name: str, registered: RegisteredObject, successor: Replicated) -> Conversion:
    """Return the conversion from the registered type of an object's keys to the successor's."""
    class_schema = successor._schema()
    old, new = load(builtin(registered.keys), []), schema_of(key_hint(class_schema))
    return Conversion(old, new, f"a key of {name!r}", local_types_of(class_schema).named)


def _keep_unknown_fields(
    registered: RegisteredObject, successor: Replicated, table: str, staged: Table[Any, Any]
) -> None:
    """Give the `staged` rows their full rows, if decoding has dropped fields that the successor's type lacks.

    A full row is the whole row, kept beside the decoded one. So a build that has those fields again still finds them,
    as it would have in the registry (rule E9).
    """
    history, number = revision_for(registered, successor)
    row_schema = schema_of(successor._schema().tables[table])
    read_pair = decoder(types.GenericAlias(tuple, (raw(), raw())))

    @functools.cache
    def prefix_of_full_rows(writers: Writers, is_pair: bool) -> bytes:
        """The full rows have a history of their own, whose schemas describe whole rows, and not only their values."""
        schema = history.schema(writers)
        if is_pair:
            schema = Schema("tuple", parts=row_schema.parts | {"1": schema})
        return prefix_of((staged._with_originals().revision_of(schema),))

    for key, row in getattr(registered.target, table)._under(""):  # all rows
        stored = bytes(value_in(row))
        stored_writers, _ = split_prefix(stored)
        if not history.translation(stored_writers, number).drops_fields:
            continue
        is_pair = row.__class__ is tuple  # the row of a `Map` has the key before the value
        read_encoded = read_pair if is_pair else raw()
        converted = read_encoded(staged._find(key) or b"")
        # The full row is the converted value with the dropped fields, just as if it had overwritten the stored one.
        with contextlib.suppress(Misfit):  # it is not clear where those fields belong
            writers, whole = split_prefix(history.merge(stored, prefix_of((number,)) + bytes(value_in(converted))))
            full_row = prefix_of_full_rows(writers, is_pair) + encoder()(with_value(converted, raw()(whole)))
            staged._restore_originals([key], [full_row], renews_rows=False)
