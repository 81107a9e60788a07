"""`ResultCopies`: encodes the results of a state machine that runs beside replicated objects, before they can change.

A result may be a part of the state, which the next command changes. The driver (the Rust side) therefore encodes a
result before it applies the next entry. Beside objects it gets the results of many entries at once, which is too late.
So before each such step it lists the results that it needs, and afterwards takes their copies from here
(src/python/bridge/state_machine/result_encoder.rs).
"""

from __future__ import annotations

from typing import Final

from .._wire._idempotency_cache import keep
from .._wire._outcomes import copy_result, of_result

# Who needs a result, as bits: a client, a local call with `result=`, or retries with the same idempotency key. The
# driver has the same bits.
_CLIENT: Final = 1
_TYPED_CALL: Final = 2
_RETRIES: Final = 4


class ResultCopies:
    """The driver fills `wanted`, and empties `made`. The keys of both are the indexes of entries."""

    def __init__(self) -> None:
        self.wanted: dict[int, int] = {}
        """For each entry, the bits that say who needs its result."""
        self.made: dict[int, tuple[object, bytes | None]] = {}
        """For each entry, the copy for its caller, and the one for retries with the same idempotency key."""

    def make(self, index: int, result: object) -> None:
        """Copy the result of the entry at `index` into `made`, if it is `wanted`.

        Immutable results need no such call.
        """
        if not (wants := self.wanted.get(index)):
            return
        try:
            for_caller: object = None
            if wants & _CLIENT:
                # A client gets the bytes that are sent to it. A local call gets the value together with its encoding.
                for_caller = of_result(result)
            elif wants & _TYPED_CALL:
                for_caller = copy_result(result)
            # `keep` encodes the result for the idempotency cache, or returns None if it is too long for that.
            for_retries = keep(result, True) if wants & _RETRIES else None
            self.made[index] = for_caller, for_retries
        except Exception:  # it must not become the command's result; the driver then makes its own copies
            return
