"""`Answer`: what a state machine's `query` has returned, in the form in which a watch compares and copies it."""

from __future__ import annotations

from typing import NamedTuple


class Answer(NamedTuple):
    applied_index: int
    """The state had applied the log up to here."""
    outcome: bytes
    """As a client gets it. Only a host's answer may be an error: on a node, the watcher runs into that itself."""
    digest: bytes
    """That of `outcome`."""
    pickled: bytes | None = None
    """The answer with its own classes, for a watcher on this node. It never comes from another process."""
