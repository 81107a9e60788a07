"""Where in the application's code a call is made."""

from __future__ import annotations

import functools
import inspect
import os
import pathlib
import traceback
from types import FrameType
from typing import Any, Final, TypeAlias

from ._loop import Loop

Place: TypeAlias = tuple[tuple[str, int], ...]
"""Files and lines, from the call outwards. So a helper has another place for each of its callers."""

_PACKAGE: Final = f"{pathlib.Path(__file__).parents[2]}{os.sep}"
_PYTHON: Final = f"{pathlib.Path(inspect.__file__).parent}{os.sep}"


def place_of_stack(frame: FrameType) -> Place:
    """Return the application's part of the running task's stack. It is empty in aioraft's own tasks."""
    lines: list[tuple[str, int]] = []
    for it, line in traceback.walk_stack(frame):
        if it.f_code is Loop.take_turn.__code__:
            break
        if not (file := it.f_code.co_filename).startswith(_PACKAGE) and not _is_of_python(file):
            lines.append((file, line))
    return tuple(lines)


def place_of_function(function: Any) -> Place:
    function = inspect.unwrap(function.func if isinstance(function, functools.partial) else function)
    code = getattr(function, "__code__", None) or getattr(function.__call__, "__code__", None)
    if code is not None and code.co_filename.startswith(_PACKAGE) and "function" in code.co_freevars:
        return place_of_function(inspect.getclosurevars(function).nonlocals["function"])  # as from `transactional`
    return (("a builtin function", 0) if code is None else (code.co_filename, code.co_firstlineno),)


def is_called_by_application(frame: FrameType) -> bool:
    """Functions such as `asyncio.gather` may lie between."""
    files = (it.f_code.co_filename for it, _ in traceback.walk_stack(frame))
    return not next((it for it in files if not _is_of_python(it)), _PACKAGE).startswith(_PACKAGE)


def describe_place(place: Place) -> str:
    """Name the innermost line, if possible one outside of installed libraries."""
    file, line = next((it for it in place if not is_installed(it[0])), place[0])
    return f"{file.removeprefix(os.getcwd() + os.sep)}:{line}"


def is_installed(file: str) -> bool:
    return "site-packages" in file or "dist-packages" in file


def _is_of_python(file: str) -> bool:
    return file.startswith((_PYTHON, "<frozen ")) and not is_installed(file)
