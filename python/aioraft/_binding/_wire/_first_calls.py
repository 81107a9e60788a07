"""`FirstCall`: the outcome of the first command with an idempotency key, which its retries get too (rule S6).

The driver (the Rust side) records these (src/python/bridge/key_outcomes). It calls `keep` to encode a result or an
exception if the state machine has `keeps_results=True`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from .._errors import AppliedWithoutResultError, ApplyError, KeyReusedError, UnreadableResultError, exception_for_log
from ._in_process_result_copy import pickle_result, restore_result
from ._keys import KeyedRequest
from ._outcomes import encode_result, is_result, of_error, of_result, outcome_of

KEPT_BYTES_MAX: Final = 64 << 10
"""A longer result or exception is not kept. Transactions have the same limit."""


class FirstCall(NamedTuple):
    """What a node knows about the first command with a key. A host sends a client the first four fields."""

    entry_index: int
    is_accepted: bool
    """Whether `apply` has returned, and not raised."""
    outcome: bytes | None
    """The result or the exception, as a client gets it; None if it is not kept."""
    request_digest: bytes = bytes(16)
    """See `KeyedRequest`. A host of 0.6.0 sends none."""
    pickled: bytes | None = None
    """The result with its own classes, for a retry on this node. It never comes from another process."""

    def repeat(self, request: KeyedRequest, decode_declared: Callable[[bytes], object] | None) -> Any:
        """End a call with this key as the first has ended: return a copy of its result, or raise its `ApplyError`.

        `decode_declared` gives a result the type that the state machine declares, for a caller on its node.

        Raises `KeyReusedError` for another request, and `AppliedWithoutResultError` if only the verdict is kept.
        """
        index = self.entry_index
        if not request.is_retry_of(self.request_digest):
            raise KeyReusedError(
                f"this idempotency key belongs to another request, at index {index}, so this one was not applied: give "
                "each request its own key. If a retry has other data than its first attempt, such as a new ID or time, "
                "pass the same fingerprint= to both",
                index,
            )
        if self.outcome is None:
            verdict = "accepted" if self.is_accepted else "rejected"
            error = AppliedWithoutResultError(
                f"the first call with this idempotency key was {verdict}, at index {index}, and its result is not "
                "kept: it is too large or too old, or the state machine lacks keeps_results=True",
                index,
            )
            error.accepted = self.is_accepted
            raise error
        try:
            # This raises the exception if `outcome` holds one.
            result = restore_result(self.pickled, self.outcome)
        except Exception as cause:
            if self.is_accepted:  # a result that can be encoded, but not decoded
                raise UnreadableResultError._caused_by(cause, index) from cause
            raise ApplyError(
                f"apply raised {exception_for_log(cause)} for the entry at index {index}, which had this call's key",
                index,
            ) from cause
        if self.pickled is None and decode_declared is not None:
            # No pickle outlasts its process. The declared type counts only if it loses nothing of the result.
            with contextlib.suppress(Exception):
                declared = decode_declared(encode_result(result))
                if outcome_of(declared) == self.outcome:
                    return declared
        return result


def keep(value: Any, is_accepted: bool) -> tuple[bytes | None, bytes | None]:
    """Encode the outcome of a command: its result if `is_accepted`, and otherwise its exception.

    Return `FirstCall.outcome` and `FirstCall.pickled`. Both are None if it is too long, or cannot be encoded.
    """
    outcome = of_result(value) if is_accepted else of_error(value)
    # `of_result` encodes an error in place of a result that it cannot encode, and `is_result` detects that.
    if len(outcome) > KEPT_BYTES_MAX or is_result(outcome) != is_accepted:
        return None, None
    return outcome, pickle_result(value, KEPT_BYTES_MAX) if is_accepted else None
