"""`FirstCall`: the outcome of the first command with an idempotency key, which retries with that key get too.

The driver (the Rust side) caches these (src/python/bridge/calls/idempotency_cache.rs). It calls `keep` to encode the
result if the state machine has `keeps_results=True`.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from .._codec._type_hints import msgspec
from .._errors import ApplyError, UnreadableResultError, safe_repr
from ._in_process_result_copy import pickle_result, restore_result
from ._outcomes import is_result, of_error, of_result

KEPT_BYTES_MAX: Final = 64 << 10
"""A longer result or exception is not kept. Transactions have the same limit."""


class FirstCall(NamedTuple):
    """What a node knows about the first command with a key. A host sends a client the first three fields."""

    entry_index: int
    is_accepted: bool
    """Whether `apply` has returned, and not raised."""
    outcome: bytes | None = None
    """The result or the exception, as a client gets it; None if it is not kept."""
    pickled: bytes | None = None
    """The result with its own classes, for a retry on this node. It never comes from another process."""

    @classmethod
    def from_driver(cls, index: int, is_accepted: bool, kept: bytes | None) -> FirstCall:
        """Build this from the driver's cache entry. `kept` is what `keep` has returned for that command."""
        if kept is None:
            return cls(index, is_accepted)
        outcome, pickled = msgspec().msgpack.decode(kept)
        return cls(index, is_accepted, outcome, pickled)

    def replay_outcome(self, outcome: bytes) -> Any:
        """End a retry as the first call has ended: return a copy of its result, or raise its `ApplyError`.

        `outcome` is the field of that name, which the caller has checked not to be None.
        """
        try:
            # This unpickles the result, or else decodes `outcome`. It raises the exception if `outcome` holds one.
            return restore_result(self.pickled, outcome)
        except Exception as cause:
            if self.is_accepted:  # a result that can be encoded, but not decoded
                raise UnreadableResultError._caused_by(cause, self.entry_index) from cause
            raise ApplyError(
                f"apply raised {safe_repr(cause)} for the entry at index {self.entry_index}, which had this call's key",
                self.entry_index,
            ) from cause


def keep(value: Any, is_accepted: bool) -> bytes | None:
    """Encode the outcome of a command for the cache: its result if `is_accepted`, and otherwise its exception.

    Return None if it is too long, or cannot be encoded.
    """
    outcome = of_result(value) if is_accepted else of_error(value)
    # `of_result` encodes an error in place of a result that it cannot encode, and `is_result` detects that.
    if len(outcome) > KEPT_BYTES_MAX or is_result(outcome) != is_accepted:
        return None
    # The pickle lets a retry on this node get the result with its original classes.
    pickled = pickle_result(value, KEPT_BYTES_MAX) if is_accepted else None
    encoded: bytes = msgspec().msgpack.encode((outcome, pickled))
    return encoded
