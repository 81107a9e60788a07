"""Converts the result of `propose` or `query` to the type that the caller has passed as `result=`.

A client gets a state machine's result as builtin types, and a node with its own classes. Both encode it as a host
would, and decode that: so a result that fits in a test also fits in a worker, and is equal there. A node
encodes the result of a command at once, as a host does, because the next command may change it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from ..._core import copy_result
from .._codec._composite_decoding import without_value
from .._codec._lowering import unchanged
from .._codec._values import check_encodable, decoder
from .._errors import ConfigError, Outcome, RaftError, UnreadableValueError, safe_repr
from .._wire._outcomes import CopiedResult, encode_for_typed_call


def result_reader(hint: object, *, is_applied: bool) -> Callable[[object], Any]:
    """Return the function that gives a result the type `hint`. Call this before sending: it raises `ConfigError`."""
    if hint is None:
        return unchanged
    try:
        decode = _decoder_for(hint)
    except (TypeError, AttributeError, NameError) as error:
        raise ConfigError(f"result={safe_repr(hint)}: give a type, such as a dataclass or a pydantic model") from error

    def read(result: object) -> Any:
        """Return a copy of `result` with the type `hint`. Raises `UnreadableValueError` if it does not fit."""
        # A `CopiedResult` was encoded right after `apply`. If the encoding has failed, `encoded` is the exception.
        value, encoded = result if type(result) is CopiedResult else encode_for_typed_call(result)
        try:
            if isinstance(encoded, Exception):
                raise encoded
            return decode(encoded)
        except Exception as cause:  # a hook of the class may raise anything
            what = ("the command was applied, so do not retry it; but its result") if is_applied else "the answer"
            problem = without_value(cause)
            error = UnreadableValueError(f"{what} does not fit result={_name_of(hint)}: {problem}")
            error.outcome, error.values = Outcome.APPLIED if is_applied else None, {None: copy_result(value)}
            raise error from (cause if problem == str(cause) else None)  # otherwise it quotes the value

    return read


def read_or_error(read: Callable[[object], Any], outcome: object) -> Any:
    """Return the typed result of one item of `propose_many`, or its error."""
    if isinstance(outcome, RaftError):
        return outcome
    try:
        return read(outcome)
    except UnreadableValueError as error:
        return error


@functools.lru_cache(1024)
def _decoder_for(hint: object) -> Callable[[bytes], Any]:
    """Return the decoder for the type `hint`. Raises if values of that type cannot be encoded."""
    check_encodable(hint, f"result={_name_of(hint)}", sets=True)
    return decoder(hint)


def _name_of(hint: object) -> str:
    """Return the name of a type for an error message."""
    return hint.__name__ if isinstance(hint, type) else safe_repr(hint)
