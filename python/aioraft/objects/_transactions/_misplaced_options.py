"""Refuses or warns of an option of `transact` that was probably meant for its function."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from ..._binding._config import DEFAULT_TIMEOUT, Timeout
from ..._binding._errors import ConfigError
from ..._binding._hook_detection import signature_of
from ..._binding._usage_warnings import warn_of_usage


def check_options(function: Callable[..., Any], args: tuple[Any, ...], timeout: Timeout, **options: object) -> None:
    """Warn if a given option has the name of a parameter of `function` that `args` leave unfilled.

    For `key`, raise `ConfigError`: all calls with that argument would count as one request.

    A parameter that has its argument is no mistake, as in `transact(store, key, value, key=request_id)`.
    """
    options["timeout"] = None if timeout is DEFAULT_TIMEOUT else True
    for option, value in options.items():
        if value is not None and _lacks(function, 1 + len(args), option):
            message = (
                f"{option}= is an option of transact, and does not reach the function's parameter {option!r}: pass "
                "that argument by position, or with functools.partial"
            )
            if option == "key":
                raise ConfigError(message)
            warn_of_usage(message)


def _lacks(function: Any, count: int, name: str) -> bool:
    """Whether the function has a parameter `name` that `count` positional arguments do not fill."""
    if type(function) is functools.partial:
        return name not in function.keywords and _lacks(function.func, count + len(function.args), name)
    code = None if hasattr(function, "__wrapped__") else getattr(function, "__code__", None)
    if code is not None:
        names = code.co_varnames[min(count, code.co_argcount) : code.co_argcount + code.co_kwonlyargcount]
        if name not in names:  # the usual case, without the cost of a signature
            return False
    try:
        signature = signature_of(function)
        return name in signature.parameters and name not in signature.bind_partial(*range(count)).arguments
    except (TypeError, ValueError):  # it has no signature, or its call will say what is wrong
        return False
