"""`Patches`: notices that a test has patched something that the application's state uses, and has undone that since.

The checks at a fixture's teardown call the application's code again. Without the test's mocks, it would do for real
what they have prevented.
"""

from __future__ import annotations

import collections
import contextlib
import dis
import functools
import os
import sys
from collections.abc import Iterable, Mapping
from types import CodeType, FunctionType, GetSetDescriptorType, MemberDescriptorType, ModuleType
from typing import Any, Final, NamedTuple, cast

from ._application_code import is_application_code

_VALUES_MAX: Final = 500
"""The search ends after this many functions, classes and other objects. It could lead through the whole program."""

_MISSING: Final = object()


class _Binding(NamedTuple):
    """A name, and the namespaces in which Python looks it up, in their order."""

    name: str
    namespaces: tuple[Mapping[str, Any], ...]

    def read(self) -> object:
        for namespace in self.namespaces:
            if self.name in namespace:
                return namespace[self.name]
        return _MISSING


class Patches:
    """Watches the global variables, functions, methods and environment variables that some classes refer to."""

    def __init__(self, classes: Iterable[type]) -> None:
        self._values: list[tuple[_Binding, object]] = []
        with contextlib.suppress(Exception):  # this runs during the test, which an unusual object must not fail
            self._values = [(binding, binding.read()) for binding in _Search(classes).bindings()]
        self._replaced: str | None = None

    def observe(self) -> None:
        """Compare the names with their first values. Call this when the code runs, since a patch may be brief."""
        for binding, first in self._values:
            value = binding.read()
            if value is not first and not (type(value) is type(first) is str and value == first):
                self._replaced = binding.name

    def obstacle(self) -> str | None:
        """Return why the classes must not run again, if so."""
        self.observe()
        if self._replaced is None:
            return None
        return f"the test has patched {self._replaced}, but not from its start to the fixture's teardown"


def describe_bindings(classes: Iterable[type]) -> dict[str, set[str]]:
    """Return what each name that the classes refer to stands for, in a form that another process can compare.

    A mock has another type or name than the real thing. Of data, only the values that may be switches are included.
    """
    described: dict[str, set[str]] = collections.defaultdict(set)
    with contextlib.suppress(Exception):
        for binding in _Search(classes).bindings():
            value = binding.read()
            if type(value) in (bool, str):
                text = repr(value)
            else:
                text = value.__qualname__ if type(value) is FunctionType else type(value).__qualname__
            described[binding.name].add(text)
    return dict(described)


@functools.lru_cache(maxsize=4096)
def _names_in(code: CodeType) -> dict[str, set[str]]:
    """Return the names and strings in a function and in its inner ones, by the instruction that uses them."""
    names: dict[str, set[str]] = collections.defaultdict(set)
    for instruction in dis.get_instructions(code):
        if isinstance(instruction.argval, str):
            names[instruction.opname].add(instruction.argval)
        elif isinstance(instruction.argval, CodeType):
            for opname, inner in _names_in(instruction.argval).items():
                names[opname] |= inner
    return names


def _namespaces_of(kind: type[object]) -> tuple[Mapping[str, Any], ...]:
    return tuple(vars(base) for base in kind.__mro__)


def _attributes_of(value: object) -> Mapping[str, Any]:
    """Return an object's `__dict__`, unless its class computes that, as a proxy does."""
    descriptor = _Binding("__dict__", _namespaces_of(type(value))).read()
    if type(descriptor) not in (GetSetDescriptorType, MemberDescriptorType):
        return {}
    return cast("Mapping[str, Any]", object.__getattribute__(value, "__dict__"))


class _Search:
    """Follows the names in the methods of some classes, through the application's functions and up to its libraries.

    It cannot tell whose attribute a name is, so it looks for each one in each module, class and object that it finds.
    """

    def __init__(self, classes: Iterable[type]) -> None:
        self._seen: set[int] = set()
        self._loaded: set[str] = set()
        self._stored: set[str] = set()
        self._found: dict[tuple[str, int], _Binding] = {}
        self._owners: list[tuple[Mapping[str, Any], ...]] = []
        self._pending: list[Any] = []
        self._packages: set[str] = set()
        for kind in classes:
            self._packages.add(kind.__module__.partition(".")[0])
            bases = [base for base in kind.__mro__ if base.__module__.partition(".")[0] not in ("aioraft", "builtins")]
            self._pending += [kind, *(member for base in bases for member in vars(base).values())]

    def bindings(self) -> list[_Binding]:
        """Return the bindings that the code reads, but does not assign."""
        while self._pending and len(self._seen) < _VALUES_MAX:
            pending, self._pending = self._pending, []
            for value in pending:
                if id(value) not in self._seen:
                    self._seen.add(id(value))
                    self._visit(value)
            for namespaces in self._owners:
                for name in {name for namespace in namespaces for name in self._loaded.intersection(namespace)}:
                    binding = _Binding(name, namespaces)
                    self._pending.append(value := binding.read())
                    if callable(value):  # other attributes change in ordinary use
                        self._add(binding)
            self._pending = [value for value in self._pending if id(value) not in self._seen]
        return [binding for binding in self._found.values() if binding.name not in self._stored]

    def _add(self, binding: _Binding) -> None:
        self._found[binding.name, id(binding.namespaces[0])] = binding

    def _visit(self, value: Any) -> None:
        kind = cast("type[object]", type(value))  # `isinstance` would run the code of a proxy
        attributes = _attributes_of(value)
        if issubclass(kind, type):
            self._owners.append(_namespaces_of(value))
        elif issubclass(kind, ModuleType):
            self._owners.append((attributes,))
        elif kind is FunctionType:
            self._visit_function(value)
        elif kind is staticmethod or kind is classmethod:
            self._pending.append(value.__func__)
        elif kind.__module__ != "builtins" and "__wrapped__" not in attributes:
            self._owners.append((attributes, *_namespaces_of(kind)))
        if "__wrapped__" in attributes:
            self._pending.append(attributes["__wrapped__"])

    def _visit_function(self, function: FunctionType) -> None:
        variables = function.__globals__
        if not is_application_code(function.__code__.co_filename, variables, self._packages):
            return
        names = _names_in(function.__code__)
        attributes = names["LOAD_ATTR"] | names["LOAD_METHOD"] | names["IMPORT_FROM"]
        self._loaded |= attributes
        self._stored |= names["STORE_GLOBAL"] | names["STORE_ATTR"]
        self._pending += [sys.modules.get(name) for name in names["IMPORT_NAME"]]
        for name in names["LOAD_GLOBAL"].intersection(variables):
            self._add(_Binding(name, (variables,)))
            self._pending.append(variables[name])
        if (attributes | names["LOAD_GLOBAL"]) & {"environ", "getenv"}:
            for name in filter(str.isidentifier, names["LOAD_CONST"]):
                self._add(_Binding(name, (os.environ,)))
