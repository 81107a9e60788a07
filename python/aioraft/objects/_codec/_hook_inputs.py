"""Checks that hooks read nothing that varies between nodes, wherever the program keeps their constants.

Data counts as constant, as it does for a command: in a variable, a container, a closure, a class or an instance. Only
code can vary. So the check follows the data to all code that a hook can reach, and refuses the parts of the standard
library that are not known to be pure, and other compiled code. Entries depend on its verdict (rule R2).
"""

from __future__ import annotations

import builtins
import dis
import functools
import inspect
import itertools
import sys
import types
import uuid
from collections.abc import Iterator
from typing import Any, Final

from ._determinism import HOOKS, VARYING_BUILTINS, VARYING_METHODS, instructions_of

_PURE_MODULES: Final = frozenset(
    {
        *("abc", "base64", "binascii", "bisect", "builtins", "cmath", "collections", "copy", "dataclasses"),
        *("datetime", "decimal", "enum", "fractions", "functools", "heapq", "ipaddress", "itertools", "json", "math"),
        *("numbers", "operator", "re", "statistics", "string", "textwrap", "types", "typing", "unicodedata"),
    }
)
_CLOCK_METHODS: Final = frozenset({"fromtimestamp", "now", "today", "utcnow"})
"""The methods in `datetime` that read the clock or the local time zone."""
_VARYING_BUILTINS: Final = frozenset({*VARYING_BUILTINS, "__import__", "eval", "exec", "globals", "input", "vars"})

_IMPLICIT_METHODS: Final = frozenset({"__call__", "__getitem__", "__iter__", "__mul__", "__rmul__", "__contains__"})
_CONSTRUCTORS: Final = frozenset({"__new__", "__init__"})
"""The methods that code may run on an instance, or on a class, without naming them."""


def hooks_read_only_constants(classes: list[Any]) -> bool:
    """Whether the hooks of these classes, which are those of one type, reach only data and pure code."""
    return _Reach(classes).is_pure()


class _Reach:
    """Collects what hooks can reach. An attribute counts if any function that was reached has its name."""

    def __init__(self, classes: list[Any]) -> None:
        self._names = set[str](HOOKS)
        self._operands = set[str]()
        """The names whose values are used whole, and not only for an attribute."""
        self._iterable = set[str]()
        """The names that are used otherwise than in `x in name`."""
        self._sets = set[str]()
        """The names that lead to a set. Its order differs between processes, so it may only be searched."""
        self._packages = set[str]()
        self._holders: list[tuple[Any, str]] = [(cls, "") for cls in classes]
        """The modules, classes and instances whose attributes the hooks can read, each with the name that led to it."""
        self._seen: dict[tuple[int, str], object] = {}

    def is_pure(self) -> bool:
        followed = set[tuple[int, str]]()
        while attributes := [
            (holder, name) for holder, name in self._attributes() if (id(holder), name) not in followed
        ]:
            for holder, name in attributes:
                followed.add((id(holder), name))
                if not self._accepts(inspect.getattr_static(holder, name, None), name):
                    return False
        may_read_clock = "datetime" in self._packages and not self._names.isdisjoint(_CLOCK_METHODS)
        return not (may_read_clock or self._names & VARYING_METHODS or self._sets & self._iterable)

    def _attributes(self) -> Iterator[tuple[Any, str]]:
        """Yield each holder with each of its attributes that the code may use."""
        for holder, led_by in self._holders:
            yield from ((holder, name) for name in self._names)
            if led_by in self._operands:
                implicit = _CONSTRUCTORS if issubclass(_class_of(holder), type) else _IMPLICIT_METHODS
                yield from ((holder, name) for name in implicit)

    def _accepts(self, value: Any, name: str) -> bool:
        """Whether a value that was reached through `name` may be used."""
        kind = _class_of(value)
        if (id(value), name) in self._seen or kind is uuid.UUID:
            return True
        self._seen[id(value), name] = value
        if issubclass(kind, (set, frozenset)):
            self._sets.add(name)
        if (parts := _parts_of(value)) is not None and not all(self._accepts(part, name) for part in parts):
            return False
        package = _package_of(value)
        if package in sys.stdlib_module_names:
            self._packages.add(package.lstrip("_"))
            is_varying = package == "builtins" and any(value is vars(builtins)[it] for it in _VARYING_BUILTINS)
            return package.lstrip("_") in _PURE_MODULES and not is_varying
        if kind is types.FunctionType:
            return self._accepts_function(value)
        if inspect.isroutine(value) and parts is None:  # compiled code cannot be inspected
            return False
        self._holders.append((value, name))
        return True

    def _accepts_function(self, function: types.FunctionType) -> bool:
        if hasattr(function, "_is_vouched_for"):
            return True
        steps = [step for step in instructions_of(function.__code__) if step.opname != "EXTENDED_ARG"]
        used = _bound_values(function)
        for step, following in itertools.pairwise(steps):
            if step.opname == "STORE_GLOBAL":
                return False
            if step.opname == "IMPORT_NAME":
                if step.argval not in _PURE_MODULES:  # whether another module is loaded yet may differ between nodes
                    return False
                self._packages.add(step.argval)
            if step.opname == "LOAD_GLOBAL":
                if step.argval in function.__globals__:
                    used.append((step.argval, function.__globals__[step.argval]))
                elif step.argval in _VARYING_BUILTINS or step.argval not in vars(builtins):
                    return False
            if step.opcode in dis.hasname:
                self._names.add(step.argval)
            if "LOAD" in step.opname and step.opcode not in dis.hasconst:
                self._note_use(step.argval, following.opname)
        return all(self._accepts(value, name) for name, value in used)

    def _note_use(self, loaded: Any, next_operation: str) -> None:
        """Record how a name is used. Since Python 3.13, one instruction may load two."""
        *others, last = loaded if loaded.__class__ is tuple else [loaded]
        self._operands.update(others)
        self._iterable.update(others)
        if next_operation not in ("LOAD_ATTR", "LOAD_METHOD"):
            self._operands.add(last)
        if next_operation != "CONTAINS_OP":
            self._iterable.add(last)


