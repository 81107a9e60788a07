"""Finds the *call site* of a call: where in the application's code it is made."""

from __future__ import annotations

import functools
import inspect
import traceback
from types import FrameType
from typing import Any, TypeAlias

from .._application_code import Line, is_in_aioraft, is_in_standard_library, is_installed
from ._loop import Loop

CallSite: TypeAlias = tuple[tuple[str, int], ...]
"""Files and lines, from the call outwards. So a helper function has a different call site for each of its callers."""


def call_site_of_stack(frame: FrameType) -> CallSite:
    """Return the application's part of the running task's stack. It is empty in aioraft's own tasks."""
    lines: list[tuple[str, int]] = []
    for caller, line in traceback.walk_stack(frame):
        if caller.f_code is Loop.take_turn.__code__:
            break
        if not is_in_aioraft(file := caller.f_code.co_filename) and not is_in_standard_library(file):
            lines.append((file, line))
    return tuple(lines)


def call_site_of_function(function: Any) -> CallSite:
    """Return where a handler is defined. It stands in for the call site, because aioraft itself calls handlers."""
    function = inspect.unwrap(function.func if isinstance(function, functools.partial) else function)
    code = getattr(function, "__code__", None) or getattr(function.__call__, "__code__", None)
    if code is not None and is_in_aioraft(code.co_filename) and "function" in code.co_freevars:
        return call_site_of_function(inspect.getclosurevars(function).nonlocals["function"])  # as from `transactional`
    return (("a builtin function", 0) if code is None else (code.co_filename, code.co_firstlineno),)


def is_called_by_application(frame: FrameType) -> bool:
    """Whether the nearest frame outside the standard library (`asyncio.gather`, for example) is not aioraft's."""
    files = (it.f_code.co_filename for it, _ in traceback.walk_stack(frame))
    nearest = next((it for it in files if not is_in_standard_library(it)), None)
    return nearest is not None and not is_in_aioraft(nearest)


def describe_call_site(call_site: CallSite) -> str:
    """Name the innermost line, if possible one outside of installed libraries."""
    file, line = next((it for it in call_site if not is_installed(it[0])), call_site[0])
    return str(Line(file, line))
