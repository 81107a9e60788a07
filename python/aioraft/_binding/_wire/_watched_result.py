"""`Answer`: what a state machine's `query` has returned, in the form in which a watch compares and copies it."""

from __future__ import annotations

from typing import NamedTuple


class Answer(NamedTuple):
    """The answer to a watched query at one log index."""

    applied_index: int
    """The applied index of the state that the query has read."""
    outcome: bytes
    """The answer, encoded as a client gets it. It can be an error only in a client: a watcher on a node gets the
    exception directly."""
    digest: bytes
    """The digest of `outcome`, by which a watcher recognizes an unchanged answer."""
    pickled: bytes | None = None
    """The answer with its own classes, for a watcher on this node. It never comes from another process."""
