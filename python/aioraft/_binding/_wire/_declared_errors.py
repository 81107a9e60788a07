"""Sends an exception that `raises=` declares to a client, and rebuilds it there with its own class and attributes.

Commands, queries and state machines can declare exceptions. A *refusal* is one that a state machine has declared.

`declared_errors` has all classes that any `raises=` in this process has named, and `refusals` has those of state
machines. A client first gets an exception of the application as a `RemoteError`, whose `_details` are the result of
`describe`.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import sys
import typing
from collections.abc import Iterator
from typing import Any

from .._codec._values import decoder, writer
from .._errors import ApplyError, RemoteError, safe_repr
from .._state_machine import declared_errors, refusals


def is_declared(error: BaseException) -> bool:
    """Whether any `raises=` in this process has named the class of `error`, or one of its bases."""
    return not declared_errors.keys().isdisjoint(type(error).__mro__)


def describe(error: BaseException) -> dict[str, Any]:
    """Return the classes, arguments and attributes of an exception, for JSON.

    Raises if one cannot be encoded. In a state machine's refusal, the `repr` of a value without a type takes its place.
    """
    kind: Any = type(error)
    slots = [name for name in _all_slots(kind) if hasattr(error, name)]
    attributes = {name: getattr(error, name) for name in (*slots, *vars(error))}
    names = {id(value): name for name, value in attributes.items()}
    as_refusal = [[base.__module__, base.__qualname__] for base in kind.__mro__ if base in refusals]
    encode = functools.partial(_encode_value, may_replace=bool(as_refusal))
    return {
        "classes": [base.__qualname__ for base in kind.__mro__],
        "refusals": as_refusal,
        "attributes": {
            name: encode(value, _attribute_hints(kind).get(name, Any)) for name, value in attributes.items()
        },
        # An argument that is also an attribute gets the declared type of that attribute.
        "args": [
            [names[id(argument)], None] if id(argument) in names else [None, encode(argument, Any)]
            for argument in error.args
        ],
    }


@functools.cache
def _all_slots(kind: Any) -> list[str]:
    """Return the names in the `__slots__` of a class and its bases."""
    return [name for base in kind.__mro__ for name in _slots_of(base)]


def _slots_of(kind: type) -> list[str]:
    """Return the names in a class's own `__slots__`, without `__dict__` and `__weakref__`."""
    slots = vars(kind).get("__slots__", ())
    return [name for name in ([slots] if isinstance(slots, str) else slots) if not name.startswith("__")]


def _encode_value(value: object, hint: Any, *, may_replace: bool) -> str:
    """Encode an attribute or argument by its type `hint`, as base64 text.

    If that fails for a value without a type, and `may_replace` is set, encode its `repr` instead.
    """
    try:
        encoded = writer(hint)(value)
    except Exception:
        if hint is not Any or not may_replace:
            raise
        encoded = writer(Any)(safe_repr(value))  # callers catch the class, so that must arrive
    return base64.b64encode(encoded).decode()


@functools.cache
def _attribute_hints(kind: Any) -> dict[str, Any]:
    """Return the types of the attributes: the annotations of the class, or else those of `__init__`."""
    hints: dict[str, Any] = {}
    for annotated in (kind.__init__, kind):
        with contextlib.suppress(NameError, TypeError):  # then the values arrive as builtin types
            hints |= typing.get_type_hints(annotated)
    return hints


