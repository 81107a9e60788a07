"""Derived fields in the tables of the application's classes, such as `self.total = sum(self.prices)` in a hook.

Former releases ran the hook at each read, and commands rely on that. A read no longer changes a field, so the hook runs
when a command stores the record. Every replica must store the same. So this is done only for a hook that uses nothing
but its record and builtin functions, and only if a second run changes nothing more.
"""

from __future__ import annotations

import builtins
import dis
import functools
import types
from collections.abc import Callable, Iterator
from typing import Any, Final

from .._state_machine import LOCAL_ERRORS
from ._composite import native_decoder
from ._shapes import Shape
from ._values import writer

__all__ = ["deriver_of"]

_ALLOWED: Final = {*vars(builtins), "Decimal", "decimal", "math"}
_VARYING: Final = {"astimezone", "frozenset", "getattr", "hash", "id", "open", "set", "timestamp"}
"""Functions whose results can differ between processes."""


@functools.lru_cache(1024)
def deriver_of(shape: Shape) -> Callable[[bytes], bytes] | None:
    """Return the function that updates the derived fields of an encoded value; None if a type has no such hooks."""
    classes = [part.cls for part in shape.walk() if part.style is not None]
    if (
        not (shape.is_native and shape.has_hooks)
        or any(it.is_set for it in shape.walk())
        or not _are_self_contained(classes)
    ):
        return None
    read, write = native_decoder(shape.hint), writer(shape.hint)

    def derive(data: bytes) -> bytes:
        try:
            derived = write(read(data))
            return derived if derived == data or write(read(derived)) == derived else data
        except LOCAL_ERRORS:
            raise
        except Exception:  # no hook rejects a stored value
            return data

    return derive


def _are_self_contained(classes: list[Any]) -> bool:
    """Judge the hooks of these classes, and the methods and properties that those name."""
    names = ["__post_init__", "__attrs_post_init__"]
    for name in names:
        for member in [vars(base)[name] for cls in classes for base in cls.__mro__ if name in vars(base)]:
            function = getattr(member, "fget", None) or getattr(member, "__func__", member)
            if not isinstance(function, types.FunctionType) or name == "__setattr__":
                continue
            if {*function.__code__.co_freevars} - {"__class__"}:
                return False
            for code in _with_nested(function.__code__):
                used = {it.argval for it in dis.get_instructions(code) if it.opname in ("LOAD_GLOBAL", "IMPORT_NAME")}
                if used - (_ALLOWED - _VARYING) or (_VARYING - _ALLOWED) & {*code.co_names}:
                    return False
                names += [it for it in code.co_names if it not in names]
    return True


def _with_nested(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _with_nested(constant)
