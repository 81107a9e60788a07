"""Encodes values as MessagePack by their declared types, and decodes them. msgspec does the work, with help from
`_lowering` and `_model_decoding`.

`writer` also limits how deeply values are nested. msgspec recurses until the stack is full, and `apply` has less stack
left than the code that proposes a command. So that code could encode a value that `apply` cannot. Such a value would
stop every node, and would stop it again whenever it restarts and replays its log.

A *record* is a class with declared fields, such as a dataclass. To *lower* a value is to convert it into one that
msgspec can encode. A *level* is one step of nesting.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import types
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Union, cast, get_args, get_origin

from .._errors import ConfigError
from ._composite_decoding import Reading, native_decoder
from ._lowering import Lower, LoweredKey, Lowering, encoder, lower_untyped, unchanged
from ._model_decoding import mirrored_decoder
from ._schemas import Schema, schema_of
from ._type_hints import Field, hints_of, is_model, msgspec
from ._validation import Role, Validation

__all__ = [
    "ARGUMENT_LEVELS_MAX",
    "PLAIN",
    "argument_writer",
    "builtin",
    "check_encodable",
    "checked_decoder",
    "decoder",
    "decoder_of",
    "encoder",
    "has_floats",
    "plain_types",
    "raw",
    "trusting_writer",
    "untyped_writer",
    "writer",
]


PLAIN: Final[frozenset[type]] = frozenset({bool, bytes, float, int, str, type(None)})
"""Immutable types whose values are the same after encoding and decoding. So results of these types need no copy."""


def decoder(hint: Any) -> Callable[[bytes], Any]:
    """Return the function that decodes a value of the type `hint`.

    It raises ValueError if the value has another type.
    """
    schema = schema_of(hint)
    # msgspec's own decoder is fastest. It cannot be used for types that msgspec lacks, such as pydantic models, or for
    # records with a hook such as `__post_init__`, which it would let change the stored fields.
    return native_decoder(hint) if schema.is_native and not schema.has_hooks else _mirrored_decoder(schema)


decoder_of: Callable[[Any], Callable[[bytes], Any]] = functools.cache(decoder)
"""A cached `decoder`, for the fixed types of aioraft's own messages and entries."""

_mirrored_decoder: Final = functools.lru_cache(1024)(mirrored_decoder)
"""Shared, because every table of every group asks for one."""


def builtin(data: bytes) -> Any:
    """Decode a value as builtin types."""
    return _any_decoder()(data)


@functools.cache
def _any_decoder() -> Callable[[bytes], Any]:
    """Return the decoder that gives builtin types. It is made at its first use, which imports msgspec."""
    return Reading().builtin


def checked_decoder(hint: Any) -> Callable[[bytes], Any]:
    """Return a slower `decoder`, which also rejects a value that lacks a field whose default would differ between
    nodes.

    Other missing fields are set to their defaults, so that they are encoded afterwards.
    """
    return Reading(sets_defaults=True).of(schema_of(hint))


@functools.cache
def raw() -> type[Any]:
    """Return msgspec's type for data that is already encoded, which it inserts unchanged."""
    kind: type[Any] = msgspec().Raw
    return kind


def check_encodable(hint: Any, what: str, *, sets: bool = False) -> None:
    """Raise `ConfigError`, about `what`, if the codec cannot encode a type, or if it contains a set, whose order
    differs between nodes. `sets` allows sets. The fields of records may always have them.
    """
    root = schema_of(hint)
    try:
        _check_supported(hint, what)
    except ConfigError:
        for record in root.walk():
            _check_no_init_var(record)
        fields = [(record, field) for record in root.walk() for field in record.fields]
        # The smallest type that fails is the cause.
        for record, field in sorted(fields, key=_size_of_field_type):
            _check_supported(field.hint, f"{record}.{field.name}")
        raise
    if not sets and _has_bare_set(root):
        raise ConfigError(
            f"{what} holds a set, whose order differs between nodes: use dict[..., None], a list, or a Table"
        )


def _size_of_field_type(record_and_field: tuple[Schema, Field]) -> int:
    """Return how many types the type of a record's field contains, including itself."""
    record, field = record_and_field
    return len([*record.parts[field.key].walk()])


def _check_no_init_var(schema: Schema) -> None:
    """Raise `ConfigError` if this is a dataclass with an `InitVar`, for which msgspec's own error would be unclear."""
    if schema.style != "dataclass":
        return
    for name, hint in hints_of(schema.cls, schema.name).items():
        if dataclasses.InitVar in (hint, hint.__class__):
            raise ConfigError(
                f"{schema}.{name} is an InitVar, which is not stored: make it a field, or an argument of a classmethod"
            ) from None


