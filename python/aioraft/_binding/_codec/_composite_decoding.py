"""Decodes the types that msgspec does not handle: pydantic models, records with hooks, unions whose members it cannot
tell apart, and whatever contains them. Their other parts are left to msgspec.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias, Union, cast

from ._lowering import Lowering, as_key, encoder
from ._records import Codec, Make, maker
from ._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema, is_labelled
from ._type_hints import Field, hook_of, msgspec
from ._utc_offsets import ZONED, Zoned

Read: TypeAlias = Callable[[Any], Any]
"""Decodes bytes, or a `msgspec.Raw`. Raises ValueError."""

MAP_BYTES: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})
_ARRAY_BYTES: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
"""The first bytes of maps, and of arrays, in MessagePack."""


def native_decoder(hint: Any) -> Read:
    """Return msgspec's own decoder. Raises TypeError for a type that it does not support."""
    module = msgspec()
    decode: Read = module.msgpack.Decoder(hint).decode
    if issubclass(module.ValidationError, ValueError):
        return decode

    def decode_with_old_msgspec(data: bytes) -> Any:  # before 0.21, its errors were not ValueErrors
        try:
            return decode(data)
        except module.MsgspecError as error:
            raise ValueError(str(error)) from None

    return decode_with_old_msgspec


def at_step(read: Read, data: Any, step: str) -> Any:
    """Decode a part of a value. Errors name its place, as those of msgspec do."""
    try:
        return read(data)
    except ValueError as error:
        raise placed(error, step) from None


def placed(error: ValueError, step: str) -> ValueError:
    """Return an error whose place begins with a further step."""
    problem, found, path = str(error).partition(" - at `$")
    return ValueError(f"{problem} - at `${step}{path if found else '`'}")


