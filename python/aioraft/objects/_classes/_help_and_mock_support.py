"""What `inspect`, `help` and `unittest.mock` see of commands and queries."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable
from typing import Any, Final

from ..._binding._config import DEFAULT_TIMEOUT
from ..._binding._hook_detection import signature_of

_option: Final = functools.partial(inspect.Parameter, kind=inspect.Parameter.KEYWORD_ONLY)

HOLDING: Final = _option("holding", default=None, annotation="Holding | None")
STALE: Final = _option("stale", default=False, annotation="bool")
TIMEOUT: Final = _option("timeout", default=DEFAULT_TIMEOUT, annotation="Timeout")


def as_coroutine_method(call: Any, function: Callable[..., Any], *options: inspect.Parameter) -> Any:
    """Let `call`, which returns a coroutine, appear as an `async def` of `function` that also takes `options`.

    A real `async def` would add a coroutine to every call, and in a task it would not know its caller's line.
    """
    functools.update_wrapper(call, function)
    signature = signature_of(function)
    parameters = [
        *signature.parameters.values(),
        *(option for option in options if option.name not in signature.parameters),
    ]
    call.__signature__ = signature.replace(parameters=sorted(parameters, key=lambda parameter: parameter.kind))
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:  # `inspect` goes by this flag alone. The interpreter goes by an instruction, so the function runs as before.
        call.__code__ = call.__code__.replace(co_flags=call.__code__.co_flags | inspect.CO_COROUTINE)
    return call


def as_plain_method(call: Callable[..., Any], method: Callable[..., Any]) -> Callable[..., Any]:
    """Let `call` appear as `method`. Private attributes are not copied, because one marks coroutine functions."""
    for name, value in vars(method).items():
        if not name.startswith("_"):
            setattr(call, name, value)
    return functools.update_wrapper(call, method, updated=())
