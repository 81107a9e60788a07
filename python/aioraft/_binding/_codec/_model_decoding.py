"""Decodes models in one pass of msgspec.

The *mirror* of a type is one that msgspec decodes from the same bytes: it has a plain Struct for each record. Python
then only turns each Struct into its record. `Reading` reads the values that a mirror refuses, such as those that lack
a field, and words the errors.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, Union, cast

from ._composite_decoding import Read, Reading, native_decoder
from ._records import model_setters
from ._schemas import TAG, UNSET_KEY, Schema, schema_of
from ._type_hints import msgspec


def mirrored_decoder(schema: Schema) -> Read:
    """As `Reading().of`, and several times as fast."""
    read_slowly = Reading().of(schema)
    mirror = _Mirroring().mirror(schema)
    decode, build = native_decoder(mirror.hint), mirror.build
    if build is None:
        return decode

    def read(data: Any) -> Any:
        try:
            return build(decode(data))
        except ValueError:
            pass
        return read_slowly(data)

    return read


def mirrored_check(schema: Schema, check: Read) -> Read:
    """Return what raises as `check` does, without making the models where their mirrors can tell."""
    if schema.is_native or any(it.scalar for it in schema.walk()):
        return check
    hint = _Mirroring().mirror(schema).hint
    if any(it.kind == "other" for it in schema_of(hint).walk()):  # a part stays encoded
        return check
    decode = native_decoder(hint)

    def check_quickly(data: Any) -> Any:
        try:
            return decode(data)
        except ValueError:
            pass
        return check(data)

    return check_quickly


@dataclasses.dataclass(frozen=True)
class _Mirror:
    hint: Any
    build: Callable[[Any], Any] | None
    """Turns a value of the type `hint` into the real one. None if it is that already."""


class _Mirroring(Reading):
    """A type without a mirror stays encoded, and the base class splits it. Its parts have mirrors again."""

    def __init__(self) -> None:
        super().__init__()
        self._raw = msgspec().Raw
        self._mirrors: dict[Schema, _Mirror] = {}

    def of(self, schema: Schema) -> Read:
        return self._decoder(self.mirror(schema))

    def _decoder(self, mirror: _Mirror) -> Read:
        decode, build = native_decoder(mirror.hint), mirror.build
        return decode if build is None else build if mirror.hint is self._raw else lambda data: build(decode(data))

    def mirror(self, schema: Schema) -> _Mirror:
        if schema.scalar is not None:
            return _Mirror(schema.scalar.stored, schema.scalar.make)
        if self._is_left_to_msgspec(schema):
            return _Mirror(schema.hint, None)
        if schema not in self._mirrors:
            finished: list[Read] = []
            self._mirrors[schema] = _Mirror(
                self._raw, lambda data: finished[0](data)
            )  # for a type that contains itself
            self._mirrors[schema] = self._find(schema) or _Mirror(self._raw, super().of(schema))
            finished.append(self.of(schema))
        return self._mirrors[schema]

    def _find(self, schema: Schema) -> _Mirror | None:
        if schema.style is not None:
            return self._of_record(schema) if schema.style in ("model", "dataclass", "attrs") else None
        if schema.kind == "union":
            return self._of_union(schema)
        parts = [self.mirror(part) for part in schema.parts.values()]
        hints, builds = tuple(part.hint for part in parts), [part.build for part in parts]
        if schema.kind == "tuple":
            return _Mirror(
                cast("Any", tuple)[hints],
                lambda items: tuple([it if f is None else f(it) for f, it in zip(builds, items, strict=True)]),
            )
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

    def _of_union(self, schema: Schema) -> _Mirror | None:
        members = {member: self.mirror(member) for member in schema.members if member.kind != "None"}
        if any(mirror.hint is self._raw for mirror in members.values()):
            return None
        union, none = cast("Any", Union), [None] * (len(members) < len(schema.members))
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

    def _of_record(self, schema: Schema) -> _Mirror | None:
        if UNSET_KEY in schema.parts or not all(key.isidentifier() for key in schema.parts):
            return None
        parts = {field.key: self.mirror(self._field(schema, field)) for field in schema.fields}
        fields = [*((key, part.hint) for key, part in parts.items()), (UNSET_KEY, tuple[str, ...], ())]
        struct = msgspec().defstruct(schema.name, fields, gc=False)
        busy = [(key, part.build) for key, part in parts.items() if part.build is not None]
        if _is_usual_model(schema):
            return _Mirror(struct, _model_builder(schema, busy))
        as_dict, make, is_model = msgspec().structs.asdict, self._maker(schema), schema.style == "model"

        def build_record(found: Any, extra: dict[str, Any] | None = None) -> Any:
            values = as_dict(found)
            unset = values.pop(UNSET_KEY)
            for key, build in busy:
                values[key] = build(values[key])
            return make(values, unset if is_model else (), extra)

        if not schema.has_extra:
            return _Mirror(struct, build_record)
        decode, known = native_decoder(struct), {*parts, TAG, UNSET_KEY}

        def read_open_model(data: Any) -> Any:
            extra = {key: self._as_builtin(item) for key, item in self._as_map(data).items() if key not in known}
            return build_record(decode(data), extra)

        return _Mirror(self._raw, read_open_model)


def _is_usual_model(schema: Schema) -> bool:
    return schema.style == "model" and not (
        schema.has_extra or schema.cls.__pydantic_post_init__ or schema.cls.model_config.get("use_enum_values")
    )


def _model_builder(schema: Schema, busy: list[tuple[str, Callable[[Any], Any]]]) -> Callable[[Any], Any]:
    """The usual case of `_records.maker`, inlined."""
    set_fields, set_names, set_extra, set_private = model_setters()
    as_dict, new, cls, names = msgspec().structs.asdict, object.__new__, schema.cls, set(schema.parts)

    def build_model(found: Any) -> Any:
        values = as_dict(found)
        unset = values.pop(UNSET_KEY)
        if busy:
            for key, build in busy:
                values[key] = build(values[key])
        model = new(cls)
        set_fields(model, values)
        set_names(model, names.difference(unset) if unset else names.copy())
        set_extra(model, None)
        set_private(model, None)
        return model

    return build_model
