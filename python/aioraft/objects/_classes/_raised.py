"""`Raises`: the exceptions that a command or query declares, which reach a client as themselves."""

from __future__ import annotations

import base64
import contextlib
import functools
import typing
from collections.abc import Iterator
from typing import Any, TypeAlias

from ..._codec._values import decoder, writer
from ..._errors import ConfigError, RemoteError, safe_repr
from ..._state_machine import LOCAL_ERRORS
from ..._wire._outcomes import declare_error

Raises: TypeAlias = type[Exception] | tuple[type[Exception], ...]


def check_raises(raises: Raises) -> tuple[type[Exception], ...]:
    """Return the declared classes, and have nodes send their attributes to clients. Raises `ConfigError`."""
    kinds = raises if isinstance(raises, tuple) else (raises,)
    for kind in kinds:
        if not (isinstance(kind, type) and issubclass(kind, Exception)):
            raise ConfigError(f"raises={safe_repr(raises)}: it must be a class of exceptions, or a tuple of them")
        if issubclass(kind, LOCAL_ERRORS):
            raise ConfigError(
                f"raises={kind.__name__}: an OSError, MemoryError or RecursionError is a fault of one node, and stops "
                "it in a command: derive the class from Exception or ValueError"
            )
        declare_error(kind, _describe)
    return kinds


def _describe(error: BaseException) -> dict[str, Any]:
    """Return the classes, arguments and attributes of an exception, for JSON. Raises if one cannot be encoded."""
    kind: Any = type(error)
    slots = [name for base in kind.__mro__ for name in _slots_of(base) if hasattr(error, name)]
    attributes = {name: getattr(error, name) for name in (*slots, *vars(error))}
    names = {id(value): name for name, value in attributes.items()}
    return {
        "classes": [base.__qualname__ for base in kind.__mro__],
        "attributes": {name: _text(value, _hints(kind).get(name, Any)) for name, value in attributes.items()},
        # An argument that is also an attribute gets the declared type of that attribute.
        "args": [[names[id(it)], None] if id(it) in names else [None, _text(it, Any)] for it in error.args],
    }


def _slots_of(kind: type) -> list[str]:
    slots = vars(kind).get("__slots__", ())
    return [name for name in ([slots] if isinstance(slots, str) else slots) if not name.startswith("__")]


def _text(value: object, hint: Any) -> str:
    return base64.b64encode(writer(hint)(value)).decode()


@functools.cache
def _hints(kind: Any) -> dict[str, Any]:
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
    details = error._details if isinstance(error, RemoteError) else None
    if details is None:
        return error
    known = {kind.__qualname__: kind for base in declared for kind in _with_subclasses(base)}
    known |= {kind.__qualname__: kind for kind in declared}
    kind: Any = next((known[name] for name in details["classes"] if name in known), None)
    if kind is None:
        return error
    try:
        hints = _hints(kind)
        attributes = {name: _value(text, hints.get(name, Any)) for name, text in details["attributes"].items()}
        revived: Exception = Exception.__new__(kind)  # its constructor may take other arguments than `args`
        revived.args = tuple(_value(text, Any) if name is None else attributes[name] for name, text in details["args"])
        for name, value in attributes.items():
            object.__setattr__(revived, name, value)
    except (AttributeError, TypeError, ValueError):  # the node has another build of the class
        return error
    return revived


def _value(text: str, hint: Any) -> Any:
    return decoder(hint)(base64.b64decode(text))


def _with_subclasses(kind: type[Exception]) -> Iterator[type[Exception]]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)
