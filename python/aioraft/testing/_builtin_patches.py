"""Changes functions and classes that are written in C, for everyone who holds them. Only simulations use this.

They promise that a seed decides every clock and every random byte, which leaves no plainer way than ctypes. With a
replaced name, `from time import time` and `default_factory=time.time` would keep the real function if they ran before,
and the substitute for ever if they ran meanwhile. freezegun replaces names. time-machine changes the function objects
too, but only those of the wall clock, and for all threads.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import gc
import operator
import sys
from collections.abc import Callable, Generator, Mapping
from types import BuiltinFunctionType
from typing import Any, Final

_METH_VARARGS_KEYWORDS: Final = 3


class _MethodDefinition(ctypes.Structure):
    """CPython's `PyMethodDef`."""

    _fields_ = (("name", ctypes.c_char_p), ("code", ctypes.c_void_p), ("flags", ctypes.c_int), ("doc", ctypes.c_char_p))


class _FunctionObject(ctypes.Structure):
    """CPython's `PyCFunctionObject`, after the header that all objects have."""

    _fields_ = tuple((name, ctypes.c_void_p) for name in ("definition", "owner", "module", "weakrefs", "vectorcall"))


_new_function: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_void_p, ctypes.py_object, ctypes.py_object)(
    ("PyCFunction_NewEx", ctypes.pythonapi)
)


@contextlib.contextmanager
def redirected(function: BuiltinFunctionType, wrap: Callable[[Any], Callable[..., object]]) -> Generator[None]:
    """Let calls of `function` go to `wrap(real)`, where `real` does what `function` did."""
    body = _function_object(function)[0]
    if type(function).__basicsize__ != object.__basicsize__ + ctypes.sizeof(body) or body.owner != id(
        function.__self__
    ):
        raise RuntimeError(f"{function!r} cannot be simulated in this version of Python: upgrade aioraft")
    substitute = wrap(_new_function(body.definition, function.__self__, function.__module__))
    other = _new_function(ctypes.addressof(_calling_its_owner(function.__name__)), substitute, function.__module__)
    _swap(function, other)
    try:
        yield
    finally:
        _swap(function, other)


@contextlib.contextmanager
def with_attributes(kind: type, substitutes: Mapping[str, object]) -> Generator[None]:
    """Replace attributes of a class that refuses `setattr`. No subclass would do: decoders compare by identity."""
    [attributes] = gc.get_referents(vars(kind))  # `vars` returns a read-only view
    real = {name: attributes[name] for name in substitutes}

    def assign(values: Mapping[str, object]) -> None:
        attributes.update(values)
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))  # the interpreter caches its look-ups

    try:
        assign(substitutes)
        yield
    finally:
        assign(real)


@functools.cache  # a definition must outlive its functions
def _calling_its_owner(name: str) -> _MethodDefinition:
    """Return a method definition that calls the function's `__self__`.

    Unlike a ctypes callback, it passes exceptions on.
    """
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, ctypes.c_void_p).value
    return _MethodDefinition(name.encode(), call, _METH_VARARGS_KEYWORDS, None)


def _function_object(function: object) -> ctypes.Array[_FunctionObject]:
    return (_FunctionObject * 1).from_address(id(function) + object.__basicsize__)


def _swap(first: object, second: object) -> None:
    """Exchange the contents of two builtin functions. An exchange keeps all reference counts right."""
    ones = _function_object(first)
    others = _function_object(second)
    one = _FunctionObject.from_buffer_copy(ones)
    other = _FunctionObject.from_buffer_copy(others)
    one.weakrefs = others[0].weakrefs
    other.weakrefs = ones[0].weakrefs
    _run_alone(functools.partial(ones.__setitem__, 0, other), functools.partial(others.__setitem__, 0, one))


def _run_alone(*steps: Callable[[], object]) -> None:
    """Call functions of C while no other thread runs: one that called a half-written function would crash."""
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        api, control = ctypes.pythonapi, ctypes.PYFUNCTYPE(None, ctypes.c_void_p)
        if not hasattr(api, "_PyEval_StopTheWorld"):
            raise RuntimeError("in this version of Python, a world needs the GIL: set PYTHON_GIL=1")
        interpreter = ctypes.PYFUNCTYPE(ctypes.c_void_p)(("PyInterpreterState_Get", api))()
        stop, start = control(("_PyEval_StopTheWorld", api)), control(("_PyEval_StartTheWorld", api))
        steps = functools.partial(stop, interpreter), *steps, functools.partial(start, interpreter)
    call: Callable[[Any], object] = operator.call
    list(map(call, steps))  # in a loop of Python, a signal or another thread could come between them
