"""Digests of Python data, by which a retry is told from another request with the same idempotency key.

Equal data has the same digest in every process, build and version of Python. Replicas store digests, so their layout
and all that goes into them is a format.

A later build may add a field with a default, and give it any value. So each field with a default is an *optional part*
with a checksum of its own, which counts only if both digests have it. A digest consists of:

| bytes | content |
|---|---|
| 6 | a hash of the required parts |
| 6 | a hash of all parts, which stays the same if a later build gives a required field a default |
| 2 + 4 | for each optional part, checksums of its path and of its value |

This module says how the values of each class are read. `DataDigest` reads them (src/python/bridge/key_outcomes).
"""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import functools
import gc
import inspect
import sys
import types
from collections.abc import Callable, Iterable
from typing import Any, Final, Literal, NamedTuple, cast

from ..._binding._codec._lowering import encoder
from ..._binding._codec._scalars import scalar_of
from ..._binding._codec._type_hints import msgspec, style_of
from ..._core import DataDigest

_HASH_BYTES: Final = 6
_HEAD_BYTES: Final = 2 * _HASH_BYTES
_OPTIONAL_PART_BYTES: Final = 6
_OPTIONAL_PARTS_MAX: Final = 40

DIGEST_BYTES_MAX: Final = _HEAD_BYTES + _OPTIONAL_PARTS_MAX * _OPTIONAL_PART_BYTES


def new_digest(salt: str = "", *, names_classes: bool = True) -> DataDigest:
    """Return an empty digest. Without `names_classes`, records of different classes may be equal.

    A digest is stored, and its data may not be, as with a password. So a request's `salt` is its idempotency key, which
    is not stored either. A reader of the log then cannot test guesses against the digest.

    What is not data, such as a connection, is left out of containers, and counts as None elsewhere. Only its class is
    looked at, because even `isinstance` would wake a lazy proxy.
    """
    return DataDigest(_form_of, salt, names_classes)


def is_same_data(first: bytes, second: bytes) -> bool:
    """Whether two digests stand for equal data, apart from optional parts that only one of them has."""
    if first[_HASH_BYTES:_HEAD_BYTES] == second[_HASH_BYTES:_HEAD_BYTES]:
        return True
    if first[:_HASH_BYTES] != second[:_HASH_BYTES]:
        return False
    first_parts = _optional_parts_of(first)
    second_parts = _optional_parts_of(second)
    if first_parts.keys() == second_parts.keys():  # the hash of all parts is better evidence than their checksums
        return False
    return all(first_parts[path] == second_parts[path] for path in first_parts.keys() & second_parts.keys())


def _optional_parts_of(digest: bytes) -> dict[bytes, bytes]:
    """Return the checksums by their paths. A client may have sent any bytes, and that must not raise in `apply`."""
    size = _OPTIONAL_PART_BYTES
    return {digest[at : at + 2]: digest[at + 2 : at + size] for at in range(_HEAD_BYTES, len(digest), size)}


# Classes


class _Form(NamedTuple):
    """How the values of a class are read. Those that may be equal, as lists and tuples, share a kind."""

    kind: Literal["scalar", "sequence", "set", "dict", "record", "no data"]
    reader: Any
    """For a record, the name of its class and its `_Field`s. Otherwise what converts a value to a builtin class."""


def _copy_of_dict(value: dict[object, object]) -> dict[object, object]:
    return dict(cast("Any", dict).items(value))


def _dict_behind(proxy: object) -> dict[object, object]:
    """Return the items of a `MappingProxyType`, unless it wraps a mapping that may be lazy."""
    [mapping] = gc.get_referents(proxy)
    return _copy_of_dict(mapping) if issubclass(type(mapping), dict) else {}


def _all_values_by_key(multidict: Any) -> dict[object, object]:
    return {key: multidict.getall(key) for key in multidict}


def _items_as(base: Any) -> Callable[[object], list[object]]:
    """Return a function that lists the items of a container, as its builtin `base` does."""
    return lambda value: [*base.__iter__(value)]


_CONTAINERS: Final = {
    "builtins.dict": _Form("dict", _copy_of_dict),
    "builtins.frozenset": _Form("set", _items_as(frozenset)),
    "builtins.list": _Form("sequence", _items_as(list)),
    "builtins.set": _Form("set", _items_as(set)),
    "builtins.tuple": _Form("sequence", _items_as(tuple)),
    "builtins.mappingproxy": _Form("dict", _dict_behind),
    "collections.deque": _Form("sequence", _items_as(collections.deque)),
    "multidict.MultiDict": _Form("dict", _all_values_by_key),
    "multidict.MultiDictProxy": _Form("dict", _all_values_by_key),
    "types.SimpleNamespace": _Form("dict", vars),
}
"""The classes of containers. Their readers avoid the methods of subclasses, which may load or count.

Other mappings and sequences are no data: a web request is a mapping too."""


def _as_plain(convert: Callable[[Any], object], scalar: object) -> object:
    try:
        return convert(scalar)
    except (ArithmeticError, TypeError, ValueError):  # such as pandas' NaT, a datetime without a date
        return None


_EXACT: Final = decimal.Context(decimal.MAX_PREC, Emin=decimal.MIN_EMIN, Emax=decimal.MAX_EMAX, traps=[])
_DIGITS_MAX: Final = 100