def _has_bare_set(schema: Schema) -> bool:
    """Whether a type contains a set that is not inside a record."""
    # Only records have a `style`.
    return schema.style is None and (schema.is_set or any(map(_has_bare_set, schema.parts.values())))


_supported: Final = weakref.WeakSet[Schema]()
"""The types that have passed `_check_supported`. The methods of an object repeat a few types, and checking each again
would take a third of its creation."""


def _check_supported(hint: Any, what: str) -> None:
    """Raise `ConfigError`, about `what`, if the type has a part that can be neither encoded by msgspec nor lowered."""
    inspect = msgspec().inspect
    root = schema_of(hint)
    if root in _supported:
        return
    try:
        found = list(_native_parts(hint))
        if not root.is_native:
            # Building the decoder raises TypeError, for example for a union whose members cannot be told apart.
            decoder(hint)
    except TypeError as error:
        raise ConfigError(f"{what}: {error}") from None
    for part in found:
        # This is how msgspec describes a class that it does not know.
        if isinstance(part, inspect.CustomType):
            raise ConfigError(
                f"{what} holds a {part.cls.__name__}, which the codec cannot write: use builtin types, dataclasses, "
                "pydantic models, named tuples or msgspec.Struct; for other state, see Replicated.save"
            )
    _supported.add(root)


def has_floats(hint: Any) -> bool:
    """Whether a type contains `float`. A stored value may have an `int` there, which encodes differently."""
    inspect = msgspec().inspect
    return any(isinstance(part, inspect.FloatType) for part in _native_parts(hint))


def _native_parts(hint: Any) -> Iterator[Any]:
    """Yield msgspec's description of each part of a type that it handles."""
    inspect = msgspec().inspect
    root = schema_of(hint)
    # A schema `is_native` if msgspec handles all of it. Of any other type, msgspec can inspect only such parts.
    for native in [hint] if root.is_native else [schema.hint for schema in root.walk() if schema.is_native]:
        yield from _type_parts(inspect.type_info(native), inspect)


def _type_parts(root: Any, inspect: Any) -> Iterator[Any]:
    """Yield msgspec's description of a type, and of all types that it contains, each once.

    `inspect` is `msgspec.inspect`.
    """
    stack = [root]
    seen = set[int]()
    while stack:
        part = stack.pop()
        if isinstance(part, tuple):
            stack.extend(cast("Iterable[Any]", part))
        elif isinstance(part, (inspect.Type, inspect.Field)) and id(part) not in seen:
            seen.add(id(part))
            yield part
            stack.extend(getattr(part, name) for name in part.__struct_fields__)


def plain_types(hint: Any) -> frozenset[type]:
    """Return the types in `PLAIN` whose values the codec returns unchanged when it expects the type `hint`."""
    if get_origin(hint) in (Union, types.UnionType):
        return frozenset(kind for member in get_args(hint) for kind in plain_types(member))
    if hint is Any:
        return PLAIN
    return frozenset(kind for kind in PLAIN if kind is (type(None) if hint is None else hint))


ARGUMENT_LEVELS_MAX: Final = 100
"""How deeply lists, dicts and other containers may be nested in an argument."""

_LEVELS_MAX: Final = 200
"""How deeply containers may be nested in the state and in results. This limit is higher, so that a command can put an
argument into a container."""

_NON_CONTAINER_BYTES: Final = bytes({*range(256)} - {*range(0x80, 0xA0), *range(0xDC, 0xE0)})
"""The bytes that cannot begin an array or a map in MessagePack. They include ASCII."""


def writer(hint: Any, levels_max: int = _LEVELS_MAX, *, keeps_unset: bool = False) -> Callable[[object], bytes]:
    """Return the function that encodes values of the type `hint`. It raises TypeError for more than `levels_max`
    levels, on every node alike. Types that cannot be nested to any depth need no check.

    With `keeps_unset`, a pydantic model keeps its `model_fields_set`. Otherwise equal models are encoded alike.
    """
    return _writer(hint, Lowering(keeps_unset=keeps_unset).of(schema_of(hint)), levels_max)


@functools.cache
def untyped_writer() -> Callable[[object], bytes]:
    """Return the shared `writer` for values without a declared type."""
    return writer(Any)


