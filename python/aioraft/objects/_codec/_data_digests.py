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

Data is read by *columns*: all values at one *path*, such as the prices of a list of orders, are handled together. That
takes a few Python calls for each path, and none for each plain value.
"""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import functools
import gc
import hashlib
import inspect
import math
import operator
import struct
import sys
import types
from collections.abc import Callable, Iterable
from itertools import chain, compress, repeat
from typing import Any, Final, NamedTuple
from zlib import crc32

from ..._binding._codec._lowering import encoder, unchanged
from ..._binding._codec._scalars import scalar_of
from ..._binding._codec._type_hints import msgspec, style_of
from ..._core import hash_request

_HASH_BYTES: Final = 6
_HEAD_BYTES: Final = 2 * _HASH_BYTES
_OPTIONAL_PART: Final = struct.Struct(">HI")

_OPTIONAL_PARTS_MAX: Final = 40
"""Further ones count towards the value that contains them."""

DIGEST_BYTES_MAX: Final = _HEAD_BYTES + _OPTIONAL_PARTS_MAX * _OPTIONAL_PART.size

_LEVELS_MAX: Final = 100
"""Deeper values are not compared. No command takes them as arguments."""

_SORTING_LEVELS: Final = 6
"""How deeply the elements of a set are read to sort them. Each may refer to all the others."""

_REPEATS_MAX: Final = 100
"""How many values may occur again below themselves in a path, before they are taken for cycles. A value that is only
shared looks the same at first, and must count as its copy does."""

_SHORT_BYTES_MAX: Final = 256
"""A longer column is hashed at once, because it goes into two hashes."""

_PLAIN: Final = frozenset({bool, bytes, int, str, type(None)})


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
    size = _OPTIONAL_PART.size
    return {digest[at : at + 2]: digest[at + 2 : at + size] for at in range(_HEAD_BYTES, len(digest), size)}


class DataDigest:
    """Collects values, and returns their digest.

    What is not data, such as a connection, is left out of containers, and counts as None elsewhere. Only its class is
    looked at, because even `isinstance` would wake a lazy proxy.
    """

    def __init__(self, salt: str = "", *, names_classes: bool = True) -> None:
        """Without `names_classes`, records of different classes may be equal. The module of a class never counts.

        A digest is stored, and its data may not be, as with a password. So a request's `salt` is its idempotency key,
        which is not stored either. A reader of the log then cannot test guesses against the digest.
        """
        self.is_mutable = False
        """Whether a container or a record was added, so that the same values may have another digest later."""
        self._names_classes = names_classes
        self._salt = salt.encode("utf-8", "surrogatepass")
        self._all = self._salt
        self._required = self._salt
        self._optional: dict[int, int] = {}
        self._ancestors: frozenset[int] = frozenset()
        """The IDs of the containers in the columns above the present one."""
        self._levels = 0
        self._repeats = 0
        self._sort_keys: dict[tuple[int, int], bytes] = {}
        """The digests that `_sort_key` has computed, by the value's ID and level. Graphs need them many times."""

    def add(self, path: str, value: object, *, is_optional: bool = False) -> None:
        """Add a value under a name of its own. The order of the calls counts too."""
        part = self._optional_part(path, None) if is_optional else None
        if type(value) in _PLAIN:
            self._write(path, [value], part)
        else:
            self._add_column(path, [value], part)

    def finish(self) -> bytes:
        digest = hashlib.blake2b(self._required, digest_size=_HASH_BYTES).digest()
        if not self._optional:
            return digest + digest
        digest += hashlib.blake2b(self._all, digest_size=_HASH_BYTES).digest()
        return digest + b"".join(map(_OPTIONAL_PART.pack, self._optional, self._optional.values()))

    def _optional_part(self, path: str, outer: int | None) -> int | None:
        """Return the number of the optional part with this path, or the `outer` part if there are too many."""
        return crc32(path.encode()) & 0xFFFF if len(self._optional) < _OPTIONAL_PARTS_MAX else outer

    def _write(self, path: str, plain: list[Any], part: int | None) -> None:
        """Add a column of plain values to an optional part, or with None to the required ones."""
        try:
            data = encoder()((path, plain))
        except (OverflowError, UnicodeEncodeError):
            data = encoder()((path, [*map(_encodable, plain)]))
        if len(data) > _SHORT_BYTES_MAX:
            data = hashlib.sha256(data).digest()
        self._all += data
        if part is None:
            self._required += data
        else:
            checksum = self._optional[part] if part in self._optional else hash_request(self._salt, part)
            self._optional[part] = crc32(data, checksum & 0xFFFF_FFFF)

    def _add_column(self, path: str, values: list[Any], part: int | None) -> None:
        kinds = {*map(type, values)}
        if kinds <= _PLAIN or (kinds == {float} and _are_fractions(values)):
            self._write(path, values, part)
            return
        form, *others = {*map(_form_of, kinds)}
        if others:
            self._add_mixed(path, values, part)
        elif form is _SCALAR:
            self._write(path, [*map(_as_plain, values)], part)
        elif self._levels < _LEVELS_MAX:
            ancestors = self._ancestors
            if kinds != {tuple}:  # a cycle has a mutable container too, and all empty tuples are one object
                values = self._enter(values)
            self._levels += 1
            form.add(self, path, values, part)
            self._levels -= 1
            self._ancestors = ancestors

    def _add_mixed(self, path: str, values: list[Any], part: int | None) -> None:
        """Split a column into one for each form."""
        forms = [*map(_form_of, map(type, values))]
        numbers = {form: number for number, form in enumerate(dict.fromkeys(forms))}
        self._write(f"{path}|", [*map(numbers.__getitem__, forms)], part)
        for form, number in numbers.items():
            self._add_column(f"{path}|{number}", [*compress(values, map(operator.is_, forms, repeat(form)))], part)

    def _enter(self, containers: list[Any]) -> list[Any]:
        """Add containers to the ancestors, and return them. Once the data has shown a cycle, return only new ones."""
        self.is_mutable = True
        ancestors = self._ancestors
        self._ancestors = ancestors.union(map(id, containers))
        if ancestors:
            self._repeats += sum(map(ancestors.__contains__, map(id, containers)))
        if self._repeats <= _REPEATS_MAX:
            return containers
        return [*{id(container): container for container in containers if id(container) not in ancestors}.values()]

    # The forms

    def _add_sequences(self, path: str, values: list[Any], part: int | None) -> None:
        self._add_items(f"{path}[]", _only_data(_as_builtin(values)), part)

    def _add_sets(self, path: str, values: list[Any], part: int | None) -> None:
        sets = _only_data(_as_builtin(values))
        key = None if _sort_natively(sets) else self._sort_key
        self._add_items(f"{path}{{}}", [sorted(elements, key=key) for elements in sets], part)

    def _add_dicts(self, path: str, values: list[Any], part: int | None) -> None:
        dicts = _as_builtin(values)
        if not _has_only_data(chain(dicts, map(dict.values, dicts))):
            dicts = [{key: item for key, item in each.items() if _has_only_data([(key, item)])} for each in dicts]
        if len(dicts) > 1 and len(dicts) > len(dicts[0]) and _have_same_keys(dicts):
            self._add_rows(path, dicts, part)
            return
        if _sort_natively(dicts):
            keys = [*map(sorted, dicts)]
        else:
            keys = [sorted(mapping, key=self._sort_key) for mapping in dicts]
        self._add_items(f"{path}<>", keys, part)
        owners = chain.from_iterable(map(repeat, dicts, map(len, keys)))
        self._add_column(f"{path}:", [*map(dict.get, owners, chain.from_iterable(keys))], part)

    def _add_rows(self, path: str, dicts: list[Any], part: int | None) -> None:
        """Add many dicts with the same few keys. A column for each key is quicker than one of mixed values."""
        keys = sorted(dicts[0], key=self._sort_key)
        self._add_items(f"{path}<rows>", [keys], part)
        for at, key in enumerate(keys):
            self._add_column(f"{path}:{at}", [*map(dict.get, dicts, repeat(key))], part)

    def _add_records(self, path: str, values: list[Any], part: int | None, *, name: str, fields: list[_Field]) -> None:
        self._write(f"{path}()", [name if self._names_classes else ""], part)
        for field in fields:
            field_path = f"{path}.{field.name}"
            column = [*map(field.read, values, repeat(field.name), repeat(None))]
            self._add_column(field_path, column, self._optional_part(field_path, part) if field.is_optional else part)

    def _add_items(self, path: str, sequences: list[Any], part: int | None) -> None:
        self._write(f"{path}#", [*map(len, sequences)], part)
        if items := [*chain.from_iterable(sequences)]:
            self._add_column(path, items, part)

    def _sort_key(self, value: object) -> tuple[str, Any]:
        """Order the keys of a dict or the elements of a set. Those of one plain type keep their natural order."""
        kind: type = type(value)
        if _form_of(kind) is _SCALAR:
            plain = _as_plain(value)
            return type(plain).__name__, plain
        level = max(self._levels, _LEVELS_MAX - _SORTING_LEVELS)
        if (id(value), level) not in self._sort_keys:
            digest = DataDigest(names_classes=self._names_classes)
            digest._levels = level
            digest._sort_keys = self._sort_keys
            digest.add("", value)
            self._sort_keys[id(value), level] = digest.finish()
        return "", self._sort_keys[id(value), level]


