"""`State`: what the parts of a replica see of its `Objects`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from ..._core import Entry
from ...objects._classes._replicated import Replicated

__all__ = ["State"]


class State(Protocol):
    entry: Entry

    @property
    def targets(self) -> Mapping[str, Replicated]: ...