def trusting_writer(hint: Any) -> Callable[[object], bytes]:
    """Return a `writer` without the check of the nesting depth, for values whose depth the caller has checked."""
    lower = Lowering(keeps_unset=False).of(schema_of(hint))
    encode = encoder()
    # `unchanged` is the lowering function of a type that needs no conversion.
    return encode if lower is unchanged else lambda value: encode(lower(value))


def argument_writer(
    hint: Any, roles: Sequence[Role | None] = (), *, keeps_unset: bool = True
) -> Callable[[object], bytes]:
    """Return a `writer` for what the application passes to a call.

    It also validates the values, and allows fewer levels. If `hint` is a tuple of arguments, `roles` marks those that
    only look up a stored value, and are validated less.
    """
    schema = schema_of(hint)
    return _writer(hint, Validation(schema, roles, keeps_unset=keeps_unset).of(schema), ARGUMENT_LEVELS_MAX)


def _has_fixed_depth(root: Schema) -> bool:
    """Whether all values of a type are nested only a few levels deep, so that their depth needs no check.

    That is so if it has no class that msgspec encodes itself, and neither contains itself nor takes any value.
    """
    level = {root}
    for _ in range(ARGUMENT_LEVELS_MAX // 2):
        # The depth is not known for untyped parts, extra keys of a model, or records that msgspec encodes itself.
        if any(part.kind in ("Any", "other") or part.has_extra or (part.style and part.is_native) for part in level):
            return False
        level = {part for schema in level for part in schema.parts.values()}
        if not level:
            return True
    return False


def _writer(hint: Any, lower: Lower, levels_max: int) -> Callable[[object], bytes]:
    """Return the function that lowers a value with `lower` and encodes it, with a check of its depth if the type needs
    one.
    """
    encode = encoder()
    if _has_fixed_depth(schema_of(hint)):
        return encode if lower is unchanged else lambda value: encode(lower(value))
    probe = _nested_lists(2 * levels_max)  # twice as deep as the limit: tests whether enough stack is left

    def write(value: object) -> bytes:
        """Encode a lowered value. Raises TypeError if it is nested too deeply."""
        try:
            data = encode(value)
            # Each level begins with a byte outside `_NON_CONTAINER_BYTES`. So few such bytes mean few levels.
            if len(data) <= levels_max or len(data.translate(None, _NON_CONTAINER_BYTES)) <= levels_max:
                return data
            if not _is_deeper(value, levels_max):
                return data
        except RecursionError:
            encode(probe)  # raises RecursionError if the stack was nearly full before: then the value is not at fault
        raise TypeError(f"nested deeper than {levels_max} levels")

    if lower is unchanged:
        return write

    def lower_and_write(value: object) -> bytes:
        """Lower and encode a value. If lowering overflows the stack because the value is too deep, raise TypeError."""
        try:
            lowered = lower(value)
        except RecursionError:
            if _is_deeper(value, levels_max):
                raise TypeError(f"nested deeper than {levels_max} levels") from None
            raise
        return write(lowered)

    return lower_and_write


@functools.cache
def _nested_lists(levels: int) -> list[Any]:
    """Return lists nested `levels` deep. They are shared, because every table of every group has its own `writer`."""
    lists: list[Any] = []
    for _ in range(levels):
        lists = [lists]
    return lists


def _is_deeper(value: object, levels_max: int) -> bool:
    """Whether a value has more than `levels_max` levels, counted without recursion."""
    level: list[Any] = [value]
    for _ in range(levels_max + 1):
        children: list[Any] = []
        for container in level:
            if isinstance(container, dict):
                children += container
                children += container.values()
            elif isinstance(container, (list, tuple, set, frozenset)):
                children += container
            else:
                children += _nested_values(container)
        level = [part for part in children if type(part) not in PLAIN]
        if not level:
            return False
    return True


def _nested_values(value: Any) -> Iterable[Any]:
    """Return the values inside an object that is no builtin container, such as a record's fields, to
    measure its depth.
    """
    if isinstance(value, raw()):
        return [decoder(Any)(value)]
    # Lowering wraps the keys of a dict, because their converted form may not be hashable.
    if isinstance(value, LoweredKey):
        return [value.lowered]
    if isinstance(value, enum.Enum):
        return [value.value]
    if is_model(value.__class__):
        # `lower_untyped` returns the fields and the extra keys of a pydantic model as a dict.
        return cast("dict[str, Any]", lower_untyped(value)).values()
    names: Iterable[str] = getattr(value, "__struct_fields__", ()) or getattr(value, "__dataclass_fields__", ())
    return [
        getattr(value, name, None)
        for name in names or (attribute.name for attribute in getattr(value, "__attrs_attrs__", ()))
    ]
