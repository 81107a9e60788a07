"""Sets a context variable for the duration of a block."""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")


@contextlib.contextmanager
def setting(variable: ContextVar[T], value: T) -> Generator[None]:
    """Give a context variable this value for the duration of a block."""
    token = variable.set(value)
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):  # an abandoned coroutine is closed in another context
            variable.reset(token)
