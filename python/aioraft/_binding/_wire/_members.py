"""`MemberInfo`: a cluster member, as a node's status shows it."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from ._status import Status


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MemberInfo:
    """A node's view of a cluster member."""

    address: str
    """The address at which other nodes reach it."""
    votes: bool
    """True for a voter, False for a learner."""
    metadata: Mapping[str, str]
    """Its metadata, set by the node itself or by the call that added it."""
    connected: bool
    """Whether this node is connected to the member. For this node itself: whether it is running."""
    trouble: str | None
    """Why there is no connection, in one sentence, if this node knows the reason."""


def members_from_status(status: Status) -> dict[int, MemberInfo]:
    """Return the members listed in `status`, the node itself included."""
    own = MemberInfo(
        address=status.address,
        votes=status.votes,
        metadata=status.metadata,
        connected=status.role not in ("closed", "stopped"),
        trouble=None,
    )
    others = {
        peer.id: MemberInfo(
            address=peer.address,
            votes=peer.votes,
            metadata=peer.metadata,
            connected=peer.connected,
            trouble=peer.trouble,
        )
        for peer in status.peers
    }
    return dict(sorted({**others, status.id: own}.items()))
