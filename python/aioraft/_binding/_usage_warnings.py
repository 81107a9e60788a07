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

_CARRIERS: Final = frozenset({"aioraft", "asyncio", "contextlib", "threading"})


def warn_of_usage(message: str, category: type[Warning] = UsageWarning) -> None:
    """Raises the warning if a filter makes it an error, so call this before anything is sent or changed."""
    here = sys._getframe(1)
    frame = _outside(here) or _outside(sys._current_frames().get(WAITING_THREAD.get())) or here
    module, registry = frame.f_globals.get("__name__", ""), frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(message, category, frame.f_code.co_filename, frame.f_lineno, module, registry)


def _outside(frame: FrameType | None) -> FrameType | None:
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] in _CARRIERS:
        frame = frame.f_back
    return frame
