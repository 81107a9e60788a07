"""Checks whether a hook gives the same result on every replica, by its decorator or else by its bytecode.

A *hook* is a `__post_init__` or `__attrs_post_init__`. It is *vouched for* if it is declared `deterministic`.
"""

from __future__ import annotations

import builtins
import datetime
import decimal
import dis
import enum
import math
import re
import types
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

from ..._binding._codec._schemas import Schema
from ..._binding._codec._type_hints import hook_of
from ..._binding._errors import ConfigError, safe_repr

F = TypeVar("F", bound=Callable[..., object])

HOOKS: Final = ("__post_init__", "__attrs_post_init__")
VARYING_BUILTINS: Final = {"frozenset", "getattr", "hash", "id", "open", "set"}
VARYING_METHODS: Final = {"astimezone", "timestamp"}
_CONSTANTS: Final = (bool, bytes, float, int, str, type(None), decimal.Decimal, datetime.timedelta, re.Pattern)
_PURE: Final[tuple[object, ...]] = (decimal, math, *_CONSTANTS, *filter(callable, vars(math).values()))


def deterministic(hook: F) -> F:
    """Declare that a `__post_init__` or `__attrs_post_init__` computes the same fields on every node and in every run.

    ```python
    @aioraft.deterministic
    def __post_init__(self) -> None:
        self.total = sum(self.prices) * tax_library.rate("eu")
    ```

    A `Table` then stores each record as the hook leaves it, even if a command has set such a field itself. Existing
    rows are updated once, at node startup. Changing the hook or its constants later counts as changing the commands
    that store these records. Raises `ConfigError` for any other function.
    """
    if getattr(hook, "__name__", None) not in HOOKS:
        raise ConfigError(f"deterministic({safe_repr(hook)}): put it above a method {' or '.join(HOOKS)}")
    vars(hook)["_is_vouched_for"] = True
    return hook


def is_vouched_for(cls: Any) -> bool:
    return hasattr(hook_of(cls), "_is_vouched_for")


def vouched_in(schema: Schema) -> list[str]:
    """Return the names of the records in a type whose hooks are `deterministic`."""
    return sorted(part.name for part in schema.walk() if part.style is not None and is_vouched_for(part.cls))


def have_deterministic_hooks(classes: list[Any]) -> bool:
    """Whether the hooks use only their records, builtin functions, constants, enums, and functions that do the same."""
    return _BytecodeCheck(classes).accepts_hooks()


class _BytecodeCheck:
    """Inspects the bytecode of hooks, and of all that they refer to, for anything that may vary between nodes."""

    def __init__(self, classes: list[Any]) -> None:
        self._classes = {*classes}
        self._names = set[str](HOOKS)
        self._seen = set[object]()

    def accepts_hooks(self) -> bool:
        while methods := [method for method in self._named_methods() if method not in self._seen]:
            if not all(map(self._accepts_function, methods)):
                return False
        return True

    def _named_methods(self) -> Iterator[types.FunctionType]:
        for base in {base for cls in self._classes for base in cls.__mro__ if base.__module__ != "enum"}:
            for member in map(base.__dict__.get, self._names - {"__setattr__"}):
                function = getattr(member, "fget", None) or getattr(member, "__func__", member)
                if isinstance(function, types.FunctionType):
                    yield function

    def _accepts_function(self, function: types.FunctionType) -> bool:
        if function in self._seen:
            return True
        self._seen.add(function)
        if hasattr(function, "_is_vouched_for"):
            return True
        steps = [*instructions_of(function.__code__)]
        names = {it.argval for it in steps if it.opcode in dis.hasname}
        self._names |= names
        used = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        for step in steps:
            if step.opname == "STORE_GLOBAL" or (
                step.opname == "IMPORT_NAME" and step.argval not in ("decimal", "math")
            ):
                return False
            if step.opname == "LOAD_GLOBAL":
                if step.argval in function.__globals__:
                    used.append(function.__globals__[step.argval])
                elif step.argval in VARYING_BUILTINS or step.argval not in vars(builtins):
                    return False
        is_closure = {*function.__code__.co_freevars} - {"__class__"}
        return not (is_closure or names & VARYING_METHODS) and all(self._accepts(it, names) for it in used)

    def _accepts(self, value: Any, names: set[str]) -> bool:
        """Whether a global or default value is safe to use.

        `names` has the attributes that the code may take from a module.
        """
        kind = value.__class__
        if kind in _CONSTANTS or any(value is it for it in _PURE):
            return True
        if kind is tuple:
            return all(self._accepts(it, names) for it in value)
        if kind is types.FunctionType:
            return self._accepts_function(value)
        if kind is types.ModuleType:
            taken = names.intersection(value.__dict__)
            return bool(taken) and all(self._accepts(value.__dict__[it], names - {it}) for it in taken)
        self._classes.add(cls := value if issubclass(kind, type) else kind)
        return issubclass(cls, (enum.Enum, Exception))


def instructions_of(code: types.CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from instructions_of(constant)
