"""Encodes and decodes the result of a transaction with an idempotency key.

Its commit carries the result, and the replicas keep it for retries.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
from collections.abc import Callable
from typing import Any

from ..._binding._codec._type_hints import annotations_of, hints_of
from ..._binding._codec._values import writer
from ..._binding._errors import ConfigError
from .._evolution._convert._stored_results import PackedSchema, packed_schema_of, result_decoder
from .._wire._transactions import RESULT_BYTES_MAX


def encode_for_retries(function: Any, result: object, budget_bytes: int) -> tuple[bytes | None, PackedSchema]:
    """Return a result as retries get it, and the description of its type.

    The result is None if it takes more than `budget_bytes`, or if a retry would not get an equal one.
    """
    write, read, schema = _codec_of(function)
    with contextlib.suppress(Exception):  # a result may be any object
        if len(data := write(result)) <= min(RESULT_BYTES_MAX, budget_bytes) and read(data) == result:
            return data, schema if 2 * len(schema) <= budget_bytes else b""
    return None, b""


def decoder_for(function: Any) -> Callable[[bytes], Any]:
    """Return what decodes a kept result of this function."""
    _, decode, _ = _codec_of(function)
    return decode


def _codec_of(function: Any) -> tuple[Callable[[object], bytes], Callable[[bytes], Any], PackedSchema]:
    """Return the codec for the declared type of a function's result, or else for builtin types."""
    function = getattr(function, "func", function)  # of a `functools.partial`
    try:
        hint = annotations_of(function)["return"]
        # The other annotations may name what is imported only for type checkers.
        if isinstance(hint, str):
            module = inspect.unwrap(function).__module__
            hint = _resolved(hint, module, sys.modules.get(module))
        return _codec(hint)
    except (AttributeError, KeyError, NameError, TypeError, ConfigError):
        return _codec(Any)


@functools.lru_cache(1024)
def _resolved(annotation: str, module: str, _loaded: object) -> Any:
    """Return the type that an annotation names in a module.

    `_loaded` is the module itself, and only a part of the cache's key: a module that is imported again has new classes.
    """
    holder = type("Result", (), {"__annotations__": {"result": annotation}, "__module__": module})
    return hints_of(holder, "the transaction")["result"]


@functools.lru_cache(1024)
def _codec(hint: Any) -> tuple[Callable[[object], bytes], Callable[[bytes], Any], PackedSchema]:
    return writer(hint), result_decoder(hint), packed_schema_of(hint)
