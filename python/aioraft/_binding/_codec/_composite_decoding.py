"""Decodes the types that msgspec does not handle: pydantic models, records with hooks, unions whose members it cannot
tell apart, and whatever contains them. Their other parts are left to msgspec.

A *record* is a class with declared fields, such as a dataclass, and a *model* is one of pydantic. A record is encoded
as a map, or as an array, which makes it a *row*. Its *hook* is a method such as `__post_init__`. A *fresh* default can
differ between calls, as that of `default_factory=uuid4` does.

A `Schema` describes a type. Its `parts` are the schemas of its fields or items, and its `style` names the kind of
record, or is None for other types. It `is_native` if msgspec can decode the whole type unaided, and `is_foreign` if
msgspec cannot handle its outermost level. Its `scalar` is set for a class, such as a path or a URL, that is stored as
one builtin value and rebuilt by `scalar.make`. An encoded member of a union names its class under the key `TAG`, and an
encoded model lists the fields that were never set under `UNSET_KEY`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import traceback
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias, Union, cast

from ._lowering import Lowering, as_key, encoder
from ._record_construction import Codec, Make, maker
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
        """Decode, and raise msgspec's errors as ValueError."""
        try:
            return decode(data)
        except module.MsgspecError as error:
            raise ValueError(str(error)) from None

    return decode_with_old_msgspec


def at_step(read: Read, data: Any, step: str) -> Any:
    """Decode a part of a value with `read`. An error gets `step`, such as ".name" or "[2]", added to its path."""
    try:
        return read(data)
    except ValueError as error:
        raise placed(error, step) from None


def placed(error: ValueError, step: str) -> ValueError:
    """Return `error` with `step` put in front of the path that its message names, as in "... - at `$.items[2]`"."""
    problem, found, path = str(error).partition(" - at `$")
    return ValueError(f"{problem} - at `${step}{path if found else '`'}")


def without_value(error: Exception) -> str:
    """Return the message of an error of the codec, without the rejected value, which may be a secret.

    Only msgspec and `ipaddress` quote it. Do not use this while an entry is applied: those messages are formats.
    """
    text = str(error)
    _, separator, path = text.rpartition(" - at `")
    place = separator + path if separator and path.endswith("`") else ""
    for problem in ("Invalid enum value", "Invalid value"):
        if text.startswith(f"{problem} "):
            return problem + place
    return f"Invalid IP address or network{place}" if _is_from_ipaddress(error) else text


def _is_from_ipaddress(error: BaseException) -> bool:
    """Whether `ipaddress` has raised `error`, or the error that `placed` has made it from."""
    while isinstance(error.__context__, ValueError) and error.__suppress_context__:
        error = error.__context__
    modules = [frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__)]
    return isinstance(error, ValueError) and modules[-1:] == ["ipaddress"]