def _has_only_data(containers: Iterable[Any]) -> bool:
    kinds = {*map(type, chain.from_iterable(containers))}
    return all(map(_is_data, kinds))


def _only_data(containers: list[Any]) -> list[Any]:
    """Return sequences or sets without their items that are not data."""
    if _has_only_data(containers):
        return containers
    return [[*compress(items, map(_is_data, map(type, items)))] for items in containers]


def _sort_natively(containers: list[Any]) -> bool:
    """Whether `sorted` needs no key for the items of these containers."""
    kinds = {*map(type, chain.from_iterable(containers))}
    return kinds <= {str} or kinds == {int}


def _have_same_keys(dicts: list[Any]) -> bool:
    return all(map(operator.eq, map(dict.keys, dicts), repeat(dicts[0].keys())))


def _as_plain(scalar: object) -> object:
    kind: type = type(scalar)
    try:
        return _converter_of(kind)(scalar)
    except (ArithmeticError, TypeError, ValueError):  # such as pandas' NaT, a datetime without a date
        return None


def _are_fractions(floats: list[float]) -> bool:
    """Whether `_number` would change none of these."""
    return not any(map(float.is_integer, floats)) and not any(map(math.isnan, floats))


def _encodable(plain: object) -> object:
    """Return a plain value in a form that MessagePack takes, even a huge number or a text with surrogates."""
    if type(plain) is str:
        return plain.encode("utf-8", "surrogatepass")
    return hex(plain) if type(plain) is int else plain


