"""`Schema`: the structure of a type, as far as it decides how values are encoded.

Schemas are derived from annotations alone, so they are the same in all versions of Python, msgspec and pydantic.

The binding uses schemas for the results and exceptions that it sends to clients. The objects layer also stores them,
and keeps on them what it knows about a type's history. Nothing in this package reads those attributes.

A *record* is a class with declared fields, such as a dataclass, and a *model* is one of pydantic. A record's *hook* is
a method such as `__post_init__`. A field's *key* is its name in encoded values, and its *first key* is the one that it
had before any rename.
"""

from __future__ import annotations

import collections.abc
import dataclasses
import datetime
import decimal
import enum
import functools
import sys
import types
import typing
import uuid
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, Final, Literal, NewType, TypeAlias, TypeVar, Union

from .._errors import ConfigError
from .._runtime._freezegun import unfrozen
from ._scalars import Scalar, literal_of, scalar_of, without_enum
from ._type_hints import Field, Style, fields_of, fill_in, hook_of, label_of, msgspec, style_of, value_of_alias

Migrations: TypeAlias = Mapping[int, Callable[[Any], Any]]
"""The migrations of a type, by the version that each returns."""

TAG: Final = "_type"
"""In a union of several records, each value has the name of its class under this key."""

VALUE_KEY: Final = "_value"
"""In a union such as `UUID | str`, a value is under this key, beside its label under `TAG`."""

UNSET_KEY: Final = "_unset"
"""A model lists the fields under this key that are not in its `model_fields_set`."""
UNSET_BYTES: Final = UNSET_KEY.encode()
"""An encoded value without these bytes has no such list."""


class Traits(typing.TypedDict, total=False):
    """What decides, beside its schema, which values a type can hold."""

    defaults: dict[str, bytes | None]
    """The fields of a record that a value may lack, each with its default if that can be encoded."""
    unknown: Literal["kept", "refused"]
    """What a record does with unknown fields, unless it drops them."""
    is_flag: bool
    limits: dict[str, Any]
    """The arguments of a `msgspec.Meta`."""
    parsed_as: str
    """The name of a class that is stored as text, such as `HttpUrl`."""
    renames: dict[str, list[str]]
    """The previous keys of a record's fields, newest first."""
    added: dict[str, bytes]
    """What the values read as that lack these fields, by `aioraft.added`."""
    removed: list[str]
    """The keys that `aioraft.removed` names."""
    derives: bool
    """Whether a hook of the record may set the fields that a value lacks."""
    is_partial: bool
    """Whether a value may lack fields that its writer did not know."""


class Origin(typing.NamedTuple):
    """A field, as the schema that added it has declared it."""

    first_key: str
    """It identifies the field through renames."""
    default: bytes | None
    default_schema: Schema


class FieldHistory(typing.NamedTuple):
    """What a record and its ancestors have declared about their fields, since its latest migration."""

    lost: frozenset[tuple[str, str]] = frozenset()
    """The last and the first key of each field that it has lost, declared or not."""
    removed: frozenset[str] = frozenset()
    """Both keys of those whose removal is declared."""
    rename_targets: frozenset[str] = frozenset()
    """The keys to which fields were renamed."""
    added: frozenset[str] = frozenset()
    """The fields whose `Origin.default` is declared."""

    def excludes(self, key: str, first_key: str) -> bool:
        """Whether a field of another schema, with this key and this first key, is declared not to be one of this
        record's.

        That is so if it was removed, or if it was lost and another field was renamed to its key.
        """
        return first_key in self.removed or (key in self.rename_targets and (key, first_key) in self.lost)


