"""Which objects replicas can hold without the application's code, and what a build declares about them."""

from __future__ import annotations

import functools
import hashlib
import inspect
import types
from collections.abc import Callable
from typing import Any, Final, Union, cast

from .._codec._conversion import builtin
from .._codec._descent import describe, fingerprint, shape_in
from .._codec._hints import fill_in, parameters
from .._codec._losses import SCALARS
from .._codec._shapes import Shape, dump, load, shape_of
from .._codec._values import encoder, raw
from .._wire._catalog import STAMP_MIN, Declaration
from ._collection import Collection
from ._dict import Dict
from ._queue import Queue
from ._ready_made import Counter, List, Map, Set
from ._replicated import Schema, schema_of
from ._stored_types import types_of
from ._topic import Topic
from ._value_signature import K, V

__all__ = ["builtin_hint", "declaration_of", "held_class", "is_plain", "key_hint", "ready_made_base", "value_hint"]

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
    digest = hashlib.blake2b(base.__name__.encode() + keys + fingerprint(shape_in(values)), digest_size=5).digest()
    return Declaration(
        base.__name__, keys, STAMP_MIN | int.from_bytes(digest) & ~1, values, types_of(schema).generation
    )


@functools.cache
def is_plain(schema: Schema) -> bool:
    """Whether a class behaves as a ready-made one, with keys of builtin types. Keys cannot be converted at a read."""
    base, keys = ready_made_base(schema.cls), shape_of(key_hint(schema))
    if base is None or any(it.is_set or it.is_foreign or not _is_builtin(it) for it in keys.walk()):
        return False
    own = schema_of(base)
    functions = [(name, it) for name, it in inspect.getmembers(base, inspect.isfunction) if not name.startswith("__")]
    return (
        (schema.state, schema.commands.keys(), schema.queries.keys())
        == (own.state, own.commands.keys(), own.queries.keys())
        and types_of(schema).version == 1
        and all(getattr(schema.cls, name) is it for name, it in functions)
    )


def _is_builtin(shape: Shape) -> bool:
    return not shape.name and shape.kind in (*SCALARS, "Any", "list", "tuple", "union")


def builtin_hint(shape: Shape) -> Any:
    """Return the annotation for a stored shape of hashable builtin types."""
    parts = tuple(map(builtin_hint, shape.parts.values()))
    if shape.kind == "union":
        return cast("Any", Union)[parts]
    if shape.kind in ("list", "tuple"):
        return types.GenericAlias(tuple, (*parts, ...) if shape.kind == "list" else parts)
    return SCALARS.get(shape.kind, Any)


@functools.cache
def held_class(kind: str, keys: bytes) -> Any:
    """Return the class that a replica sees in an object: with its keys, and with values that stay encoded."""
    base, key = _CLASSES[kind], builtin_hint(load(builtin(keys), []))
    return base if kind == "Counter" else base[{"Set": key, "Map": (key, raw())}.get(kind, raw())]
