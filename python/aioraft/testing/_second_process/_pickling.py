"""Pickles a factory of state machines for another process of the same Python.

pickle refers to functions and classes by name, which fails for lambdas and for whatever a test defines inside itself.
Those are sent by value. They use the global variables of their module, which the other process imports.
"""

from __future__ import annotations

import abc
import contextlib
import importlib
import inspect
import io
import marshal
import pickle
import sys
import types
from collections.abc import Callable
from typing import Any, Final, cast

from ...objects._classes._replicated import Declared, Replicated
from .._experiments._values import class_of

_DERIVED_MEMBERS: Final = frozenset(
    {
        "__abstractmethods__",
        "__annotate_func__",
        "__annotations_cache__",
        "__dict__",
        "__weakref__",
        "_abc_impl",
        "_declared_methods",
    }
)
"""The members that a class gets when it is created."""

_FUNCTION_ATTRIBUTES: Final = ("__name__", "__qualname__", "__module__", "__defaults__", "__kwdefaults__", "__dict__")


def dump_factory(factory: object) -> bytes:
    """Raises whatever pickling the factory's variables raises."""
    file = io.BytesIO()
    pickler = _Pickler(file)
    pickler.dump(factory)
    # A method may refer to its own class, which can be made only from finished methods. So closures are filled last.
    while pickler.empty_cells:
        cell = pickler.empty_cells.pop()
        if cell != types.CellType():
            pickler.dump((cell, cell.cell_contents))
    pickler.dump(None)
    return file.getvalue()


def load_factory(data: bytes) -> Any:
    """Return the factory. This imports the application's modules."""
    unpickler = pickle.Unpickler(io.BytesIO(data))  # noqa: S301  # the parent process has written it
    factory = unpickler.load()
    while (filling := unpickler.load()) is not None:
        cell, contents = filling
        cell.cell_contents = contents
    return factory


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file)
        self.empty_cells: list[types.CellType] = []

    def reducer_override(self, value: Any, /) -> Any:
        if isinstance(value, types.CellType):
            self.empty_cells.append(value)
            return _new_cell, ()
        if isinstance(value, types.FunctionType) and not _is_importable(value):
            return _reduce_function(value)
        if isinstance(value, type) and type(value) in (type, abc.ABCMeta) and not _is_importable(value):
            return _reduce_class(value)
        if isinstance(value, types.ModuleType):
            return importlib.import_module, (value.__name__,)
        if (kind := class_of(value)) in (staticmethod, classmethod):
            return kind, (cast("Any", value).__func__,)
        if isinstance(value, property):
            return property, (value.fget, value.fset, value.fdel)
        if isinstance(value, Declared):  # without its cache of codecs
            return _new_object, (type(value),), vars(value) | {"_signatures": {}}
        if isinstance(value, Replicated):
            return _new_template, (value._made_with, getattr(value, "__orig_class__", None))
        return NotImplemented


def _is_importable(value: type | types.FunctionType) -> bool:
    if value.__module__ == "builtins":
        return True
    found: object = sys.modules.get(value.__module__)
    for name in value.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is value


def _annotations_of(value: type | types.FunctionType) -> dict[str, Any]:
    with contextlib.suppress(NameError):  # since Python 3.14, they are evaluated here
        return inspect.get_annotations(value)
    return {}


def _reduce_function(function: types.FunctionType) -> tuple[Any, ...]:
    arguments = marshal.dumps(function.__code__), function.__globals__["__name__"], function.__closure__
    attributes = {name: getattr(function, name) for name in _FUNCTION_ATTRIBUTES}
    return _new_function, arguments, (None, attributes | {"__annotations__": _annotations_of(function)})


def _new_function(code: bytes, module: str, closure: tuple[types.CellType, ...] | None) -> Callable[..., Any]:
    variables = vars(importlib.import_module(module))
    return types.FunctionType(marshal.loads(code), variables, closure=closure)  # noqa: S302


def _reduce_class(kind: type) -> tuple[Any, ...]:
    members = {
        name: member
        for name, member in vars(kind).items()
        if name not in _DERIVED_MEMBERS and not isinstance(member, types.MemberDescriptorType)
    }
    members |= {"__qualname__": kind.__qualname__, "__annotations__": _annotations_of(kind)}
    return type(kind), (kind.__name__, kind.__bases__, members)


def _new_cell() -> types.CellType:
    return types.CellType()


def _new_object(kind: type[object]) -> object:
    return object.__new__(kind)


def _new_template(made_with: tuple[Any, tuple[Any, ...], dict[str, Any]], generic_class: object) -> Replicated:
    """Return an object from which an `ObjectFactory` can make others. Only those need `__init__`."""
    kind, args, kwargs = made_with
    template: Replicated = Replicated.__new__(kind, *args, **kwargs)
    if generic_class is not None:
        object.__setattr__(template, "__orig_class__", generic_class)
    return template
