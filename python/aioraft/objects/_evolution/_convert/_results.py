"""The kept results of jobs and of idempotency keys. `Migrating` reads them, as it reads the values of objects.

A result is *bare*, as former releases have it, or *stamped*: then each typed part has the stamp of its writer's shape.
Replicas store each shape once. A reader gets a *parcel*, which is a stamped result with its shapes.
"""

from __future__ import annotations

import enum
import functools
import logging
import types
import zlib
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from ...._binding._codec._hints import msgspec, style_of
from ...._binding._codec._lowering import unchanged
from ...._binding._codec._shapes import TAG, UNSET_KEY, Shape, shape_of
from ...._binding._codec._values import PLAIN, builtin, decoder, encoder, raw, untyped_writer, writer
from .._describe._field_identity import describe, fingerprint, mended, shape_in
from ._history import Link, lineage_of
from ._migrating import Migrating
from .._describe._pairing import Place, Step, is_map, member_of, places_in
from ._migration_call import with_present_keys
from ._translation import WHOLE, Manner

Stamped: TypeAlias = bytes
"""A stamp, followed by its compressed shape."""

STAMP_BYTES: Final = 4

_STAMPED: Final = b"\xc1"
"""No MessagePack begins with this byte."""

_DECLARED: Final = 0x64
_INSTANCE: Final = 0x69
_INSTANCES: Final = 0x6C
"""The codes of the typed parts, as extensions of MessagePack: a whole result with its function's annotation, an
instance that a handler has returned, and a list of such instances of one class."""


@functools.lru_cache(1024)
def _stamped(shape: Shape) -> Stamped:
    return fingerprint(shape_in(described := describe(shape)))[:STAMP_BYTES] + zlib.compress(described)


def stamped_shape(hint: Any) -> Stamped:
    """Return the shape to keep with the results of this declared type; empty if that says nothing."""
    return b"" if (shape := shape_of(hint)).kind in ("Any", "None", "other") else _stamped(shape)


def is_stamped(kept: bytes) -> bool:
    return kept.startswith(_STAMPED)


def stamped(result: object) -> tuple[bytes, set[Stamped]]:
    """Encode each record and enum in a result by its own class. Also return their shapes; without any it is bare."""
    shapes = set[Stamped]()

    def with_stamps(value: Any) -> Any:
        kind = value.__class__
        if (codec := _codec_of(kind, False)) is None:
            if not issubclass(kind, (dict, list, tuple, set, frozenset)):
                return value
            if (kinds := {*map(type, value.values() if is_map(value) else value)}) <= PLAIN:
                return value
            if is_map(value):
                return {key: with_stamps(it) for key, it in value.items()}
            if kind is not list or len(kinds) > 1 or (codec := _codec_of(kinds.pop(), True)) is None:
                return [*map(with_stamps, value)]
        shapes.add(codec[0])
        return msgspec().msgpack.Ext(
            _INSTANCES if kind is list else _INSTANCE, codec[0][:STAMP_BYTES] + codec[1](value)
        )

    data = untyped_writer()(with_stamps(result))
    return _STAMPED + data if shapes else data, shapes


@functools.lru_cache(1024)
def _codec_of(kind: type, is_list: bool) -> tuple[Stamped, Callable[[object], bytes]] | None:
    if style_of(kind) is None and not issubclass(kind, enum.Enum):
        return None
    hint = types.GenericAlias(list, kind) if is_list else kind
    return _stamped(shape_of(kind)), writer(hint)


def _is_part(value: Any) -> bool:
    return value.__class__ is msgspec().msgpack.Ext and value.code in (_DECLARED, _INSTANCE, _INSTANCES)


def _over_parts(value: Any, change: Callable[[bytes], Any]) -> Any:
    if value.__class__ is list:
        return [_over_parts(it, change) for it in value]
    if is_map(value):
        return {key: _over_parts(it, change) for key, it in value.items()}
    return change(value.data) if _is_part(value) else value


def _without_stamps(value: Any) -> bytes:
    return encoder()(_over_parts(value, lambda part: raw()(part[STAMP_BYTES:])))


def bare(kept: bytes) -> bytes:
    """Return a result as readers of former releases take it."""
    return _without_stamps(builtin(kept[1:])) if is_stamped(kept) else kept


def parcel_of(kept: bytes, find: Callable[[bytes], Stamped | None]) -> bytes:
    """`find` returns the shape with a stamp. A bare result stays as it is."""
    if not is_stamped(kept):
        return kept
    stamps = set[bytes]()
    _over_parts(builtin(kept[1:]), lambda part: stamps.add(part[:STAMP_BYTES]))
    return _STAMPED + encoder()(([*filter(None, map(find, sorted(stamps)))], raw()(kept[1:])))


