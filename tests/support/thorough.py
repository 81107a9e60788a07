"""Numbers of repetitions: few in `make test`, and many in `make nightly`, which sets AIORAFT_NIGHTLY=1."""

from __future__ import annotations

import os
from typing import Final

NIGHTLY: Final = bool(os.environ.get("AIORAFT_NIGHTLY"))


def rounds(few: int, *, nightly: int) -> int:
    """Return how often a test repeats a randomised step."""
    return nightly if NIGHTLY else few
