"""Sends commands inside a tracing span.

The entry of `Queue.put` has no field for a trace context, so a traced `put` is sent as a `submit`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from ..._binding._config import Timeout
from ..._binding._errors import ConfigError
from ..._binding._runtime._tracing import trace_context, tracing
from .._log._backend import Call
from .._log._object_log import ObjectLog
from .._wire._type_ids import ByMigrations
from ._keyed_and_fenced_commands import Guards


async def send_traced(
    what: str, send: Callable[..., Awaitable[Any]], log: ObjectLog, call: Call, timeout: Timeout, guards: Guards | None
) -> Any:
    with tracing.tracer.call(what, call[0]._name):
        has_key = guards is not None and guards.idempotency is not None  # a retry must name the same command
        if not has_key and (submit := as_submit(call, log)) is not None:
            with contextlib.suppress(ConfigError):  # a client learns only now that the queue is not in the registry
                await send(log, submit, timeout, guards)
                return None
        return await send(log, call, timeout, guards)


def as_submit(call: Call, log: ObjectLog) -> Call | None:
    """Return what to send for a `Queue.put`; None for other calls, and if no context can go with it."""
    target, command, args, kwargs = call
    if command != "put" or "submit" not in target._unlisted or not trace_context():
        return None
    class_schema = target._schema()
    if (
        "submit" in class_schema.listed
        or "submit" not in class_schema.commands
        or isinstance(log.current().type_id(target), ByMigrations)
    ):
        return None
    signature = next(iter(class_schema.commands[command].values()))
    return target, "submit", (), dict(zip(signature.hints, signature.bind(args, kwargs), strict=True), keep=0.0)