def _decimal(value: decimal.Decimal) -> object:
    """Return a decimal without its trailing zeros, whatever the precision of this thread's context."""
    exact = _EXACT.normalize(value)
    if exact.is_finite() and exact.adjusted() < _DIGITS_MAX and exact == int(exact):
        return int(exact)
    return _EXACT.to_sci_string(exact)


def _moment(value: Any, days: int = 0) -> str:
    """Return a time of a day. All aware times that are the same moment give one text."""
    seconds = ((days * 24 + value.hour) * 60 + value.minute) * 60 + value.second
    microseconds = seconds * 1_000_000 + value.microsecond
    if (offset := value.utcoffset()) is None:
        return f"{microseconds} local"
    return f"{microseconds - offset // datetime.timedelta(microseconds=1)} UTC"


def _member(member: Any) -> object:
    """Return the value of an enum's member, as the codec stores it; or its name, if that is no scalar."""
    value: object = member._value_
    form = _form_of(cast("Any", type(value)))
    return form.reader(value) if form.kind == "scalar" else member._name_


_SCALARS: Final[dict[str, Callable[[Any], object]]] = {
    "array.array": lambda value: value.tobytes(),
    "builtins.bytearray": lambda value: memoryview(value).tobytes(),
    "builtins.bytes": lambda value: memoryview(value).tobytes(),
    "builtins.complex": complex.__repr__,
    "builtins.float": float.__float__,
    "builtins.int": int.__int__,
    "builtins.memoryview": memoryview.tobytes,
    "builtins.range": repr,
    "builtins.str": str.__str__,
    "datetime.date": lambda value: value.isoformat(),
    "datetime.datetime": lambda value: _moment(value, value.toordinal()),
    "datetime.time": _moment,
    "datetime.timedelta": lambda value: value.total_seconds(),
    "decimal.Decimal": _decimal,
    "enum.Enum": _member,
    "fractions.Fraction": str,
    "msgspec.Ext": lambda value: encoder()(value),
    "msgspec.Raw": bytes,
    "uuid.UUID": str,
    "yarl.URL": str,
    "zoneinfo.ZoneInfo": str,
}
"""For each class, what converts its values to plain ones. They are listed by name, so that none need be imported."""


@functools.lru_cache(1024)
def _known_base(kind: type) -> str:
    """Return the nearest base of a class that `_SCALARS` or `_CONTAINERS` lists, or an empty text."""
    names = [f"{str(base.__module__).partition('.')[0]}.{base.__name__}" for base in kind.__mro__]
    if "enum.Enum" in names:  # before the type of its values
        return "enum.Enum"
    return next((name for name in names if name in _SCALARS or name in _CONTAINERS), "")


@functools.lru_cache(1024)
def _form_of(kind: type) -> _Form:
    base = _known_base(kind)
    if base in _SCALARS:
        return _Form("scalar", functools.partial(_as_plain, _SCALARS[base]))
    # A replicated object may be a dataclass, but its fields are the state of a replica.
    if style_of(kind) is not None and not hasattr(kind, "_known_schema"):
        name = kind.__name__.partition("[")[0]  # pydantic makes a subclass for `Page[int]`
        return _Form("record", (name, tuple(_fields_of(kind))))
    if base in _CONTAINERS:
        return _CONTAINERS[base]
    scalar = scalar_of(kind)
    return _Form("no data", None) if scalar is None else _Form("scalar", functools.partial(_as_plain, scalar.lower))


class _Field(NamedTuple):
    """A field of a record."""

    name: str
    is_optional: bool
    read: Callable[[Any, str, None], object]
    """Works as `getattr` does."""


def _fields_of(kind: Any) -> list[_Field]:
    """Return the fields of a record's class, sorted by name. Its annotations need not be resolved."""
    fields = list[_Field]()
    is_tuple = issubclass(kind, tuple)
    for name, is_optional in sorted(_declared_fields(kind)):
        descriptor = cast("type[object]", type(inspect.getattr_static(cast("object", kind), name, None)))
        # An ORM's attribute would load its value when it is read.
        runs_code = hasattr(descriptor, "__get__") and descriptor is not types.MemberDescriptorType
        fields.append(_Field(name, is_optional, _loaded if runs_code and not is_tuple else getattr))
    return fields


def _loaded(record: object, name: str, default: None) -> object:
    return getattr(record, "__dict__", {}).get(name, default)


def _declared_fields(kind: Any) -> Iterable[tuple[str, bool]]:
    """Return the name of each field that counts for `==`, and whether the field has a default."""
    match style_of(kind):
        case "dataclass":
            missing = dataclasses.MISSING
            return [
                (field.name, field.default is not missing or field.default_factory is not missing or not field.init)
                for field in dataclasses.fields(kind)
                if field.compare
            ]
        case "attrs":
            nothing = sys.modules["attr"].NOTHING
            return [(field.name, field.default is not nothing) for field in kind.__attrs_attrs__ if field.eq]
        case "model":
            extra = [("__pydantic_extra__", True)] if kind.model_config.get("extra") == "allow" else []
            return [*((name, not field.is_required()) for name, field in kind.model_fields.items()), *extra]
        case "struct":
            names = kind.__struct_fields__
            # These belong to the last fields. A keyword-only field without a default may be among them.
            defaults = dict(zip(reversed(names), reversed(kind.__struct_defaults__), strict=False))
            nothing = msgspec().NODEFAULT
            return [(name, defaults.get(name, nothing) is not nothing) for name in names]
        case "named tuple":
            return [(name, name in kind._field_defaults) for name in kind._fields]
        case _:
            return []
