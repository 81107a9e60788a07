"""Freezes values into immutable trees, and finds the place where two such trees differ.

This runs in the middle of a test, so it calls no method of the application: no `__eq__`, `__repr__` or property. These
may raise, have side effects, or return an array.
"""

from __future__ import annotations

import array
import collections
import concurrent.futures
import contextlib
import datetime
import decimal
import enum
import fractions
import functools
import gc
import io
import ipaddress
import itertools
import mmap
import pathlib
import random
import re
import socket
import subprocess
import sys
import threading
import types
import uuid
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple, TypeAlias

from ..._binding._state_machine import StateMachine

VALUES_MAX: Final = 5000
"""A state or a result with more values is too large to be compared."""

_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")
_BYTES_PER_VALUE: Final = 64
_DEPTH_MAX: Final = 40
_SHOWN_CHARACTERS_MAX: Final = 100

_SEQUENCE: Final = "sequence"
_MAPPING: Final = "mapping"
_SET: Final = "set"
_OBJECT: Final = "object"

_SHOWN_BY_REPR: Final[Iterable[type]] = (
    int,
    float,
    complex,
    range,
    datetime.timedelta,
    decimal.Decimal,
    fractions.Fraction,
    ipaddress.IPv4Address,
    ipaddress.IPv6Address,
    ipaddress.IPv4Network,
    ipaddress.IPv6Network,
    itertools.count,
    re.Pattern,
    uuid.UUID,
)
_RESOURCES: Final[tuple[type, ...]] = (
    io.FileIO,
    io.BufferedReader,
    io.BufferedWriter,
    io.BufferedRandom,
    io.TextIOWrapper,
    mmap.mmap,
    socket.socket,
    subprocess.Popen,
    threading.Thread,
    concurrent.futures.Executor,
)
_RESOURCE_PACKAGES: Final = frozenset({"dbm", "_dbm", "_gdbm", "shelve", "sqlite3", "tempfile"})
"""These are matched by name, because some builds of Python lack them."""
_HELPER_PACKAGES: Final = frozenset(
    {"_asyncio", "_pytest", "_thread", "aioraft", "asyncio", "functools", "logging", "threading", "unittest", "weakref"}
)
"""Their opaque objects, such as locks and loggers, hold no data that a snapshot would save."""
_HELPER_TYPES: Final = (type, types.FunctionType, types.MethodType, types.BuiltinFunctionType, types.ModuleType)
_PLAIN_HOLDERS: Final = (types.SimpleNamespace, collections.UserDict, collections.UserList, collections.ChainMap)
_DICT_VALUES: Final = type({0: 0}.values())
_DICT_SETS: Final = (type({0: 0}.keys()), type({0: 0}.items()))
_TOO_LARGE: Final = "<too large to compare>"
_LARGE_VALUES_MAX: Final = 200_000


class Tree(NamedTuple):
    """A frozen container or object."""

    family: str
    type_name: str
    children: tuple[tuple[str, Frozen], ...]
    """Each child with the step that leads to it, such as `[0]` or `.name`."""


Frozen: TypeAlias = str | Tree
"""A scalar is frozen as its text, so NaN equals itself. An opaque value, such as a lock, is frozen as its type."""


class TooLargeError(Exception):
    """A value has more parts than its `Freezer` has left."""


