"""`voters=`, `zone=`, `priority=` and `forget_after=`. They reach the core, and the other members, as keys of the
node's metadata (src/core/engine/membership/policy.rs).
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Mapping
from typing import TypedDict

from ..._core import DriverHandle
from .._config import Duration, as_seconds, check_text
from .._errors import ConfigError, FatalError, NodeClosedError, RaftError, WrongLoopError, safe_repr

_log = logging.getLogger("aioraft.node")

_DRAIN_KEY = "aioraft.drain"
_KEYS = (
    "aioraft.voters",
    "aioraft.zone",
    "aioraft.priority",
    "aioraft.forget_after",
    "aioraft.seed",
    "aioraft.departure",
    _DRAIN_KEY,
    "aioraft.lends_vote",
)
_VOTERS_MAX = 15
_PRIORITY_MAX = 1_000_000
_FORGET_AFTER_MAX_S = 1e9


class PolicySettings(TypedDict, total=False):
    voters: int | None
    zone: str | None
    priority: int | None
    forget_after: Duration | None


def check_policy(
    metadata: Mapping[str, str] | None,
    *,
    voters: object,
    zone: object,
    priority: object,
    forget_after: object,
    is_seed: bool,
) -> dict[str, str]:
    """Return what these arguments add to the application's `metadata`. Raises `ConfigError`."""
    for key in _KEYS:
        if key in (metadata or {}):
            raise ConfigError(f'the key "{key}" in metadata is reserved: leave it out')
    if voters is not None and not (type(voters) is int and 1 <= voters <= _VOTERS_MAX):
        raise ConfigError(f"voters = {safe_repr(voters)}: it must be a whole number from 1 to {_VOTERS_MAX}, such as 3")
    if zone is not None:
        zone = check_text("zone", zone)
    if priority is not None and not (type(priority) is int and 0 <= priority <= _PRIORITY_MAX):
        raise ConfigError(f"priority = {safe_repr(priority)}: it must be a whole number from 0 to {_PRIORITY_MAX}")
    forget_after = as_seconds(forget_after)
    if forget_after is not None and (
        isinstance(forget_after, bool)
        or not isinstance(forget_after, int | float)
        or not 0 < forget_after <= _FORGET_AFTER_MAX_S
    ):
        raise ConfigError(
            f"forget_after = {safe_repr(forget_after)}: it must be a positive number of seconds, such as 3600; omit "
            "it to never remove unreachable members"
        )
    seed = 1 if is_seed and voters is not None else None
    values = zip(_KEYS, (voters, zone, priority, forget_after, seed), strict=False)
    return {key: str(value) for key, value in values if value is not None}


@dataclasses.dataclass(slots=True, kw_only=True)
class Standing:
    """What a node tells its cluster at each start of its core, and when it closes. A worker may change that."""

    metadata: dict[str, str] | None
    hands_over: bool
    """Whether the cluster chooses its voters, and so takes this node's votes before it closes."""
    leaves: bool
    lends_vote: bool = False

    @property
    def drain(self) -> str | None:
        return (self.metadata or {}).get(_DRAIN_KEY)

    @drain.setter
    def drain(self, drain: str | None) -> None:
        metadata = self.metadata or {}
        if drain is not None:
            self.metadata = {**metadata, _DRAIN_KEY: drain}
        elif _DRAIN_KEY in metadata:
            self.metadata = {key: value for key, value in metadata.items() if key != _DRAIN_KEY} or None

    async def hand_over(self, driver: DriverHandle, node_id: int, timeout: float) -> None:
        """Wait until other members have taken the votes. The node closes in any case, so a failure is only logged."""
        what = "may still be a member" if self.leaves else ("may still be a voter")
        try:
            if self.leaves or self.lends_vote or self.hands_over:
                await driver.hand_over(self.leaves, self.lends_vote, timeout)
        except WrongLoopError:
            raise
        except (NodeClosedError, FatalError):
            pass  # the node has ended already
        except RaftError as error:
            _log.warning("%s", f"node {node_id} is closing, and {what}: {error}", extra={"aioraft": {"node": node_id}})
