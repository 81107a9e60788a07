"""What the checks of a test cluster or a simulation report."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .._core import Entry


@dataclasses.dataclass(frozen=True)
class Finding:
    """A result of a check. Unless it is proven, it goes into pytest's summary."""

    text: str
    is_note: bool = False
    """Whether it only says that a check was skipped. `raft_strict` fails a test for all other findings."""
    is_proven: bool = False
    """Whether the check has seen replicas diverge, or a restore lose state. That always fails the test."""


def describe_proofs(texts: Iterable[str]) -> str:
    """Return the message with which a cluster fails its test."""
    return "\n".join([*texts, "(If the test does this on purpose, create the cluster with check_replicas=False.)"])


class Disagreement(Exception):
    """A check has proven a bug. `Simulation` converts this into a `SimulationError`, and a cluster into a `Finding`."""

    def __init__(self, check: str, entry: Entry | None, details: str, cause: BaseException | None = None) -> None:
        super().__init__(check, entry, details)
        self.check = check
        self.entry = entry
        self.details = details
        self.cause = cause
