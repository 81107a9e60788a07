"""What is sent to a second process, and what comes back."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from .._experiments._instances import SavedState
from .._experiments._values import Frozen
from .._replicas import Record


class ModuleLocation(NamedTuple):
    """Where a module is. pytest imports test modules from places that `import` does not search."""

    file: str | None
    search_path: list[str] | None
    """The folders of a package's modules."""


class Job(NamedTuple):
    """The logs to replay, and how to make state machines for them."""

    factory: bytes
    modules: dict[str, ModuleLocation]
    uses_django: bool
    bindings: dict[str, set[str]]
    """The result of `describe_bindings` in the test's process."""
    logs: list[list[Record]]


class Mismatch(NamedTuple):
    """The first entry after which a process differs from the simulation."""

    log: int
    position: int
    outcome: Frozen
    state: SavedState | None


class Obstacle(NamedTuple):
    """Why a process could not replay the logs."""

    reason: str


Reply: TypeAlias = Mismatch | Obstacle | None
"""None says that the process agrees with the simulation."""
