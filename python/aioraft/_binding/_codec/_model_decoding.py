"""Decodes pydantic models and other records (classes with declared fields) in one pass of msgspec.

The *mirror* of a type is one that msgspec decodes from the same bytes: it has a plain Struct for each record. Python
then only turns each Struct into its record. `Reading`, the slower general decoder, reads the values that a mirror
rejects, such as those that lack a field, and produces the error messages.

A `Schema` describes a type. It `is_native` if msgspec can decode the whole type unaided. Its `scalar` is set for a
class, such as a path or a URL, that is stored as one builtin value and rebuilt by `scalar.make`. Its `style` names the
kind of record, and is None for other types. `UNSET_KEY` is the key under which an encoded model lists the fields that
were never set, and `TAG` the one under which a member of a union names its class.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, Union, cast

from ._composite_decoding import Read, Reading, native_decoder
from ._record_construction import model_setters
from ._schemas import TAG, UNSET_KEY, Schema, schema_of
from ._type_hints import msgspec


def mirrored_decoder(schema: Schema) -> Read:
    """Return a decoder for a type that gives the same results as that of `Reading`, and is several times as fast."""
    read_slowly = Reading().of(schema)
    mirror = _MirrorBuilder().mirror(schema)
    decode = native_decoder(mirror.hint)
    build = mirror.build
    if build is None:
        return decode

    def read(data: Any) -> Any:
        """Decode by the mirror. If that fails, let the general decoder handle the value or raise the error."""
        try:
            return build(decode(data))
        except ValueError:
            pass
        return read_slowly(data)

    return read


def mirrored_check(schema: Schema, check: Read) -> Read:
    """Return a faster form of `check`, a decoder that is called only to find out whether data is valid.

    It decodes by the mirror, without creating the models. Return `check` itself if the mirror cannot check everything.
    """
    # For a type that msgspec decodes unaided, `check` is as fast as a mirror. For a scalar such as a URL, the mirror
    # would check only that it is a string, and accept one that the class rejects.
    if schema.is_native or any(part.scalar for part in schema.walk()):
        return check
    hint = _MirrorBuilder().mirror(schema).hint
    if any(part.kind == "other" for part in schema_of(hint).walk()):  # a part stays encoded
        return check
    decode = native_decoder(hint)

    def check_quickly(data: Any) -> Any:
        """Accept what the mirror accepts, and leave all other data to `check`."""
        try:
            return decode(data)
        except ValueError:
            pass
        return check(data)

    return check_quickly


@dataclasses.dataclass(frozen=True)
class _Mirror:
    """The type that msgspec decodes in place of the real one, and the conversion to that."""

    hint: Any
    build: Callable[[Any], Any] | None
    """Turns a value of the type `hint` into the real one. None if it is that already."""


class _MirrorBuilder(Reading):
    """Builds mirrors. A type that has none stays encoded, and the base class splits it.

    Its parts have mirrors again.
    """

    def __init__(self) -> None:
        super().__init__()
        self._raw = msgspec().Raw
        self._mirrors: dict[Schema, _Mirror] = {}

    def of(self, schema: Schema) -> Read:
        """Return the decoder for a type, by its mirror. The base class calls this for the parts of what it splits."""
        return self._decoder(self.mirror(schema))

    def _decoder(self, mirror: _Mirror) -> Read:
        """Return the function that decodes a mirror's type, and converts the value to the real type."""
        decode = native_decoder(mirror.hint)
        build = mirror.build
        if build is None:
            return decode
        if mirror.hint is self._raw:
            return build
        return lambda data: build(decode(data))

    def mirror(self, schema: Schema) -> _Mirror:
        """Return the mirror of a type.

        If it has none, return one that leaves the value encoded, for the base class to decode.
        """
        if schema.scalar is not None:
            return _Mirror(schema.scalar.stored, schema.scalar.make)
        # msgspec decodes this type correctly by itself, so the type is its own mirror.
        if self._is_left_to_msgspec(schema):
            return _Mirror(schema.hint, None)
        if schema not in self._mirrors:
            finished: list[Read] = []
            # A placeholder, for a type that contains itself.
            self._mirrors[schema] = _Mirror(self._raw, lambda data: finished[0](data))
            self._mirrors[schema] = self._build_mirror(schema) or _Mirror(self._raw, super().of(schema))
            finished.append(self.of(schema))
        return self._mirrors[schema]

    def _build_mirror(self, schema: Schema) -> _Mirror | None:
        """Build the mirror of a record, union or container from those of its parts; None if it cannot have one."""
        if schema.style is not None:
            return self._record_mirror(schema) if schema.style in ("model", "dataclass", "attrs") else None
        if schema.kind == "union":
            return self._union_mirror(schema)
        parts = [self.mirror(part) for part in schema.parts.values()]
        hints = tuple(part.hint for part in parts)
        builds = [part.build for part in parts]
        if schema.kind == "tuple":
            return _Mirror(
                cast("Any", tuple)[hints],
                lambda items: tuple(
                    [item if build is None else build(item) for build, item in zip(builds, items, strict=True)]
                ),
            )
        # A key that needs a conversion may have a mirror that is not hashable.
        if schema.kind == "dict" and builds[0] is not None:
            return None
        kind: Any = dict if schema.kind == "dict" else schema.collection
        if (build := builds[-1]) is None:
            return _Mirror(kind[(*hints, ...) if kind is tuple else hints], None)
        if schema.kind == "dict":
            return _Mirror(kind[hints], lambda items: {key: build(item) for key, item in items.items()})
        if schema.collection is list:
            return _Mirror(kind[hints], lambda items: [build(item) for item in items])
        return _Mirror(cast("Any", list)[hints], lambda items: kind(map(build, items)))

    def _union_mirror(self, schema: Schema) -> _Mirror | None:
        """Build the mirror of a union of one type and None, or of several models, told apart by `TAG`;
        otherwise None.
        """
        members = {member: self.mirror(member) for member in schema.members if member.kind != "None"}
        if any(mirror.hint is self._raw for mirror in members.values()):
            return None
        union = cast("Any", Union)
        none = [None] * (len(members) < len(schema.members))
        if len(members) == 1:
            [(hint, build)] = [(mirror.hint, mirror.build) for mirror in members.values()]
            if build is None or not none:
                return _Mirror(union[hint, *none], build)
            return _Mirror(union[hint, None], lambda value: None if value is None else build(value))
        if any(member.style != "model" for member in members):
            return None
        builds: dict[Any, Any] = {
            msgspec().defstruct(member.name, [], bases=(mirror.hint,), tag_field=TAG, tag=member.name): mirror.build
            for member, mirror in members.items()
        }
        return _Mirror(union[*builds, *none], lambda value: None if value is None else builds[value.__class__](value))

    def _record_mirror(self, schema: Schema) -> _Mirror | None:
        """Build the mirror of a record: a Struct with the same fields.

        Return None if a key cannot be a Struct's field.
        """
        if UNSET_KEY in schema.parts or not all(key.isidentifier() for key in schema.parts):
            return None
        parts = {field.key: self.mirror(self._field_schema(schema, field)) for field in schema.fields}
        fields = [*((key, part.hint) for key, part in parts.items()), (UNSET_KEY, tuple[str, ...], ())]
        struct = msgspec().defstruct(schema.name, fields, gc=False)
        field_builders = [(key, part.build) for key, part in parts.items() if part.build is not None]
        if _is_plain_model(schema):
            return _Mirror(struct, _model_builder(schema, field_builders))
        as_dict = msgspec().structs.asdict
        make = self._maker(schema)
        is_model = schema.style == "model"

        def build_record(found: Any, extra: dict[str, Any] | None = None) -> Any:
            """Turn the decoded Struct into the record, after converting the fields that need it."""
            values = as_dict(found)
            unset = values.pop(UNSET_KEY)
            for key, build in field_builders:
                values[key] = build(values[key])
            return make(values, unset if is_model else (), extra)

        if not schema.has_extra:
            return _Mirror(struct, build_record)
        decode = native_decoder(struct)
        known = {*parts, TAG, UNSET_KEY}

        def read_open_model(data: Any) -> Any:
            """Decode a model that allows extra keys: once for those keys, which a Struct would drop, and once for its
            fields.
            """
            extra = {key: self._as_builtin(item) for key, item in self._as_map(data).items() if key not in known}
            return build_record(decode(data), extra)

        return _Mirror(self._raw, read_open_model)


def _is_plain_model(schema: Schema) -> bool:
    """Whether this is a pydantic model without extra keys, post-init code or `use_enum_values`, as `_model_builder`
    needs.
    """
    return schema.style == "model" and not (
        schema.has_extra or schema.cls.__pydantic_post_init__ or schema.cls.model_config.get("use_enum_values")
    )


def _model_builder(schema: Schema, field_builders: list[tuple[str, Callable[[Any], Any]]]) -> Callable[[Any], Any]:
    """Return the function that turns a decoded Struct into a plain model. It inlines `maker`, for speed.

    `field_builders` has the fields that need a conversion, each with its function.
    """
    set_fields, set_names, set_extra, set_private = model_setters()
    as_dict = msgspec().structs.asdict
    new = object.__new__
    cls = schema.cls
    names = set(schema.parts)

    def build_model(found: Any) -> Any:
        """Create the model without validating it, by setting pydantic's slots directly."""
        values = as_dict(found)
        unset = values.pop(UNSET_KEY)
        if field_builders:
            for key, build in field_builders:
                values[key] = build(values[key])
        model = new(cls)
        set_fields(model, values)
        set_names(model, names.difference(unset) if unset else names.copy())
        set_extra(model, None)
        set_private(model, None)
        return model

    return build_model