@dataclasses.dataclass(eq=False, repr=False)
class Schema:
    """One type, with the schemas of its parts. A recursive type gives schemas that contain each other."""

    kind: str
    """One of the values of `_SCALARS` and `_CONTAINERS`; or "enum", "literal", "union", "record" (encoded as a map),
    "row" (a record that is encoded as an array), or "other"."""
    name: str = ""
    """The name of a record or enum, or of a builtin type that has migrations."""
    version: int = 1
    parts: dict[str, Schema] = dataclasses.field(default_factory=dict[str, "Schema"])
    """The fields of a record by their keys. Other parts by their positions."""
    detail: dict[str, Any] = dataclasses.field(default_factory=dict[str, Any])
    """The "values" of an enum or literal, the "tag" of a Struct, and the "defaults" that it leaves out."""

    traits: Traits = dataclasses.field(default_factory=Traits)
    """Only schemas that were loaded have them: see `_type_traits`."""
    origins: dict[str, Origin] = dataclasses.field(default_factory=dict[str, Origin])
    """The origin of each of a record's fields. Only the schemas of a `SchemaHistory` have this, and the next three."""
    field_history: FieldHistory = dataclasses.field(default_factory=FieldHistory)
    lost_first_keys: frozenset[str] = frozenset()
    """The first keys of the fields that a record has lost since its latest migration."""
    before_migration: Schema | None = None
    """The last schema of this type before its latest migration."""

    # The rest is not stored. Only the schemas of this build's own types have it.

    hint: Any = Any
    style: Style | None = None
    fields: list[Field] = dataclasses.field(default_factory=list[Field])
    migrations: Migrations = dataclasses.field(default_factory=dict[int, Any])
    is_foreign: bool = False
    """Whether msgspec cannot handle this type itself, whatever its parts are."""
    scalar: Scalar | None = None
    validated_as: Any = None
    """The annotation, if pydantic has a validator for it, as for `PositiveInt`. None for records."""

    @property
    def cls(self) -> Any:
        """The class in the annotation, without `NewType`, `Annotated` and type arguments."""
        hint = self.hint
        while isinstance(hint, NewType) or typing.get_origin(hint) is Annotated:
            hint = hint.__supertype__ if isinstance(hint, NewType) else typing.get_args(hint)[0]
        return typing.get_origin(hint) or hint

    @property
    def is_set(self) -> bool:
        """Whether the values are sets, which have the kind "list", because they are encoded as arrays."""
        return self.kind == "list" and issubclass(self.cls, collections.abc.Set)

    @property
    def collection(self) -> Any:
        """The class that decoded values get, if the kind is "list": list, tuple, set or frozenset."""
        if self.cls in (tuple, frozenset):
            return self.cls
        return set if self.is_set else list

    @property
    def has_extra(self) -> bool:
        """Whether this is a model that keeps keys which are not among its fields."""
        return self.style == "model" and self.cls.model_config.get("extra") == "allow"

    @property
    def has_hidden_fields(self) -> bool:
        """Whether msgspec would leave out a field when it encodes this record."""
        return self.style == "attrs" and any(key.startswith("_") for key in self.parts)

    @functools.cached_property
    def has_hooks(self) -> bool:
        """Whether msgspec would run the application's code when it decodes a record in this type."""
        classes = [schema.cls for schema in self.walk() if schema.style not in (None, "model")]
        return any(
            hook_of(cls) or any(attribute.validator for attribute in getattr(cls, "__attrs_attrs__", ()))
            for cls in classes
        )

    @property
    def is_native_but_for_hooks(self) -> bool:
        """Whether only hooks keep msgspec from decoding this type.

        Its records must then be read exactly as msgspec would read them, because earlier releases let it do so.
        """
        return self.is_native and self.has_hooks and not self.has_fresh_defaults

    @functools.cached_property
    def has_datetimes(self) -> bool:
        """Whether this type contains a `datetime`, at any depth."""
        return any(schema.kind == "datetime" for schema in self.walk())

    @functools.cached_property
    def has_secrets(self) -> bool:
        """Whether this type contains pydantic's `SecretStr` or `SecretBytes`, at any depth."""
        return any(schema.scalar is not None and schema.scalar.is_secret for schema in self.walk())

    @functools.cached_property
    def labels(self) -> dict[Schema, str]:
        """The members of a union that are written with a label, because another member is encoded alike."""
        return {self.parts[place]: label for place, label in self.detail.get("labels", {}).items()}

    @property
    def members(self) -> list[Schema]:
        """The members of a union; for other types, the type itself."""
        return list(self.parts.values()) if self.kind == "union" else [self]

    @property
    def is_record(self) -> bool:
        """Whether this is a record, encoded either as a map or as an array."""
        return self.kind in ("record", "row")

    @property
    def records(self) -> list[Schema]:
        """The `members` that are records encoded as maps."""
        return [member for member in self.members if member.kind == "record"]

    @functools.cached_property
    def is_tagged(self) -> bool:
        """Whether this is a union whose records are told apart by `TAG`."""
        return len(self.records) > 1 and not all("tag" in record.detail for record in self.records)

    def walk(self) -> Iterator[Schema]:
        """Yield this schema and all that it contains, each once."""
        stack: list[Schema] = [self]
        seen = set(stack)
        while stack:
            schema = stack.pop()
            yield schema
            for part in schema.parts.values():
                if part not in seen:
                    seen.add(part)
                    stack.append(part)

    @functools.cached_property
    def is_native(self) -> bool:
        """Whether msgspec handles the whole type. Otherwise `_composite_decoding` does."""
        return not any(schema.is_foreign or schema.is_tagged for schema in self.walk())

    @functools.cached_property
    def has_fresh_defaults(self) -> bool:
        """Whether this type contains a field whose default can differ between calls, and so between nodes."""
        return any(field.is_fresh for schema in self.walk() for field in schema.fields)

    def __str__(self) -> str:
        """Return the type as error messages show it, such as "list[Order]" or "int | None"."""
        if self.name:
            return self.name
        if self.kind == "union":
            return " | ".join(map(str, sorted(self.members, key=lambda member: member.kind == "None")))
        return f"{self.kind}[{', '.join(map(str, self.parts.values()))}]" if self.parts else self.kind


