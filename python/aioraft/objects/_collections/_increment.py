"""`Numbers`: the arithmetic of `Dict.increment`, whose values are whole numbers or their digits."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from ..._binding._codec._values import encoder, plain_types


class Numbers:
    """Adds to a stored value and keeps its form: `int`, `str` or `bytes`. A subclass handles encoded values."""

    def __init__(self, hint: Any, read: Callable[[bytes], Any]) -> None:
        """`hint` is the declared type of the values, and `read` decodes one."""
        self._hint = hint
        self._read = read

    def zero(self) -> object:
        """Return 0 in the first form that the declared type allows."""
        allowed = plain_types(self._hint)
        return next((zero for zero in (0, "0", b"0", 0.0) if type(zero) in allowed), None if allowed else 0)

    def load(self, key: str, stored: Any) -> object:
        return stored

    def add(self, key: str, current: object, n: int) -> tuple[int, Any]:
        """Return the sum, and what to store for it."""
        # A `Dict[int]` may have become a `Dict[float]`, whose log still has increments.
        if type(current) is float and current.is_integer() and type(self._read(encoder()(int(current)))) is float:
            current = int(current)
        total = _whole_number(key, current) + n
        if not -(2**63) <= total < 2**63:
            raise OverflowError(f"{total} needs over 64 bits")
        if type(current) is int:
            return total, self._to_store(total)
        return total, self._to_store(str(total) if type(current) is str else b"%d" % total)

    def _to_store(self, value: object) -> object:
        self._read(encoder()(value))  # raises if the declared type is narrower, as a `Literal` is
        return value


def _whole_number(key: str, value: object) -> int:
    if type(value) is int:
        return value
    text = value.decode("latin-1") if type(value) is bytes else value
    if type(text) is str and re.fullmatch(r"-?[0-9]{1,19}", text):
        return int(text)
    raise ValueError(f"the value of {key!r} is not a whole number, or its digits")
