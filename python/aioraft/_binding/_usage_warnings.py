"""Issues a warning at the line of the application that has made the call."""

from __future__ import annotations

import sys
import warnings
from contextvars import ContextVar
from types import FrameType
from typing import Final

from ._errors import UsageWarning

WAITING_THREAD: Final[ContextVar[int]] = ContextVar("aioraft: waiting thread", default=0)
"""On the loop of `aioraft.sync`: the thread whose call this is. It waits, so its stack still shows the line."""

_LIBRARY_PACKAGES: Final = frozenset({"aioraft", "asyncio", "contextlib", "threading"})
"""The packages whose frames lie between the application's call and the warning."""


def warn_of_usage(message: str, category: type[Warning] = UsageWarning) -> None:
    """Issue a warning, attributed to the innermost line of the application that has led to this call.

    Raises the warning if a filter makes it an error, so call this before anything is sent or changed.
    """
    frame = _calling_frame(sys._getframe(1))
    module = frame.f_globals.get("__name__", "")
    registry = frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(message, category, frame.f_code.co_filename, frame.f_lineno, module, registry)


def application_line() -> str:
    """Return "file:line" of the innermost line of the application that has led to this call, for a log message."""
    frame = _calling_frame(sys._getframe(1))
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"


def _calling_frame(here: FrameType) -> FrameType:
    """Return the application's frame on this stack, or on that of the thread that waits for it; otherwise `here`."""
    return _application_frame(here) or _application_frame(sys._current_frames().get(WAITING_THREAD.get())) or here


def _application_frame(frame: FrameType | None) -> FrameType | None:
    """Return the innermost frame, from `frame` outward, that belongs to the application; None if there is none."""
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] in _LIBRARY_PACKAGES:
        frame = frame.f_back
    return frame