# Classes


@dataclasses.dataclass(frozen=True, eq=False)
class _Form:
    """How a column of values is read. Classes whose values may be equal, such as `list` and `tuple`, share a form."""

    add: Callable[[DataDigest, str, list[Any], int | None], None]


_SCALAR: Final = _Form(DataDigest._write)
_SEQUENCE: Final = _Form(DataDigest._add_sequences)
_SET: Final = _Form(DataDigest._add_sets)
_DICT: Final = _Form(DataDigest._add_dicts)

_BUILTIN_CONTAINERS: Final = frozenset({dict, frozenset, list, set, tuple})

_CONTAINERS: Final[dict[str, tuple[_Form, Callable[[Any], Any]]]] = {
    "builtins.dict": (_DICT, lambda value: dict(dict.items(value))),
    "builtins.frozenset": (_SET, lambda value: [*frozenset.__iter__(value)]),
    "builtins.list": (_SEQUENCE, list.copy),
    "builtins.set": (_SET, lambda value: [*set.__iter__(value)]),
    "builtins.tuple": (_SEQUENCE, lambda value: [*tuple.__iter__(value)]),
    "builtins.mappingproxy": (_DICT, lambda value: _dict_behind(value)),
    "collections.deque": (_SEQUENCE, lambda value: [*collections.deque.__iter__(value)]),
    "multidict.MultiDict": (_DICT, lambda value: {key: value.getall(key) for key in value}),
    "multidict.MultiDictProxy": (_DICT, lambda value: {key: value.getall(key) for key in value}),
    "types.SimpleNamespace": (_DICT, vars),
}
"""For each class of containers, its form, and what copies one into a builtin container. That avoids the methods of
subclasses, which may load or count. Other mappings and sequences are no data: a web request is a mapping too."""