class Reading:
    """Makes decoders. These refuse a value that lacks a field whose default would differ between nodes."""

    def __init__(self, *, sets_defaults: bool = False) -> None:
        """`sets_defaults`: a dataclass that lacked a field is encoded with it afterwards. msgspec leaves it out."""
        self._sets_defaults = sets_defaults
        self._records: dict[Schema, Read] = {}
        raw = msgspec().Raw
        self._as_list, self._as_map = native_decoder(list[raw]), native_decoder(dict[str, raw])  # type: ignore[valid-type]
        self._as_builtin = native_decoder(Any)

    def of(self, schema: Schema) -> Read:
        """Return the decoder for a type. Raises TypeError if values of the type could not be decoded."""
        if self._is_left_to_msgspec(schema):
            return native_decoder(schema.hint)
        if schema.style is not None:
            return self._records.get(schema) or self._record(schema)
        if schema.scalar is not None:
            decode, make = native_decoder(schema.scalar.stored), schema.scalar.make
            return lambda data: make(decode(data))
        return {"union": self._union, "list": self._list, "tuple": self._tuple, "dict": self._dict}[schema.kind](schema)

    def _is_left_to_msgspec(self, schema: Schema) -> bool:
        if not (schema.parts or schema.style):
            return schema.scalar is None
        lacks_defaults = self._sets_defaults and any(part.style == "dataclass" for part in schema.walk())
        return schema.is_native and not (schema.has_hooks or schema.has_fresh_defaults or lacks_defaults)

    def _list(self, schema: Schema) -> Read:
        read = self.of(schema.parts["0"])
        kind = schema.collection
        return lambda data: kind([at_step(read, it, f"[{place}]") for place, it in enumerate(self._as_list(data))])

    def _tuple(self, schema: Schema) -> Read:
        reads = [(self.of(part), f"[{place}]") for place, part in schema.parts.items()]

        def read_tuple(data: Any) -> Any:
            items = self._as_list(data)
            if len(items) != len(reads):
                raise ValueError(f"Expected `array` of length {len(reads)}, got {len(items)}")
            return tuple([at_step(read, item, step) for (read, step), item in zip(reads, items, strict=True)])

        return read_tuple

    def _dict(self, schema: Schema) -> Read:
        read_key, read_value = map(self.of, schema.parts.values())

        def read_dict(data: Any) -> Any:
            pairs = self._pairs(data)
            return {at_step(read_key, key, "[key]"): at_step(read_value, value, "[...]") for key, value in pairs}

        return read_dict

    def _pairs(self, data: Any) -> Iterable[tuple[Any, Any]]:
        """Split a map. It is read as an array of twice as many items, because msgspec cannot leave keys encoded."""
        view = memoryview(data)
        if view[0] not in MAP_BYTES:
            self._as_map(data)  # raises
        start = {0xDE: 3, 0xDF: 5}.get(view[0], 1)
        count = int.from_bytes(view[1:start]) if start > 1 else view[0] & 0x0F
        items = self._as_list(b"\xdd" + (2 * count).to_bytes(4) + view[start:])
        return zip(items[::2], items[1::2], strict=True)

    def builtin(self, data: Any) -> Any:
        """Decode a value as builtin types, even if the keys of a dict in it are records. Times keep their offsets."""
        view = memoryview(data)
        if view[0] not in _ARRAY_BYTES and view[0] not in MAP_BYTES:
            value = self._as_builtin(data)
            return Zoned.fromisoformat(value) if ZONED.match(view) else value
        if not ZONED.search(view):
            with contextlib.suppress(TypeError, ValueError):
                return self._as_builtin(data)
        if view[0] in _ARRAY_BYTES:
            return [*map(self.builtin, self._as_list(data))]
        return {as_key(self.builtin(key)): self.builtin(value) for key, value in self._pairs(data)}

    def _field(self, record: Schema, field: Field) -> Schema:
        """Return the shape to decode a field by. A hook of the record does not lift the field's `msgspec.Meta`."""
        part = record.parts[field.key]
        if record.is_native_but_for_hooks and record.style != "typed dict" and self._is_left_to_msgspec(part):
            return Schema("other", hint=field.hint)
        return part

    def _maker(self, schema: Schema) -> Make:
        mutable = {
            field.name: self._codec(schema.parts[field.key])
            for field in (schema.fields if hook_of(schema.cls) else ())
            if any(it.parts or it.cls in (Any, bytearray) for it in schema.parts[field.key].members)
        }
        return maker(schema, mutable, (encoder(), self._as_builtin))

    def _codec(self, schema: Schema) -> Codec:
        lower, encode = Lowering(keeps_unset=True).of(schema), encoder()
        return lambda value: encode(lower(value)), self.of(schema)

    def _record(self, schema: Schema) -> Read:
        fields: list[tuple[Any, Read, str, bool]] = []
        keys = [*schema.detail.get("tag", ())[:1], *schema.parts]
        in_class = set[str]()  # msgspec leaves such defaults there, and then does not encode them
        if schema.style == "dataclass" and schema.is_native_but_for_hooks and not self._sets_defaults:
            in_class = {
                it.name for it in dataclasses.fields(schema.cls) if getattr(schema.cls, it.name, it) is it.default
            }

        def read_record(data: Any) -> Any:
            found = (
                self._as_map(data) if schema.kind == "record" else dict(zip(keys, self._as_list(data), strict=False))
            )
            values, unset = dict[str, Any](), list[str]()
            for field, read, step, is_fresh in fields:
                if field.key in found:
                    values[field.name] = at_step(read, found.pop(field.key), step)
                elif field.default is None:
                    raise ValueError(f"Object missing required field `{field.key}`")
                elif is_fresh:
                    raise ValueError(f"Object missing field `{field.key}`, whose default would differ between nodes")
                else:
                    if field.name not in in_class:
                        values[field.name] = field.default()
                    unset.append(field.name)
            if schema.style != "model":
                return make(values, unset, None)
            found.pop(TAG, None)
            unset += _read_names()(found.pop(UNSET_KEY)) if UNSET_KEY in found else ()
            extra = {key: self._as_builtin(value) for key, value in found.items()} if schema.has_extra else None
            return make(values, unset, extra)

        self._records[schema] = read_record  # before its fields, which may contain it
        fields += [(it, self.of(self._field(schema, it)), f".{it.key}", it.is_fresh) for it in schema.fields]
        make = self._maker(schema)
        return read_record

    def _union(self, schema: Schema) -> Read:
        maps = [it for it in schema.members if it.kind in ("record", "dict")]
        arrays = [it for it in schema.members if it.kind in ("list", "tuple", "row")]
        others = [it for it in schema.members if it not in maps and it not in arrays]
        has_tagged_rows = len(arrays) > 1 and all("tag" in it.detail for it in arrays)
        if (len(arrays) > 1 and not has_tagged_rows) or (
            len(maps) > 1 and any(it.style in (None, "typed dict") for it in maps)
        ):
            raise TypeError(f"the members of {schema} cannot be told apart once they are encoded: use dataclasses")
        if len({it.name for it in maps}) < len(maps):
            raise TypeError(f"two members of {schema} have the same name: rename one")
        read_other = self._scalars(schema, others) if others else None
        read_map = self._one_of(maps) if len(maps) > 1 else self.of(maps[0]) if maps else None
        if schema.labels:
            read_map = self._labelled(schema, read_map)
        read_array = self._row_by_tag(schema, arrays) if has_tagged_rows else self.of(arrays[0]) if arrays else None

        def read_union(data: Any) -> Any:
            first = memoryview(data)[0]
            read = read_map if first in MAP_BYTES else read_array if first in _ARRAY_BYTES else read_other
            if read is None:
                raise ValueError(f"Expected `{schema}`, got `{type(self._as_builtin(data)).__name__}`")
            return read(data)

        return read_union

    def _scalars(self, union: Schema, members: list[Schema]) -> Read:
        if not union.is_foreign and not any(it.scalar for it in members):
            return native_decoder(cast("Any", Union)[tuple(it.hint for it in members)])
        # A float or Decimal also takes other numbers, and a UUID takes bytes.
        ordered = sorted(
            members, key=lambda it: (it in union.labels, it.kind in ("Decimal", "UUID"), it.kind == "float")
        )
        return _first_that_fits([*map(self.of, ordered)], union)

    def _labelled(self, union: Schema, read_map: Read | None) -> Read:
        reads = {
            encoder()(label): _first_that_fits([self.of(it) for it in union.labels if union.labels[it] == label], union)
            for label in union.labels.values()
        }
        split = native_decoder(cast("Any", dict)[Any, msgspec().Raw])

        def read_labelled(data: Any) -> Any:
            found = split(data)
            if is_labelled(found) and (read := reads.get(bytes(found[TAG]))) is not None:
                return read(found[VALUE_KEY])
            if read_map is None:
                raise ValueError(f"Expected `{union}`, got `object`")
            return read_map(data)

        return read_labelled

    def _row_by_tag(self, union: Schema, rows: list[Schema]) -> Read:
        reads = {encoder()(row.detail["tag"][1]): self.of(row) for row in rows}

        def read_row(data: Any) -> Any:
            read = reads.get(b"".join(self._as_list(data)[:1]))
            if read is None:
                raise ValueError(f"Expected `{union}`, got an array without the tag of one of them")
            return read(data)

        return read_row

    def _one_of(self, records: list[Schema]) -> Read:
        reads = {record.name: self.of(record) for record in records}
        names = " | ".join(reads)

        def read_one(data: Any) -> Any:
            found = self._as_map(data)
            if TAG in found:
                name = self._as_builtin(found[TAG])
                if not isinstance(name, str) or name not in reads:
                    raise ValueError(f"Expected `{names}`, got `{name}`")
                return reads[name](data)
            # The sender does not know the union: it has no types, or only one of the members.
            fitting: list[Any] = []
            for record in records:
                if self._may_be(record, found):
                    with contextlib.suppress(ValueError):
                        fitting.append(reads[record.name](data))
            if len(fitting) != 1:
                raise ValueError(
                    f"Expected `{names}`, got an object that fits {'several' if fitting else 'none'} of them, and has "
                    f"no key `{TAG}` with the name of its class"
                )
            return fitting[0]

        return read_one

    def _may_be(self, record: Schema, found: Mapping[str, Any]) -> bool:
        if "tag" not in record.detail:
            return found.keys() <= {*record.parts, UNSET_KEY}
        key, tag = record.detail["tag"]
        return key in found and bool(self._as_builtin(found[key]) == tag)


@functools.cache
def _read_names() -> Read:
    return native_decoder(list[str])


def _first_that_fits(reads: list[Read], union: Schema) -> Read:
    def read_first(data: Any) -> Any:
        for read in reads:
            try:
                return read(data)
            except ValueError:
                pass
        raise ValueError(f"Expected `{union}`, got a value that fits none of them")

    return reads[0] if len(reads) == 1 else read_first
