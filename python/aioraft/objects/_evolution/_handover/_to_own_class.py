"""A build may give an object of the catalog a class with commands of its own, other keys, or a second name. Once all
members run that build, the object leaves the catalog.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import types
from collections.abc import Callable
from typing import Any

from ...._binding._codec._shapes import Shape, shape_of
from ...._binding._codec._values import builtin, decoder, encoder, raw
from ...._binding._errors import ConfigError, UnreadableValueError
from ..._classes._replicated import Replicated, tables_of
from ..._classes._signature import Signature
from .._own_classes._types import types_of
from .._convert._conversion import Conversion
from .._convert._history import Lineage, Tag, prefix_of, split
from .._describe._migrations import TypeChanged
from .._describe._encoding import load
from .._convert._translation import WHOLE, Misfit
from .._registry._declaring import declaration_of, key_hint, overridden_helpers, value_hint
from .._convert._stored_values import value_in, with_value
from ..._tables._table import Table
from .._registry._registered_object import Held


def suspend_overrides(target: Replicated, *, is_held: bool) -> None:
    """In the catalog, an entry must do the same as on the members that lack this class."""
    # `Replicated` lets `setattr` and `delattr` replace only public methods, and these are helpers.
    for name, function in overridden_helpers(target._schema()).items():
        if is_held:
            vars(target)[name] = types.MethodType(function, target)
        else:
            vars(target).pop(name, None)


def why_no_heir(name: str, held: Held, heir: Replicated | None) -> str | None:
    """Return why this build's object cannot take the state of `held`."""
    declaration = None if heir is None else declaration_of(heir._schema())
    if heir is None or declaration is None or declaration.kind != held.kind:
        found = "does not declare it" if heir is None else f"declares a {type(heir).__name__}"
        return (
            f"{name!r} is a {held.kind}, and this build {found}: use another name, or drop it first with `aioraft drop`"
        )
    return next(iter(_key_conversion(name, held, heir).refusals), None)


def _why_keys_unreadable(name: str, held: Held, heir: Replicated) -> str | None:
    """Return why `hand_over` would fail at a stored key, and so stop every node."""
    convert, read = _key_conversion(name, held, heir).convert, decoder(key_hint(heir._schema()))
    try:
        for key in held.stored_keys():
            converted = convert(encoder()(key))
            if held.kind == "Map":
                read(converted)
    except (TypeChanged, ValueError) as problem:
        return f"a stored key of {name!r} cannot be read: {problem}"
    return None


def why_unreadable(name: str, held: Held, heir: Replicated) -> str | None:
    """Return why `hand_over` would fail at a stored value, and so stop every node."""
    read_value = _reader(held, heir)
    try:
        for value in held.values():
            read_value(value)
    except ValueError as problem:
        return f"a stored value of {name!r} cannot be read: {problem}"
    return _why_keys_unreadable(name, held, heir)


def hand_over(name: str, held: Held, heir: Replicated | None) -> None:
    """Convert all rows to the types of `heir`, which may be the instance that has them. Raises `TypeChanged`."""
    if (refusal := why_no_heir(name, held, heir)) is not None or heir is None:
        raise TypeChanged(f"the other members have a class of their own for it now: {refusal}")
    suspend_overrides(heir, is_held=False)
    read_value, convert_key = _reader(held, heir), _key_conversion(name, held, heir).convert
    read_key = decoder(key_hint(heir._schema()))
    tables: dict[str, Table[Any, Any]] = {table: getattr(heir, table)._stage() for table in held.schema.tables}
    for table, staged in tables.items():
        for key, row in getattr(held.target, table)._under(""):
            try:
                if held.kind == "Set":
                    staged[builtin(convert_key(encoder()(key)))] = row
                elif held.kind == "Map":
                    staged[key] = read_key(convert_key(encoder()(row[0]))), read_value(row[1])
                else:
                    staged[key] = with_value(row, read_value(value_in(row))) if table in held.tables else row
            except ValueError as problem:
                raise TypeChanged(f"a stored value of {name!r} cannot be read: {problem}") from None
    for table in held.tables:
        _keep_unknown_fields(held, heir, table, tables[table])
    for _ in heir._prepare_load(tables_of(heir) | tables, has_new_types=True):
        pass
    for table in tables:
        getattr(heir, table)._take_staged()
    for field in held.schema.fields:
        setattr(heir, field, getattr(held.target, field))
    heir.load(builtin(encoder()(heir.save())))


