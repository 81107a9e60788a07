"""Which objects replicas can hold without the application's code, and what a build declares about them."""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable
from typing import Any, Final

from ...._binding._codec._hints import fill_in, parameters
from ...._binding._codec._shapes import Shape, shape_of
from ...._binding._codec._values import builtin, encoder, raw
from ..._classes._replicated import Replicated, Schema, members_of, schema_of
from .._own_classes._types import types_of
from .._describe._field_identity import describe, fingerprint, shape_in
from .._describe._keys import builtin_hint, is_holdable
from .._describe._encoding import dump, load
from ..._collections._collection import Collection
from ..._collections._dict import Dict
from ..._collections._ready_made import Counter, List, Map, Set
from ..._collections._value_signature import K, V
from ..._queues._queue import Queue
from ..._topics._topic import Topic
from ..._wire._registry import STAMP_MIN, Declaration

_CLASSES: Final[dict[str, Any]] = {it.__name__: it for it in (Counter, Dict, List, Map, Queue, Set, Topic)}


def _base_of(cls: Any) -> Any:
    """Return the ready-made class that `cls` is, or extends; otherwise None."""
    return next((base for base in cls.__mro__ if base in _CLASSES.values()), None)


ready_made_base: Callable[[Any], Any] = functools.cache(_base_of)


def value_hint(schema: Schema) -> Any:
    return fill_in(V, parameters(schema.kind)) if Collection in schema.cls.__mro__ else None


def key_hint(schema: Schema) -> Any:
    base = ready_made_base(schema.cls)
    return fill_in(K, parameters(schema.kind)) if base is Map else schema.keys["elements"] if base is Set else None


@functools.cache
def declaration_of(schema: Schema) -> Declaration | None:
    """Return None unless the class is a ready-made one, or extends one."""
    if (base := ready_made_base(schema.cls)) is None:
        return None
    keys, values = encoder()(dump(shape_of(key_hint(schema)), {})), describe(shape_of(value_hint(schema)))
    described, generation = base.__name__.encode() + keys + fingerprint(shape_in(values)), types_of(schema).generation
    if is_plain(schema) and any(it.version > 1 for it in _types_of_own_queries(schema)):
        described += b"%d" % generation  # a host must notice a caller that lacks such a migration
    digest = hashlib.blake2b(described, digest_size=5).digest()
    return Declaration(base.__name__, keys, STAMP_MIN | int.from_bytes(digest) & ~1, values, generation)


def own_queries(schema: Schema) -> set[str]:
    inherited = members_of(ready_made_base(schema.cls))
    return {name for name in schema.queries if schema.members[name] is not inherited.get(name)}


def _types_of_own_queries(schema: Schema) -> list[Shape]:
    """Return the parts of their arguments and results, apart from those of the object's values."""
    of_values = {it.name for it in shape_of(value_hint(schema)).walk()}
    hints = [hint for it in map(schema.queries.__getitem__, own_queries(schema)) for hint in (it.arguments, it.hint)]
    return [it for hint in hints for it in shape_of(hint).walk() if it.name not in of_values]


def overridden(schema: Schema) -> list[str]:
    inherited, own = members_of(ready_made_base(schema.cls)), members_of(schema.cls)
    return [
        name for name, it in inherited.items() if callable(it) and not name.startswith("__") and own[name] is not it
    ]


@functools.cache
def overridden_helpers(schema: Schema) -> dict[str, Callable[..., Any]]:
    """Return the ready-made class's own forms of the overridden methods through which entries change the state."""
    if (base := ready_made_base(schema.cls)) is None:
        return {}
    found = {name: getattr(base, name) for name in overridden(schema) if name.startswith("_") or name == "wake"}
    return {name: it for name, it in found.items() if not hasattr(it, "made_by")}


@functools.cache
def is_plain(schema: Schema) -> bool:
    """Whether entries do to a class what they do to a ready-made one. Queries and the callers' methods do not count."""
    if (base := ready_made_base(schema.cls)) is None or not is_holdable(shape_of(key_hint(schema))):
        return False
    own = schema if schema.cls is base else schema_of(base)
    return (
        (schema.state, schema.commands.keys()) == (own.state, own.commands.keys())
        and schema.queries.keys() >= own.queries.keys()
        and types_of(schema).version == 1
        and not any(it.startswith("_") or it in own.commands or hasattr(Replicated, it) for it in overridden(schema))
    )


@functools.cache
def held_class(kind: str, keys: bytes) -> Any:
    """Return the class that a replica sees in an object: with its keys, and with values that stay encoded."""
    base, key = _CLASSES[kind], builtin_hint(load(builtin(keys), []))
    return base if kind == "Counter" else base[{"Set": key, "Map": (key, raw())}.get(kind, raw())]