def parcel_of_declared(data: bytes, shape: Stamped) -> bytes:
    return _STAMPED + encoder()(([shape], msgspec().msgpack.Ext(_DECLARED, shape[:STAMP_BYTES] + data)))


@functools.lru_cache(1024)
def result_decoder(hint: Any) -> Callable[[bytes], Any]:
    """As `decoder`, for a parcel or a bare result."""
    own, decode = shape_of(hint), decoder(hint)
    has_records = any(it.kind == "record" for it in own.walk())

    def read(data: bytes) -> Any:
        if not (is_stamped(data) or has_records):
            return decode(data)
        shapes, value = builtin(data[1:]) if is_stamped(data) else ((), builtin(data))
        return decode(_without_stamps(_fitted(value, own, {it[:STAMP_BYTES]: it for it in shapes})))

    return read


def _fitted(value: Any, own: Shape, shapes: Mapping[bytes, Stamped]) -> Any:
    """Translate the typed parts. The rest counts as written in this build's version, perhaps before a rename."""
    if _is_part(value):
        stamp, data = value.data[:STAMP_BYTES], value.data[STAMP_BYTES:]
        if stamp not in shapes:
            value = builtin(data)
        elif value.code == _INSTANCES:
            if own.kind == "list" and _translator(shapes[stamp], own.parts["0"], _INSTANCE) is unchanged:
                return value
            items = decoder(types.GenericAlias(list, raw()))(data)
            value = [msgspec().msgpack.Ext(_INSTANCE, stamp + bytes(it)) for it in items]
        else:
            return raw()(_translator(shapes[stamp], own, value.code)(data))
    member = member_of(own, value)[0]
    if member is not None and member.kind == "record" and is_map(value):
        with_present_keys(value, stored := _as_stored(member))
        for key in {*stored.traits.get("removed", ())} - member.parts.keys():
            value.pop(key, None)
        value.update({key: builtin(it) for key, it in stored.traits.get("added", {}).items() if key not in value})
        missing = member.parts.keys() - value
        if missing and value.keys() - {*member.parts, member.detail.get("tag", [TAG])[0], UNSET_KEY}:
            raise ValueError(
                f"it lacks {member}.{min(missing)} and has an unknown field, as after a rename by another build"
            )
    for at, part in places_in(value, member):
        if part.parts or part.name:
            value[at] = _fitted(value[at], part, shapes)
    return value


@functools.lru_cache(1024)
def _as_stored(own: Shape) -> Shape:
    return shape_in(describe(own))


@functools.lru_cache(1024)
def _translator(shape: Stamped, own: Shape, code: int) -> Callable[[bytes], bytes]:
    if own.kind == "Any" or shape[:STAMP_BYTES] == _stamped(own)[:STAMP_BYTES]:
        return unchanged
    lineage = lineage_of(
        (Link(0, mended(zlib.decompress(shape[STAMP_BYTES:])), 0, 0), Link(1, mended(describe(own)), 0, 0))
    )
    written = lineage.shapes[0]
    if code == _DECLARED or any(it.name == written.name for it in own.members):
        return lineage.migrating((0,), 1, own, Manner.PLAIN, _OfResult).of
    # `Queue.result` takes any class with fitting fields, whose versions say nothing about those of the writer's.
    names = {it.name for it in written.walk()}
    if skipped := sorted({it.name for it in own.walk() if it.version > 1} - names):
        logging.getLogger("aioraft.objects").warning(
            "a result of the class %s is read as %s, without the migrations of %s: if that class was renamed, and its "
            "results need them, keep its former name until those have expired",
            *(written, own, " and ".join(skipped)),
        )
    has_versions = any(it.version > 1 for it in (*own.walk(), *written.walk()))
    read = lineage.migrating((0,), 1, own, Manner.PLAIN, _OfOtherClass).builtin if has_versions else builtin
    return lambda data: encoder()(_fitted(read(data), own, {}))


class _OfResult(Migrating):
    def _plan_untyped(self, new: Shape, place: Place) -> Step:
        """Today's build may have written it: an instance of a generic class does not name its parameters."""
        return functools.partial(_fitted, own=self._declared[new], shapes={}) if new in self._declared else unchanged


class _OfOtherClass(_OfResult):
    """Converts only the inner types that the reader's class has too."""

    def __init__(self, old: Shape, *rest: Any) -> None:
        super().__init__(old, *rest)
        self.step = self._plan(old, self._with_present_parts(old, None, {}), (WHOLE, None))
