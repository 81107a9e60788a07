"""Finds the data of a request: the arguments of a command, or all that a transaction's function is given.

That is its arguments, those of any `partial` around it, its `self`, and the variables that it captures. Arguments are
identified by the positions of their parameters, so neither keywords nor renamed parameters change a digest.
"""

from __future__ import annotations

import collections
import contextlib
import dis
import functools
import inspect
import itertools
import types
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, TypeAlias, cast

from ..._binding._codec._schemas import schema_of
from ..._core import DataDigest
from .._classes._signature import Exactly, Signature
from .._codec._data_digests import new_digest

Part: TypeAlias = tuple[str, object, bool]
"""A name, a value, and whether a later build may lack it."""

_ACCUMULATING_METHODS: Final = frozenset({"add", "append", "appendleft", "extend"})


def data_of_command(key: str, signature: Signature, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
    """Return the digest of a command's arguments. Raises TypeError if the command does not take them."""
    names_classes, parameters = _plan_of_command(signature)
    digest = new_digest(key, names_classes=names_classes)
    for (path, is_optional), value in zip(parameters, signature.bind(args, kwargs), strict=True):
        # The token of an `Exactly` stands for the stored value, which the first call may have replaced.
        digest.add(path, value.expected if type(value) is Exactly else value, is_optional=is_optional)
    return digest.finish()


@functools.lru_cache(1024)
def _plan_of_command(signature: Signature) -> tuple[bool, list[tuple[str, bool]]]:
    """Return whether the classes of records count, and for each parameter its path and whether it has a default.

    Where the declared type leaves no choice of class, a later build may rename it.
    """
    has_choice = any(
        part.kind in ("Any", "other") or (part.kind == "union" and sum(bool(it.style) for it in part.members) > 1)
        for part in schema_of(signature.arguments).walk()
    )
    return has_choice, [(str(at), name in signature.defaults) for at, name in enumerate(signature.hints)]


def data_of_transaction(function: Any, args: tuple[Any, ...], called: bytes) -> list[Part]:
    """Return the data of a transaction. `called` stands for what a lambda calls, or is empty."""
    parts = list[Part]()
    _add_call(parts, "", function, (None, *args), set())  # None takes the place of the `Transaction`
    if called:
        parts.append(("calls", called, True))
    return parts


def digest_of_parts(key: str, parts: list[Part]) -> DataDigest:
    """Return the digest of a transaction's data, as it is now."""
    digest = new_digest(key)
    for name, value, is_optional in parts:
        digest.add(name, value, is_optional=is_optional)
    return digest


def _add_call(parts: list[Part], prefix: str, function: Any, args: tuple[Any, ...], seen: set[object]) -> None:
    """Add the data that a function has in a call with `args`. `seen` has the IDs of the functions that were added.

    A captured function has a `prefix` for its paths. All its data is optional, since a later build may not call it.
    """
    kwargs: dict[str, Any] = {}
    owner = None
    while True:
        kind = cast("type[object]", type(function))  # `isinstance` would wake a lazy proxy
        if issubclass(kind, functools.partial):
            args = *function.args, *args
            kwargs = function.keywords | kwargs
            function = function.func
        elif kind is types.MethodType:
            owner = function.__self__
            function = function.__func__
        elif kind is types.FunctionType and "__wrapped__" in function.__dict__:
            function = function.__wrapped__  # what a decorator captures is not a part of the request
        elif owner is None and type(call := inspect.getattr_static(kind, "__call__", None)) is types.FunctionType:
            owner = function
            function = call
        else:
            break
    if owner is not None:
        parts.append((f"{prefix}self", owner, True))
    if kind is types.FunctionType:
        _add_arguments(parts, prefix, function, args, kwargs, first=0 if owner is None else 1)
        _add_captured(parts, prefix, function, seen)
    else:
        parts.append((f"{prefix}*", (args, kwargs), bool(prefix)))


def _add_arguments(
    parts: list[Part], prefix: str, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any], *, first: int
) -> None:
    """Add the arguments of a call, with the defaults of the others. `first` is 1 if the first parameter is `self`."""
    code = function.__code__
    names = code.co_varnames[first : code.co_argcount]
    defaults = function.__defaults__ or ()
    required_count = len(names) - len(defaults)
    is_captured = bool(prefix)
    for at, name in enumerate(names):
        if at < len(args):
            value = args[at]
        elif name in kwargs:
            value = kwargs.pop(name)
        elif at >= required_count:
            value = defaults[at - required_count]
        else:
            continue
        parts.append((f"{prefix}{at}", value, is_captured or at >= required_count))
    if len(args) > len(names):
        parts.append((f"{prefix}*", args[len(names) :], is_captured))
    if kwargs or function.__kwdefaults__:
        keyword_defaults: dict[str, object] = function.__kwdefaults__ or {}
        for name, value in sorted((keyword_defaults | kwargs).items()):
            parts.append((f"{prefix}{name}=", value, is_captured or name in keyword_defaults))


