"""`Finding`: what a check of a test cluster or a simulation reports if it has no proof of a bug."""

from __future__ import annotations

import dataclasses


@dataclasses.dataclass(frozen=True)
class Finding:
    """An item for pytest's summary. A proven divergence is a `DivergenceWarning` or a `SimulationError` instead."""

    text: str
    is_note: bool = False
    """Whether it only says that a check was skipped. `raft_strict` fails a test for all other findings."""
