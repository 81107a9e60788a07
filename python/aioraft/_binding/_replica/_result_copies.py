"""`ResultCopies`: encodes the results of a state machine that runs beside replicated objects, in time.

A result may be a part of the state, which the next command changes. The core therefore encodes a result before it
applies the next entry. Beside objects it gets the results of many entries at once, which is too late. So it says before
each such step which results it will encode, and takes those from here
(src/python/bridge/state_machine/result_encoder.rs).
"""

from __future__ import annotations

from typing import Final

from .._wire._idempotency_cache import keep
from .._wire._outcomes import copy_result, of_result

# Who wants a result, as bits. The core has the same ones.
_CLIENT: Final = 1
_TYPED_CALL: Final = 2
_REPEATS: Final = 4


class ResultCopies:
    """The core fills `wanted`, and empties `made`. Both go by the indexes of entries."""

    def __init__(self) -> None:
        self.wanted: dict[int, int] = {}
        self.made: dict[int, tuple[object, bytes | None]] = {}
        """The copy for the caller, and the one for its repeats."""

    def make(self, index: int, result: object) -> None:
        """Copy the result of the entry at `index`, if that is wanted. One that is `IMMUTABLE` needs no copy."""
        if not (wants := self.wanted.get(index)):
            return
        try:
            for_caller: object = None
            if wants & _CLIENT:
                for_caller = of_result(result)
            elif wants & _TYPED_CALL:
                for_caller = copy_result(result)
            for_repeats = keep(result, True) if wants & _REPEATS else None
            self.made[index] = for_caller, for_repeats
        except Exception:  # it must not become the command's result; the core then makes its own copies
            return
