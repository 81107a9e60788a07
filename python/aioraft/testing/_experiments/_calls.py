"""The commands and queries of an experiment, and their outcomes."""

from __future__ import annotations

from typing import NamedTuple

from ..._binding._errors import safe_repr
from ..._binding._wire._entries import OBJECT
from ..._binding._wire._outcomes import Encoded
from ..._core import Entry
from ...objects._wire._headers import split_header
from ._values import Freezer, Frozen


class Question(NamedTuple):
    """A query of the state machine, or with a `target`, of the replicated object of that name."""

    data: bytes
    target: str | None = None
    method: str = ""

    def __str__(self) -> str:
        return f"query({safe_repr(self.data)})" if self.target is None else f"objects[{self.target!r}].{self.method}()"


def describe_command(entry: Entry) -> str:
    """Return an entry's command, for a message."""
    if entry.kind != OBJECT:
        return safe_repr(entry.data)
    head, _ = split_header(entry.data)
    return head[1:].decode(errors="replace").rpartition("/")[0].replace("/", ".")


def freeze_outcome(outcome: object, freezer: Freezer) -> Frozen:
    """Return a frozen result or exception. Raises `TooLargeError`."""
    return freezer.freeze_result(outcome.returned if type(outcome) is Encoded else outcome)