_SCALARS: Final[dict[Any, str]] = {
    Any: "Any",
    None: "None",
    type(None): "None",
    bool: "bool",
    int: "int",
    float: "float",
    str: "str",
    bytes: "bytes",
    bytearray: "bytes",
    memoryview: "bytes",
    unfrozen(datetime, "datetime"): "datetime",
    unfrozen(datetime, "date"): "date",
    datetime.time: "time",
    datetime.timedelta: "timedelta",
    decimal.Decimal: "Decimal",
    uuid.UUID: "UUID",
}

_CONTAINERS: Final[dict[Any, str]] = {
    **dict.fromkeys((list, collections.abc.Collection, collections.abc.Sequence), "list"),
    **dict.fromkeys((set, frozenset, collections.abc.Set, collections.abc.MutableSet), "list"),
    **dict.fromkeys((dict, collections.abc.Mapping, collections.abc.MutableMapping), "dict"),
    collections.abc.MutableSequence: "list",
    tuple: "tuple",
}

_PYDANTIC_MARKERS: Final[dict[str, type]] = {
    "EmailStr": str,
    **dict.fromkeys(("PastDate", "FutureDate"), datetime.date),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime.datetime),
}
"""Classes that only select a validator of pydantic, with the types of their values."""

_WRAPPERS: Final[tuple[Any, ...]] = (Final, typing.Required, typing.NotRequired)


def is_labelled(value: Any) -> bool:
    """Whether a value is a dict of exactly `TAG` and `VALUE_KEY`: the form of a union's member with its label."""
    return issubclass(value.__class__, dict) and bool(value.keys() == {TAG, VALUE_KEY})


class MigrationSource:
    """Where a new schema gets its `migrations`. No type has any until the objects layer calls `connect`."""

    def __init__(self) -> None:
        self._find: Callable[[Any], Migrations] | None = None
        self._asked: dict[int, Any] = {}
        """The types that have got a schema before that, by their ids: some cannot be hashed."""

    def connect(self, find: Callable[[Any], Migrations]) -> None:
        """Set the function that finds a type's migrations, and call it for the types that have a schema already.

        Their schemas are cached, so `find` must reject migrations that are registered for them later.
        """
        self._find = find
        while self._asked:
            _, kind = self._asked.popitem()
            find(kind)

    def of(self, kind: Any) -> Migrations:
        """Return the migrations of a type. Before `connect`, return none, and remember the type for it."""
        if self._find is None:
            self._asked[id(kind)] = kind
            return {}
        return self._find(kind)


MIGRATION_SOURCE: Final = MigrationSource()


def schema_of(hint: Any) -> Schema:
    """Return the schema of a type. A class that the codec does not know has the kind "other"."""
    try:
        hash(hint)
    except TypeError:
        return _SchemaBuilder().read(hint)
    return _cached_schema_of(hint)


@functools.cache
def _cached_schema_of(hint: Any) -> Schema:
    """Return the schema of a hashable annotation, which is the same object at each call."""
    return _SchemaBuilder().read(hint)


