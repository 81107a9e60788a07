"""The keys of a `Map` or `Set` in reads and histories, when builds declare different types for them (rule X2).

A type is *plain* if it has no record, no migration, and no number that an `int` may be widened to.
Only a build with a plain type reads single keys. A later build converts those keys as it converts the commands.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from ..._binding._codec._schemas import Schema, schema_of
from ..._binding._codec._values import decoder, encoder
from .._classes._replicated import ClassSchema
from .._collections._ready_made import Map, Set
from .._evolution._convert._conversion import Conversion
from .._evolution._custom_classes._types import local_types_of
from .._evolution._describe._encoding import first_version_of
from .._evolution._describe._migrations import TypeChanged
from .._tables._key_change_history import shortened


def plain_key(target: Map[Any, Any] | Set[Any], key: Any) -> Any:
    """Return the key of the table for a read; None if another build might not understand it."""
    if _schema_unless_plain(target._schema()) is not None:
        return None
    stored = target._aioraft_sole_row_key(key) if isinstance(target, Map) else key
    return stored if stored is not None and shortened(stored) == stored else None


def converter_of(target: Any) -> Callable[[Any], Any] | None:
    """Return the function from a plain key to the key in this build's history; None if they are the same."""
    class_schema = target._schema()
    if (schema := _schema_unless_plain(class_schema)) is None:
        return None
    conversion = Conversion(first_version_of(schema), schema, "a key", local_types_of(class_schema).named)
    is_map = issubclass(class_schema.cls, Map)
    read = decoder(schema.hint if is_map else Any)

    def convert(key: Any) -> Any:
        try:
            value = read(conversion.convert(str(key).encode("latin-1") if is_map else encoder()(key)))
            return shortened(target._encode_key(value) if is_map else value)
        except (TypeChanged, TypeError, ValueError, OverflowError):  # no command of this build can change such a key
            return f"\0{key}"

    return convert


@functools.cache
def _schema_unless_plain(class_schema: ClassSchema) -> Schema | None:
    """Return the schema of the keys of a `Map` or `Set`; None if it is plain, or for any other class."""
    bases = class_schema.cls.__mro__
    if Map not in bases and Set not in bases:
        return None
    schema = schema_of(class_schema.tables["_items"].__args__[0] if Map in bases else class_schema.keys["elements"])
    is_plain = not any(
        part.is_record or part.version > 1 or part.kind in ("float", "Decimal") for part in schema.walk()
    )
    return None if is_plain else schema
