"""The context variable from which a call of an object learns that a transaction's function makes it.

Tasks inherit it with their context, so background loops clear it.

A *direct* call is one that such a function makes without `t.on`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine, Generator
from contextvars import ContextVar
from typing import Any, Final, Protocol


class _DirectCalls(Protocol):
    """`DirectCalls` of `aioraft.objects._transactions`, as the modules below it know it."""

    def before_command(self, call: Any, *, is_nested: bool = False) -> None: ...
    def before_query(self, log: Any, target: Any, query: str) -> Callable[..., Coroutine[Any, Any, Any]]: ...
    def warn_of_write(self, target: Any, command: str) -> None: ...
    def forget_unwritten(self) -> None: ...


DIRECT_CALLS: Final[ContextVar[_DirectCalls | None]] = ContextVar("aioraft: direct calls", default=None)


@contextlib.contextmanager
def outside_of_transactions() -> Generator[None]:
    """Treat the calls in this block as outside of any transaction. For plug-ins, where users cannot add `t.on`."""
    token = DIRECT_CALLS.set(None)
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):  # an abandoned coroutine is closed in another context
            DIRECT_CALLS.reset(token)
