"""`AdminError`: a node did not carry out a request of `AdminClient`."""

from __future__ import annotations

from typing import Literal, TypeAlias

from .._errors import Outcome, RaftError

Kind: TypeAlias = Literal[
    "unreachable",
    "turned-away",
    "lost",
    "unknown",
    "refused",
    "not-leader",
    "timed-out",
    "closed",
    "unsupported",
    "forming",
    "retired",
    "older-build",
]
"""Why the request failed.

- Not sent: there was no connection ("unreachable"), or the node or the client ended the handshake ("turned-away").
- Sent, and no answer came: "lost".
- The node has answered. It does not know whether it carried out the request ("unknown"), has refused it ("refused"), is
  not the leader ("not-leader"), reached the deadline ("timed-out") or was closed ("closed") before it was done, does
  not know this kind of request ("unsupported"), or has no formed cluster yet ("forming").
- The cluster has removed the id that a node has asked about: "retired".
- The build of a node that asks to join does not know the version of the state machine: "older-build".
"""


class AdminError(RaftError):
    """A node did not carry out a request, or may not have. The message says why."""

    reach: tuple[int, int, int, bool] | None = None
    """Set if no log leads to the target of `AdminClient.backup_point_in_time`: the node whose log reaches furthest
    back, the first and last wall time in it, in nanoseconds, and whether it has a `log_retention`."""

    def __init__(self, message: str, kind: Kind, leader: int | None = None, leader_address: str | None = None) -> None:
        """`leader` and `leader_address` name the leader if the node knows it, so that the caller can ask there."""
        super().__init__(message, kind, leader, leader_address)
        self.kind: Kind = kind
        self.leader = leader
        self.leader_address = leader_address
        self.outcome = Outcome.UNKNOWN if kind in ("lost", "unknown") else Outcome.NOT_COMMITTED