def decoding(held: Held, query: Signature) -> Signature:
    """Return a query of the application's class, for which the tables decode their values."""
    read_value, read_key = _reader(held, held.target), decoder(key_hint(held.target._schema()))

    def read_row(read: Callable[[bytes], Any], data: bytes) -> Any:
        row = read(data)
        try:
            value = read_value(value_in(row))
            return (read_key(encoder()(row[0])), value) if held.kind == "Map" else with_value(row, value)
        except ValueError as problem:
            raise UnreadableValueError(
                f"{query.what} has met a value that its node's build cannot read: {problem}",
                None,
                getattr(problem, "field", WHOLE),
            ) from None

    def run(target: Replicated, *args: Any) -> Any:
        with contextlib.ExitStack() as undo:
            for name, values in held.tables.items():
                table = getattr(target, name)
                table._read = functools.partial(read_row, values.read)
                undo.callback(table._set_encoded, values)
            return query.function(target, *args)

    decoded = copy.copy(query)
    decoded.function = run
    return decoded


def check_caller(held: Held, query: Signature, lineage: Lineage, number: int) -> None:
    """A query of the application takes and returns its node's types, which a caller reads by the names of fields.

    Raises `ConfigError` if the caller, which has the shape `number`, would misread them.
    """

    def history(lineage: Lineage, number: int) -> object:
        parts = [*lineage.shapes[number].walk()]
        renames = {(it.key, key) for part in parts for key, it in part.origins.items() if it.key != key}
        return lineage.links[number].generation, renames

    has_names = any(it.name for hint in (query.arguments, query.hint) for it in shape_of(hint).walk())
    if has_names and history(lineage, number) != history(*_shape_of_heir(held, held.target)):
        raise ConfigError(
            f"the types of {query.what} have other migrations or renames on the node than in this client: run the same "
            "build in both"
        )


def _key_conversion(name: str, held: Held, heir: Replicated) -> Conversion:
    schema = heir._schema()
    return Conversion(
        load(builtin(held.keys), []), shape_of(key_hint(schema)), f"a key of {name!r}", types_of(schema).named
    )


def _keep_unknown_fields(held: Held, heir: Replicated, table: str, staged: Table[Any, Any]) -> None:
    """Give the converted rows their `Originals`."""
    (lineage, number), own = _shape_of_heir(held, heir), shape_of(heir._schema().tables[table])
    read_pair = decoder(types.GenericAlias(tuple, (raw(), raw())))

    @functools.cache
    def prefix(tag: Tag, is_pair: bool) -> bytes:
        shape = Shape("tuple", parts=own.parts | {"1": lineage.shape(tag)}) if is_pair else lineage.shape(tag)
        return prefix_of((staged._with_originals().number_of(shape),))

    for key, row in getattr(held.target, table)._under(""):
        if lineage.translation(split(stored := bytes(value_in(row)))[0], number).drops_fields:
            is_pair = row.__class__ is tuple
            converted = (read_pair if is_pair else raw())(staged._find(key) or b"")
            with contextlib.suppress(Misfit):  # it is not clear where those fields belong
                tag, whole = split(lineage.over(stored, prefix_of((number,)) + bytes(value_in(converted))))
                original = prefix(tag, is_pair) + encoder()(with_value(converted, raw()(whole)))
                staged._restore_originals([key], [original], renews_rows=False)


def _shape_of_heir(held: Held, heir: Replicated) -> tuple[Lineage, int]:
    declarations = [*filter(None, [declaration_of(heir._schema())])]
    lineage = held.with_shapes(declarations)
    return lineage, lineage.numbers[declarations[0].stamp]


def _reader(held: Held, heir: Replicated) -> Callable[[Any], Any]:
    (lineage, number), hint = _shape_of_heir(held, heir), value_hint(heir._schema())
    own, read = shape_of(hint), decoder(hint)

    def read_value(stored: Any) -> Any:
        tag, data = split(bytes(stored))
        return read(lineage.migrating(tag, number, own).of(data))

    return read_value