def _class_of(value: object) -> Any:
    """Return the real class of a value. `isinstance` would evaluate a lazy proxy, such as Django's settings."""
    return type(value)


def _bound_values(function: types.FunctionType) -> list[tuple[str, Any]]:
    """Return a function's defaults and the variables of its closure, with their names."""
    code = function.__code__
    positional = reversed(code.co_varnames[: code.co_argcount])
    bound = [
        *zip(positional, reversed(function.__defaults__ or ()), strict=False),
        *(function.__kwdefaults__ or {}).items(),
    ]
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        if cell != types.CellType():  # an empty one has no contents
            bound.append((name, cell.cell_contents))
    return bound


def _parts_of(value: Any) -> list[Any] | None:
    """Return what a container or a wrapper of functions holds; None for any other value."""
    kind = _class_of(value)
    if issubclass(kind, (dict, types.MappingProxyType)):
        return [*value.keys(), *value.values()]
    if issubclass(kind, (list, tuple, set, frozenset)):
        return [*value]
    if kind is types.SimpleNamespace:
        return [*value.__dict__.values()]
    if kind is property:
        return [value.fget]
    if kind is functools.cached_property:
        return [value.func]
    if kind is functools.partial:
        return [value.func, *value.args, *value.keywords.values()]
    if kind is types.MethodType:
        return [value.__func__, value.__self__]
    if kind in (classmethod, staticmethod) or kind.__name__ == "_lru_cache_wrapper":
        return [value.__wrapped__]
    return None


def _package_of(value: Any) -> str:
    """Return the top-level package that defines a module, class or function, or else the value's class."""
    kind = _class_of(value)
    if kind is types.ModuleType:
        module = value.__name__
    elif issubclass(kind, type) or kind is types.FunctionType:
        module = value.__module__
    elif kind is types.BuiltinFunctionType:  # `random.random` is a method of an instance
        module = value.__module__ or _package_of(value.__self__)
    elif kind in (types.MethodDescriptorType, types.WrapperDescriptorType, types.ClassMethodDescriptorType):
        module = value.__objclass__.__module__
    else:
        module = kind.__module__
    return str(module).partition(".")[0]