def _add_captured(parts: list[Part], prefix: str, function: Any, seen: set[object]) -> None:
    """Add the variables that a function captures, and the data of the functions among them."""
    is_lambda = function.__code__.co_name == "<lambda>"
    if not is_lambda and function.__closure__ is None:
        return
    inputs = _inputs_of(function.__code__)
    values = dict[str, object]()
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # the variable has no value yet
            values[name] = cell.cell_contents
    # A lambda passes its variables on, as arguments. A later build of a function may capture more or fewer.
    is_optional = bool(prefix) or not is_lambda
    if is_lambda:
        parts.append((f"{prefix}literals", inputs.literals, is_optional))
    for at, name in enumerate(inputs.variables):
        value = values[name] if name in values else function.__globals__.get(name)
        if name in inputs.appended and type(value) in (list, set, collections.deque):  # a log of attempts, or the like
            continue
        path = f"{prefix}${at if is_lambda else name}"
        parts.append((path, value, is_optional))
        # A closure may be given the operation itself, as the wrapper of a decorator is. `called` covers a lambda's.
        if not is_lambda and type(value) in (types.FunctionType, types.MethodType):
            parts.append((f"{path}()", getattr(value, "__name__", None), True))
        if _may_carry_data(value) and id(value) not in seen:
            seen.add(id(value))
            _add_call(parts, f"{path}/", value, (), seen)


def _may_carry_data(value: Any) -> bool:
    """Whether a value is a callable that may have been made for one request."""
    kind = cast("type[object]", type(value))
    if kind is types.FunctionType:
        return "<locals>" in value.__qualname__
    return kind is functools.partial or (kind is types.MethodType and type(value.__func__) is types.FunctionType)


class _Inputs(NamedTuple):
    """What a function's code takes from outside of its parameters."""

    variables: list[str]
    """The captured variables that it does not assign. For a lambda also the global ones, in the order of its source."""
    appended: set[str]
    """The variables to which it adds items."""
    literals: str
    """The texts and numbers in its code."""


@functools.lru_cache(1024)
def _inputs_of(code: types.CodeType) -> _Inputs:
    """Read a function's bytecode, in a way that gives the same result in every version of Python."""
    is_lambda = code.co_name == "<lambda>"
    loads = list[dis.Instruction]()
    assigned = set[str]()
    appended = set[str]()
    literals = set[str]()
    for step, following in itertools.pairwise(_instructions_of(code)):
        if step.opname in ("LOAD_CONST", "LOAD_SMALL_INT"):
            if following.opname != "CALL_KW":  # otherwise these are the names of keywords
                literals.update(_literals_in(step.argval))
        elif step.opname == "LOAD_COMMON_CONSTANT":
            # Python 3.15 loads a few literals in this way, and both it and 3.14 load some builtins.
            if step.argrepr in ("-1", "''", "False", "True"):
                literals.add(step.argrepr)
        elif step.opname == "STORE_DEREF":
            assigned.add(step.argval)
        elif (step.opname == "LOAD_DEREF" and step.argval in code.co_freevars) or (
            step.opname == "LOAD_GLOBAL" and is_lambda
        ):
            loads.append(step)
            if following.opname in ("LOAD_ATTR", "LOAD_METHOD") and following.argval in _ACCUMULATING_METHODS:
                appended.add(step.argval)
    names = [step.argval for step in sorted(loads, key=_place_in_source) if step.argval not in assigned]
    return _Inputs([*dict.fromkeys(names if is_lambda else sorted(names))], appended, " ".join(sorted(literals)))


def _place_in_source(step: dis.Instruction) -> tuple[int, int]:
    place = step.positions or dis.Positions()
    return place.lineno or 0, place.col_offset or 0


def _instructions_of(code: types.CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions of a function, and of those inside it. Python 3.11 makes one for each comprehension."""
    for step in dis.get_instructions(code):
        if type(step.argval) is types.CodeType:
            yield from _instructions_of(step.argval)
        elif step.opname != "EXTENDED_ARG":
            yield step


def _literals_in(constant: Any) -> Iterator[str]:
    """Yield the scalars in a constant. Versions of Python differ in which literals they combine into one."""
    if type(constant) is slice:
        constant = constant.start, constant.stop, constant.step
    if type(constant) in (tuple, frozenset):
        for item in constant:
            yield from _literals_in(item)
    elif constant is not None:
        yield ascii(constant)