class _SchemaBuilder:
    """Builds the schema of one annotation.

    It remembers the records that it has met, so that a type can contain itself.
    """

    def __init__(self) -> None:
        self._records: list[Schema] = []
        self._open_aliases: list[tuple[Any, int]] = []
        """The aliases of `type` statements that are being read, each with the number of records met before it."""

    def read(self, hint: Any) -> Schema:
        """Return the schema of an annotation, by its form: an alias, a union, a literal, a scalar, a container or a
        class.
        """
        origin: Any = typing.get_origin(hint) or hint
        arguments = typing.get_args(hint)
        if isinstance(hint, NewType):
            return self._read_alias(hint, hint.__supertype__, hint.__name__)
        if origin is Annotated:
            return self._read_alias(hint, arguments[0], label_of(hint))
        if origin in _WRAPPERS and arguments:
            return self.read(arguments[0])
        if type(origin).__name__ == "TypeAliasType":  # made by the statement `type`
            if (origin.__module__, origin.__name__) == ("pydantic.types", "JsonValue"):
                return Schema("Any", is_foreign=True, validated_as=hint)
            return self._read_type_statement(hint, origin, arguments)
        if isinstance(hint, TypeVar):
            # An unbound type parameter stands for its bound, or else for any type.
            return self.read(fill_in(hint, {}))
        if origin in (Union, types.UnionType):
            return self._read_union(hint)
        if origin is Literal:
            values = sorted(repr(without_enum(choice)) for choice in arguments)
            # This is None if msgspec can decode the literal itself. It cannot if a choice is the member of an enum.
            scalar = literal_of(arguments)
            return Schema("literal", detail={"values": values}, hint=hint, is_foreign=bool(scalar), scalar=scalar)
        if origin in _SCALARS:
            return Schema(_SCALARS[origin], hint=hint)
        if origin in _CONTAINERS:
            return self._read_container(hint, _CONTAINERS[origin], arguments)
        return self._read_class(hint, origin) if isinstance(origin, type) else Schema("other", hint=hint)

    def _read_type_statement(self, hint: Any, alias: Any, arguments: tuple[Any, ...]) -> Schema:
        """Return the schema of `hint`, which is `alias` with its type `arguments`.

        Raises `ConfigError` if it contains itself other than through a record, which alone can end the recursion.
        """
        visit = (hint, len(self._records))
        if visit in self._open_aliases:
            raise ConfigError(
                f"the type alias {alias.__name__} contains itself, which the codec cannot write: put the recursive "
                "part into a dataclass, or use Any for it"
            )
        self._open_aliases.append(visit)
        schema = self.read(fill_in(value_of_alias(alias), dict(zip(alias.__type_params__, arguments, strict=False))))
        self._open_aliases.pop()
        return schema

    def _read_alias(self, alias: Any, hint: Any, name: str) -> Schema:
        """Return the schema of `alias`, a `NewType` or `Annotated` around the type `hint`.

        It records any pydantic validator of the alias. If the alias has migrations, the schema gets those, and `name`.
        """
        schema = self.read(hint)
        marker_packages = [type(marker).__module__.partition(".")[0] for marker in getattr(alias, "__metadata__", ())]
        is_marked = "pydantic" in sys.modules and not {"pydantic", "annotated_types"}.isdisjoint(marker_packages)
        if is_marked and not all(member.style or member.kind == "None" for member in schema.members):
            schema.validated_as = alias
        if schema.style is None and schema.kind != "union":  # the schema of a record is shared
            if not (schema.parts or schema.is_foreign or schema.name):
                schema.hint = alias  # keeps `msgspec.Meta`
            if migrations := MIGRATION_SOURCE.of(alias):
                schema.name, schema.version, schema.migrations = name, max(migrations), migrations
        return schema

    def _read_union(self, hint: Any) -> Schema:
        """Return the schema of a union: flattened, in a fixed order, and with labels for members that are encoded
        alike.
        """
        declared = [self.read(member) for member in typing.get_args(hint) if member is not msgspec().UnsetType]
        members = dict.fromkeys(member for part in declared for member in part.members)
        ordered = sorted(members, key=lambda member: (member.kind, member.name, _label(member)))
        union = Schema("union", parts={str(place): member for place, member in enumerate(ordered)}, hint=hint)
        if any(part.kind == "union" and part.validated_as is not None for part in declared):
            union.validated_as = hint
        for builtin in (str, int, bytes):
            alike = {place: _label(member) for place, member in union.parts.items() if builtin in _encodings(member)}
            if len(set(alike.values())) > 1:
                union.detail.setdefault("labels", {}).update({place: label for place, label in alike.items() if label})
        encodings = {builtin for member in ordered for builtin in _encodings(member)}
        union.is_foreign = bool(union.detail) or encodings >= {str, bytes}
        return union

    def _read_container(self, hint: Any, kind: str, arguments: tuple[Any, ...]) -> Schema:
        """Return the schema of a list, set, tuple or dict.

        A tuple of any length counts as a list, and missing arguments as `Any`.
        """
        if kind == "tuple" and (... in arguments or not hasattr(hint, "__args__")):
            kind = "list"
            arguments = arguments[:1]
        elif kind == "dict":
            arguments = arguments or (Any, Any)
        if kind == "list":
            arguments = arguments or (Any,)
        return Schema(
            kind, parts={str(place): self.read(argument) for place, argument in enumerate(arguments)}, hint=hint
        )

    def _read_class(self, hint: Any, cls: Any) -> Schema:
        """Return the schema of an enum, a class that is stored as a scalar, or a record.

        Any other class has the kind "other".
        """
        if enum.Enum in cls.__mro__:
            values = {member.name: repr(member.value) for member in cls}
            return _with_name_and_migrations(Schema("enum", detail={"values": values}, hint=hint), cls)
        if cls.__module__.startswith("pydantic.") and cls.__name__ in _PYDANTIC_MARKERS:
            actual = _PYDANTIC_MARKERS[cls.__name__]
            return Schema(_SCALARS[actual], hint=actual, is_foreign=True, validated_as=hint)
        # A class such as a path, a URL or a secret is stored as one value of the builtin type `scalar.stored`.
        if (scalar := scalar_of(cls)) is not None:
            kind = "text" if scalar.stored is str else _SCALARS[scalar.stored]
            validated_as = hint if cls.__module__.startswith("pydantic.") else None
            return Schema(kind, hint=hint, is_foreign=True, scalar=scalar, validated_as=validated_as)
        style = style_of(cls)
        if style is None:
            return Schema("other", hint=hint)
        return next((known for known in self._records if known.hint == hint), None) or self._read_record(
            hint, cls, style
        )

    def _read_record(self, hint: Any, cls: Any, style: Style) -> Schema:
        """Return the schema of a record, with its fields.

        It is registered before these are read, which may refer back to it.
        """
        config = cls.__struct_config__ if style == "struct" else None
        is_row = style == "named tuple" or (config is not None and config.array_like)
        try:
            fields = fields_of(hint)
        except ConfigError:
            if style == "model":
                raise
            return Schema("other", hint=hint)  # msgspec may still resolve the annotations; if not, it says so
        schema = Schema(
            "row" if is_row else "record", hint=hint, style=style, fields=fields, is_foreign=style == "model"
        )
        self._records.append(_with_name_and_migrations(schema, cls))
        if config is not None and config.tag is not None:
            schema.detail["tag"] = [config.tag_field, config.tag]
        if config is not None and config.omit_defaults:
            constant = [
                (field.key, field.default()) for field in fields if field.default is not None and not field.is_fresh
            ]
            schema.detail["defaults"] = {key: _encoded_default(value) for key, value in constant}
        schema.parts.update({field.key: self.read(field.hint) for field in fields})
        return schema