class Freezer:
    """Freezes values, until they have used up its budget."""

    def __init__(self, budget: int = VALUES_MAX) -> None:
        self.budget = budget
        self.resource: str | None = None
        """The type of a file, socket or thread in the values so far, if they had any."""
        self.has_seen_all = True
        """False once a value may have had data that its frozen form lacks."""
        self._ancestors: list[int] = []
        self._is_in_result = False

    @classmethod
    def for_large_values(cls) -> Freezer:
        """Return a freezer whose budget only guards against a value that leads to the whole program."""
        return cls(_LARGE_VALUES_MAX)

    def or_placeholder(self, freeze: Callable[[Freezer], Frozen]) -> Frozen:
        """Return what `freeze` does with this freezer, or a placeholder if the value is too large."""
        try:
            return freeze(self)
        except TooLargeError:
            self.has_seen_all = False
            return _TOO_LARGE

    def freeze(self, value: Any) -> Frozen:
        """Return an immutable copy of `value`. Raises `TooLargeError`."""
        kind = class_of(value)
        self.spend(1 + len(value) // _BYTES_PER_VALUE if kind is str or kind is bytes else 1)
        if kind is str or kind is bytes or kind is float or kind is bool or value is None:
            return repr(value)
        if kind is int:
            return _int_text(value)
        if id(value) in self._ancestors:
            return "..."
        if len(self._ancestors) > _DEPTH_MAX:
            raise TooLargeError
        self._ancestors.append(id(value))
        try:
            return _method_for(kind)(self, value)
        finally:
            self._ancestors.pop()

    def freeze_result(self, value: object) -> Frozen:
        """Like `freeze`, but leave out a state machine that the value refers to, with its caches and counters."""
        self._is_in_result = True
        try:
            return self.freeze(value)
        finally:
            self._is_in_result = False

    def spend(self, values: int) -> None:
        """Take some values from the budget. Raises `TooLargeError`."""
        self.budget -= values
        if self.budget < 0:
            raise TooLargeError

    def mapping(self, type_name: str, items: Iterable[tuple[object, object]]) -> Tree:
        """Freeze the items of a mapping, in their order."""
        children = [(f"[{_text(self.freeze(key))}]", self.freeze(item)) for key, item in items]
        return Tree(_MAPPING, type_name, tuple(children))

    def _dict(self, value: Any) -> Frozen:
        base: Any = collections.OrderedDict if issubclass(type(value), collections.OrderedDict) else dict
        return self.mapping(type(value).__name__, base.items(value))

    def _mapping_proxy(self, value: Any) -> Frozen:
        [mapping] = gc.get_referents(value)
        return self.freeze(mapping)

    def _sequence(self, value: Any, base: Any) -> Frozen:
        children = [(f"[{position}]", self.freeze(item)) for position, item in enumerate(base.__iter__(value))]
        return Tree(_SEQUENCE, type(value).__name__, tuple(children))

    def _set(self, value: Any, base: Any) -> Frozen:
        members = sorted(_text(self.freeze(member)) for member in base.__iter__(value))
        return Tree(_SET, type(value).__name__, tuple((member, member) for member in members))

    def _buffer(self, value: Any) -> Frozen:
        with memoryview(value) as view:
            return self.freeze(view.tobytes())

    def _exception(self, error: BaseException) -> Frozen:
        arguments = ", ".join(_text(self.freeze(argument)) for argument in error.args)
        return f"{type(error).__name__}({_ADDRESS.sub('', arguments)})"

    def _object(self, value: object) -> Frozen:
        if self._is_in_result and issubclass(type(value), StateMachine):
            return self._helper(value)
        lazy = _cached_properties(class_of(value))  # only some replicas have computed them
        attributes = attributes_of(value)
        children = [(f".{name}", self.freeze(attributes[name])) for name in sorted(attributes) if name not in lazy]
        return Tree(_OBJECT, type(value).__name__, tuple(children))

    def _extension_object(self, value: object) -> Frozen:
        """Freeze an object of a C extension, such as an array of numpy. Its `repr` may show only a part of it."""
        if attributes_of(value):
            return self._object(value)
        self.has_seen_all = False
        return _ADDRESS.sub("", repr(value))

    def _opaque(self, value: object) -> Frozen:
        self.has_seen_all = False
        return self._helper(value)

    def _helper(self, value: object) -> Frozen:
        return f"<{type(value).__name__}>"

    def _resource(self, value: object) -> Frozen:
        if value is sys.stdout or value is sys.stderr:
            return self._helper(value)
        self.resource = type(value).__name__
        return self._opaque(value)


@functools.lru_cache(maxsize=256)
def _method_for(kind: Any) -> Callable[[Freezer, Any], Frozen]:
    """Return the function that freezes the instances of a class. It calls only methods of the standard library."""
    package = package_of(kind)
    is_replicated = hasattr(kind, "_is_replicated_class")
    for base, text_of in _SCALAR_TEXTS:
        if issubclass(kind, base):
            return functools.partial(_scalar, text_of)
    for base in (list, tuple, collections.deque, array.array, _DICT_VALUES):
        if issubclass(kind, base):
            return functools.partial(Freezer._sequence, base=base)
    for base in (set, frozenset, *_DICT_SETS):
        if issubclass(kind, base):
            return functools.partial(Freezer._set, base=base)
    if issubclass(kind, dict):
        return Freezer._dict
    if kind is types.MappingProxyType:
        return Freezer._mapping_proxy
    if issubclass(kind, bytes | bytearray | memoryview):
        return Freezer._buffer
    if issubclass(kind, BaseException):
        return Freezer._exception
    if issubclass(kind, _RESOURCES) or package in _RESOURCE_PACKAGES:
        return Freezer._resource
    if kind in _PLAIN_HOLDERS:
        return Freezer._object
    # A replicated object that another one refers to is compared under its own name.
    if is_replicated or package in _HELPER_PACKAGES or issubclass(kind, _HELPER_TYPES):
        return Freezer._helper
    if package in sys.stdlib_module_names:
        return Freezer._opaque
    has_compiled_repr = type(kind.__repr__) is types.WrapperDescriptorType and kind.__repr__ is not object.__repr__
    return Freezer._extension_object if has_compiled_repr else Freezer._object


def _scalar(text_of: Callable[[Any], str], _: Freezer, value: object) -> str:
    return text_of(value)


def _int_text(value: int) -> str:
    return repr(value) if value.bit_length() < 2000 else hex(value)  # Python limits the digits of a decimal number


def _repr_method(base: Any) -> Callable[[Any], str]:
    method: Callable[[Any], str] = base.__repr__
    return method


def _generator_text(generator: random.Random) -> str:
    return f"<Random in state {hash(random.Random.getstate(generator)[1]) & 0xFFFFFFFF:x}>"


_SCALAR_TEXTS: Final[tuple[tuple[type, Callable[[Any], str]], ...]] = (
    # A member such as one of an `IntEnum` equals the plain value that comes back from JSON, so `Enum` comes later.
    (str, str.__repr__),
    *((base, _repr_method(base)) for base in _SHOWN_BY_REPR),
    (enum.Enum, lambda member: f"{type(member).__name__}.{member._name_}"),
    (datetime.datetime, datetime.datetime.isoformat),
    (datetime.date, datetime.date.isoformat),
    (datetime.time, datetime.time.isoformat),
    (pathlib.PurePath, pathlib.PurePath.__repr__),
    (random.SystemRandom, lambda _: "<SystemRandom>"),
    (random.Random, _generator_text),
)


def class_of(value: object) -> Any:
    """Return the real class of a value. A mock or a proxy may show another one to `isinstance`."""
    return type(value)


def package_of(kind: type) -> str:
    """Return the top-level package that defines a class."""
    return str(kind.__module__).partition(".")[0]


def attributes_of(value: object) -> dict[str, object]:
    """Return the attributes in an object's slots and `__dict__`, except those that Python and libraries manage."""
    found: dict[str, object] = {}
    for name, slot in _slots(class_of(value)):
        with contextlib.suppress(AttributeError):  # the slot is empty
            found[name] = slot.__get__(value)
    with contextlib.suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    return {name: item for name, item in found.items() if not name.startswith(("__", "_aioraft_"))}


@functools.lru_cache(maxsize=256)
def _slots(kind: type) -> list[tuple[str, Any]]:
    members = (member for base in kind.__mro__ for member in vars(base).items())
    return [(name, member) for name, member in members if type(member) is types.MemberDescriptorType]


@functools.lru_cache(maxsize=256)
def _cached_properties(kind: type) -> set[str]:
    members = (member for base in kind.__mro__ for member in vars(base).items())
    return {name for name, member in members if type(member) is functools.cached_property}


class Difference(NamedTuple):
    """The first place at which two values differ, and what each has there."""

    path: str
    one: str
    other: str
    is_order_only: bool = False
    """Whether both have the same items there."""

    @property
    def is_in_private_attribute(self) -> bool:
        """Whether this is in a private attribute of an object. In a result, that may be a lazily filled cache."""
        return "._" in self.path

    def describe(self, one_place: str, other_place: str) -> str:
        """Return a clause such as "Stock.total is 1 on node 1, but 2 on node 2"."""
        return f"{self.path} is {self.one} {one_place}, but {self.other} {other_place}"


def find_difference(path: str, one: Frozen | None, other: Frozen | None, *, exact: bool = False) -> Difference | None:
    """Return the first difference between two values, which are called `path`. None stands for a missing value.

    Unless `exact`, this ignores what a correct snapshot may change: the order of a mapping, and the type of a sequence,
    of a mapping or of a number.
    """
    if one == other:
        return None
    if isinstance(one, Tree) and isinstance(other, Tree) and _are_alike(one, other, exact=exact):
        return _difference_of_children(path, one, other, exact=exact)
    if not exact and isinstance(one, str) and isinstance(other, str) and _are_equal_numbers(one, other):
        return None
    if isinstance(one, Tree) and isinstance(other, Tree) and _text(one) == _text(other):
        return Difference(path, f"of type {one.type_name}", f"of type {other.type_name}")
    return Difference(path, show(one), show(other))


def _are_alike(one: Tree, other: Tree, *, exact: bool) -> bool:
    if exact or one.family == _OBJECT:
        return one.family == other.family and one.type_name == other.type_name
    return one.family == other.family


def _difference_of_children(path: str, one: Tree, other: Tree, *, exact: bool) -> Difference | None:
    ours = dict(one.children)
    theirs = dict(other.children)
    if one.family == _SET:
        if ours == theirs:
            return None
        member = min(ours.keys() ^ theirs.keys())
        sides = [f"a set {'with' if member in members else 'without'} {show(member)}" for members in (ours, theirs)]
        return Difference(path, sides[0], sides[1])
    for step in ours | theirs:
        if difference := find_difference(path + show(step), ours.get(step), theirs.get(step), exact=exact):
            is_reordered = one.family == _SEQUENCE and _sorted_items(one) == _sorted_items(other)
            return _difference_in_order(path, one, other) if is_reordered and not exact else difference
    return _difference_in_order(path, one, other) if exact else None


def _sorted_items(sequence: Tree) -> list[str]:
    return sorted(canonical_text(item) for _, item in sequence.children)


def _difference_in_order(path: str, one: Tree, other: Tree) -> Difference:
    return Difference(f"the order of {path}", show(one), show(other), is_order_only=True)


def _are_equal_numbers(one: str, other: str) -> bool:
    try:
        return decimal.Decimal(one) == decimal.Decimal(other)
    except decimal.InvalidOperation:
        return False


def show(value: Frozen | None) -> str:
    """Return a short text for a message."""
    text = "missing" if value is None else _text(value)
    return text if len(text) <= _SHOWN_CHARACTERS_MAX else f"{text[:_SHOWN_CHARACTERS_MAX]}..."


def canonical_text(value: Frozen) -> str:
    """Return the whole text of a value, without the order of its mappings and the types of its sequences."""
    return _text(_canonical(value))


def _canonical(value: Frozen) -> Frozen:
    if isinstance(value, str):
        return value
    children = [(step, _canonical(child)) for step, child in value.children]
    if value.family == _MAPPING:
        children.sort(key=lambda child: child[0])
    return Tree(value.family, value.type_name if value.family == _OBJECT else "", tuple(children))


def _text(value: Frozen) -> str:
    if isinstance(value, str):
        return value
    if value.family == _OBJECT:
        return f"{value.type_name}({', '.join(f'{step[1:]}={_text(child)}' for step, child in value.children)})"
    if value.family == _MAPPING:
        return f"{{{', '.join(f'{step[1:-1]}: {_text(child)}' for step, child in value.children)}}}"
    items = ", ".join(_text(child) for _, child in value.children)
    if value.family == _SET:
        return f"{{{items}}}" if items else "set()"
    return f"({items})" if value.type_name == "tuple" else f"[{items}]"
