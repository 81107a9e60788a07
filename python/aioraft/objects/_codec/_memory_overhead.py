"""Estimates a value's *surplus* without decoding it: how much more memory it takes as models than as builtin types."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from ..._binding._codec._composite_decoding import MAP_BYTES
from ..._binding._codec._lowering import revealing_encoder
from ..._binding._codec._schemas import Schema, schema_of
from ..._binding._codec._type_hints import Field
from ..._core import weigh_msgpack

Surplus: TypeAlias = Callable[[bytes], int]
"""Returns the bytes to add to `weigh_msgpack` of an encoded value."""

_INSTANCE_BYTES: Final = 128
"""A model without its dicts and its set, and its intermediate form while it is decoded."""

_DICT_BYTES: Final = 192
_PAIR_BYTES: Final = 64

_OBJECT_BYTES: Final = 320
"""A small set, a path, a URL or a secret, beyond the list or string that stands for it."""

_OTHER_BYTES: Final = bytes({*range(256)} - MAP_BYTES)


def no_surplus(data: bytes) -> int:
    return 0


def surplus_of(hint: Any) -> Surplus:
    """Return the function that estimates the surplus of encoded values of the type `hint`.

    Models are counted by their keys in the data. Text that looks like a key can only raise the estimate.
    """
    models = [_Model(schema) for schema in schema_of(hint).walk() if schema.style == "model"]

    def surplus(data: bytes) -> int:
        # A map begins with one of few bytes, and outweighs its encoding. Text loses at most half when it is decoded.
        maps = min(len(data.translate(None, _OTHER_BYTES)), (weigh_msgpack(data)[0] - len(data) // 2) // _DICT_BYTES)
        total = 0
        for each_bytes, count in sorted((model.weigh(data, maps) for model in models), reverse=True):
            taken = max(0, min(count, maps))
            total, maps = total + taken * each_bytes, maps - taken
        return total

    return surplus if models else no_surplus


class _Model:
    """The memory costs of one model class, and the key by which its instances are counted in encoded data."""

    def __init__(self, schema: Schema) -> None:
        encode = revealing_encoder()
        self._required = max((encode(it.key) for it in schema.fields if it.default is None), key=len, default=None)
        self._defaults = {encode(it.key): _default_bytes(it) for it in schema.fields if it.default is not None}
        objects = sum(any(it.is_set or it.scalar for it in part.members) for part in schema.parts.values())
        dicts = schema.has_extra + bool(schema.cls.__private_attributes__)
        self._bytes = _INSTANCE_BYTES + sys.getsizeof(set(schema.parts)) + objects * _OBJECT_BYTES + dicts * _DICT_BYTES

    def weigh(self, data: bytes, maps: int) -> tuple[int, int]:
        """Return the surplus of one such model, with the defaults of the fields that it lacks, and their number."""
        count = maps if self._required is None else data.count(self._required)
        if count <= 0:
            return 0, 0
        defaults = sum(max(0, count - data.count(key)) * size for key, size in self._defaults.items())
        return self._bytes + defaults // count, count


def _default_bytes(field: Field) -> int:
    if field.default is not None and not field.is_fresh:
        with contextlib.suppress(TypeError, ValueError, OverflowError):
            return _PAIR_BYTES + weigh_msgpack(revealing_encoder()(field.default()))[0]
    return _PAIR_BYTES
