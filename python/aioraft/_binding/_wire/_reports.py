"""`DigestReport`: what a node tells all others through the log, so that they can compare their copies."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple


class DigestReport(NamedTuple):
    """The digests of a node's state after an entry. With `at` = 0 it asks all nodes for theirs."""

    at: int
    digests: Mapping[str, Sequence[int]]
