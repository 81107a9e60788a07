"""`tracing.tracer` gets what is worth a span. It does nothing until `aioraft.opentelemetry` replaces it.

It is given names of methods, objects and locks, but never an argument or a result.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeAlias, TypeVar

T = TypeVar("T")

Scope: TypeAlias = contextlib.AbstractContextManager[object]

_NOTHING: Final = contextlib.nullcontext()


class Delivery(NamedTuple):
    """A job or message, as it reaches its consumer."""

    source: str
    id: str
    attempt: int
    context: str


class Tracer:
    def call(self, operation: str, target: str = "") -> Scope:
        """A call of the cluster, such as "Dict.put" on the object `target`."""
        return _NOTHING

    def transaction(self, function: object) -> Scope:
        return _NOTHING

    def note_rerun(self, count: int) -> None:
        """The function of the current transaction runs again."""

    def lock_wait(self, kind: str, name: str) -> Scope:
        return _NOTHING

    def handler(self, what: str, delivery: Delivery | None, *, is_endless: bool) -> Scope:
        return _NOTHING

    def context(self) -> str:
        """Return the current context for another process; empty if there is none."""
        return ""

    def carry(self) -> Callable[[], object]:
        """Return a function that gives the current context to the task or thread that calls it."""
        return lambda: None


class _Tracing:
    def __init__(self) -> None:
        self.tracer = Tracer()
        self.is_on = False
        """Hot paths check this, which is cheaper than an empty scope."""


tracing: Final = _Tracing()


def trace_context() -> str:
    return tracing.tracer.context()


async def traced_call(operation: str, target: str, call: Callable[[], Awaitable[T]]) -> T:
    with tracing.tracer.call(operation, target):
        return await call()
