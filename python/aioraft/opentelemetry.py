"""Tracing spans for calls, transactions, lock waits, and handlers. Requires the `opentelemetry` extra.

```python
aioraft.opentelemetry.instrument()
```

Spans never contain keys, values or exception messages. docs/operations/monitoring.md#tracing lists what they do
contain.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final

from ._binding._errors import RaftError
from ._binding._runtime._tracing import Delivery, Scope, Tracer, tracing
from .objects import Message

try:
    from opentelemetry import context as contexts
    from opentelemetry import trace
    from opentelemetry.trace import SpanKind
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError:
    raise ImportError("aioraft.opentelemetry needs opentelemetry-api: pip install 'aioraft[opentelemetry]'") from None

__all__ = ["instrument", "processing", "uninstrument"]

_SYSTEM: Final = "aioraft"
_SEND_OPERATIONS: Final = frozenset({"Queue.put", "Queue.submit", "Topic.publish"})
_LEASE_OPERATIONS: Final = frozenset({"Queue.take", "Queue.renew", "Queue.done", "Queue.give_back", "Queue.attempts"})
"""`consume` makes these calls between its handlers. They begin no trace."""

_W3C: Final = TraceContextTextMapPropagator()
"""The propagator for jobs and messages.

The application's own may have secret baggage, which would reach disks and backups.
"""
_STATE_CHARS_MAX: Final = 512


def instrument(tracer_provider: trace.TracerProvider | None = None) -> None:
    """Trace all nodes and clients of this process, by default with the global provider. May be called at any time."""
    tracing.tracer, tracing.is_on = _Spans(trace.get_tracer(_SYSTEM, tracer_provider=tracer_provider)), True


def uninstrument() -> None:
    """Stop creating spans."""
    tracing.tracer, tracing.is_on = Tracer(), False


def processing(message: Message[Any], topic: str = "") -> contextlib.AbstractContextManager[object]:
    """Return a span in the trace of a message's publisher: `with processing(message, "events"):`."""
    return tracing.tracer.handler("", Delivery(topic, message.position, 0, message.context), is_endless=False)


class _Spans(Tracer):
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    def call(self, operation: str, target: str = "") -> Scope:
        if operation in _SEND_OPERATIONS:
            return self._span(f"send {target}", SpanKind.PRODUCER, _messaging("send", target))
        if operation in _LEASE_OPERATIONS and not trace.get_current_span().get_span_context().is_valid:
            return super().call(operation)
        collection = {"db.collection.name": target} if target else {}
        return self._span(f"{operation} {target}", SpanKind.CLIENT, _database(operation) | collection)

    def transaction(self, function: object) -> Scope:
        name = getattr(getattr(function, "func", function), "__name__", "")  # also of a `functools.partial`
        attributes = _database("transact") | {"code.function.name": name, "aioraft.transaction.reruns": 0}
        return self._span(f"transact {name}", SpanKind.CLIENT, attributes)

    def note_rerun(self, count: int) -> None:
        span = trace.get_current_span()
        span.add_event("aioraft.transaction.rerun")
        span.set_attribute("aioraft.transaction.reruns", count)

    def lock_wait(self, kind: str, name: str) -> Scope:
        return self._span(f"acquire {kind}", SpanKind.CLIENT, _database("acquire") | {"aioraft.lock.name": name})

    def handler(self, what: str, delivery: Delivery | None, *, is_endless: bool) -> Scope:
        if delivery is None:
            return self._span(f"run {what}", SpanKind.INTERNAL, {}, contexts.Context(), has_children=not is_endless)
        parent, _, state = delivery.context.partition(" ")
        producer = _W3C.extract({"traceparent": parent, "tracestate": state}, contexts.Context())
        attributes = _messaging("process", delivery.source) | {"messaging.message.id": delivery.id}
        attributes |= {"aioraft.job.attempt": delivery.attempt} if delivery.attempt else {}
        return self._span(f"process {delivery.source}", SpanKind.CONSUMER, attributes, producer)

    def context(self) -> str:
        headers: dict[str, str] = {}
        _W3C.inject(headers)
        parent, state = headers.get("traceparent", ""), headers.get("tracestate", "")
        return f"{parent} {state}" if 0 < len(state) <= _STATE_CHARS_MAX else parent

    def carry(self) -> Callable[[], object]:
        return functools.partial(contexts.attach, contexts.get_current())

    def _span(
        self,
        name: str,
        kind: SpanKind,
        attributes: dict[str, Any],
        parent: contexts.Context | None = None,
        *,
        has_children: bool = True,
    ) -> Scope:
        start = functools.partial(self._tracer.start_span, name.strip(), parent, kind, attributes)
        return _SpanScope(start, kind, parent, has_children=has_children)


class _SpanScope:
    """Runs its body in a span. Unlike the SDK, this omits an exception's message, which often quotes a value.

    It is a class, because `contextlib.contextmanager` assigns to the exception, which a frozen one refuses.
    """

    def __init__(
        self, start: Callable[[], trace.Span], kind: SpanKind, parent: contexts.Context | None, *, has_children: bool
    ) -> None:
        self._start = start
        self._kind = kind
        self._parent = parent
        self._has_children = has_children

    def __enter__(self) -> None:
        self._span = self._start()
        current = self._span if self._has_children else trace.INVALID_SPAN
        self._token = contexts.attach(trace.set_span_in_context(current, self._parent))

    def __exit__(self, kind: object, error: BaseException | None, traceback: object, /) -> None:
        try:
            if error is not None and (isinstance(error, Exception) or self._kind is SpanKind.CONSUMER):
                _mark_failed(self._span, error)
        finally:
            if not isinstance(error, GeneratorExit):  # an abandoned coroutine is closed in another context
                contexts.detach(self._token)
            self._span.end()


def _mark_failed(span: trace.Span, error: BaseException) -> None:
    span.set_status(trace.StatusCode.ERROR)
    span.set_attribute("error.type", f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins."))
    if isinstance(error, RaftError) and error.outcome is not None:
        span.set_attribute("aioraft.outcome", error.outcome.name)


def _database(operation: str) -> dict[str, Any]:
    return {"db.system.name": _SYSTEM, "db.operation.name": operation}


def _messaging(operation: str, destination: str) -> dict[str, Any]:
    named = {"messaging.destination.name": destination} if destination else {}
    return {
        "messaging.system": _SYSTEM,
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
    } | named