def _dict_behind(proxy: object) -> dict[Any, Any]:
    """Return the items of a `MappingProxyType`, unless it wraps a mapping that may be lazy."""
    [mapping] = gc.get_referents(proxy)
    return dict(dict.items(mapping)) if issubclass(type(mapping), dict) else {}


def _as_builtin(containers: list[Any]) -> list[Any]:
    if _BUILTIN_CONTAINERS.issuperset(map(type, containers)):
        return containers
    return [*map(_builtin_copy, containers)]


def _builtin_copy(container: object) -> Any:
    kind: type = type(container)
    _, copy = _CONTAINERS[_known_base(kind)]
    return copy(container)


def _number(value: float) -> object:
    """Return a whole float as the int that it equals."""
    if float.is_integer(value):
        return float.__int__(value)
    return float.__float__(value) if float.__eq__(value, value) else "nan"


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
    plain = _as_plain(member._value_)
    return member._name_ if plain is None else plain


_SCALARS: Final[dict[str, Callable[[Any], object]]] = {
    "array.array": lambda value: value.tobytes(),
    "builtins.bytearray": lambda value: memoryview(value).tobytes(),
    "builtins.bytes": lambda value: memoryview(value).tobytes(),
    "builtins.complex": complex.__repr__,
    "builtins.float": _number,
    "builtins.int": int.__int__,
    "builtins.memoryview": memoryview.tobytes,
    "builtins.range": repr,
    "builtins.str": str.__str__,
    "datetime.date": lambda value: value.isoformat(),
    "datetime.datetime": lambda value: _moment(value, value.toordinal()),
    "datetime.time": _moment,
    "datetime.timedelta": lambda value: _number(value.total_seconds()),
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
    # A replicated object may be a dataclass, but its fields are the state of a replica.
    if base not in _SCALARS and style_of(kind) is not None and not hasattr(kind, "_known_schema"):
        name = kind.__name__.partition("[")[0]  # pydantic makes a subclass for `Page[int]`
        return _Form(functools.partial(DataDigest._add_records, name=name, fields=_fields_of(kind)))
    return _CONTAINERS[base][0] if base in _CONTAINERS else _SCALAR


@functools.lru_cache(1024)
def _converter_of(kind: type) -> Callable[[Any], object]:
    """Return what converts the values of a class with the form `_SCALAR` to plain ones."""
    if kind in _PLAIN:
        return unchanged
    if (base := _known_base(kind)) in _SCALARS:
        return _SCALARS[base]
    scalar = scalar_of(kind)
    return _as_none if scalar is None else scalar.lower


def _as_none(_: object) -> None:
    """The converter for what is not data."""


@functools.lru_cache(1024)
def _is_data(kind: type) -> bool:
    return _form_of(kind) is not _SCALAR or _converter_of(kind) is not _as_none


class _Field(NamedTuple):
    """A field of a record."""

    name: str
    is_optional: bool
    read: Callable[[Any, str, None], object]
    """Works as `getattr` does."""


def _fields_of(kind: Any) -> list[_Field]:
    """Return the fields of a record's class, sorted by name. Its annotations need not be resolved."""
    fields = []
    for name, is_optional in sorted(_declared_fields(kind)):
        descriptor = type(inspect.getattr_static(kind, name, None))
        # An ORM's attribute would load its value when it is read.
        runs_code = hasattr(descriptor, "__get__") and descriptor is not types.MemberDescriptorType
        fields.append(_Field(name, is_optional, _loaded if runs_code and not issubclass(kind, tuple) else getattr))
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
