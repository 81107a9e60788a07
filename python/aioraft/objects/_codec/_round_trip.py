"""Encodes and decodes one value, and reports how the result differs from it."""

from __future__ import annotations

import enum
import itertools
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from ..._binding._codec._lowering import classes_of
from ..._binding._codec._schemas import Schema, schema_of
from ..._binding._codec._type_hints import field_names, style_of
from ..._binding._codec._values import decoder, writer

CONTAINERS: Final[tuple[type, ...]] = (dict, list, tuple, set, frozenset)

_PARTS_MAX: Final = 2000
"""How many parts of a value are compared, the outer ones first. That takes a few milliseconds."""

_MISSING: Final = object()


class Change(NamedTuple):
    text: str
    """Describes the change. It names classes and attributes, but no values or keys."""
    is_stored: bool
    """False for an attribute that is no field."""


class _Part(NamedTuple):
    """A part of the original value (`put`), paired with the same part of the decoded one (`back`)."""

    put: Any
    back: Any
    schema: Schema | None
    """None where no type is declared."""
    attribute: str = ""
    """The innermost attribute that has this part, such as "Order.price"."""
    is_stored: bool = True


def change_of(value: object, hint: Any) -> Change | None:
    """Return the first change that the type `hint` does not ask for. Raises what the codec raises.

    A declared type asks for its conversions, as of a dict into a model, and `Any` for builtin types.
    """
    parts = [_Part(value, decoder(hint)(writer(hint)(value)), schema_of(hint))]
    seen = set[tuple[int, int]]()  # an attribute may refer to a field, or to an outer record
    for part in parts:
        put, back, schema, attribute, is_stored = part
        if put is back or (pair := (id(put), id(back))) in seen:
            continue
        seen.add(pair)
        if schema is not None and any(it.kind == "Any" for it in schema.members):
            continue
        if (inner := _inner_parts(part)) is not None:
            parts += itertools.islice(inner, _PARTS_MAX - len(parts))
        elif back is _MISSING or not (_is_converted(part) or _is_same(part)):
            kind, other = put.__class__.__name__, back.__class__.__name__
            how = "be lost" if back is _MISSING else "come back " + ("changed" if kind == other else f"as {other}")
            return Change(f"{attribute or 'a value'} of the type {kind} will {how}", is_stored)
    return None


def _inner_parts(part: _Part) -> Iterable[_Part] | None:
    """Pair the parts of both values. None unless they are records or containers that can be compared that way."""
    put, back, declared = part[:3]
    kind = put.__class__
    other = back.__class__
    members = declared.members if declared is not None else ()
    schema = next((it for it in members if it.parts and (it.cls is other or other in classes_of(it))), None)
    if style_of(kind) and style_of(other):
        return _attributes(part, schema)
    if not (issubclass(kind, CONTAINERS) and other in CONTAINERS and len(put) == len(back)):
        return None
    if declared is None and not issubclass(kind, other):
        return None
    if declared is not None and schema is None:  # such as JsonValue
        return ()
    schemas = itertools.cycle(schema.parts.values() if schema is not None else [None])
    triples: Iterable[tuple[Any, Any, Schema | None]]
    if schema is not None and schema.style == "typed dict":
        triples = ((put[key], it, schema.parts[key]) for key, it in back.items())
    elif other is dict:
        triples = zip(*(itertools.chain.from_iterable(it.items()) for it in (put, back)), schemas, strict=False)
    elif issubclass(kind, (set, frozenset)) or other in (set, frozenset):  # no order pairs their items
        return None if declared is None else ()
    else:
        triples = zip(put, back, schemas, strict=False)
    return (part._replace(put=one, back=another, schema=it) for one, another, it in triples)


def _attributes(part: _Part, schema: Schema | None) -> Iterator[_Part]:
    kind = part.put.__class__
    schemas = {it.name: schema.parts[it.key] for it in schema.fields} if schema is not None else {}
    for name in (fields := field_names(kind)):
        put = getattr(part.put, name, _MISSING)
        back = getattr(part.back, name, _MISSING)
        if back is _MISSING and part.back.__class__ in kind.__mro__[1:]:
            continue  # the call refuses the further fields of a subclass, and names the fix
        yield _Part(put, back, schemas.get(name), f"{kind.__name__}.{name}", part.is_stored)
    others = _state_of(part.back)
    for name, put in _state_of(part.put).items():
        is_cached = hasattr(getattr(kind, name, None), "__get__")  # its property computes it again
        if not (name in fields or name.startswith("__") or (is_cached and name not in _private_of(part.put))):
            yield _Part(put, others.get(name, _MISSING), None, f"{kind.__name__}.{name}", False)


def _state_of(record: object) -> dict[str, Any]:
    return {**getattr(record, "__dict__", {}), **_private_of(record)}


def _private_of(record: object) -> dict[str, Any]:
    return getattr(record, "__pydantic_private__", None) or {}


def _is_converted(part: _Part) -> bool:
    """Whether a difference is an intended conversion.

    Builtin types may stand for the declared type of an argument, and for a record anywhere.
    """
    return part.schema is not None and (not part.attribute or style_of(part.back.__class__) is not None)


def _is_same(part: _Part) -> bool:
    put, back = part.put, part.back
    if put.__class__ is not back.__class__:
        return bool(put == back) and not (part.schema is None and issubclass(put.__class__, enum.Enum))
    has_only_identity = put.__class__.__eq__ is object.__eq__ and not issubclass(put.__class__, enum.Enum)
    return has_only_identity or callable(put) or (put == back) is not False or str(put) == str(back)  # as for NaN
