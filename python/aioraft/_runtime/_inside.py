"""Tells a call of an object that the function of a transaction makes it. Tasks inherit that with their context."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from .._transactions._direct import DirectCalls

__all__ = ["DIRECT_CALLS", "outside_of_transactions"]

DIRECT_CALLS: Final[ContextVar[DirectCalls | None]] = ContextVar("aioraft: direct calls", default=None)


@contextlib.contextmanager
def outside_of_transactions() -> Generator[None]:
    """For the calls of plug-ins, to which the application cannot add `t.on`."""
    token = DIRECT_CALLS.set(None)
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):  # an abandoned coroutine is closed in another context
            DIRECT_CALLS.reset(token)
