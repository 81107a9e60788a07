"""What this build declares about a ready-made object, and the class that a replica sees in such a declaration."""

from __future__ import annotations

import functools
import hashlib
from typing import Any

from ...._binding._codec._schemas import Schema, schema_of
from ...._binding._codec._values import builtin, encoder, raw
from ..._classes._replicated import ClassSchema
from ..._ready_made_bases import READY_MADE_CLASSES, key_hint, ready_made_base, value_hint
from ..._wire._registry import Declaration
from ..._wire._type_ids import fingerprint_from
from .._custom_classes._registry_eligibility import is_registrable, subclass_queries
from .._custom_classes._types import local_types_of
from .._describe._encoding import describe, dump, load, parse_description, schema_digest
from .._describe._key_types import builtin_hint


@functools.cache
def declaration_of(class_schema: ClassSchema) -> Declaration | None:
    """Return this build's declaration of a class. None unless the class is a ready-made one, or extends one."""
    base = ready_made_base(class_schema.cls)
    if base is None:
        return None
    keys = encoder()(dump(schema_of(key_hint(class_schema)), {}))
    values = describe(schema_of(value_hint(class_schema)))
    migration_count = local_types_of(class_schema).migration_count

    content = base.__name__.encode() + keys + schema_digest(parse_description(values))
    if is_registrable(class_schema) and any(
        part.version > 1 for part in _other_types_of_subclass_queries(class_schema)
    ):
        content += b"%d" % migration_count  # a host must notice a caller that lacks such a migration
    fingerprint = fingerprint_from(hashlib.blake2b(content, digest_size=5).digest())
    return Declaration(base.__name__, keys, fingerprint, values, migration_count)


def _other_types_of_subclass_queries(class_schema: ClassSchema) -> list[Schema]:
    """Return the types that a subclass's queries take or return, apart from those that the object's values have too.

    The schema of the values says nothing about these, so the fingerprint has to cover their migrations separately.
    """
    names_in_values = {part.name for part in schema_of(value_hint(class_schema)).walk()}
    signatures = [class_schema.queries[name] for name in subclass_queries(class_schema)]
    hints = [hint for signature in signatures for hint in (signature.arguments, signature.hint)]
    return [part for hint in hints for part in schema_of(hint).walk() if part.name not in names_in_values]


@functools.cache
def replica_class(kind: str, keys: bytes) -> Any:
    """Return the class that a replica sees in a registered object: with builtin keys, and values that stay encoded."""
    base = READY_MADE_CLASSES[kind]
    if kind == "Counter":
        return base
    key = builtin_hint(load(builtin(keys), []))
    if kind == "Set":
        return base[key]
    if kind == "Map":
        return base[key, raw()]
    return base[raw()]
