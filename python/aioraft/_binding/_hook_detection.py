"""Distinguishes the functions that an application provides for aioraft from those that merely share a hook's name.

A class may be older than a hook, and use its name for another purpose. It must keep working as it did.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
from collections.abc import Callable
from typing import Any, TypeGuard

_MISSING = object()


class DefaultMethod:
    """A method of a base class that does not shadow a mixin, even one that follows that class in the list of bases."""

    def __init__(self, base: type, name: str, is_reserved: Callable[[Any], bool]) -> None:
        """Wraps the method `name` of `base`. `is_reserved` says whether a subclass has opted in to that method."""
        self._base = base
        self._name = name
        self._is_reserved = is_reserved
        self._function = vars(base)[name]

    def __get__(self, instance: object, owner: type) -> Any:
        """Return the attribute that `resolve` finds for the class `owner`, bound as Python would bind it."""
        found = self.resolve(owner)
        bind = getattr(type(found), "__get__", None)
        return found if bind is None else bind(found, instance, owner)

    def resolve(self, owner: type) -> object:
        """Return the unbound attribute of the first mixin that implements this name, or else the default."""
        if not self._is_reserved(owner):
            for mixin in owner.__mro__[owner.__mro__.index(self._base) + 1 :]:
                found = vars(mixin).get(self._name, _MISSING)
                if found is not _MISSING and not getattr(found, "__isabstractmethod__", False):
                    return found
        return self._function


def is_overridden(owner: type, name: str) -> bool:
    """Whether `owner` overrides a `DefaultMethod`. A mixin that follows the base class does not."""
    found = next(vars(base)[name] for base in owner.__mro__ if name in vars(base))
    return not isinstance(found, DefaultMethod)


def find_hook(instance: object, name: str) -> Callable[[], Any] | None:
    """Return the application's override of the `DefaultMethod` `name`, bound to `instance`.

    Return None if there is none, or if it is async or needs arguments: then it only shares the hook's name.
    """
    if not is_overridden(type(instance), name):
        return None
    try:
        found = getattr(instance, name)
    except Exception:  # a property of the application
        return None
    return found if takes_arguments(found, 0) and not is_async(found) else None


def is_deferred_work(returned: object) -> TypeGuard[Callable[[], object]]:
    """Whether a method has returned work to run later, rather than an object that happens to be callable.

    A function always counts, so that one with wrong parameters fails instead of leaving its work undone.
    """
    return inspect.isroutine(returned) or isinstance(returned, functools.partial) or takes_arguments(returned, 0)


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a function, whose annotations may name classes that are not defined yet."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=annotationlib.Format.FORWARDREF
        )
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def takes_arguments(function: Any, count: int) -> bool:
    """Whether `function` can be called with this many arguments."""
    try:
        with contextlib.suppress(ValueError):  # some builtin functions have no signature
            signature_of(function, follow_wrapped=False).bind(*range(count))
    except TypeError:
        return False
    return True


def is_async(method: object) -> bool:
    """Whether `method` is defined with `async def`, as a coroutine function or an asynchronous generator."""
    return inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)
