"""Tells the application's code from that of aioraft, Python and installed libraries, so that reports name its lines."""

from __future__ import annotations

import inspect
import os
import pathlib
from collections.abc import Collection, Iterable, Mapping
from types import FrameType
from typing import Any, Final, NamedTuple

_PACKAGE: Final = f"{pathlib.Path(__file__).parents[1]}{os.sep}"
_PYTHON: Final = f"{pathlib.Path(inspect.__file__).parent}{os.sep}"


class Line(NamedTuple):
    """A line of source code."""

    file: str
    number: int

    def __str__(self) -> str:
        return f"{self.file.removeprefix(os.getcwd() + os.sep)}:{self.number}"


def innermost_application_line(stack: Iterable[tuple[FrameType, int]]) -> Line | None:
    """Return the application's first line in a stack that begins with the innermost frame.

    A line of an installed library counts only if there is no other: the application itself may be installed.
    """
    lines = [Line(frame.f_code.co_filename, number) for frame, number in stack]
    lines = [line for line in lines if not is_in_aioraft(line.file) and not is_in_standard_library(line.file)]
    for line in lines:
        # Generated code, such as the `__init__` of a dataclass, has a name like "<string>" instead of a file.
        if not is_installed(line.file) and not line.file.startswith("<"):
            return line
    return lines[0] if lines else None


def is_application_code(file: str, variables: Mapping[str, Any], packages: Collection[str]) -> bool:
    """Whether the code in `file`, whose module has these global `variables`, is the application's own.

    Installed code counts only if it is in one of the `packages`, which define the application's classes.
    """
    if is_in_aioraft(file) or is_in_standard_library(file):
        return False
    return not is_installed(file) or package_name(variables) in packages


def package_name(variables: Mapping[str, Any]) -> str:
    """Return the top-level package of the module that has these global variables."""
    return str(variables.get("__name__")).partition(".")[0]


def is_in_aioraft(file: str) -> bool:
    return file.startswith(_PACKAGE)


def is_installed(file: str) -> bool:
    return "site-packages" in file or "dist-packages" in file


def is_in_standard_library(file: str) -> bool:
    return file.startswith((_PYTHON, "<frozen ")) and not is_installed(file)