class Reading:
    """Builds the decoder for a type.

    Decoders reject a value that lacks a field whose default would differ between nodes.
    """

    def __init__(self, *, sets_defaults: bool = False) -> None:
        """With `sets_defaults`, a field that a dataclass's value lacks is set on the instance, so that it is encoded
        afterwards. msgspec would leave it out.
        """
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
            return self._records.get(schema) or self._record_decoder(schema)
        if schema.scalar is not None:
            decode = native_decoder(schema.scalar.stored)
            make = schema.scalar.make
            return lambda data: make(decode(data))
        by_kind = {
            "union": self._union_decoder,
            "list": self._list_decoder,
            "tuple": self._tuple_decoder,
            "dict": self._dict_decoder,
        }
        return by_kind[schema.kind](schema)

    def _is_left_to_msgspec(self, schema: Schema) -> bool:
        """Whether msgspec's own decoder handles this whole type as required, so that none has to be built."""
        if not (schema.parts or schema.style):
            return schema.scalar is None
        lacks_defaults = self._sets_defaults and any(part.style == "dataclass" for part in schema.walk())
        # msgspec would let a hook change stored fields, and would fill in defaults that differ between nodes.
        return schema.is_native and not (schema.has_hooks or schema.has_fresh_defaults or lacks_defaults)

    def _list_decoder(self, schema: Schema) -> Read:
        """Return the decoder for a list, a set, or a tuple of any length."""
        read = self.of(schema.parts["0"])
        kind = schema.collection
        return lambda data: kind([at_step(read, item, f"[{place}]") for place, item in enumerate(self._as_list(data))])

    def _tuple_decoder(self, schema: Schema) -> Read:
        """Return the decoder for a tuple of fixed length."""
        reads = [(self.of(part), f"[{place}]") for place, part in schema.parts.items()]

        def read_tuple(data: Any) -> Any:
            """Split an array, check its length, and decode each item by its own type."""
            items = self._as_list(data)
            if len(items) != len(reads):
                raise ValueError(f"Expected `array` of length {len(reads)}, got {len(items)}")
            return tuple([at_step(read, item, step) for (read, step), item in zip(reads, items, strict=True)])

        return read_tuple

    def _dict_decoder(self, schema: Schema) -> Read:
        """Return the decoder for a dict."""
        read_key, read_value = map(self.of, schema.parts.values())

        def read_dict(data: Any) -> Any:
            """Split a map, and decode each key and value."""
            pairs = self._split_map(data)
            return {at_step(read_key, key, "[key]"): at_step(read_value, value, "[...]") for key, value in pairs}

        return read_dict

    def _split_map(self, data: Any) -> Iterable[tuple[Any, Any]]:
        """Split an encoded map into pairs of a key and a value, both still encoded.

        It is read as an array of twice as many items, because msgspec cannot leave keys encoded.
        """
        view = memoryview(data)
        if view[0] not in MAP_BYTES:
            self._as_map(data)  # raises
        # The header of a map has its count in the next 2 or 4 bytes, or else in the low bits of its first byte.
        start = {0xDE: 3, 0xDF: 5}.get(view[0], 1)
        count = int.from_bytes(view[1:start]) if start > 1 else view[0] & 0x0F
        items = self._as_list(b"\xdd" + (2 * count).to_bytes(4) + view[start:])
        return zip(items[::2], items[1::2], strict=True)

    def builtin(self, data: Any) -> Any:
        """Decode a value as builtin types, even if the keys of a dict in it are records. Times keep their offsets."""
        view = memoryview(data)
        if view[0] not in _ARRAY_BYTES and view[0] not in MAP_BYTES:
            value = self._as_builtin(data)
            # `ZONED` matches the encoding of a datetime with an offset from UTC, which msgspec reads as a string.
            return Zoned.fromisoformat(value) if ZONED.match(view) else value
        # msgspec decodes the whole container at once, unless it has such a datetime or a key that is not hashable.
        if not ZONED.search(view):
            with contextlib.suppress(TypeError, ValueError):
                return self._as_builtin(data)
        if view[0] in _ARRAY_BYTES:
            return [*map(self.builtin, self._as_list(data))]
        return {as_key(self.builtin(key)): self.builtin(value) for key, value in self._split_map(data)}

    def _field_schema(self, record: Schema, field: Field) -> Schema:
        """Return the schema to decode a record's field by.

        If only its hook keeps msgspec from decoding the record, that is the field's whole annotation, so that the
        limits of a `msgspec.Meta` in it still apply.
        """
        part = record.parts[field.key]
        if record.is_native_but_for_hooks and record.style != "typed dict" and self._is_left_to_msgspec(part):
            return Schema("other", hint=field.hint)
        return part

    def _maker(self, schema: Schema) -> Make:
        """Return the function that creates a record from its decoded fields, and runs its hook.

        That function gets a codec for each field that the hook could change in place, to undo such a change.
        """
        # Only containers, records, `bytearray` and values of any type can be changed in place.
        mutable = {
            field.name: self._codec(schema.parts[field.key])
            for field in (schema.fields if hook_of(schema.cls) else ())
            if any(member.parts or member.cls in (Any, bytearray) for member in schema.parts[field.key].members)
        }
        return maker(schema, mutable, (encoder(), self._as_builtin))

    def _codec(self, schema: Schema) -> Codec:
        """Return a function that encodes values of this type, and one that decodes them."""
        lower = Lowering(keeps_unset=True).of(schema)
        encode = encoder()
        return lambda value: encode(lower(value)), self.of(schema)

    def _record_decoder(self, schema: Schema) -> Read:
        """Return the decoder for a record.

        It is cached before those of the fields are built, because a type may contain itself.
        """
        fields: list[tuple[Any, Read, str, bool]] = []
        keys = [*schema.detail.get("tag", ())[:1], *schema.parts]
        in_class = set[str]()  # msgspec leaves such defaults there, and then does not encode them
        if schema.style == "dataclass" and schema.is_native_but_for_hooks and not self._sets_defaults:
            in_class = {
                declared.name
                for declared in dataclasses.fields(schema.cls)
                if getattr(schema.cls, declared.name, declared) is declared.default
            }

        def read_record(data: Any) -> Any:
            """Decode each field, fill in the defaults of missing ones, and create the record, with a model's extra
            keys.
            """
            found = (
                self._as_map(data) if schema.kind == "record" else dict(zip(keys, self._as_list(data), strict=False))
            )
            values = dict[str, Any]()
            unset = list[str]()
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
        fields += [
            (declared, self.of(self._field_schema(schema, declared)), f".{declared.key}", declared.is_fresh)
            for declared in schema.fields
        ]
        make = self._maker(schema)
        return read_record

    def _union_decoder(self, schema: Schema) -> Read:
        """Return the decoder for a union.

        Raises TypeError if its members cannot be told apart once they are encoded.
        """
        maps = [member for member in schema.members if member.kind in ("record", "dict")]
        arrays = [member for member in schema.members if member.kind in ("list", "tuple", "row")]
        others = [member for member in schema.members if member not in maps and member not in arrays]
        has_tagged_rows = len(arrays) > 1 and all("tag" in member.detail for member in arrays)
        if (len(arrays) > 1 and not has_tagged_rows) or (
            len(maps) > 1 and any(member.style in (None, "typed dict") for member in maps)
        ):
            raise TypeError(f"the members of {schema} cannot be told apart once they are encoded: use dataclasses")
        if len({member.name for member in maps}) < len(maps):
            raise TypeError(f"two members of {schema} have the same name: rename one")
        read_other = self._scalar_decoder(schema, others) if others else None
        read_map: Read | None = None
        if len(maps) > 1:
            read_map = self._record_union_decoder(maps)
        elif maps:
            read_map = self.of(maps[0])
        if schema.labels:
            read_map = self._labelled_decoder(schema, read_map)
        read_array: Read | None = None
        if has_tagged_rows:
            read_array = self._tagged_row_decoder(schema, arrays)
        elif arrays:
            read_array = self.of(arrays[0])

        def read_union(data: Any) -> Any:
            """Choose the decoder by the value's first byte, which says whether it is a map, an array or a scalar."""
            first = memoryview(data)[0]
            if first in MAP_BYTES:
                read = read_map
            elif first in _ARRAY_BYTES:
                read = read_array
            else:
                read = read_other
            if read is None:
                raise ValueError(f"Expected `{schema}`, got `{type(self._as_builtin(data)).__name__}`")
            return read(data)

        return read_union

    def _scalar_decoder(self, union: Schema, members: list[Schema]) -> Read:
        """Return the decoder for the `members` of a union that are encoded as neither a map nor an array."""
        if not union.is_foreign and not any(member.scalar for member in members):
            return native_decoder(cast("Any", Union)[tuple(member.hint for member in members)])
        # A float or Decimal also takes other numbers, and a UUID takes bytes.
        ordered = sorted(
            members,
            key=lambda member: (member in union.labels, member.kind in ("Decimal", "UUID"), member.kind == "float"),
        )
        return _first_that_fits([*map(self.of, ordered)], union)

    def _labelled_decoder(self, union: Schema, read_map: Read | None) -> Read:
        """Return the decoder for the maps in a union such as `UUID | str`, whose members would be encoded alike.

        Such a member is wrapped in a map with a label that names its type. Any other map goes to `read_map`.
        """
        reads = {
            encoder()(label): _first_that_fits(
                [self.of(member) for member in union.labels if union.labels[member] == label], union
            )
            for label in union.labels.values()
        }
        split = native_decoder(cast("Any", dict)[Any, msgspec().Raw])

        def read_labelled(data: Any) -> Any:
            """Decode the value in a labelled map as the member that its label names, or else decode an ordinary map."""
            found = split(data)
            if is_labelled(found) and (read := reads.get(bytes(found[TAG]))) is not None:
                return read(found[VALUE_KEY])
            if read_map is None:
                raise ValueError(f"Expected `{union}`, got `object`")
            return read_map(data)

        return read_labelled

    def _tagged_row_decoder(self, union: Schema, rows: list[Schema]) -> Read:
        """Return the decoder for several rows in a union, each of which has its class's tag as its first item."""
        reads = {encoder()(row.detail["tag"][1]): self.of(row) for row in rows}

        def read_row(data: Any) -> Any:
            """Decode an array as the row whose tag is its first item."""
            read = reads.get(b"".join(self._as_list(data)[:1]))
            if read is None:
                raise ValueError(f"Expected `{union}`, got an array without the tag of one of them")
            return read(data)

        return read_row

    def _record_union_decoder(self, records: list[Schema]) -> Read:
        """Return the decoder for several records in a union that are all encoded as maps."""
        reads = {record.name: self.of(record) for record in records}
        names = " | ".join(reads)

        def read_one(data: Any) -> Any:
            """Decode a map as the record that its `TAG` names. Without that key, exactly one record must fit."""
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
        """Whether the map `found` could be this record: it has the record's tag, or for an untagged one, no unknown
        keys.
        """
        if "tag" not in record.detail:
            return found.keys() <= {*record.parts, UNSET_KEY}
        key, tag = record.detail["tag"]
        return key in found and bool(self._as_builtin(found[key]) == tag)


@functools.cache
def _read_names() -> Read:
    """Return the decoder for the list of field names under `UNSET_KEY`."""
    return native_decoder(list[str])


def _first_that_fits(reads: list[Read], union: Schema) -> Read:
    """Return a decoder that tries each of `reads` in order. `union` is for the error if none accepts the value."""

    def read_first(data: Any) -> Any:
        """Return the result of the first decoder that raises no ValueError."""
        for read in reads:
            try:
                return read(data)
            except ValueError:
                pass
        raise ValueError(f"Expected `{union}`, got a value that fits none of them")

    return reads[0] if len(reads) == 1 else read_first