def revive(error: BaseException, declared: tuple[type[Exception], ...]) -> BaseException:
    """Return the declared exception that a `RemoteError` stands for, or else `error` itself.

    Classes are matched by their names without the module, which is `__main__` in some processes only.
    """
    if not isinstance(error, RemoteError):
        return error
    known = {kind.__qualname__: kind for base in declared for kind in _with_subclasses(base)}
    known |= {kind.__qualname__: kind for kind in declared}
    details = error._details or _details_of_group(error, known)
    kind: Any = next((known[name] for name in details["classes"] if name in known), None)
    if kind is None:
        return error
    try:
        hints = _attribute_hints(kind)
        attributes = {name: _decode_value(text, hints.get(name, Any)) for name, text in details["attributes"].items()}
        args = tuple(_decode_value(text, Any) if name is None else attributes[name] for name, text in details["args"])
        revived = _new_group(kind, args, error) if _is_group(kind) else _new_exception(kind, args)
        for name, value in attributes.items():
            if isinstance(getattr(kind, name, None), property):  # the value was stored behind it
                vars(revived)[name] = value
            else:
                object.__setattr__(revived, name, value)
    except (AttributeError, TypeError, ValueError):  # the node has another build of the class
        return error
    if error.__cause__ is not None:  # the node's frames
        object.__setattr__(revived, "__cause__", error.__cause__)
    return revived


def _is_group(kind: type) -> bool:
    return issubclass(kind, BaseExceptionGroup)


def _details_of_group(error: RemoteError, known: dict[str, type[Exception]]) -> dict[str, Any]:
    """Stand in for `describe`, which fails for a command's exception group because its members cannot be encoded.

    The result names no class unless `error` stands for one of the `known` groups.
    """
    groups = [name for name, kind in known.items() if _is_group(kind)]
    return {"classes": [name for name in groups if error.type.endswith(f".{name}")], "attributes": {}, "args": []}


def _new_exception(kind: type[Exception], args: tuple[object, ...]) -> BaseException:
    """Return an instance with these `args`, without running code of the application.

    The constructor of `kind` may take other arguments, and its `__setattr__` may refuse all changes.
    """
    builtin_bases: list[Any] = [base for base in kind.__mro__ if base.__module__ == "builtins"]
    for base in builtin_bases:
        try:
            instance: BaseException = base.__new__(kind, *args)
        except TypeError:  # another base determines the layout in memory
            continue
        with contextlib.suppress(TypeError):  # this sets fields such as `errno`, if `args` has their usual form
            base.__init__(instance, *args)
        vars(BaseException)["args"].__set__(instance, args)
        return instance
    raise TypeError(f"{kind.__name__} needs its own constructor")


def _new_group(kind: Any, args: tuple[object, ...], remote: RemoteError) -> BaseException:
    """Return an exception group whose only member is `remote`. Its own members arrive only in the text of that."""
    message = args[0] if len(args) > 1 and isinstance(args[0], str) else kind.__name__
    group: BaseException = vars(BaseExceptionGroup)["__new__"](kind, message, [remote])
    return group


def revive_cause(error: ApplyError, declared: tuple[type[Exception], ...]) -> None:
    """Give the cause of a command's error its declared class."""
    if error.__cause__ is not None:
        error.__cause__ = revive(error.__cause__, declared)


def revive_refusal(error: BaseException) -> BaseException:
    """Return the state machine's declared exception that a `RemoteError` stands for, or else `error` itself.

    A client is given no state machine, so the node names the declared classes. The client looks for them only in the
    modules that it has imported: a program that can catch a class has done so.
    """
    details = error._details if isinstance(error, RemoteError) else None
    if details is None:
        return error
    found = [loaded_class(module, name) for module, name in details.get("refusals", ())]
    return revive(error, tuple(kind for kind in found if kind is not None))


def loaded_class(module: str, name: str) -> type[Exception] | None:
    """Return the exception class with this module and qualified name, without importing anything; None if there is
    none.
    """
    found: object = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    if isinstance(found, type) and issubclass(found, Exception):
        return found
    # The class is local to a function, or its module is `__main__` in only one of the processes.
    return next((kind for kind in reversed(refusals.copy()) if kind.__qualname__ == name), None)


def _decode_value(text: str, hint: Any) -> object:
    """Decode the result of `_encode_value` as a value of the type `hint`."""
    return decoder(hint)(base64.b64decode(text))


def _with_subclasses(kind: type[Exception]) -> Iterator[type[Exception]]:
    """Yield a class, and all its direct and indirect subclasses that exist now."""
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)