def _encodings(schema: Schema) -> set[type]:
    """Return the builtin types, of `str`, `int` and `bytes`, as which the values of a type are encoded."""
    if schema.kind in ("enum", "literal"):
        # The `repr` of a string begins with a quote, and that of a number with a sign or a digit.
        first_chars = [text[0] for text in _reprs(schema)]
        return {str if char in "'\"" else int for char in first_chars if char in "'\"-0123456789"}
    if schema.kind in ("str", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta"):
        return {str}
    if schema.kind == "int":
        return {int}
    return {bytes} if schema.kind == "bytes" else set()


def _reprs(schema: Schema) -> list[str]:
    """Return the `repr` of each value that an enum or a literal allows."""
    return [repr(member.value) for member in schema.cls] if schema.kind == "enum" else schema.detail["values"]


def _label(member: Schema) -> str:
    """Return the name that tells a union's member from those that are encoded alike.

    It is empty for the builtin type itself.
    """
    if member.scalar is not None and member.scalar.classes:
        return str((member.scalar.classes[0] if member.kind == "literal" else member.cls).__name__)
    if member.kind == "enum":
        return member.name
    return "" if member.kind in ("str", "int", "bytes", "literal") else member.kind


def _encoded_default(value: object) -> str:
    """Return a default value as MessagePack in hexadecimal, to be stored in a schema; empty if it cannot be encoded."""
    try:
        text: str = msgspec().msgpack.encode(value).hex()
    except (TypeError, OverflowError):
        return ""
    return text


def _with_name_and_migrations(schema: Schema, cls: type) -> Schema:
    """Give the schema of an enum or record the name, the migrations and the version of its class, and return it."""
    schema.name = cls.__name__.partition("[")[0]  # pydantic names a generic model with its parameters
    schema.migrations = MIGRATION_SOURCE.of(cls)
    schema.version = max(schema.migrations, default=1)
    return schema
