"""The hooks at which tracing spans begin. `tracing.tracer` does nothing until `aioraft.opentelemetry` replaces it.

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
    """The tracer that records nothing. A method that returns a `Scope` gives the context manager of a span."""

    def call(self, operation: str, target: str = "") -> Scope:
        """Return the span for a call to the cluster, such as the operation "Dict.put" on the object `target`."""
        return _NOTHING

    def transaction(self, function: object) -> Scope:
        """Return the span for a transaction that runs `function`."""
        return _NOTHING

    def note_rerun(self, count: int) -> None:
        """Record on the current span that the function of its transaction runs again."""

    def lock_wait(self, kind: str, name: str) -> Scope:
        """Return the span for the wait to acquire the lock `name`. `kind` says what sort of lock it is."""
        return _NOTHING

    def handler(self, what: str, delivery: Delivery | None, *, is_endless: bool) -> Scope:
        """Return the span for one call of a background handler, with its job or message if it has one.

        `is_endless` is set for a handler that may run indefinitely.
        """
        return _NOTHING

    def context(self) -> str:
        """Return the current trace context as text, to send to another process; empty if there is none."""
        return ""

    def carry(self) -> Callable[[], object]:
        """Return a function that gives the current trace context to the task or thread that calls it."""
        return lambda: None


class _Tracing:
    """Holds the process's tracer, so that modules which have imported `tracing` see a replacement."""

    def __init__(self) -> None:
        self.tracer = Tracer()
        self.is_on = False
        """Hot paths check this, which is cheaper than an empty scope."""


tracing: Final = _Tracing()


def trace_context() -> str:
    """Return the current trace context as text, to send to another process; empty if there is none."""
    return tracing.tracer.context()


async def traced_call(operation: str, target: str, call: Callable[[], Awaitable[T]]) -> T:
    """Await `call()` inside a span for `operation` on the object `target`."""
    with tracing.tracer.call(operation, target):
        return await call()
